//! Tests of file imports into a sharded chat. The first shard (the directory) applies each import to its
//! state, and every front (client-facing agent) applies it to its own view of the state. All of them must
//! reach the same decisions.

use super::*;
use crate::service::file_import::{Account, Form, Header, Part, SourceKey, Step, Text};

fn key(name: &str) -> SourceKey {
    SourceKey([name.as_bytes()[0]; 16])
}

fn merged(name: &str) -> Step {
    Step::User(Account { key: key(name), name: name.to_owned(), email: None, hash: None })
}

/// A conversation between ann and bob in which ann sent the messages `numbers`. Bob has read up to number 5.
fn conversation(form: Form, numbers: &[u64]) -> Step {
    let members = vec![(key("ann"), 9), (key("bob"), 5)];
    let header = Header { key: key(&format!("{form:?}")), form, membership: [0; 16], start: 4, members };
    let text = |number: &u64| Text {
        number: *number,
        author: Some(key("ann")),
        author_name: "ann".to_owned(),
        time_ms: 1_700_000_000_000 + number,
        timestamp: String::new(),
        payload: format!("old {number}").into(),
    };
    Step::Conversation(header, numbers.iter().map(text).collect())
}

fn tea(numbers: &[u64]) -> Step {
    conversation(Form::Group { name: "tea".to_owned(), maker: key("ann") }, numbers)
}

fn import(host: &mut Host, front: u32, verb: &str, steps: Vec<Step>) -> String {
    host.command(front, &format!("import {verb} {}", Part(steps).to_word())).unwrap_or_default()
}

#[test]
fn an_import_continues_at_a_front_that_started_midway() {
    let (mut host, [ann, ..]) = chat("{}");
    assert_eq!(
        import(&mut host, NEAR, "apply", vec![merged("ann"), merged("bob"), tea(&[5, 6])]),
        "ok applied"
    );
    host.start_front(FAR, 3);
    assert_eq!(import(&mut host, FAR, "apply", vec![tea(&[5, 6, 7])]), "ok applied");
    host.done(ann, post_group("tea", "new"));
    for front in [NEAR, FAR] {
        let (bob, _) = host.log_in(front, "bob");
        assert_eq!(host.texts(bob), ["old 6", "old 7", "new"]);
        let all = messages_of(host.done(bob, history()));
        assert_eq!(all.len(), 4, "{all:?}");
    }
    // After the import, new conversations are still distributed across the shards.
    host.done(ann, post("cyd", "spread", None));
    assert!(String::from_utf8_lossy(&host.logs[&TWO]).contains("spread"));
}

#[test]
fn users_with_a_conversation_in_another_shard_get_closed_copies() {
    let (mut host, [ann, bob, _]) = chat("{}");
    host.done(ann, post("bob", "here", None));
    let direct = |numbers| conversation(Form::Direct, numbers);
    let steps = vec![merged("ann"), merged("bob"), direct(&[5, 6])];
    assert_eq!(import(&mut host, NEAR, "apply", steps), "ok applied");
    assert!(import(&mut host, FAR, "check", vec![direct(&[])]).contains(r#""upto":6"#));
    host.done(ann, post("bob", "still here", None));
    assert!(String::from_utf8_lossy(&host.logs[&ONE]).contains("still here"));
    // Ann and bob already had a conversation in another shard, so each got a separate copy of the imported
    // conversation. Deleting ann removes the reason for the copies, but later messages must still be imported
    // into bob's copy.
    host.done(ann, user_route("ann", None, user::Action::Delete));
    assert_eq!(import(&mut host, FAR, "apply", vec![direct(&[6, 7])]), "ok applied");
    let mut texts = host.texts(bob);
    texts.retain(|text| text != "old 5");
    assert_eq!(texts, ["here", "old 6", "still here", "old 7"]);
}

#[test]
fn a_front_takes_no_import_before_it_has_all_shards() {
    let (mut host, _) = chat("{}");
    host.stall(TWO);
    host.start_front(FAR, 3);
    assert!(import(&mut host, FAR, "check", vec![merged("ann")]).starts_with("error busy"));
}
