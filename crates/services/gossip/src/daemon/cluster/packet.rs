//! The messages between members. A packet holds one or more [`Part`]s, which are handled in order.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Fixed, Reader, encoded};

use super::MemberId;
use crate::daemon::coordinate::Coordinate;

/// The number of buckets in the membership table. See [`super::digest`].
pub(super) const BUCKETS: usize = 64;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Part {
    /// Asks whichever member is at the destination address to identify itself. Any holder of the cluster key
    /// can decrypt a `Hello`, and it can be replayed, so receivers store nothing from it. `Welcome` echoes
    /// the number `greeting`.
    Hello {
        greeting: u32,
    },
    /// The reply to `Hello`.
    Welcome {
        greeting: u32,
    },
    /// The sender does not know the receiver and requests its record.
    WhoAreYou,
    /// The sender sees the receiver's packets coming from this address.
    YouAreAt {
        address: SocketAddr,
    },
    /// The receiver has the same name as the sender. `uptime_ms` is the sender's uptime.
    NameTaken {
        uptime_ms: u64,
    },
    /// A liveness probe. `Ack` echoes the packet's sequence number.
    Ping {
        digest: u32,
    },
    Ack {
        ping: u64,
        digest: u32,
        coordinate: Option<Coordinate>,
    },
    /// Asks the receiver to probe `member` on the sender's behalf, and to reply with `IndirectAck` or `Nack`.
    PingReq {
        member: MemberId,
        address: SocketAddr,
    },
    IndirectAck {
        member: MemberId,
    },
    Nack {
        member: MemberId,
    },
    /// The sender's view of a member's state.
    Member(MemberUpdate),
    /// The changes to a member's items after version `from`, up to version `to`. If `from` is zero, this is a
    /// full copy.
    Items {
        member: MemberId,
        from: u64,
        to: u64,
        items: Vec<(Arc<str>, Item)>,
    },
    /// The sender has a member's items up to this version, but they are too large to include in this packet.
    Newer {
        member: MemberId,
        version: u64,
    },
    /// A request for the items of each listed member that changed after the given version.
    Want(Vec<(MemberId, u64)>),
    /// Starts anti-entropy with the sender's bucket digests.
    Buckets(Box<[u32; BUCKETS]>),
    /// The reply to `Buckets`: the sender's entries for all members in the buckets whose digests differ.
    Summary {
        buckets: u64,
        members: Vec<SummaryEntry>,
    },
    /// An application message for the receiver only.
    Direct {
        payload: Bytes,
    },
}

/// A member's state. Of two updates, the higher incarnation number wins. On a tie the worse state wins: left
/// beats failed, and failed beats alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MemberUpdate {
    pub(super) member: MemberId,
    pub(super) incarnation: u64,
    pub(super) kind: UpdateKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum UpdateKind {
    /// The member is alive and advertises this record.
    Alive(Record),
    /// The member did not respond to probes from the members in `by`.
    Suspected { by: Vec<MemberId> },
    /// `by` declared the member failed `age_s` seconds ago. The record is for receivers that do not know the
    /// member.
    Failed { age_s: u64, by: MemberId, record: Option<Record> },
    /// The member left `age_s` seconds ago.
    Left { age_s: u64, record: Option<Record> },
}

/// The name, rack and address that a member advertises.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub name: Arc<str>,
    pub rack: Arc<str>,
    pub address: SocketAddr,
}

/// A versioned value that a member publishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) version: u64,
    /// `None` is a tombstone: the owner has removed the item.
    pub(super) value: Option<Bytes>,
}

/// One member's entry in a `Summary`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SummaryEntry {
    pub(super) member: MemberId,
    pub(super) incarnation: u64,
    /// 0 alive or suspected, 1 failed, 2 left.
    pub(super) state: u8,
    pub(super) version: u64,
}

encoded! { struct MemberId(number as Fixed) }
encoded! { struct MemberUpdate { member, incarnation, kind } }
encoded! { struct Record { name, rack, address } }
encoded! { struct Item { version, value } }
encoded! { struct SummaryEntry { member, incarnation, state, version } }
encoded! {
    enum UpdateKind {
        1 => Alive(record),
        2 => Suspected { by },
        3 => Failed { age_s, by, record },
        4 => Left { age_s, record },
    }
}
encoded! {
    enum Part {
        1 => Hello { greeting },
        2 => Welcome { greeting },
        3 => WhoAreYou,
        4 => YouAreAt { address },
        5 => NameTaken { uptime_ms },
        6 => Ping { digest },
        7 => Ack { ping, digest, coordinate },
        8 => PingReq { member, address },
        9 => IndirectAck { member },
        10 => Nack { member },
        11 => Member(member_update),
        12 => Items { member, from, to, items },
        13 => Newer { member, version },
        14 => Want(members),
        15 => Buckets(digests),
        16 => Summary { buckets as Fixed, members },
        17 => Direct { payload },
    }
}

impl SummaryEntry {
    pub(super) fn is_alive(self) -> bool {
        self.state == 0
    }
}

impl Part {
    /// The parts of a packet.
    pub(super) fn read_all(contents: &[u8]) -> Result<Vec<Self>, WireError> {
        let (mut reader, mut parts) = (Reader::copying(contents), Vec::new());
        while !reader.is_empty() {
            parts.push(reader.read()?);
        }
        Ok(parts)
    }
}

impl Encoded for Coordinate {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.encode(bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        Self::decode(&reader.array()?).ok_or_else(|| WireError::new("invalid coordinate"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parts_survive_a_round_trip() {
        let (anna, address) = (MemberId(u64::MAX), "10.0.0.1:7946".parse().expect("valid"));
        let record = Record { name: "anna".into(), rack: "".into(), address };
        let abouts = [
            UpdateKind::Alive(record.clone()),
            UpdateKind::Suspected { by: vec![anna] },
            UpdateKind::Failed { age_s: 3, by: anna, record: None },
            UpdateKind::Left { age_s: 300, record: Some(record.clone()) },
        ];
        let mut parts: Vec<Part> =
            abouts.map(|kind| Part::Member(MemberUpdate { member: anna, incarnation: 1 << 41, kind })).into();
        let item = Item { version: 7, value: Some(Bytes::from_static(b"x")) };
        let coordinate = Some(Coordinate::default());
        parts.extend([
            Part::Hello { greeting: 1 },
            Part::WhoAreYou,
            Part::YouAreAt { address: "[2001:db8::1]:80".parse().expect("valid") },
            Part::Ack { ping: 5, digest: 6, coordinate },
            Part::Items { member: anna, from: 0, to: 7, items: vec![("a".into(), item)] },
            Part::Buckets(Box::new([9; BUCKETS])),
            Part::Summary {
                buckets: 3,
                members: vec![SummaryEntry { member: anna, incarnation: 1, state: 2, version: 3 }],
            },
        ]);
        let mut bytes = Vec::new();
        for part in &parts {
            part.put(&mut bytes);
        }
        assert_eq!(Part::read_all(&bytes), Ok(parts));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes: Vec<u8>) {
            let _ = Part::read_all(&bytes);
        }
    }
}
