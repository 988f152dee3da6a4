//! The messages of Plumtree.

use ovid_agent::{Port, Wire, WireError};

use super::super::id::take;
use super::super::{Id, MessageId, Payload};

/// The Plumtree messages, named as in "Epidemic Broadcast Trees" (SRDS 2007). A message does not name its
/// sender, because the sender is always the node at the other end of the link. An *eager* link carries
/// payloads, and a *lazy* link only announcements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlumtreeMessage<I, P> {
    /// `GOSSIP`: a broadcast.
    Gossip {
        id: MessageId<I>,
        /// How many times the message has been forwarded since it left its source.
        round: u16,
        payload: P,
    },
    /// `IHAVE`: announces consecutive messages that the sender has.
    IHave(Run<I>),
    /// `IHAVE` with a batch of announcements.
    IHaves(Box<[Run<I>]>),
    /// `GRAFT`: makes the link eager and optionally requests missing messages.
    Graft(Option<Run<I>>),
    /// Requests missing messages without making the link eager, for example because the link has just been
    /// pruned. Not in the paper.
    Fetch(Run<I>),
    /// `PRUNE`: makes the link lazy.
    Prune,
}

/// Consecutive broadcasts from one source that share a round number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run<I> {
    pub first: MessageId<I>,
    /// The number of broadcasts, from 1 to 1,024.
    pub count: u16,
    /// The round number (hop count) that the announcing node would put in the `GOSSIP` message of each
    /// broadcast.
    pub round: u16,
}

impl<I: Id> Run<I> {
    /// A run of one broadcast.
    pub(super) fn one(first: MessageId<I>, round: u16) -> Self {
        Self { first, count: 1, round }
    }

    /// Extends the run if the broadcast is next in sequence. Returns whether the run was extended.
    pub(super) fn extend(&mut self, id: &MessageId<I>, round: u16) -> bool {
        let follows =
            self.round == round && self.count < COUNT_MAX && self.first.later(self.count.into()) == *id;
        self.count += u16::from(follows);
        follows
    }

    /// The ids of the broadcasts.
    pub(super) fn ids(self) -> impl Iterator<Item = MessageId<I>> {
        (0..self.count).map(move |index| self.first.later(index.into()))
    }

    fn encode(self, bytes: &mut Vec<u8>) {
        self.first.encode(bytes);
        bytes.extend(self.count.to_be_bytes());
        bytes.extend(self.round.to_be_bytes());
    }

    fn decode(bytes: &mut &[u8]) -> Result<Self, WireError> {
        let first = MessageId::decode(bytes)?;
        let (count, round) = (u16::from_be_bytes(take(bytes)?), u16::from_be_bytes(take(bytes)?));
        if !(1..=COUNT_MAX).contains(&count) {
            return Err(WireError::new(format!("a run must have 1 to {COUNT_MAX} broadcasts")));
        }
        Ok(Self { first, count, round })
    }
}

impl<I: Id, P> PlumtreeMessage<I, P> {
    /// Builds an `IHAVE` for `runs`, which must have between 1 and [`RUNS_MAX`] entries.
    pub(super) fn announcing(runs: &[Run<I>]) -> Self {
        match runs {
            [run] => Self::IHave(*run),
            runs => Self::IHaves(runs.into()),
        }
    }
}

/// The tag in the first byte of a message. The fields follow, with integers in network byte order. Payloads
/// and lists of runs extend to the end of the message.
mod tag {
    pub(super) const GOSSIP: u8 = 1;
    pub(super) const I_HAVE: u8 = 2;
    pub(super) const GRAFT: u8 = 3;
    pub(super) const FETCH: u8 = 4;
    pub(super) const PRUNE: u8 = 5;
}

impl<I: Id, P: Payload> Wire for PlumtreeMessage<I, P> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Gossip { id, round, payload } => {
                bytes.push(tag::GOSSIP);
                id.encode(bytes);
                bytes.extend(round.to_be_bytes());
                payload.encode(bytes);
            }
            Self::IHave(run) => {
                bytes.push(tag::I_HAVE);
                run.encode(bytes);
            }
            Self::IHaves(runs) => {
                bytes.push(tag::I_HAVE);
                runs.iter().for_each(|run| run.encode(bytes));
            }
            Self::Graft(run) => {
                bytes.push(tag::GRAFT);
                if let Some(run) = run {
                    run.encode(bytes);
                }
            }
            Self::Fetch(run) => {
                bytes.push(tag::FETCH);
                run.encode(bytes);
            }
            Self::Prune => bytes.push(tag::PRUNE),
        }
    }

    fn decode(port: Port, mut bytes: &[u8]) -> Result<Self, WireError> {
        let [tag] = take(&mut bytes)?;
        let message = match tag {
            tag::GOSSIP => {
                let id = MessageId::decode(&mut bytes)?;
                let round = u16::from_be_bytes(take(&mut bytes)?);
                return Ok(Self::Gossip { id, round, payload: P::decode(port, bytes)? });
            }
            tag::I_HAVE => Self::announcing(&runs(&mut bytes)?),
            tag::GRAFT if bytes.is_empty() => Self::Graft(None),
            tag::GRAFT => Self::Graft(Some(Run::decode(&mut bytes)?)),
            tag::FETCH => Self::Fetch(Run::decode(&mut bytes)?),
            tag::PRUNE => Self::Prune,
            tag => return Err(WireError::new(format!("unknown Plumtree message tag {tag}"))),
        };
        if bytes.is_empty() { Ok(message) } else { Err(WireError::new("too long")) }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Gossip { .. } => "gossip",
            Self::IHave(_) | Self::IHaves(_) => "ihave",
            Self::Graft(_) => "graft",
            Self::Fetch(_) => "fetch",
            Self::Prune => "prune",
        }
    }
}

fn runs<I: Id>(bytes: &mut &[u8]) -> Result<Vec<Run<I>>, WireError> {
    let mut runs = vec![Run::decode(bytes)?];
    while !bytes.is_empty() {
        if runs.len() == RUNS_MAX {
            return Err(WireError::new(format!("more than {RUNS_MAX} runs")));
        }
        runs.push(Run::decode(bytes)?);
    }
    Ok(runs)
}

/// The maximum length of a run, which bounds the work for one request.
const COUNT_MAX: u16 = 1024;

/// The maximum number of runs in an `IHAVE`.
pub(super) const RUNS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ovid_agent::Peer;
    use proptest::prelude::*;

    use super::super::super::Blob;
    use super::super::super::payload::SEQ_MAX;
    use super::*;

    type Msg = PlumtreeMessage<Peer, Blob>;

    fn id() -> impl Strategy<Value = MessageId<Peer>> {
        (any::<u32>(), any::<u64>(), 1..=SEQ_MAX).prop_map(|(source, incarnation, seq)| MessageId {
            source: Peer(source),
            incarnation,
            seq,
        })
    }

    fn run() -> impl Strategy<Value = Run<Peer>> {
        (id(), 1..=COUNT_MAX, any::<u16>()).prop_map(|(first, count, round)| Run { first, count, round })
    }

    fn message() -> impl Strategy<Value = Msg> {
        let bytes = prop::collection::vec(any::<u8>(), 0..20).prop_map(|bytes| Blob(Bytes::from(bytes)));
        prop_oneof![
            (id(), any::<u16>(), bytes).prop_map(|(id, round, payload)| Msg::Gossip { id, round, payload }),
            prop::collection::vec(run(), 1..9).prop_map(|runs| Msg::announcing(&runs)),
            prop::option::of(run()).prop_map(Msg::Graft),
            run().prop_map(Msg::Fetch),
            Just(Msg::Prune),
        ]
    }

    proptest! {
        #[test]
        fn messages_round_trip(message in message()) {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            prop_assert_eq!(Msg::decode(Port(0), &bytes), Ok(message));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = Msg::decode(Port(0), &bytes);
        }
    }

    #[test]
    fn oversized_empty_and_out_of_range_messages_are_rejected() {
        let run = Run::one(MessageId { source: Peer(1), incarnation: 1, seq: 1 }, 0);
        let bytes_of = |message: Msg| {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            bytes
        };
        assert!(Msg::decode(Port(0), &bytes_of(Msg::IHaves(vec![run; RUNS_MAX].into()))).is_ok());
        let many = bytes_of(Msg::IHaves(vec![run; RUNS_MAX + 1].into()));
        let none = bytes_of(Msg::Fetch(Run { count: 0, ..run }));
        let long = bytes_of(Msg::Fetch(Run { count: COUNT_MAX + 1, ..run }));
        let past = bytes_of(Msg::Fetch(Run { first: MessageId { seq: u64::MAX, ..run.first }, ..run }));
        let zeroth = bytes_of(Msg::IHave(Run::one(MessageId { seq: 0, ..run.first }, 0)));
        for bytes in [many, none, long, past, zeroth, vec![tag::PRUNE, 0], vec![tag::I_HAVE], vec![9]] {
            assert!(Msg::decode(Port(0), &bytes).is_err(), "{bytes:?}");
        }
    }
}
