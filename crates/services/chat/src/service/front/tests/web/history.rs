//! Tests of long replies, and of the export.

use super::*;

#[test]
fn a_reply_that_is_cut_by_size_says_that_there_is_more() {
    let mut cluster = TestCluster::with(1, WEB);
    let (ann, bob) = (cluster.user(0, "ann"), register(&mut cluster, 0, "bob"));
    for _ in 0..40 {
        cluster.ask(ann, post("bob", &"x".repeat(1 << 16), None));
    }
    cluster.write_rows(0);
    for (query, count, more) in
        [("", 16, true), ("before=1-25", 16, true), ("before=1-17", 16, false), ("after=1-1", 16, true)]
    {
        let page = bob.get(&mut cluster, &format!("/v1/people/ann/messages?{query}"));
        assert_eq!(
            (page["messages"].as_array().map(Vec::len), &page["more"]),
            (Some(count), &json!(more)),
            "{query}"
        );
    }
}

#[test]
fn a_search_reaches_the_oldest_message_of_a_long_history() {
    let mut cluster = TestCluster::with(1, WEB);
    let bob = register(&mut cluster, 0, "bob");
    let (from, timestamp) = (cluster.user_id("bob"), String::new());
    for text in std::iter::once("needle").chain(std::iter::repeat_n("hay", 21_000)) {
        let (to, timestamp) = (crate::service::Target::User(from), timestamp.clone());
        cluster.record(crate::service::Command::Post {
            from,
            to,
            client: None,
            timestamp,
            payload: text.into(),
        });
    }
    cluster.write_rows(0);
    let found = bob.get(&mut cluster, "/v1/search?q=needle");
    assert_eq!((&found["messages"][0]["text"], &found["complete"]), (&json!("needle"), &json!(true)));
}

#[test]
fn an_export_has_what_the_user_may_read_and_marks_nothing_as_read() {
    let mut cluster = TestCluster::with(1, WEB);
    let ([ann, _], bob) =
        (["ann", "eve"].map(|name| cluster.user(0, name)), register(&mut cluster, 0, "bob"));
    cluster.ask(ann, post("eve", "not for bob", None));
    let texts: Vec<String> = (0..150).map(|number| format!("{number:2000}")).collect();
    for text in &texts {
        cluster.ask(ann, post("bob", text, None));
    }
    cluster.write_rows(0);
    let download = cluster.send_http(0, &bob.request("GET", "/v1/export"));
    assert_eq!(bob.ask(&mut cluster, "GET", "/v1/export", &Value::Null).0, 429);
    cluster.advance(1000);
    let body = cluster.response(0, download).body;
    let lines: Vec<Value> =
        serde_json::Deserializer::from_slice(&body).into_iter().map(|it| it.expect("JSON")).collect();
    let exported: Vec<&str> = lines.iter().filter_map(|line| line["text"].as_str()).collect();
    assert_eq!(exported, texts);
    assert_eq!((&lines[0]["user"], &lines[lines.len() - 1]["messages"]), (&json!("bob"), &json!(150)));
    assert_eq!(bob.get(&mut cluster, "/v1/conversations")[0]["unread"], 150);

    let download = cluster.send_http(0, &bob.request("GET", "/v1/export"));
    assert!(cluster.response(0, download).open);
    cluster.admin(AccessCommand::Ban { user: cluster.user_id("bob"), is_banned: true });
    cluster.advance(1000);
    let body = cluster.response(0, download).body;
    assert!(body.len() < 200_000 && String::from_utf8_lossy(&body).contains("the session has ended"));
}
