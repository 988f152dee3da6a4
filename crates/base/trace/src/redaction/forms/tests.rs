use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::Source;
use crate::redaction::{HIDDEN, Redaction, hide_forms as hide};

fn mask(payload: &[u8]) -> Vec<u8> {
    Redaction::new([], []).masked(payload).into_owned()
}

#[test]
fn each_credential_is_hidden_and_the_text_around_it_stays() {
    for planted in PLANTED {
        let [before, secret, after] = planted.split(['«', '»']).collect::<Vec<_>>()[..] else {
            panic!("{planted} has one credential");
        };
        let expected = format!("{before}{HIDDEN}{after}");
        assert_eq!(hide(&format!("{before}{secret}{after}"), Source::Message), expected);
        assert_eq!(hide(&expected, Source::Message), expected);
    }
}

#[test]
fn ordinary_text_stays() {
    let changed: Vec<_> =
        ORDINARY.iter().map(|it| hide(it, Source::Message)).filter(|it| it.contains(HIDDEN)).collect();
    assert_eq!(changed, [""; 0]);
    for line in ["auth service started", "PASS tests/pay.test.js", "set requirepass to protect it"] {
        assert_eq!(hide(line, Source::Output), line);
    }
}

#[test]
fn a_binary_message_keeps_its_size() {
    assert_eq!(mask(b"\x01\xffamqp://me:abc@mq\0token=xy\0"), b"\x01\xffamqp://me:***@mq\0token=**\0");
}

/// In quadratic time each of these would take minutes.
#[test]
fn a_secret_is_hidden_after_any_number_of_unfinished_forms() {
    // A search that began again at each of these would take hours.
    let is_hidden =
        |start: String, source| !hide(&format!("{start}\n\npassword=hunter22"), source).contains("hunter22");
    for piece in ["token=1,", "<token>", "a://b:", "password ", " ", "'", "bearer a.", "pass=[", "token:"] {
        assert!(is_hidden(piece.repeat(100_000), Source::Message), "{piece}");
    }
    for piece in ["pass='\n", "curl \\\n", "-----BEGIN PRIVATE KEY-----\n"] {
        assert!(is_hidden(piece.repeat(30_000), Source::Output), "{piece}");
    }
}

proptest! {
    #[test]
    fn any_text_is_accepted(pieces in vec(select(PIECES), 0..12)) {
        let text = pieces.concat();
        let shown = hide(&text, Source::Message);
        prop_assert!(!shown.contains(char::REPLACEMENT_CHARACTER));
        prop_assert!(!hide(&text, Source::Output).contains(char::REPLACEMENT_CHARACTER));
        prop_assert_eq!(mask(text.as_bytes()).len(), text.len());
    }
}

#[rustfmt::skip]
const PIECES: &[&str] = &[
    "password", "AUTH", "Cookie", "token", "bearer", "a", "é", "://", "@", ":", "=", " ", "\n", "'", "\"",
    "\\", "$", "1", "<", ">", "[", "--", "curl -u", "-p", "mysql ",
];
const PLANTED: &[&str] = &[
    "GET / HTTP/1.1\r\nAuthorization: «Basic YTpi»\r\nHost: a",
    "proxy-authorization: «Digest a=\"b\"»",
    "Cookie: «a=b; c=d»\nAccept: */*",
    "set-cookie:«id=b»",
    "X-Api-Key: «k1»",
    "X-CSRF-Token: «a b»",
    "curl -H 'Authorization: «Token abc»' a",
    "curl -H 'X-Api-Key: «k1»' a",
    "curl -H \"x-auth-token: «k1»\" a",
    "The command `curl -s -u ann:«x» a` gave 7",
    "/usr/bin/curl -sfu 'ann:«a b»' a",
    "curl a \\\n  --user=ann:«x»",
    "curl -uann:«x» a",
    "Command '['curl', '-u', 'ann:«x»', 'a']' failed",
    "['run', '--password', '«x»']",
    "redis-cli -h a -a «x» ping",
    "mysql -uroot -p«x» shop",
    "logging in with password: «hunter2» now",
    "*2\r\n$4\r\nAUTH\r\n$«1\r\nx»\r\n*1",
    "  | password: «a b»",
    "https://«0123456789abcdef»@host/1",
    "[(b'x-api-key', b'«k1»'), (b'host', b'a')]",
    "sent Bearer «mF_9.B5f-4» to a",
    "postgresql://me:«p@ss»@db/shop",
    "redis://:«x»@cache:6379",
    "create subscription s connection 'postgresql://me:«x»@n1/db' publication p",
    "create subscription s connection 'host=a password=«x» user=b'",
    "alter role a password '«it''s»' valid until 'infinity'",
    "alter role a PASSWORD'«x»'",
    "alter role a password'«!x»'",
    "alter role a password\n  E'«a\\'b»'",
    "alter role a password $q$«a'b»$q$",
    "alter role a password '«cut off»",
    "execute 'alter role a password ''«x»'''",
    "create user a identified by '«x»'",
    "update users set password = '«x»' where id = 1",
    "select 1 where name = $1 and password = $2\n$1=ann $2=«x»",
    "id=1 password_hash=«$2b$12$abc» name=ann",
    "GET /a?user=ann&access_token=«x»&page=2",
    "GET /a?X-Amz-Signature=«f00d»",
    "user=ann&password=«a%20b»",
    "user%5Bpassword%5D=«x»&a=b",
    "user[password]=«x»&a=b",
    r#"{"user": "ann", "password": "«a \" b»", "n": 1}"#,
    r#"{"clientSecret":"«x»"}"#,
    r#"{"password":«1234»,"n":1}"#,
    r#"{"Authorization": ["«Basic x»"]}"#,
    r#"CONNECT {"user":"a","pass":"«x»"}"#,
    r#"SET s "{\"refresh_token\":\"«x»\",\"n\":1}""#,
    "{'api_key': '«x»'}",
    "{User:ann Password:«x»}",
    "db:\n  password: «a b»\n  port: 1",
    "DB_PASS=«x» ./run",
    "./run --password «x» --fast",
    "<password>«x»</password>",
    "Content-Disposition: form-data; name=\"password\"\r\n\r\n«x»\r\n--b",
    "auth «ann x»",
    "HELLO 3 AUTH «ann x»",
    "MIGRATE a 1 k 0 9 AUTH2 «ann x»",
    "ACL SETUSER «ann on >x»",
    "CONFIG SET requirepass «x»",
    "HSET user:1 name ann password «x» age 3",
    "PASS «x»",
    "session «eyJhbGciOiJIUzI1NiJ9.e30.abc» ends",
    "key «ghp_0123456789abcdefghij»",
    "-----BEGIN RSA PRIVATE KEY-----«\nabc\n»-----END RSA PRIVATE KEY-----\nmore",
];
const ORDINARY: &[&str] = &[
    "FATAL 28P01: password authentication failed for user \"ann\"",
    "invalid token: expired",
    "failed authorization: no such user",
    "auth failed",
    "InvalidToken: it has no audience",
    "curl a; docker run -u 1000:1000 a",
    "curl -u ann:$PASSWORD -H \"Authorization: Bearer ${TOKEN}\" a?token=$(cat token)",
    "db://me:@hidden:DB_PASSWORD@@host",
    "invalid password: too short",
    "{'error': 'wrong password', 'code': 'x'}",
    "KeyError: 'password'",
    "the password's length is 3, and it isn't enough",
    "select password, token from users where token = $1 and id = 'a'",
    "create table users (password text, secret text default 'a')",
    "update users set password = excluded.password",
    r#"{"token": 17, "password": null, "secret": {"a": 1}, "next_page_token": "abc", "tokens": "x"}"#,
    r#"{"token":17,"n":1}"#,
    "lock fencing_token=a7 token=33 key=value author=ann bypass=yes PWD=/tmp",
    "--- PASS: TestLogin (0.00s)",
    "GET token:17",
    "SET auth yes",
    "http://api:8000/users/ann@example.com ssh://git@host http://a:1?to=b@c",
    "WWW-Authenticate: Bearer realm=\"shop\"",
    "the bearer of this message",
    "Access-Control-Allow-Credentials: true",
    "psql --no-password shop",
    "usage: login <password> <b>",
    "if password == other",
];
