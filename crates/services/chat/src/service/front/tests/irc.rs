//! Tests with IRC clients.

use super::super::test_cluster::*;
use crate::proto::{Group, Position, Route, group, message, route};

const IRC: &str = r#"{"irc": "127.0.0.1:6667"}"#;

fn group_request(action: group::Action, name: &str, user: Option<&str>) -> Route {
    let group =
        Group { gname: name.to_owned(), gid: None, action: action.into(), username: user.map(str::to_owned) };
    Route { path: route::Path::Group.into(), payload: Some(route::Payload::Group(group)), ..Route::default() }
}

/// Logs in with a password. Returns the connection, and the lines received after the greeting.
fn log_in(cluster: &mut TestCluster, server: usize, nick: &str, password: &str) -> (TestClient, Vec<String>) {
    let client = cluster.connect_irc(server);
    let caps = "CAP REQ :server-time message-tags\n";
    let mut lines =
        cluster.irc(client, &format!("{caps}PASS {password}\nNICK {nick}\nUSER {nick} 0 * :x\nCAP END"));
    let end = lines.iter().position(|line| line.contains(" 376 "));
    let rest = end.map(|end| lines.split_off(end + 1)).unwrap_or(lines);
    (client, rest)
}

/// Confirms delivery by answering the server's last `PING`.
fn confirm(cluster: &mut TestCluster, client: TestClient, lines: &[String]) {
    let token = lines.iter().rev().find_map(|line| line.split_once("PING :")).expect("a PING").1.to_owned();
    cluster.irc(client, &format!("PONG :{token}"));
    cluster.advance(100);
}

#[test]
fn an_irc_client_and_a_native_client_share_a_conversation() {
    let mut cluster = TestCluster::with(2, IRC);
    let ann = cluster.user(0, "ann");
    let (bob, _) = log_in(&mut cluster, 1, "bob", "register:sesame");
    cluster.advance(300);
    cluster.irc(bob, "");
    cluster.ask(ann, post("bob", "hello\nQUIT :me\n/me waves", None));
    let lines = cluster.irc(bob, "");
    let texts: Vec<&str> =
        lines.iter().filter_map(|line| line.split_once(" PRIVMSG bob :")).map(|it| it.1).collect();
    assert_eq!(texts, ["hello", "QUIT :me", "/me waves"], "message lines are not interpreted as commands");
    assert!(lines[0].contains("time=2001-") && lines[0].contains("msgid=1-1"), "{lines:?}");
    let lines = cluster.irc(bob, "PRIVMSG ann :hi\nPRIVMSG ann :\u{1}ACTION waves\u{1}");
    assert_eq!(lines, [""; 0]);
    assert_eq!(cluster.texts(ann), ["hi", "/me waves"]);
}

#[test]
fn messages_wait_until_the_client_has_confirmed_them_and_come_only_once() {
    let mut cluster = TestCluster::with(2, IRC);
    let ann = cluster.user(0, "ann");
    let (bob, _) = log_in(&mut cluster, 0, "bob", "register:sesame");
    cluster.ask(ann, post("bob", "one", None));
    let lines = cluster.irc(bob, "");
    confirm(&mut cluster, bob, &lines);
    cluster.ask(ann, post("bob", "two", None));
    assert!(cluster.irc(bob, "").iter().any(|line| line.ends_with(":two")));
    // The connection is lost before the client has confirmed the message "two".
    cluster.close(bob);
    cluster.ask(ann, post("bob", "three", None));
    let (bob, lines) = log_in(&mut cluster, 1, "bob", "sesame");
    let texts: Vec<&str> =
        lines.iter().filter_map(|line| line.split_once(" PRIVMSG bob :")).map(|it| it.1).collect();
    assert_eq!(texts, ["two", "three"]);
    confirm(&mut cluster, bob, &lines);
    let (_, lines) = log_in(&mut cluster, 0, "bob", "sesame");
    assert!(!lines.iter().any(|line| line.contains("PRIVMSG")), "{lines:?}");
}

#[test]
fn groups_are_channels_that_a_client_can_hide() {
    let mut cluster = TestCluster::with(1, IRC);
    let ann = cluster.user(0, "ann");
    cluster.ask(ann, group_request(group::Action::Create, "Tea.Room", None));
    let (bob, _) = log_in(&mut cluster, 0, "bob", "register:sesame");
    assert!(cluster.irc(bob, "JOIN #^tea.^room")[0].contains(" 473 bob #^tea.^room :"));
    cluster.ask(ann, group_request(group::Action::Adduser, "Tea.Room", Some("bob")));
    let lines = cluster.irc(bob, "");
    assert!(lines[0].ends_with("JOIN #^tea.^room") && lines[1].ends_with(":@ann bob"), "{lines:?}");
    assert!(cluster.irc(bob, "PART #^tea.^room")[0].contains(" PART #^tea.^room"));
    cluster.ask(ann, post_group("Tea.Room", "where is bob?"));
    assert_eq!(cluster.irc(bob, ""), [""; 0]);
    let lines = cluster.irc(bob, "JOIN #^TEA.^ROOM");
    assert!(lines.iter().any(|line| line.ends_with("PRIVMSG #^tea.^room :where is bob?")), "{lines:?}");
    cluster.irc(bob, "PRIVMSG #^tea.^room :here");
    let message = cluster.messages(ann).pop().expect("a message");
    assert_eq!((message.r#type(), message.payload.as_str()), (message::Type::Group, "here"));
    assert!(cluster.irc(bob, "KICK #^tea.^room bob").iter().any(|line| line.contains(" PART #^tea.^room")));
    assert!(cluster.irc(bob, "PRIVMSG #^tea.^room :?")[0].contains(" 403 "));
}

#[test]
fn wrong_and_missing_passwords_are_refused() {
    let mut cluster = TestCluster::with(1, IRC);
    cluster.user(0, "ann");
    let (client, lines) = log_in(&mut cluster, 0, "ann", "wrong");
    assert!(lines.iter().any(|line| line.contains(" 464 ")) && cluster.is_hung_up(client), "{lines:?}");
    let (_, lines) = log_in(&mut cluster, 0, "zoe", "sesame");
    assert!(
        lines.iter().any(|line| line.contains(" 464 ")),
        "an unknown name is answered as a wrong password: {lines:?}"
    );
    let client = cluster.connect_irc(0);
    let lines = cluster.irc(client, "NICK ann\nUSER ann 0 * :x");
    assert!(lines[0].contains("register:") && cluster.is_hung_up(client), "{lines:?}");
    let (_, lines) = log_in(&mut cluster, 0, "ann", "register:sesame");
    assert!(lines.iter().any(|line| line.contains(" 464 ")), "the name is taken: {lines:?}");
    let client = cluster.connect_irc(0);
    let lines = cluster.irc(client, &format!("PASS :register:{PASSWORD}\nNICK ann\nUSER ann 0 * :x"));
    assert!(
        lines.iter().any(|line| line.contains(" 001 ann ")),
        "a client that reconnects logs in: {lines:?}"
    );
}

#[test]
fn a_long_backlog_arrives_whole_and_in_order() {
    let mut cluster = TestCluster::with(1, IRC);
    let ann = cluster.user(0, "ann");
    let (bob, _) = log_in(&mut cluster, 0, "bob", "register:sesame");
    cluster.close(bob);
    for number in 0..1500 {
        cluster.ask(ann, post("bob", &format!("{number} {}", "x".repeat(700)), None));
    }
    let (_, lines) = log_in(&mut cluster, 0, "bob", "sesame");
    let texts = lines.iter().filter_map(|line| line.split_once(" PRIVMSG bob :")).map(|it| it.1);
    let numbers: Vec<usize> = texts.filter_map(|text| text.split(' ').next()?.parse().ok()).collect();
    assert_eq!(numbers, (0..1500).collect::<Vec<_>>());
}

#[test]
fn the_echo_of_a_message_does_not_overtake_an_earlier_one() {
    let mut cluster = TestCluster::with(1, IRC);
    let ann = cluster.user(0, "ann");
    let (bob, _) = log_in(&mut cluster, 0, "bob", "register:sesame");
    cluster.irc(bob, "CAP REQ :echo-message");
    cluster.send(ann, &Route { id: 99, ..post("bob", "first", None) });
    cluster.send_irc(bob, "PRIVMSG ann :second");
    cluster.commit();
    let lines = cluster.irc(bob, "");
    let texts =
        lines.iter().filter(|line| line.contains("PRIVMSG")).filter_map(|line| line.rsplit(':').next());
    assert_eq!(texts.collect::<Vec<_>>(), ["first", "second"]);
}

#[test]
fn history_is_read_by_ids_and_times() {
    let mut cluster = TestCluster::with(1, IRC);
    let ann = cluster.user(0, "ann");
    let (bob, _) = log_in(&mut cluster, 0, "bob", "register:sesame");
    for number in 1..=9 {
        cluster.ask(ann, post("bob", &number.to_string(), None));
    }
    cluster.irc(bob, "CAP REQ :batch draft/chathistory");
    let mut numbers = |request: &str| -> String {
        let lines = cluster.irc(bob, &format!("CHATHISTORY {request}"));
        assert!(lines[0].contains("BATCH +"), "{lines:?}");
        lines.iter().filter_map(|line| line.split_once(" PRIVMSG bob :")).map(|it| it.1).collect()
    };
    assert_eq!(numbers("LATEST ann * 3"), "789");
    assert_eq!(numbers("LATEST ann msgid=1-7 5"), "89");
    assert_eq!(numbers("BEFORE ann msgid=1-4 2"), "23");
    assert_eq!(numbers("AFTER ann msgid=1-4 2"), "56");
    assert_eq!(numbers("AROUND ann msgid=1-5 3"), "456");
    assert_eq!(numbers("BETWEEN ann msgid=1-8 msgid=1-2 3"), "567");
    assert_eq!(numbers("AFTER ann timestamp=2000-01-01T00:00:00.000Z 2"), "12");
    assert!(cluster.irc(bob, "CHATHISTORY LATEST #x * 3")[0].contains("INVALID_TARGET"));
}

#[test]
fn an_irc_confirmation_advances_the_read_mark() {
    let mut cluster = TestCluster::with(1, IRC);
    let ann = cluster.user(0, "ann");
    let (bob, _) = log_in(&mut cluster, 0, "bob", "register:sesame");
    cluster.ask(ann, post("bob", "one", None));
    let lines = cluster.irc(bob, "");
    cluster.advance(100);
    assert!(!cluster.routes(ann).iter().any(|route| route.read_by.iter().any(|mark| mark.user == "bob")));
    confirm(&mut cluster, bob, &lines);
    let marks: Vec<_> = cluster.routes(ann).into_iter().flat_map(|route| route.read_by).collect();
    let upto = Position { conversation: 1, sequence: 1 };
    assert!(marks.iter().any(|mark| mark.user == "bob" && mark.position == upto), "{marks:?}");
}

#[test]
fn a_notice_stays_a_notice() {
    let mut cluster = TestCluster::with(1, IRC);
    let (ann, _) = log_in(&mut cluster, 0, "ann", "register:sesame");
    let (bob, _) = log_in(&mut cluster, 0, "bob", "register:sesame");
    cluster.irc(ann, "NOTICE bob :do not reply");
    for command in ["", "CHATHISTORY LATEST ann * 1"] {
        let lines = cluster.irc(bob, command);
        assert!(lines.iter().any(|line| line.ends_with(" NOTICE bob :do not reply")), "{lines:?}");
    }
}

#[test]
fn features_that_the_chat_lacks_are_neither_offered_nor_silently_dropped() {
    let mut cluster = TestCluster::with(1, IRC);
    let ann = cluster.connect_irc(0);
    let greeting =
        cluster.irc(ann, "CAP LS 302\nPASS register:sesame\nNICK ann\nUSER a 0 * :x\nCAP END").concat();
    assert!(greeting.contains("CLIENTTAGDENY=*") && !greeting.contains("read-marker"), "{greeting}");
    let (bob, _) = log_in(&mut cluster, 0, "bob", "register:sesame");
    for (command, code) in [
        ("@+draft/react=x TAGMSG ann", " 404 "),
        ("@+draft/react=y TAGMSG ann", " 404 "),
        ("@+typing=active TAGMSG ann", " 404 "),
        ("MARKREAD ann", " 421 "),
        ("SETNAME :Bob", " 421 "),
    ] {
        assert!(cluster.irc(bob, command).concat().contains(code), "{command}");
    }
    assert_eq!(cluster.irc(bob, "@+typing=active TAGMSG ann"), [""; 0], "typing is refused only once");
}

#[test]
fn an_invitation_is_accepted_by_join_and_declined_by_part() {
    let mut cluster =
        TestCluster::with(1, r#"{"irc": "127.0.0.1:6667", "accounts": {"group_invitations": true}}"#);
    let (ann, _) = log_in(&mut cluster, 0, "ann", "register:sesame");
    let (bob, _) = log_in(&mut cluster, 0, "bob", "register:sesame");
    cluster.irc(ann, "JOIN #tea\nINVITE bob #tea");
    let lines = cluster.irc(bob, "");
    assert!(lines.len() == 1 && lines[0].ends_with(":ann!ann@east INVITE bob #tea"), "{lines:?}");
    assert!(cluster.irc(bob, "INVITE")[0].ends_with(" 336 bob #tea"));
    assert!(cluster.irc(bob, "PART #tea")[0].contains("declined"));
    assert!(cluster.irc(bob, "JOIN #tea")[0].contains(" 473 "));
    cluster.irc(ann, "INVITE bob #tea\nKICK #tea bob");
    assert!(cluster.irc(bob, "JOIN #tea").concat().contains(" 473 "), "the invitation was withdrawn");
    cluster.close(bob);
    cluster.irc(ann, "INVITE bob #tea");
    let (bob, lines) = log_in(&mut cluster, 0, "bob", "sesame");
    assert!(lines.iter().any(|line| line.ends_with(" INVITE bob #tea")), "{lines:?}");
    let lines = cluster.irc(bob, "JOIN #tea");
    assert_eq!(lines.iter().filter(|line| line.ends_with(" JOIN #tea")).count(), 1, "{lines:?}");
    cluster.irc(ann, "PRIVMSG #tea :welcome");
    assert!(cluster.irc(bob, "").concat().contains("PRIVMSG #tea :welcome"));
}

#[test]
fn silence_blocks_a_user() {
    let mut cluster = TestCluster::with(1, IRC);
    let (ann, _) = log_in(&mut cluster, 0, "ann", "register:sesame");
    let (eve, _) = log_in(&mut cluster, 0, "eve", "register:sesame");
    assert!(cluster.irc(ann, "SILENCE +nobody")[0].contains(" 401 "));
    assert!(cluster.irc(ann, "SILENCE +eve!*@*\nSILENCE")[1].ends_with(" 271 ann ann eve!*@*"));
    assert!(cluster.irc(eve, "PRIVMSG ann :one")[0].contains(" 404 "));
    assert!(cluster.irc(ann, "SILENCE -eve\nSILENCE")[1].contains(" 272 "));
    cluster.irc(eve, "PRIVMSG ann :two");
    let lines = cluster.irc(ann, "").concat();
    assert!(lines.contains(":two") && !lines.contains(":one"), "{lines}");
}

#[test]
fn an_irc_client_registers_with_an_invitation_code() {
    let mut cluster =
        TestCluster::with(1, r#"{"irc": "127.0.0.1:6667", "accounts": {"registration": "invitation"}}"#);
    let password = format!("invite:{}:open:sesame", cluster.invitation_code());
    for (nick, password, is_in) in [
        ("ann", "register:sesame", false),
        ("ann", "invite:wrong:sesame", false),
        ("ann", &password, true),
        // A client that reconnects sends the same password again.
        ("ann", &password, true),
        ("ann", "open:sesame", true),
        ("eve", &password, false),
    ] {
        let (client, lines) = log_in(&mut cluster, 0, nick, password);
        assert_eq!(!cluster.is_hung_up(client), is_in, "{nick} {password}: {lines:?}");
    }
    let (bob, code) = (cluster.connect_irc(0), cluster.invitation_code());
    assert!(cluster.irc(bob, &format!("REGISTER bob {code} sesame"))[0].contains("REGISTER SUCCESS bob"));
}
