//! What members say to each other. A packet has one or several [`Part`]s, which are handled in order.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Fixed, Reader, encoded};

use super::MemberId;
use crate::daemon::coordinate::Coordinate;

/// How many buckets the table of members has. See [`super::digest`].
pub(super) const BUCKETS: usize = 64;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Part {
    /// Is anyone there? Sealed for anyone, so it says nothing that a receiver would keep. The number comes back with the answer.
    Hello {
        greeting: u32,
    },
    /// The answer to a greeting.
    Welcome {
        greeting: u32,
    },
    /// The sender does not know the receiver, and wants to be told about it.
    WhoAreYou,
    /// The receiver appears to be at this address.
    YouAreAt {
        address: SocketAddr,
    },
    /// The receiver has the name of the sender, which runs for this many milliseconds.
    NameTaken {
        uptime_ms: u64,
    },
    /// Are you alive? The number of the packet comes back with the answer.
    Ping {
        digest: u32,
    },
    Ack {
        ping: u64,
        digest: u32,
        coordinate: Option<Coordinate>,
    },
    /// Please ask this member for the sender, and send `Reached` or `NotReached`.
    Reach {
        member: MemberId,
        address: SocketAddr,
    },
    Reached {
        member: MemberId,
    },
    NotReached {
        member: MemberId,
    },
    /// The state of a member, as the sender knows it.
    Member(Statement),
    /// What has changed of a member's items after the version `from`, up to the version `to`. Zero means everything.
    Items {
        member: MemberId,
        from: u64,
        to: u64,
        items: Vec<(Arc<str>, Item)>,
    },
    /// The sender has items of this version, which are too long to come along.
    Newer {
        member: MemberId,
        version: u64,
    },
    /// Please send what is newer than these versions.
    Want(Vec<(MemberId, u64)>),
    /// What differs? These are the digests of the sender.
    Buckets(Box<[u32; BUCKETS]>),
    /// The members in the buckets that differ: all of the sender's.
    Summary {
        buckets: u64,
        members: Vec<Line>,
    },
    /// A message for the receiver alone.
    Direct {
        payload: Bytes,
    },
}

/// A member's state. Of two statements the one with the greater incarnation is newer, then the one with the greater state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Statement {
    pub(super) member: MemberId,
    pub(super) incarnation: u64,
    pub(super) about: About,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum About {
    /// It is alive, and this is what it says about itself.
    Alive(Record),
    /// It has not answered these members.
    Suspected { by: Vec<MemberId> },
    /// It has failed, this long ago, as `by` has found. The record is for members that have never known it.
    Failed { age_s: u64, by: MemberId, record: Option<Record> },
    /// It has left, this long ago.
    Left { age_s: u64, record: Option<Record> },
}

/// What a member says about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub name: Arc<str>,
    pub rack: Arc<str>,
    pub address: SocketAddr,
}

/// A value that a member owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) version: u64,
    /// `None` if the owner has removed it.
    pub(super) value: Option<Bytes>,
}

/// A member in a summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) member: MemberId,
    pub(super) incarnation: u64,
    /// 0 alive or suspected, 1 failed, 2 left.
    pub(super) state: u8,
    pub(super) version: u64,
}

encoded! { struct MemberId(number as Fixed) }
encoded! { struct Statement { member, incarnation, about } }
encoded! { struct Record { name, rack, address } }
encoded! { struct Item { version, value } }
encoded! { struct Line { member, incarnation, state, version } }
encoded! {
    enum About {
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
        8 => Reach { member, address },
        9 => Reached { member },
        10 => NotReached { member },
        11 => Member(statement),
        12 => Items { member, from, to, items },
        13 => Newer { member, version },
        14 => Want(members),
        15 => Buckets(digests),
        16 => Summary { buckets as Fixed, members },
        17 => Direct { payload },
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
        Self::decode(&reader.array()?).ok_or_else(|| WireError::new("no coordinate that a member can have"))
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
            About::Alive(record.clone()),
            About::Suspected { by: vec![anna] },
            About::Failed { age_s: 3, by: anna, record: None },
            About::Left { age_s: 300, record: Some(record.clone()) },
        ];
        let mut parts: Vec<Part> =
            abouts.map(|about| Part::Member(Statement { member: anna, incarnation: 1 << 41, about })).into();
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
                members: vec![Line { member: anna, incarnation: 1, state: 2, version: 3 }],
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
