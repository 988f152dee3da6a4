//! Tests how the entry of a chat service on several servers is expanded into agents, and what its
//! shards accept from a backup.

use ovid::agent::Registry;
use ovid::config::Format;
use ovid_agent::Row;

use super::{errors_of, parse_valid};

const CHAT: &str = r#"{"chat": {"type": "messenger", "replicas": 2, "shards": 2, "boxes": ["127.0.0.1:1", "127.0.0.1:2"],
    "attrs": {"limits": {"users_max": 9}, "clients": ["127.0.0.1:11", "127.0.0.1:12"]}}}"#;

#[test]
fn the_client_address_goes_to_the_front_if_sharded_and_otherwise_to_the_member() {
    let entry =
        |text: &str, id: &str| parse_valid(text, Format::Json).agents[&id.parse().expect("an id")].clone();
    let (front, member) = (entry(CHAT, "chat@2"), entry(CHAT, "chat-2"));
    assert_eq!(front.attrs.0["clients"], "127.0.0.1:12");
    assert!(front.routes["1/1.1"].0.keys().all(|id| id.as_str() == "chat-2"), "its own member comes first");
    assert!(member.attrs.0.contains_key("limits") && !member.attrs.0.contains_key("clients"));
    let alone = entry(&CHAT.replace(r#""shards": 2,"#, ""), "chat-2");
    assert_eq!((alone.kind.as_str(), &alone.attrs.0["clients"]), ("messenger", &front.attrs.0["clients"]));
    let configuration = parse_valid(CHAT, Format::Json);
    assert_eq!(parse_valid(&configuration.to_line(), Format::Json), configuration);
}

#[test]
fn settings_incompatible_with_shards_are_reported_once() {
    for (from, to, expected) in [
        (r#", "127.0.0.1:12""#, "", "one address for each of the 2 boxes"),
        (r#"["127.0.0.1:11", "127.0.0.1:12"]"#, r#""127.0.0.1:11""#, "cannot share a port"),
        (r#""limits""#, r#""quirks": true, "limits""#, "cannot serve the legacy 2017 client"),
        (r#""limits""#, r#""clusters": {}, "limits""#, "cannot connect to other clusters"),
    ] {
        let found_errors = errors_of(&CHAT.replace(from, to));
        assert!(found_errors.len() == 1 && found_errors[0].contains(expected), "{found_errors:?}");
    }
}

#[test]
fn a_restored_shard_refuses_unknown_records_and_rows_but_not_those_of_the_log_itself() {
    let restored = Registry::builtin().own_fronts("messenger").expect("a chat has fronts").restored;
    let mut shard = restored();
    assert!(shard.add_record(b"").is_ok() && shard.add_record(b"\xffovid feature level\x02").is_ok());
    assert!(shard.add_record(b"later").is_err());
    let (mut shard, row) = (restored(), Row { key: "zones".into(), value: Some("[]".into()) });
    let loaded = shard.add_rows(&[row], true, false).and_then(|()| shard.add_rows(&[], false, true));
    assert!(loaded.is_err_and(|error| error.to_string().starts_with("row")));
}
