//! Conversations in each protocol, and what holds for any bytes. `test_page.py` has real programs.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::decode;
use super::http2::PREFACE;
use crate::capture::framing::{Frame, Stream};

/// The writes of a client and of its server.
type Conversation = [Vec<Vec<u8>>; 2];

#[test]
fn http_replies_are_cut_by_their_requests() {
    let [requests, replies] = shown(&http());
    assert_eq!(
        requests,
        [
            "HEAD /a | HEAD /a?b",
            "GET /s | GET /s",
            "PUT /k | PUT /k",
            "HTTP body | new",
            "PUT /big | PUT /big",
            "GET /ws | GET /ws",
            "WebSocket | Hello",
        ]
    );
    assert_eq!(
        replies,
        [
            "HTTP 200 | HTTP 200 OK",
            "HTTP 200 | HTTP 200 OK\none",
            "HTTP body | two\nSum: 2",
            "HTTP 100 | HTTP 100 Continue",
            "HTTP 201 | HTTP 201\nHTTP/1.1 500 X",
            "HTTP 417 | HTTP 417",
            "HTTP 101 | HTTP 101",
            "WebSocket | (close 1000)",
        ]
    );
}

#[test]
fn redis_has_nested_values_and_inline_commands() {
    let [commands, replies] = shown(&redis());
    assert_eq!(
        commands,
        ["AUTH | auth (hidden)", "HELLO | HELLO 3 AUTH (hidden)", r#"SET | set auth "a\r\nb""#]
    );
    let expected = [
        "reply | OK",
        "reply | a [1 (nil) []] b true",
        "push | invalidate k",
        "reply | ttl 3 1.5",
        "error | ERR no",
        "reply | abc\n(incomplete)",
    ];
    assert_eq!(replies, expected);
}

#[test]
fn a_replica_gets_a_snapshot_and_then_commands() {
    let mark = "m".repeat(40);
    for snapshot in ["$8\r\nREDIS\r\n*".to_owned(), format!("$EOF:{mark}\r\nREDIS\r\n*{mark}")] {
        let size = format!("snapshot | {} bytes", snapshot.len());
        let expected = ["reply | FULLRESYNC a 0", "keepalive | (empty)", &size, "DEL | del k"];
        assert_eq!(shown(&replication(&snapshot))[1], expected);
    }
}

#[test]
fn postgres_remembers_statements_and_their_types_across_an_error() {
    let [requests, replies] = shown(&postgres());
    assert_eq!(
        requests,
        [
            "startup | SSLRequest",
            "startup | user=ann",
            "startup | password (hidden)",
            "prepare | select $1",
            "SELECT | select $1\n$1=-7",
            "SELECT | select $1\n$1=-7",
            "ALTER | /* a */ alter role ann password '(hidden)'",
            "START_REPLICATION | START_REPLICATION",
            "standby status | written 1/2A, flushed 1/2A, applied 1/2A",
        ]
    );
    assert_eq!(
        replies,
        [
            "startup | no encryption",
            "startup | authentication request",
            "startup | authenticated\nprocess 9",
            "PostgreSQL | ParseComplete\nParameterDescription\nRowDescription\nready",
            "error | ERROR 40001: try again",
            "result | n=-7\nSELECT 1",
            "result | ALTER ROLE",
            "WAL | at 1/2A: 2 bytes",
        ]
    );
}

#[test]
fn an_error_shows_after_any_number_of_rows() {
    let rows = pg(b'D', b"\0\x01\0\0\0\x01a").repeat(5000);
    let [_, replies] =
        shown(&[vec![postgres()[0][1].clone()], vec![[rows, pg(b'E', b"SERROR\0Mlate\0\0")].concat()]]);
    assert!(replies[0].starts_with("error | ?=a\n") && replies[0].ends_with("…\nERROR: late"), "{replies:?}");
}

#[test]
fn tls_is_named_also_inside_other_protocols() {
    let [client, server] = shown(&tunnel());
    assert_eq!(client, ["CONNECT db:1 | CONNECT db:1", "startup | SSLRequest", "TLS | handshake"]);
    assert_eq!(server[1..], ["startup | encryption follows", "TLS | 2 encrypted bytes at offset 20"]);
}

#[test]
fn grpc_names_a_method_that_is_only_in_the_table_whichever_end_writes_first() {
    let call = r#"Vote | {1: 150, 2: {1: "a"}}"#;
    let calls = ["HTTP/2 | preface\nSETTINGS", call, call];
    let replies = ["HTTP/2 | SETTINGS", "Vote error | UNAVAILABLE: no leader", "Vote reply | {}\nOK"];
    let [client, server] = grpc();
    assert_eq!(shown(&grpc()), [calls, replies]);
    assert_eq!(shown(&[server, client]), [replies, calls]);
}

#[test]
fn other_protocols_are_left_alone() {
    for (client, server) in [
        ("GET key\n", "5\n"),
        ("NICK a\r\n", ":irc 001 a\r\n"),
        ("*3\n", "+1\n"),
        ("\0\0\0\x0c\0\x03\0\0a\0b\0", ""),
    ] {
        assert!(shown(&texts(&[client], &[server])).iter().all(Vec::is_empty), "{client:?}");
    }
}

#[test]
fn no_secret_shows_wherever_a_connection_ends() {
    for [client, server] in conversations().map(|both| both.map(|writes| writes.concat())) {
        let ends = (0..=client.len()).map(|end| [&client[..end], &server[..server.len().min(5)]]);
        for both in ends.chain((0..server.len()).map(|end| [&client, &server[..end]])) {
            let found = frames(&both.map(|data| vec![data.to_vec()]));
            // Without its end and its reply, nothing says that a line is a command of Redis.
            if found[0].is_empty() && client.starts_with(b"auth") {
                continue;
            }
            for (frames, data) in found.iter().zip(both) {
                let rest = String::from_utf8_lossy(&data[frames.last().map_or(0, |it| it.span.end)..]);
                let labels: Vec<_> = frames.iter().map(|frame| &frame.label).collect();
                assert!(!format!("{labels:?}{rest}").contains("s3c"), "{labels:?} {rest:?}");
            }
        }
    }
}

/// In quadratic time each of these would take many minutes, and recursion would overflow the stack.
#[test]
fn huge_and_deeply_nested_values_give_little_text() {
    const COUNT: usize = 100_000;
    let [startup, opening] = [postgres()[0][1].clone(), grpc()[0][0].clone()];
    let entry = [b"\x40\x01a\x7f\x81\x1e", &[b'x'; 3968][..], &b"\xbe".repeat(COUNT)].concat();
    let nested: Vec<u8> = (0..COUNT)
        .rev()
        .flat_map(|level| [10, (level << 2) & 127 | 128, (level >> 5) & 127 | 128, level >> 12])
        .map(|byte| u8::try_from(byte).unwrap())
        .collect();
    let long = pg(b'P', &[b"\0", &b"x".repeat(COUNT)[..], b"\0\0\0"].concat());
    for data in [
        [b"*2\r\n$0\r\n\r\n".to_vec(), b"*1\r\n".repeat(COUNT), b":1\r\n".to_vec()],
        [b"*1\r\n$0\r\n\r\n".to_vec(), b"*9223372036854775807\r\n".repeat(COUNT), Vec::new()],
        [b"*1\r\n$0\r\n\r\n".to_vec(), b"$99999\r\n".repeat(COUNT), Vec::new()],
        [b"GET / HTTP/1.1\r\n".to_vec(), b"a: b\r\n".repeat(COUNT), Vec::new()],
        [
            b"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec(),
            b"1\r\na\r\n".repeat(COUNT),
            b"ffffffffffffffff\r\n".to_vec(),
        ],
        [startup, long, pg(b'B', &[0; 8]).repeat(COUNT / 10)],
        [opening.clone(), h2(1, 4, 1, &entry), Vec::new()],
        [opening, h2(1, 0, 1, b""), h2(9, 0, 1, b"\x82").repeat(COUNT)],
        [grpc()[0].concat(), h2(0, 0, 1, &grpc_message(&nested)), h2(0, 0, 1, b"\x01").repeat(COUNT)],
    ] {
        let [found, _] = frames(&[vec![data.concat()], Vec::new()]);
        assert!(found.len() <= LIMIT);
        assert_eq!(found.last().unwrap().span.end, data.concat().len());
    }
}

proptest! {
    #[test]
    fn damaged_conversations_are_decoded_without_a_panic(
        edits in vec((any::<Index>(), 0..4_usize, vec(prop_oneof![any::<u8>(), 0..6_u8, Just(255)], 0..4)), 1..4),
        end in 0..2_usize,
        cuts in vec(any::<Index>(), 0..20),
    ) {
        for conversation in conversations() {
            let mut both = conversation.map(|writes| writes.concat());
            for (place, removed, inserted) in &edits {
                let start = place.index(both[end].len() - removed);
                both[end].splice(start..start + removed, inserted.iter().copied());
            }
            frames(&both.map(|data| split(&data, &cuts)));
        }
    }

    #[test]
    fn well_framed_messages_may_have_any_contents(
        body in vec(prop_oneof![any::<u8>(), 0..3_u8], 0..40),
        (kind, flags, tag) in (0..10_u8, any::<u8>(), any::<Index>()),
        oid in prop::sample::select(&[16_u32, 700, 1007, 1082, 1184, 1700, 2950, 3802][..]),
    ) {
        let parse = pg(b'P', &[&b"\0\0\0\x01"[..], &oid.to_be_bytes()].concat());
        let bind = pg(b'B', &[b"\0\0\0\x01\0\x01\0\x01", &sized(&body, 0)[..], b"\0\0"].concat());
        let huffman = [&[4, 0x80 | u8::try_from(body.len()).unwrap()], &body[..]].concat();
        for (conversation, more) in [
            (grpc(), h2(kind, flags, 1, &body)),
            (grpc(), h2(1, 4, 1, &body)),
            (grpc(), h2(1, 4, 1, &huffman)),
            (grpc(), h2(0, 0, 1, &grpc_message(&body))),
            (postgres(), pg(*tag.get(b"QPBDEFdfTtNARSKCGZ"), &body)),
            (postgres(), [parse, bind].concat()),
            (http(), body.clone()),
            (Conversation::default(), body.clone()),
        ] {
            frames(&conversation.map(|writes| [writes, vec![more.clone()]].concat()));
        }
    }

    #[test]
    fn a_split_only_separates_the_parts_of_messages(cuts in vec(any::<Index>(), 0..40)) {
        for conversation in conversations() {
            let both = conversation.map(|writes| writes.concat());
            let whole = shown(&both.clone().map(|data| vec![data]));
            for (whole, parts) in whole.iter().zip(shown(&both.map(|data| split(&data, &cuts)))) {
                let parts = parts.concat();
                for piece in whole.iter().flat_map(|message| message.split(['|', '\n'])) {
                    prop_assert!(parts.contains(piece.trim()), "{piece:?} in {parts:?}");
                }
            }
        }
    }
}

/// Decodes a conversation, and checks what holds for all.
fn frames(conversation: &Conversation) -> [Vec<Frame>; 2] {
    let streams = conversation.each_ref().map(|writes| {
        let mut stream = Stream::default();
        for write in writes.iter().filter(|write| !write.is_empty()) {
            stream.data.extend(write);
            stream.write_ends.push(stream.data.len());
        }
        stream
    });
    let both = decode(streams.each_ref(), |_| LIMIT);
    for (frames, stream) in both.iter().zip(&streams) {
        let mut offset = 0;
        for Frame { span, label, .. } in frames {
            assert!(span.start == offset && offset < span.end && span.end <= stream.data.len());
            let (kind, text) = label.as_ref().unwrap();
            assert!(!kind.is_empty() && text.chars().count() < 4100);
            offset = span.end;
        }
    }
    both
}

/// The kinds and the texts, without footers.
fn shown(conversation: &Conversation) -> [Vec<String>; 2] {
    let line = |(kind, text): (String, String)| format!("{kind} | {}", text.split("\n\n").next().unwrap());
    frames(conversation).map(|frames| frames.into_iter().filter_map(|it| it.label).map(line).collect())
}

fn split(data: &[u8], cuts: &[Index]) -> Vec<Vec<u8>> {
    let mut ends: Vec<_> = cuts.iter().map(|cut| cut.index(data.len())).chain([0, data.len()]).collect();
    ends.sort_unstable();
    ends.windows(2).map(|pair| data[pair[0]..pair[1]].to_vec()).collect()
}

fn conversations() -> [Conversation; 6] {
    [http(), redis(), replication("$5\r\nREDIS"), postgres(), tunnel(), grpc()]
}

#[test]
fn a_protocol_is_decoded_after_the_header_of_a_proxy() {
    for header in ["PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n", "\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x02ab"] {
        let [client, _] = shown(&texts(&[header, "*2\r\n$4\r\nAUTH\r\n$1\r\nx\r\n"], &[]));
        assert_eq!(client[1..], ["AUTH | AUTH (hidden)"]);
    }
}

fn texts(client: &[&str], server: &[&str]) -> Conversation {
    [client, server].map(|writes| writes.iter().map(|&write| write.into()).collect())
}

fn http() -> Conversation {
    let [mut client, mut server] = texts(
        &[
            "HEAD /a?b HTTP/1.1\r\nAuthorization: s3cret\r\n\r\nGET /s HTTP/1.1\r\nmalformed\r\n\r\n",
            "PUT /k HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n",
            "new",
            "PUT /big HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n",
            "GET /ws HTTP/1.1\r\n\r\n",
        ],
        &[
            "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n",
            "HTTP/1.1 200 OK\r\ntransfer-encoding: Chunked\r\n\r\n3;a=b\r\none\r\n",
            "3\r\ntwo\r\n0\r\nSum: 2\r\n\r\n",
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 201\r\nContent-Length: 16\r\n\r\nHTTP/1.1 500 X\r\n",
            "HTTP/1.1 417\r\nContent-Length: 0\r\n\r\nHTTP/1.1 101\r\nUpgrade: websocket\r\n\r\n",
        ],
    );
    // RFC 6455, section 5.7.
    client.push(b"\x81\x85\x37\xfa\x21\x3d\x7f\x9f\x4d\x51\x58".into());
    server.push(b"\x88\x02\x03\xe8".into());
    [client, server]
}

fn redis() -> Conversation {
    texts(
        &[
            "auth s3cret\r\n*5\r\n$5\r\nHELLO\r\n$1\r\n3\r\n$4\r\nAUTH\r\n$1\r\nu\r\n$6\r\ns3cret\r\n",
            "*3\r\n$3\r\nset\r\n$4\r\nauth\r\n$4\r\na\r\nb\r\n",
        ],
        &[
            "+OK\r\n%2\r\n+a\r\n~3\r\n:1\r\n_\r\n*0\r\n+b\r\n#t\r\n>2\r\n+invalidate\r\n+k\r\n",
            "|1\r\n+ttl\r\n:3\r\n,1.5\r\n-ERR no\r\n$9\r\nabc",
        ],
    )
}

fn replication(snapshot: &str) -> Conversation {
    let primary = format!("+FULLRESYNC a 0\r\n\n{snapshot}*2\r\n$3\r\ndel\r\n$1\r\nk\r\n");
    texts(&["*3\r\n$5\r\nPSYNC\r\n$1\r\n?\r\n$2\r\n-1\r\n"], &[&primary])
}

fn postgres() -> Conversation {
    let (sync, ready, positions) =
        (&pg(b'S', b"")[..], &pg(b'Z', b"I")[..], b"\0\0\0\x01\0\0\0\x2a".repeat(3));
    let execution =
        [&pg(b'B', b"\0s\0\0\x01\0\x01\0\x01\0\0\0\x02\xff\xf9\0\x01\0\x01"), &pg(b'E', &[0; 5]), sync];
    let columns = pg(b'T', b"\0\x01n\0\0\0\0\0\0\0\0\0\0\x15\0\x02\xff\xff\xff\xff\0\0");
    let client = vec![
        SSL_REQUEST.into(),
        sized(b"\0\x03\0\0user\0ann\0\0", 4),
        pg(b'p', b"s3cret\0"),
        [&pg(b'P', b"s\0select $1\0\0\0"), &pg(b'D', b"Ss\0"), sync].concat(),
        execution.concat().repeat(2),
        pg(b'Q', b"/* a */ alter role ann password 's3cret'\0"),
        pg(b'Q', b"START_REPLICATION\0"),
        pg(b'd', &[b"r", &positions[..], &[0; 9]].concat()),
    ];
    let server = vec![
        b"N".into(),
        pg(b'R', b"\0\0\0\x03"),
        [&pg(b'R', &[0; 4]), &pg(b'K', b"\0\0\0\x09s3cr"), ready].concat(),
        [&pg(b'1', b""), &pg(b't', b"\0\x01\0\0\0\x15"), &columns, ready].concat(),
        [&pg(b'E', b"SERROR\0C40001\0Mtry again\0\0"), ready].concat(),
        [&pg(b'2', b""), &pg(b'D', b"\0\x01\0\0\0\x02\xff\xf9"), &pg(b'C', b"SELECT 1\0"), ready].concat(),
        [&pg(b'C', b"ALTER ROLE\0"), ready].concat(),
        [pg(b'W', &[0; 3]), pg(b'd', &[b"w", &positions[..], &[0; 2]].concat())].concat(),
    ];
    [client, server]
}

fn tunnel() -> Conversation {
    let client =
        vec![b"CONNECT db:1 HTTP/1.1\r\n\r\n".into(), SSL_REQUEST.into(), b"\x16\x03\x01\0\x01\x01".into()];
    [client, vec![b"HTTP/1.1 200 OK\r\n\r\n".into(), b"S".into(), b"\x17\x03\x03\0\x02ab".into()]]
}

fn grpc() -> Conversation {
    let message = grpc_message(b"\x08\x96\x01\x12\x03\x0a\x01a");
    let calls = [
        // With padding and a priority.
        h2(1, 0x28, 1, b"\x01\0\0\0\0\0\x83\x44\x0a/Raft\0"),
        h2(9, 4, 1, b"/Vote\x5f\x10application/grpc\x1f\x08\x06s3cret"),
        h2(0, 1, 1, &message),
        h2(1, 4, 3, b"\x83\xbf\xbe"),
        h2(0, 0, 3, &message[..7]),
        h2(8, 0, 0, b"\0\0\0\x01"),
        h2(0, 1, 3, &message[7..]),
    ];
    let replies = [
        h2(
            1,
            5,
            3,
            b"\x88\x5f\x10application/grpc\x40\x0bgrpc-status\x0214\0\x0cgrpc-message\x0bno%20leader",
        ),
        h2(1, 4, 1, b"\x88\xbf"),
        h2(0, 0, 1, &grpc_message(b"")),
        h2(1, 5, 1, b"\x7e\x010"),
    ];
    let settings = h2(4, 0, 0, b"");
    [vec![[PREFACE, &settings].concat(), calls.concat()], vec![settings, replies.concat()]]
}

/// Prefixes a length of 32 bits, which counts `more` bytes than the body has.
fn sized(body: &[u8], more: usize) -> Vec<u8> {
    [&u32::try_from(body.len() + more).unwrap().to_be_bytes(), body].concat()
}

fn pg(tag: u8, body: &[u8]) -> Vec<u8> {
    [vec![tag], sized(body, 4)].concat()
}

fn h2(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&sized(payload, 0)[1..4], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

fn grpc_message(body: &[u8]) -> Vec<u8> {
    [vec![0], sized(body, 0)].concat()
}

const LIMIT: usize = 100;
const SSL_REQUEST: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x2f";
