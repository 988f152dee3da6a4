//! Tests of searches, both without an archive and with an archive that is down.

use ovid_agent::Agent as _;

use super::super::test_cluster::*;
use crate::proto::{ErrorCode, Route, SearchRequest};
use crate::service::{Command, ConversationId, ShardCommand, UserId};

fn request(words: &str, conversation: Option<u64>) -> Route {
    let search = Some(SearchRequest { words: words.to_owned(), conversation, limit: Some(3) });
    Route { search, ..Route::default() }
}

/// Runs a search and returns the matching texts, followed by `...` if there may be more.
fn search(cluster: &mut TestCluster, client: TestClient, words: &str) -> Vec<String> {
    let answer = cluster.ask(client, request(words, None));
    let more = answer.history_end.expect("a search result").more.then(|| "...".to_owned());
    messages_of(answer).into_iter().map(|message| message.payload).chain(more).collect()
}

#[test]
fn the_newest_matches_of_all_conversations_are_found_in_memory_and_on_disk() {
    for attrs in ["{}", r#"{"archive": "postgres://localhost/down"}"#] {
        let mut cluster = TestCluster::with(1, attrs);
        let [ann, _, _] = ["ann", "bob", "eve"].map(|name| cluster.user(0, name));
        for number in 0..300 {
            cluster.advance(10);
            cluster.ask(ann, post(["bob", "eve"][number % 2], &format!("Tea {number}."), None));
        }
        cluster.write_rows(0);
        assert_eq!(search(&mut cluster, ann, "tEA ann"), ["Tea 299.", "Tea 298.", "Tea 297.", "..."]);
        assert_eq!(search(&mut cluster, ann, "17."), ["Tea 217.", "Tea 117.", "Tea 17."]);
        assert_eq!(messages_of(cluster.ask(ann, request("17.", Some(1)))), []);
        for words in [" ".to_owned(), "a ".repeat(11), "a".repeat(2000)] {
            assert_eq!(code(&cluster.ask(ann, request(&words, None))), ErrorCode::Invalid);
        }
    }
}

#[test]
fn a_word_is_found_in_any_case_and_normal_form() {
    let mut cluster = TestCluster::new(1);
    let [ann, _] = ["ann", "bob"].map(|name| cluster.user(0, name));
    let cases = [
        ("cafe\u{301}", "CAFÉ"),
        ("thé", "the\u{301}"),
        ("İstanbul", "istanbul"),
        ("Diyarbakır", "DİYARBAKIR"),
    ];
    for (text, word) in cases.into_iter().chain([("οδόστρωμα", "ΟΔΌΣ")]) {
        cluster.ask(ann, post("bob", text, None));
        assert_eq!(search(&mut cluster, ann, word), [text]);
    }
}

#[test]
fn a_chat_that_runs_without_its_shards_leaves_the_archive_alone() {
    let mut cluster = TestCluster::with(1, r#"{"archive": "postgres://localhost/down"}"#);
    let attempts_after_a_minute = |cluster: &mut TestCluster| {
        (0..60).for_each(|_| cluster.advance(1000));
        let counters = cluster.servers[0].messenger.counters();
        counters.into_iter().find(|(name, _)| *name == "archive_failures").expect("the archive's counter").1
    };
    let before = attempts_after_a_minute(&mut cluster);
    cluster.record(Command::Shard(ShardCommand::Divide { shards: 2 }));
    assert!(before > 0);
    assert_eq!(attempts_after_a_minute(&mut cluster), before);
}

#[test]
fn a_search_finds_only_what_the_user_may_read_now() {
    let mut cluster = TestCluster::new(1);
    let [ann, bob] = ["ann", "bob"].map(|name| cluster.user(0, name));
    let (group, by, user) = (ConversationId(1), UserId(1), UserId(2));
    cluster.record(Command::CreateGroup { by, name: "club".to_owned() });
    cluster.ask(ann, post_group("club", "tea before"));
    cluster.record(Command::AddMember { group, by, user });
    cluster.ask(ann, post_group("club", "tea after"));
    assert_eq!(search(&mut cluster, bob, "tea"), ["tea after"]);
    cluster.record(Command::RemoveMember { group, by, user });
    assert_eq!(search(&mut cluster, bob, "tea"), [""; 0]);
    assert_eq!(code(&cluster.ask(bob, request("tea", Some(1)))), ErrorCode::NotFound);
    let stranger = cluster.connect(0);
    assert_eq!(code(&cluster.ask(stranger, request("tea", None))), ErrorCode::NotLoggedIn);
}
