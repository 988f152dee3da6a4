//! Tests the chat archive with a real Postgres server.

mod connections;
mod database;
mod writers;

use ovid_chat::proto::{MessagesRequest, Route, SearchRequest, route};
use serde_json::json;

use self::database::{PASSWORD, Postgres};
use super::client::{Client, Received, is_done, messages_of, post, texts};
use super::nodes::Nodes;
use super::shards::Chat;
use crate::support::{Run, wait_for, wait_until};

const MESSAGES: &str = "SELECT count(*), max(number), bool_and(text = 'message ' || number) FROM messages \
    WHERE sender = 'ann'";

fn search(client: &mut Client, words: &str) -> Vec<String> {
    let search = Some(SearchRequest { words: words.to_owned(), ..SearchRequest::default() });
    let answer = client.ask(Route { search, ..Route::default() }).expect("the server is running");
    assert!(answer.history_end.is_some(), "{answer:?}");
    messages_of(answer).into_iter().map(|message| message.payload).collect()
}

/// Follows a search's cursors to the last match.
fn search_all(client: &mut Client, words: &str) -> Vec<String> {
    let search = SearchRequest { words: words.to_owned(), conversation: None, limit: Some(100) };
    let (mut all, mut payload) = (Vec::new(), None);
    loop {
        let request = Route { search: Some(search.clone()), payload, ..Route::default() };
        let answer = client.ask(request).expect("the server is running");
        let Some(route::Payload::MessagesResponse(page)) = answer.payload else { panic!("{answer:?}") };
        let rest = MessagesRequest { id: page.id().to_owned(), ..MessagesRequest::default() };
        all.extend(page.messages.into_iter().map(|message| message.payload));
        if answer.history_end.is_some_and(|end| !end.more) {
            return all;
        }
        payload = Some(route::Payload::MessagesRequest(rest));
    }
}

fn wait_for_status(nodes: &Nodes, part: &str) {
    wait_until(&format!("the status has {part:?}"), || {
        let text = super::chat(&["status", "--nodes"]).arg(nodes.write()).run().stdout;
        assert!(!text.contains(PASSWORD), "{text}");
        text.contains(part)
    });
}

/// Checks that searches ignore case and Unicode composition, both in new rows and in rows that earlier
/// versions wrote.
fn spellings_are_found_in_the_index(postgres: &mut Postgres, eve: &mut Client) {
    let text = "cafe\u{301} İstanbul";
    let mut request = post("bob", 1);
    if let Some(route::Payload::Message(message)) = &mut request.payload {
        text.clone_into(&mut message.payload);
    }
    wait_until("the message is accepted", || {
        is_done(&eve.ask(request.clone()).expect("the server is running"))
    });
    postgres.wait_for("SELECT count(*) FROM messages WHERE words @@ 'café & istanbul'", "1");
    for words in ["CAFÉ istanbul", text] {
        assert_eq!(search(eve, words), [text]);
    }
    postgres.rows("UPDATE messages SET words = 'eve cafe i stanbul' WHERE sender = 'eve'");
    assert_eq!(search(eve, "café İstanbul"), [text]);
}

#[test]
fn the_archive_follows_a_chat_through_crashes_and_serves_its_searches() {
    let Some(mut postgres) = Postgres::new() else { return };
    let mut nodes = Nodes::new("east", 3);
    nodes.set_more(json!({"archive": postgres.url_trusting("tls")}));
    nodes.start_all();
    let leader = nodes.leader();
    let [mut ann, mut eve, _] =
        ["ann", "eve", "bob"].map(|name| Client::log_in(&nodes.at((leader + 1) % 3), name, &[]));
    ann.post_many("bob", 1..=1500);
    nodes.kill(leader);
    ann.post_many("bob", 1501..=2000);
    postgres.wait_for(MESSAGES, "2000|2000|t");
    wait_for_status(&nodes, "the archive is 0 ms behind\n");
    // The index matches word prefixes, so it does not find message 1777.
    wait_until("the index answers", || search(&mut ann, "MESS 777") == texts([777]));
    assert_eq!(search(&mut eve, "message"), [""; 0]);

    spellings_are_found_in_the_index(&mut postgres, &mut eve);

    // This lock keeps the writer from committing. Searches in the index must still work.
    postgres.rows("BEGIN; LOCK logs IN SHARE MODE");
    ann.post_many("bob", 2001..=2002);
    assert_eq!(search(&mut ann, "message"), texts((1953..=2002).rev()));
    assert_eq!(search_all(&mut ann, "message"), texts((1..=2002).rev()));

    postgres.crash();
    ann.post_many("bob", 2003..=2500);
    assert_eq!(search(&mut ann, "MESS 777"), texts([1777, 777]));
    wait_for_status(&nodes, "ms behind and fails: ");
    postgres.start();
    postgres.wait_for(MESSAGES, "2500|2500|t");
    assert!((0..3).all(|number| !nodes.log_of(number).contains(PASSWORD)));
}

#[test]
fn the_archive_survives_sharding_and_the_loss_of_its_writer() {
    const COUNTS: &str = "
        SELECT string_agg(concat_ws(' ', u.name, count, last, read_upto), ', ' ORDER BY u.name)
        FROM read_marks r JOIN users u ON (u.log, u.id) = (r.log, r.user_id) JOIN (
            SELECT log, conversation, count(*), max(number) AS last FROM messages GROUP BY 1, 2
        ) m ON (m.log, m.conversation) = (r.log, r.conversation) WHERE u.name <> 'ann'";
    let Some(mut postgres) = Postgres::new() else { return };
    let mut chat = Chat::start(&format!(r#", "archive": "{}""#, postgres.url()));
    let at = chat.at.clone();
    let [mut ann, ..] = ["ann", "bob", "cyd", "dan"].map(|name| Client::log_in(&at[0], name, &[]));
    ann.post_many("bob", 1..=10);
    postgres.wait_for(COUNTS, "bob 10 10 0");

    chat.reload(r#""shards": 3"#);
    let mut ann = Client::log_in(&at[3], "ann", &[]);
    ann.post_many("bob", 11..=20);
    ann.post_many("cyd", 21..=1520);
    ann.post_many("dan", 1521..=1530);
    let (mut dan, mut received) = (Client::log_in(&at[3], "dan", &[]), Received::default());
    dan.receive_upto(&mut received, 10);
    dan.acknowledge(&received);
    postgres.wait_for(COUNTS, "bob 20 20 0, cyd 1500 1500 0, dan 10 10 10");
    wait_until("the index answers", || search(&mut ann, "MESS 52") == texts((520..=529).rev().chain([52])));

    // The next writer fetches the records that it has missed from the shards.
    chat.boxes.wait_for_all_members(4);
    let shows_archive = |id: &u16| chat.boxes.control_session(*id).ask("status").contains(", archive ");
    let writer = wait_for("a front writes", || (0..4).find(shows_archive));
    postgres.crash();
    chat.boxes.kill(writer);
    Client::log_in(&at[usize::from(writer + 1) % 4], "ann", &[]).post_many("dan", 1531..=3000);
    postgres.start();
    postgres.wait_for(COUNTS, "bob 20 20 0, cyd 1500 1500 0, dan 1480 1480 10");
    assert_eq!(postgres.rows("SELECT count(*) FROM logs"), ["1"], "nothing was retired");
}
