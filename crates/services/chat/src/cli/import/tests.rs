//! Tests that import directly into a chat's state, without servers.

use std::fmt::Write as _;

use bytes::Bytes;
use ovid_agent::Row;
use ovid_agent::sorted::SortedMap;
use proptest::prelude::*;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::*;
use crate::service::file_import::{Destination, Part};
use crate::service::{Command, Effect, Outcome, Record, Refused, State, Target, UserId};

const EXPORT: &str = include_str!("../../../../../../tests/server/chat/export.jsonl");

fn destination() -> Destination {
    Destination {
        cluster: [0; 16],
        is_alone: true,
        capable: Vec::new(),
        users_left: 10,
        conversations_max: 10,
        members_max: 10,
        history_max: 1000,
        payload_bytes_max: 65_536,
        password_memory_kib: 8,
        password_passes: 1,
    }
}

fn trusting() -> Choices {
    Choices { all_users: true, ..Choices::default() }
}

/// The reason why the chat rejects the file, if it does.
fn refusal(state: &State, text: &str, choices: &Choices, to: &Destination) -> Option<String> {
    let plan = Plan::read(text.as_bytes(), "file", choices, to).expect("the file is valid");
    let missing = Missing::find(&plan, "file", to, |steps| Ok(state.check_part(&Part(steps))));
    missing.err().map(|error| error.to_string())
}

fn parts(text: &str, choices: &Choices) -> anyhow::Result<Vec<Part>> {
    let plan = Plan::read(text.as_bytes(), "file", choices, &destination())?;
    let accounts = plan.users.iter().map(|user| user.account.clone()).collect();
    let mut parts = Vec::new();
    let sender = Sender::new(|part| {
        parts.push(part);
        Ok(())
    });
    sender.send(text.as_bytes(), &plan, &Missing { accounts, ..Missing::default() })?;
    Ok(parts)
}

fn all(text: &str) -> Vec<Part> {
    parts(text, &trusting()).expect("the file is valid")
}

fn record(part: &Part) -> Vec<u8> {
    Record::new(1, 1, 1, Command::ImportPart { part: part.clone() }).encode()
}

/// Applies the parts, and checks that no message would be pushed to a member who may not see it.
fn apply(state: &mut State, parts: &[Part]) -> Vec<Effect> {
    let mut all = Vec::new();
    for part in parts {
        let change = Record::decode(&record(part)).expect("a record").change;
        let Outcome::Done(effects) = state.apply_change(1, change) else { panic!("parts are not refused") };
        for effect in &effects {
            if let Effect::Posted { conversation, message } = effect {
                let found = state.conversation(*conversation).expect("it has a message");
                assert!(found.members().all(|user| found.since(user) < Some(message.sequence)));
            }
        }
        all.extend(effects);
    }
    all
}

fn texts(effects: &[Effect]) -> Vec<(UserId, &str)> {
    let texts = effects.iter().filter_map(|effect| match effect {
        Effect::Posted { message, .. } => Some((message.sender, str::from_utf8(&message.payload).ok()?)),
        _ => None,
    });
    texts.collect()
}

/// A chat with a single user, whose id is 1.
fn chat_with(name: &str) -> State {
    let mut state = State::new();
    state.apply(1, Command::Register { name: name.to_owned(), email: None, hash: "own".to_owned() });
    state
}

/// The test export, with one message of each length in `lengths` appended to the group `tea`.
fn longer(lengths: &[usize]) -> String {
    let mut more = "\"I leave\"}".to_owned();
    for (number, length) in (10..).zip(lengths) {
        let (time, text) = ("2026-12-23T00:00:00Z", "x".repeat(*length));
        let line = json!({"type": "message", "conversation": 2, "number": number, "time": time, "from": "bob", "text": text});
        write!(more, "\n{line}").expect("writing to a string cannot fail");
    }
    EXPORT
        .replace("\"I leave\"}", &more)
        .replace("\"messages\":8", &format!("\"messages\":{}", 8 + lengths.len()))
}

/// Runs these import attempts, each followed by a restart, and returns the resulting rows (the key-value
/// pairs of the state's snapshot). Omits the row that counts the applied records.
fn rows_after<'p>(attempts: impl Iterator<Item = &'p [Part]>) -> SortedMap<Bytes, Row> {
    let (mut state, mut rows) = (State::new(), SortedMap::new());
    for parts in attempts {
        apply(&mut state, parts);
        rows.extend(state.take_rows().into_iter().map(|row| (row.key.clone(), row)));
        state.restore(&rows.values().cloned().collect::<Vec<_>>(), true, true).expect("its own rows");
    }
    rows.remove(&b"n"[..]);
    rows
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn a_resumed_import_equals_an_uninterrupted_one(
        lengths in prop::collection::vec(0..65_000_usize, 0..12),
        first in 1..24_u64,
        kills in prop::collection::vec(any::<prop::sample::Index>(), 1..4),
    ) {
        let parts = all(&longer(&lengths).replace("\"first\":8", &format!("\"first\":{first}")));
        let attempts = kills.iter().map(|kill| &parts[..=kill.index(parts.len())]);
        prop_assert!(rows_after(attempts.chain([&parts[..]])) == rows_after([&parts[..]].into_iter()));
    }
}

#[test]
fn a_name_in_another_case_conflicts_unless_both_are_in_the_file() {
    let why = refusal(&chat_with("Bob"), EXPORT, &trusting(), &destination()).expect("a conflict");
    assert!(why.contains("bob differs from Bob only by case: use --rename bob=NEW"), "{why}");
    let twins = Choices { rename: vec![("bob".to_owned(), "Ann".to_owned())], ..trusting() };
    let (mut state, parts) = (State::new(), parts(EXPORT, &twins).expect("the file is valid"));
    apply(&mut state, &[Part(parts[0].0[..1].to_vec())]);
    assert_eq!(refusal(&state, EXPORT, &twins, &destination()), None);
    apply(&mut state, &parts);
    assert!(state.find_user("ann").is_some() && state.find_user("Ann").is_some());
}

#[test]
fn the_bytes_of_records_and_rows_stay_the_same() {
    let parts = all(EXPORT);
    let mut bytes: Vec<u8> = parts.iter().flat_map(record).collect();
    for row in rows_after([&parts[..]].into_iter()).into_values().filter(|row| row.key[0] == b'F') {
        bytes.extend(row.key.into_iter().chain(row.value.expect("none is removed")));
    }
    assert_eq!(HEXLOWER.encode(&Sha256::digest(bytes)[..8]), "12a7bd41ad5d5afd");
}

#[test]
fn a_later_export_adds_its_new_messages_unless_the_members_differ() {
    let mut state = State::new();
    apply(&mut state, &all(EXPORT));
    let without_bob = longer(&[3]).replace(",{\"name\":\"bob\",\"read\":9}", "");
    assert_eq!(apply(&mut state, &all(&without_bob)), [Effect::StepRefused(Refused::Forbidden)]);
    assert_eq!(texts(&apply(&mut state, &all(&longer(&[3])))), [(UserId(2), "xxx")]);
}

#[test]
fn a_later_export_is_refused_if_a_member_was_away_meanwhile() {
    let (mut state, choices) = (State::new(), trusting());
    apply(&mut state, &all(EXPORT));
    let with_first = |first: u64| longer(&[1, 2]).replace("\"first\":8", &format!("\"first\":{first}"));
    assert_eq!(refusal(&state, &with_first(10), &choices, &destination()), None, "she has missed nothing");
    let refused = refusal(&state, &with_first(11), &choices, &destination()).expect("refused");
    assert!(
        refused.contains("file:7: this conversation was imported before with different members"),
        "{refused}"
    );
}

#[test]
fn an_import_can_be_repeated_if_a_member_joined_after_the_last_message() {
    let (mut state, file) =
        (State::new(), EXPORT.replace("\"read\":8,\"first\":8", "\"read\":0,\"first\":10"));
    let choices = Choices { user: Some("ann".to_owned()), ..Choices::default() };
    apply(&mut state, &parts(&file, &choices).expect("the file is valid"));
    assert_eq!(refusal(&state, &file, &choices, &destination()), None);
}

#[test]
fn limits_include_the_existing_data_of_merged_users() {
    let mut state = chat_with("ann");
    state.apply(1, Command::Register { name: "bob".to_owned(), email: None, hash: "own".to_owned() });
    let (from, to) = (UserId(1), Target::User(UserId(2)));
    for _ in 0..5 {
        state.apply(
            1,
            Command::Post { from, to, client: None, timestamp: String::new(), payload: "new".into() },
        );
    }
    for name in ["one", "two", "three"] {
        state.apply(1, Command::CreateGroup { by: from, name: name.to_owned() });
    }
    let choices = Choices { merge: vec!["ann".to_owned(), "bob".to_owned()], ..trusting() };
    let refusal = |history_max, conversations_max| {
        refusal(&state, EXPORT, &choices, &Destination { conversations_max, history_max, ..destination() })
    };
    assert_eq!(refusal(7, 6), None);
    assert!(refusal(6, 6).is_some_and(|it| it.contains("needs history_max to be at least 7")));
    assert!(refusal(7, 5).is_some_and(|it| it.contains("ann has too many conversations")));
}

#[test]
fn a_repeated_import_brings_back_nothing_that_was_removed() {
    let mut state = State::new();
    apply(&mut state, &all(EXPORT));
    let (group, ann) = (state.find_group("tea").expect("imported"), UserId(1));
    for removal in
        [Command::RemoveMember { group, by: ann, user: ann }, Command::Unregister { user: UserId(2) }]
    {
        state.apply(1, removal);
        assert_eq!(apply(&mut state, &all(EXPORT)), []);
    }
}

#[test]
fn a_single_user_import_cannot_reach_or_impersonate_other_users() {
    let mut state = State::new();
    apply(&mut state, &all(EXPORT));
    let before = state.conversations_of(UserId(2)).count();
    let rename = vec![("ann".to_owned(), "eve".to_owned())];
    let choices = Choices { user: Some("ann".to_owned()), rename, ..Choices::default() };
    let effects = apply(&mut state, &parts(EXPORT, &choices).expect("the file is valid"));
    let authors: Vec<u64> = texts(&effects).iter().map(|(author, _)| author.0).collect();
    assert_eq!(authors, [0, 3, 0, 0, 0], "messages from before she joined are omitted");
    assert!(state.acquaintances(UserId(3)).is_empty());
    assert_eq!((state.users(), state.conversations_of(UserId(2)).count()), (3, before));
}

#[test]
fn an_existing_user_gets_conversations_only_by_a_merge_and_keeps_the_password() {
    let mut state = chat_with("ann");
    assert_eq!(apply(&mut state, &all(EXPORT)[..1]), [Effect::StepRefused(Refused::NameTaken)]);
    let choices = Choices { merge: vec!["ann".to_owned()], ..trusting() };
    apply(&mut state, &parts(EXPORT, &choices).expect("the file is valid"));
    assert_eq!(state.conversations_of(UserId(1)).count(), 3);
    assert_eq!(state.user(UserId(1)).expect("the entry exists").hash, "own");
}

#[test]
fn bad_lines_are_named() {
    for (good, bad, wanted) in [
        ("\"version\":1", "\"version\":2", "file:1: this program reads version 1"),
        ("\"name\":\"bob\"", "\"name\":\"ann\"", "file:3: an earlier user or group"),
        ("\"name\":\"bob\"", "\"name\":\"rob\"", "file:4: no earlier line defines the user \"bob\""),
        ("\"from\":\"bob\"", "\"from\":\"eve\"", "file:5: \"eve\" is not in this conversation"),
        ("10:00:00.000Z", "10:00:00", "file:5: expected a time"),
        ("café?", &"x".repeat(65_537), "file:5: this needs payload_bytes_max to be at least 65537"),
        ("\"text\"", "\"txt\"", "file:5: missing field `text`"),
        ("\"number\":2", "\"number\":1", "file:6: expected a number above 1"),
        ("\"tea\"", "\"green tea\"", "file:7: \"green tea\": a name must have"),
        (
            "\"conversation\":2",
            "\"conversation\":1",
            "file:8: the messages of conversation 1 must directly follow",
        ),
        ("\"welcome\"}", "\"wel", "file:9: expected one JSON object per line"),
        ("\"message\"", "\"mesage\"", "file:18: the file has"),
        ("\"end\"", "\"other\"", "file:18: the line `end` is missing"),
    ] {
        let error = parts(&EXPORT.replacen(good, bad, 1), &trusting()).expect_err(wanted);
        assert!(format!("{error:#}").contains(wanted), "{wanted}: {error:#}");
    }
}

#[test]
fn a_changed_export_is_refused_by_its_checksum() {
    let (body, end) = EXPORT.trim_end().rsplit_once('\n').expect("several lines");
    let sum = HEXLOWER.encode(&Sha256::digest(format!("{body}\n")));
    let text = format!("{body}\n{}\n", end.replace('}', &format!(",\"sha256\":\"{sum}\"}}")));
    assert_eq!(all(&text.replace('\n', "\r\n")), all(EXPORT));
    let error = parts(&text.replace("welcome", "welcomd"), &trusting()).expect_err("it is damaged");
    assert!(error.to_string().contains("file:18: the file is damaged"), "{error}");
}

#[test]
fn a_gap_in_the_message_numbers_is_reported() {
    let notes = |text: &str| {
        let plan =
            Plan::read(text.as_bytes(), "file", &trusting(), &destination()).expect("the file is valid");
        plan.notes.iter().filter(|note| note.starts_with("the message numbers have gaps")).count()
    };
    assert_eq!((notes(EXPORT), notes(&EXPORT.replacen("\"number\":2", "\"number\":20", 1))), (0, 1));
}

#[test]
fn a_file_from_windows_or_from_a_later_version_imports_identically() {
    assert_eq!(all(&format!("\u{feff}{}", EXPORT.replace('\n', "\r\n\r\n"))), all(EXPORT));
    assert_eq!(all(&EXPORT.replacen("}\n", ",\"more\":1}\n{\"type\":\"poll\",\"id\":1}\n", 3)), all(EXPORT));
}

#[test]
fn passwords_of_an_earlier_attempt_are_kept_and_other_files_are_left_alone() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("passwords");
    let first = passwords::complete(&path, ["ann"].into_iter()).expect("written");
    let second = passwords::complete(&path, ["ann", "bob"].into_iter()).expect("written");
    assert!(first["ann"] == second["ann"] && second["ann"] != second["bob"]);
    std::fs::write(&path, EXPORT).expect("written");
    assert!(passwords::complete(&path, ["ann"].into_iter()).is_err());
    assert_eq!(std::fs::read_to_string(&path).expect("the entry exists"), EXPORT);
}

#[test]
fn a_file_does_not_decide_whose_data_it_may_contain() {
    let of_bob = EXPORT.replacen(r#""type":"export","#, r#""type":"export","user":"bob","#, 1);
    let error = |text: &str, choices| format!("{:#}", parts(text, &choices).expect_err("it is refused"));
    for text in [EXPORT, &of_bob] {
        assert!(error(text, Choices::default()).contains("pass --user NAME"));
    }
    assert!(error(&of_bob, trusting()).contains("single user \"bob\""));
    assert!(error(&EXPORT.replace("\"bob\"", "\"..\""), trusting()).contains("--rename"));
}
