//! Tests that Raft's messages round-trip, that decoding arbitrary bytes does not panic, and that the encoding
//! is stable.

use std::collections::BTreeSet;

use bytes::Bytes;
use ovid_agent::{Applied, Entry, Index, Port, Row, Term, Wire};
use proptest::prelude::*;

use crate::raft::disk::HardState;
use crate::raft::entry::Payload;
use crate::raft::message::{Append, Candidacy, Message, Rejection, Snapshot};
use crate::raft::rows::Meta;
use crate::raft::sessions::Sessions;
use crate::raft::{Founding, Membership};
use crate::replicated::{Change, ChangeError, MemberId};

fn records() -> impl Strategy<Value = Vec<Bytes>> {
    proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from), 0..5)
}

fn change() -> impl Strategy<Value = Change> {
    let name = "[a-z]{0,5}";
    prop_oneof![
        name.prop_map(Change::AddLearner),
        proptest::collection::vec(name, 0..4).prop_map(Change::SetVoters),
        name.prop_map(Change::Remove),
        name.prop_map(Change::Transfer),
    ]
}

fn result() -> impl Strategy<Value = Result<(), ChangeError>> {
    prop_oneof![
        Just(Ok(())),
        Just(Err(ChangeError::NoLeader)),
        Just(Err(ChangeError::Busy)),
        "[a-z ]{0,9}".prop_map(|text| Err(ChangeError::Refused(text))),
        "[a-z ]{0,9}".prop_map(|text| Err(ChangeError::TimedOut(text))),
    ]
}

fn requests() -> impl Strategy<Value = Message> {
    prop_oneof![
        (any::<u64>(), any::<u64>(), records()).prop_map(|(session, first, records)| Message::Forward {
            session,
            first,
            records
        }),
        (any::<u64>(), any::<u64>()).prop_map(|(session, next)| Message::ForwardReply { session, next }),
        any::<u64>().prop_map(|nonce| Message::Open { nonce }),
        any::<u64>().prop_map(|id| Message::ReadIndex { id }),
        (any::<u64>(), any::<u64>())
            .prop_map(|(id, index)| Message::ReadIndexReply { id, index: Index(index) }),
        (any::<u64>(), change()).prop_map(|(id, change)| Message::Change { id, change }),
        (any::<u64>(), result()).prop_map(|(id, result)| Message::ChangeReply { id, result }),
    ]
}

fn replies() -> impl Strategy<Value = Message> {
    prop_oneof![
        (any::<u64>(), any::<bool>())
            .prop_map(|(term, granted)| Message::PreVoteReply { term: Term(term), granted }),
        (any::<u64>(), any::<bool>())
            .prop_map(|(term, granted)| Message::VoteReply { term: Term(term), granted }),
        any::<(u64, u64, bool)>().prop_map(|(term, stored, repairing)| Message::Appended {
            term: Term(term),
            stored: Index(stored),
            repairing
        }),
        any::<(u64, u64, u64, u64, u64, bool)>().prop_map(|fields| Message::Rejected(Rejection {
            term: Term(fields.0),
            prev: Index(fields.1),
            conflict_term: Term(fields.2),
            conflict_first: Index(fields.3),
            last: Index(fields.4),
            repairing: fields.5,
        })),
        any::<(u64, u64, u64, u64, bool)>().prop_map(|fields| Message::HeartbeatReply {
            term: Term(fields.0),
            round: fields.1,
            agreed: Index(fields.2),
            stored: Index(fields.3),
            repairing: fields.4,
        }),
        any::<(u64, u64, u64)>().prop_map(|(term, token, next)| Message::SnapshotReply {
            term: Term(term),
            token,
            next
        }),
        any::<(u64, u64, u64)>().prop_map(|(term, nonce, target)| Message::RepairReply {
            term: Term(term),
            nonce,
            target: Index(target),
            members: vec![(Index(1), Membership::of_voters(["a", "b"]))],
        }),
        any::<(u64, u64, u32, bool)>().prop_map(|(log, disk, founder, begun)| {
            Message::Founding(Founding { log, begun, disk, founders: vec![founder, 7] })
        }),
    ]
}

fn rpcs() -> impl Strategy<Value = Message> {
    prop_oneof![
        any::<(u64, u64, u64, bool, bool)>().prop_map(|(term, last, last_term, transfer, pre)| {
            let candidacy =
                Candidacy { term: Term(term), last: Index(last), last_term: Term(last_term), transfer };
            if pre { Message::PreVote(candidacy) } else { Message::Vote(candidacy) }
        }),
        (any::<[u64; 3]>(), 0..u64::MAX / 2, records()).prop_map(|(fields, prev, records)| {
            let entries = records.into_iter().zip(prev + 1..);
            let entries =
                entries.map(|(record, index)| Entry { index: Index(index), term: Term(index % 7), record });
            Message::Append(Append {
                term: Term(fields[0]),
                prev: Index(prev),
                prev_term: Term(fields[1]),
                committed: Index(fields[2]),
                entries: entries.collect(),
            })
        }),
        any::<(u64, u64, u64)>().prop_map(|(term, committed, round)| Message::Heartbeat {
            term: Term(term),
            committed: Index(committed),
            round
        }),
        (any::<[u64; 5]>(), any::<bool>(), records()).prop_map(|(fields, last, records)| {
            let rows = records.iter().map(|key| Row { key: key.clone(), value: Some(key.clone()) });
            let meta = records.first().cloned().unwrap_or_default();
            let applied = Applied { index: Index(fields[3]), term: Term(fields[4]), meta };
            let (token, part) = (fields[1], fields[2]);
            let rows = rows.collect();
            Message::Snapshot(Snapshot { term: Term(fields[0]), token, part, applied, rows, last })
        }),
        any::<u64>().prop_map(|term| Message::TimeoutNow { term: Term(term) }),
        any::<u64>().prop_map(|nonce| Message::Repair { nonce }),
    ]
}

proptest! {
    #[test]
    fn messages_round_trip(message in prop_oneof![requests(), replies(), rpcs()]) {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        prop_assert_eq!(Message::decode(Port(1), &bytes), Ok(message));
        bytes.push(0);
        prop_assert!(Message::decode(Port(1), &bytes).is_err());
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(tag in 0u8..24, mut bytes: Vec<u8>) {
        bytes.insert(0, tag);
        let _ = Message::decode(Port(1), &bytes);
    }
}

/// Returns each kind of message with its expected encoding. The encoding must not change, because servers of
/// different versions rely on it.
fn messages_with_their_bytes() -> Vec<(&'static str, Message)> {
    let (term, index, id) = (Term(300), Index(2), 3);
    let (nonce, granted, repairing) = (0x0102, true, true);
    let candidacy = Candidacy { term, last: index, last_term: Term(4), transfer: false };
    let entry = |index, record| Entry { index: Index(index), term: Term(6), record };
    let entries = vec![entry(3, Bytes::from_static(b"ab")), entry(4, Bytes::new())];
    let rejection = Rejection {
        term,
        prev: index,
        conflict_term: Term(5),
        conflict_first: Index(6),
        last: Index(7),
        repairing,
    };
    let applied = Applied { index, term: Term(5), meta: Bytes::from_static(b"m") };
    let rows = vec![Row { key: Bytes::from_static(b"k"), value: Some(Bytes::from_static(b"v")) }];
    let members = vec![(Index(8), Membership::of_voters(["a", "b"]))];
    let founding = Founding { log: 1, begun: true, disk: 2, founders: vec![3] };
    let change = |change| Message::Change { id, change };
    let reply = |result| Message::ChangeReply { id, result };
    vec![
        ("01ac02020400", Message::PreVote(candidacy)),
        ("02ac0201", Message::PreVoteReply { term, granted }),
        ("03ac02020401", Message::Vote(Candidacy { transfer: true, ..candidacy })),
        ("04ac0200", Message::VoteReply { term, granted: false }),
        (
            "05ac0202010102060261620600",
            Message::Append(Append { term, prev: index, prev_term: Term(1), committed: Index(1), entries }),
        ),
        ("06ac020201", Message::Appended { term, stored: index, repairing }),
        ("07ac020205060701", Message::Rejected(rejection)),
        ("08ac020205", Message::Heartbeat { term, committed: index, round: 5 }),
        (
            "09ac0205020101",
            Message::HeartbeatReply { term, round: 5, agreed: index, stored: Index(1), repairing },
        ),
        (
            "0aac020708010205016d01016b0176",
            Message::Snapshot(Snapshot { term, token: 7, part: 8, applied, rows, last: true }),
        ),
        ("0bac020709", Message::SnapshotReply { term, token: 7, next: 9 }),
        (
            "0c070801026162",
            Message::Forward { session: 7, first: 8, records: vec![Bytes::from_static(b"ab")] },
        ),
        ("0d0709", Message::ForwardReply { session: 7, next: 9 }),
        ("0e0000000000000102", Message::Open { nonce }),
        ("0f03", Message::ReadIndex { id }),
        ("100302", Message::ReadIndexReply { id, index }),
        ("110301010161", change(Change::AddLearner("a".into()))),
        ("1103020201610162", change(Change::SetVoters(vec!["a".into(), "b".into()]))),
        ("110303010161", change(Change::Remove("a".into()))),
        ("110304010161", change(Change::Transfer("a".into()))),
        ("110305010161", change(Change::ContinueAlone("a".into()))),
        ("12030000", reply(Ok(()))),
        ("12030100", reply(Err(ChangeError::NoLeader))),
        ("12030200", reply(Err(ChangeError::Busy))),
        ("12030301026e6f", reply(Err(ChangeError::Refused("no".into())))),
        ("12030401026e6f", reply(Err(ChangeError::TimedOut("no".into())))),
        ("13ac02", Message::TimeoutNow { term }),
        ("140000000000000102", Message::Repair { nonce }),
        (
            "15ac02020000000000000102010802016101620000",
            Message::RepairReply { term, nonce, target: index, members },
        ),
        ("1601000000000000000100000000000000020100000003", Message::Founding(founding)),
    ]
}

#[test]
fn the_wire_format_is_stable() {
    let mut tags = BTreeSet::new();
    for (hex, message) in messages_with_their_bytes() {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        tags.insert(bytes[0]);
        let bytes = Bytes::from(bytes);
        assert_eq!(format!("{bytes:x}"), hex, "{message:?}");
        assert_eq!(Message::decode(Port(1), &bytes), Ok(message));
    }
    assert!(tags.into_iter().eq(1..=22), "each kind of message");
}

#[test]
fn the_disk_format_is_stable() {
    let mut members = Membership::of_voters(["a", "b"]);
    members.outgoing = Membership::of_voters(["a"]).voters;
    let learner = members.register("c");
    members.learners.insert(learner);
    let payloads = [
        ("00", Payload::NoOp),
        ("01ac02026162", Payload::Record { session: 300, number: 2, record: Bytes::from_static(b"ab") }),
        ("020000000000000102", Payload::Open { nonce: 0x0102 }),
        ("030201610162010161010163", Payload::Members(members.clone())),
        ("040000000000000102", Payload::Log(0x0102)),
    ];
    for (hex, payload) in payloads {
        assert_eq!(format!("{:x}", payload.to_bytes()), hex, "{payload:?}");
    }
    let founding = Some(Founding { log: 1, begun: true, disk: 2, founders: vec![3] });
    let (term, voted_for) = (Term(300), Some(MemberId(0x0102)));
    let history = vec![(Index(3), members.clone())];
    let state = HardState { term, voted_for, repairing: true, members: history, founding };
    assert_eq!(
        format!("{:x}", state.to_bytes()),
        "02ac02010000000000000102010103020161016201016101016301000000000000000100000000000000020100000003"
    );
    let former = HardState { voted_for: None, members: Vec::new(), founding: None, ..state };
    assert_eq!(format!("{:x}", former.to_bytes()), "01ac020000000000000000000100");
    let mut sessions = Sessions::default();
    sessions.open(Index(3), 10);
    sessions.open(Index(300), 10);
    let lineage = crate::raft::lineage::Lineage::default();
    let meta = Meta { records: Index(7), members_index: Index(2), members, sessions, lineage };
    assert_eq!(format!("{:x}", meta.to_bytes()), "010702020161016201016101016302030103ac0201ac02");
}
