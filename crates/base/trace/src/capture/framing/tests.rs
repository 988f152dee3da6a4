use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::{Frame, Stream, cut};
use crate::capture::protocols;

#[test]
fn length_prefixes_are_found_however_the_bytes_are_written() {
    let long = format!("Decision {}", "x".repeat(300));
    let texts = ["P1a 1 0", "msg 2 grüße", "two\nlines", &long, "ack"].map(|text| text.as_bytes().to_vec());
    let prefixes: [fn(usize) -> Vec<u8>; 13] = [
        |length| big_endian(length, 2),
        |length| big_endian(length, 4),
        |length| big_endian(length, 8),
        |length| length.to_le_bytes()[..2].to_vec(),
        |length| length.to_le_bytes()[..4].to_vec(),
        |length| length.to_le_bytes().to_vec(),
        |length| big_endian(length + 4, 4),
        varint,
        |length| format!("{length}-").into(),
        |length| format!("{length}\n").into(),
        |length| format!("{length:<10}").into(),
        |length| format!("{length:08}").into(),
        |length| format!("frame a b 1 {length}\n").into(),
    ];
    for prefix in prefixes {
        let parts = texts.clone().map(|text| [prefix(text.len()), text]);
        let frames = parts.clone().map(|parts| parts.concat());
        let one_each = frames.iter().map(|frame| vec![frame.clone()]).collect();
        for connections in
            [vec![frames.to_vec()], vec![vec![frames.concat()]], vec![parts.concat()], one_each]
        {
            assert_eq!(payloads(&connections), texts, "{connections:?}");
        }
    }
}

#[test]
fn an_http_message_is_one_message_and_a_streamed_chunk_another() {
    let post = "POST /put?a=1 HTTP/1.1\r\nHost: x\r\ncontent-length: 4\r\n\r\na\nb\0";
    let (get, cut_short) = ("GET / HTTP/1.1\r\n\r\n", &post[..post.len() - 2]);
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    let replies = [&*format!("{chunked}1\r\na\r\n0\r\n\r\n"), &format!("{chunked}1\r\na\r\n"), "2\r\nbc\r\n"]
        .map(str::to_owned);
    let [sent, answered] =
        decoded([stream(&[&post[..20], &format!("{}{get}", &post[20..]), cut_short]), stream(&replies)]);
    assert_eq!(sent.iter().map(|it| &it.0).collect::<Vec<_>>(), [post, get, cut_short].map(str::as_bytes));
    assert_eq!(answered.iter().map(|it| &it.0).collect::<Vec<_>>(), replies.each_ref().map(String::as_bytes));
    assert_eq!(sent[0].1, "POST /put | POST /put?a=1\na\nb\\x00\n\nHost: x\ncontent-length: 4");
    assert!(answered[0].1.starts_with("HTTP 200 | "));
}

#[test]
fn a_redis_command_is_one_message_even_around_a_snapshot() {
    let command = "*3\r\n$3\r\nset\r\n$1\r\nk\r\n$4\r\na\r\nb\r\n";
    let values = ["$-1\r\n", "-ERR no\r\n", "*1\r\n*1\r\n:5\r\n", "+FULLRESYNC a 0\r\n"].map(str::as_bytes);
    let snapshot = b"$6\r\nREDIS\xff";
    let [commands, replies] = decoded([
        stream(&[&command.repeat(3), "*3\r\n$5\r\nPSYNC\r\n$1\r\n?\r\n$2\r\n-1\r\n"]),
        stream(&[&values.concat()[..], snapshot, command.as_bytes()]),
    ]);
    let expected = [&values[..], &[snapshot, command.as_bytes()]].concat();
    assert_eq!(replies.iter().map(|it| &it.0[..]).collect::<Vec<_>>(), expected);
    assert_eq!(commands[0], (command.into(), r#"SET | set k "a\r\nb""#.into()));
    let [_, replies] = decoded([stream(&[command.repeat(3)]), stream(&values[..3])]);
    let shown: Vec<_> = replies.iter().map(|it| &it.1).collect();
    assert_eq!(shown, ["reply | (nil)", "error | ERR no", "reply | [5]"]);
}

#[test]
fn an_incomplete_last_frame_is_kept() {
    assert_cut(&["\0\x03one", "\0\x03two\0\x05th"], &["one", "two", "\0\x05th"]);
}

#[test]
fn a_printable_varint_is_a_prefix_if_all_streams_agree() {
    let texts = [40, 50, 60].map(|size| format!("vote {}", "y".repeat(size)).into_bytes());
    assert_eq!(payloads(&texts.clone().map(|text| vec![[varint(text.len()), text].concat()])), texts);
    let accidents = [format!("{:x<81}", "P1a").into_bytes(), b"P1b 1".to_vec()];
    assert_eq!(payloads(&accidents.clone().map(|text| vec![text])), accidents);
}

#[test]
fn binary_payloads_are_cut_at_their_prefixes() {
    let pickle =
        |number| [b"\x80\x04\x95\x0c\0\0\0\0\0\0\0\x8c\x04vote\x94K", &[number][..], b"\x86\x94."].concat();
    let objects = [0, 1, 2].map(pickle);
    let data = objects.clone().map(|object| [big_endian(object.len(), 4), object].concat()).concat();
    assert_eq!(payloads(&[vec![data]]), objects);
}

#[test]
fn lines() {
    assert_cut(&["one\ntw", "o\n\nthree\n", "fo"], &["one", "two", "three", "fo"]);
    assert_cut(&["one\ntwo\nthr"], &["one", "two", "thr"]);
    assert_cut(&["one\0two\0"], &["one", "two"]);
    assert_cut(&["5 ping\n"; 4], &["5 ping"; 4]);
    assert_cut(&["2\n"; 4], &["2"; 4]);
    assert_cut(&["[1] one\n[2] two\n"], &["[1] one", "[2] two"]);
    assert_cut(&["{'a': 1}\n{'a': 2}\n"], &["{'a': 1}", "{'a': 2}"]);
}

#[test]
fn json_with_and_without_newlines() {
    let values = [r#"{"a": "}{ ü"}"#, "[\"x\",\n 1]", "{}", r#"{"a": NaN}"#];
    for separator in ["", "\n"] {
        let data = values.join(separator) + separator;
        assert_cut(&[&data[..5], &data[5..]], &values);
    }
    assert_cut(&[r#"{"a":1}{"b""#], &[r#"{"a":1}"#, r#"{"b""#]);
}

#[test]
fn anything_else_is_cut_at_its_writes() {
    for writes in [&["hello 1", "hello 2"][..], &["1", "1"], &[&"\0".repeat(64)]] {
        assert_cut(writes, writes);
    }
    let noise = |seed| <sha2::Sha512 as sha2::Digest>::digest([seed])[..50].to_vec();
    let writes: Vec<_> = (0..9_u8).map(noise).collect();
    assert_eq!(payloads(std::slice::from_ref(&writes)), writes);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]

    #[test]
    fn frames_are_ordered_and_within_any_stream(
        writes in vec(vec(select(&b"\0\0\x01\x02\n {}[]\"12-a\xff"[..]), 1..=6), 3),
    ) {
        let stream = stream(&writes);
        let frames = cut(&[&stream], vec![Vec::new()]).concat();
        let offsets = frames.iter().flat_map(|it| [it.span.start, it.span.end]).chain([stream.data.len()]);
        prop_assert!(offsets.is_sorted());
    }
}

#[track_caller]
fn assert_cut(writes: &[&str], expected: &[&str]) {
    let found = payloads(&[writes.iter().map(|write| write.as_bytes().to_vec()).collect()]);
    assert_eq!(found.iter().map(|it| String::from_utf8_lossy(it)).collect::<Vec<_>>(), expected);
}

/// The messages of connections on which only one end writes.
fn payloads(connections: &[Vec<Vec<u8>>]) -> Vec<Vec<u8>> {
    let streams: Vec<_> = connections.iter().map(|writes| stream(writes)).collect();
    let known = |stream| protocols::decode([stream, &SILENCE], |_| 100).concat();
    let frames = cut(&streams.iter().collect::<Vec<_>>(), streams.iter().map(known).collect());
    streams.iter().zip(frames).flat_map(|(stream, frames)| shown(stream, frames)).map(|it| it.0).collect()
}

fn decoded([client, server]: [Stream; 2]) -> [Vec<(Vec<u8>, String)>; 2] {
    let frames = cut(&[&client, &server], protocols::decode([&client, &server], |_| 100).to_vec());
    [shown(&client, frames[0].clone()), shown(&server, frames[1].clone())]
}

/// The payload of each message, with its kind and its text if it has been decoded.
fn shown(stream: &Stream, frames: Vec<Frame>) -> Vec<(Vec<u8>, String)> {
    let label = |(kind, text)| format!("{kind} | {text}");
    frames.into_iter().map(|it| (stream.data[it.span].to_vec(), it.label.map_or_default(label))).collect()
}

fn stream(writes: &[impl AsRef<[u8]>]) -> Stream {
    let mut stream = Stream::default();
    for write in writes {
        stream.data.extend(write.as_ref());
        stream.write_ends.push(stream.data.len());
    }
    stream
}

fn big_endian(number: usize, size: usize) -> Vec<u8> {
    number.to_be_bytes()[size_of::<usize>() - size..].to_vec()
}

fn varint(number: usize) -> Vec<u8> {
    let low = big_endian(number & 127, 1)[0];
    if number < 128 { vec![low] } else { [vec![low | 128], varint(number >> 7)].concat() }
}

static SILENCE: Stream = Stream { data: Vec::new(), write_ends: Vec::new() };
