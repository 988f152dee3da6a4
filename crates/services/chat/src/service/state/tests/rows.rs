//! Pins the row encoding, so that a new version can restore what an old one stored.
//!
//! *Rows* are the key-value pairs in which the state is stored on disk.

use super::*;

/// A state that has rows of each kind.
fn state_with_all_rows() -> State {
    let mut state = State::new();
    let (ann, bob, eve) = (UserId(1), UserId(2), UserId(3));
    let client = ClientInstance([0x11; 16]);
    let cluster = Origin { tag: "west".into(), identity: Some(ClusterIdentity([0x22; 16])) };
    let register = |name: &str, email: Option<&str>| Command::Register {
        name: name.into(),
        email: email.map(Into::into),
        hash: "h".into(),
    };
    let post = |from, to| Command::Post {
        from,
        to: Target::User(to),
        client: Some((client, 1)),
        timestamp: "t".into(),
        payload: Bytes::from_static(b"hi"),
    };
    let imported = Imported {
        place: Place { conversation: ConversationId(70), sequence: Sequence(300) },
        sender: "kim".into(),
        group: None,
        time_ms: 4,
        timestamp: "t".into(),
        payload: Bytes::from_static(b"yo"),
    };
    let home = Home { cluster: cluster.clone(), user: UserId(9) };
    let commands = [
        Command::Key { key: ClusterKey::new([0x33; 32]) },
        Command::Limits { limits: small_limits() },
        register("ann", Some("a@b.c")),
        register("bob", None),
        register("eve", None),
        post(ann, bob),
        post(eve, ann),
        Command::Refuse { from: ann, client, number: 2, why: Refused::TooLong },
        Command::CreateGroup { by: ann, name: "all".into() },
        Command::Import { from: cluster, user: ann, messages: vec![imported] },
        Command::Vouch { name: "kim".into(), home, hash: None },
        Command::Unregister { user: eve },
    ];
    for command in commands {
        let is_refusal = matches!(command, Command::Refuse { .. });
        let outcome = state.apply(5, command);
        assert_eq!(matches!(outcome, Outcome::Refused(_)), is_refusal, "{outcome:?}");
    }
    state
}

#[test]
fn the_bytes_of_rows_stay_the_same() {
    let mut rows = state_with_all_rows().take_rows();
    rows.retain(|row| row.value.is_some());
    let mut kinds: Vec<u8> = rows.iter().map(|row| row.key[0]).collect();
    kinds.dedup();
    assert_eq!(kinds, b"chiklmnrux", "each kind of row");
    let lines: Vec<String> =
        rows.iter().map(|row| format!("{:x} {:x}", row.key, row.value.as_ref().expect("kept"))).collect();
    assert_eq!(lines, ROWS);
    let mut state = State::new();
    state.restore(&rows, true, true).expect("rows that were taken");
}

/// The key and the value of each row.
const ROWS: &[&str] = &[
    "630000000000000001 010501010102",
    "630000000000000002 010502020103657665",
    "630000000000000003 000000030103616c6c",
    "630000000000000004 01040304010477657374036b696d00",
    "680000000000000004 0477657374012222222222222222222222222222222209",
    "69000000000000000111111111111111111111111111111111 03080102020800",
    "6b 3333333333333333333333333333333333333333333333333333333333333333",
    "6c 4664b81705050304d00f",
    "6d00000000000000010000000000000001 050103616e6e0174026869",
    "6d00000000000000020000000000000001 0503036576650174026869",
    "6d00000000000000040000000000000001 0400036b696d017402796f01012222222222222222222222222222222246ac02",
    "6e 030c040403",
    "7200000000000000010000000000000001 0100",
    "7200000000000000010000000000000002 0000",
    "7200000000000000020000000000000001 0000",
    "7200000000000000030000000000000001 0000",
    "7200000000000000040000000000000001 0000",
    "750000000000000001 03616e6e01056140622e630168",
    "750000000000000002 03626f62000168",
    "750000000000000004 036b696d000121",
    "7800000000000000010000000000000046047765737422222222222222222222222222222222 ac0200010401ac02",
];
