"""Captures become traces: framing, kinds, and the events around the messages."""

from __future__ import annotations

import base64
import itertools
import json
import pickle
import random
import tempfile
import unittest
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

import packages  # noqa: F401

from ovid_grader.judge.marks import mark_failure
from ovid_master.trace import framing, line_protocols, protocols, trace_traffic, tracing
from ovid_master.trace.message_text import describe

TEXTS = [b"P1a 1 0", "msg 2 grüße".encode(), b"two\nlines", b"Decision " + b"x" * 300, b"ack"]


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def stream(writes: list[bytes]) -> framing.Stream:
    return framing.Stream(b"".join(writes), list(itertools.accumulate(map(len, writes))))


def payloads(*connections: list[bytes]) -> list[bytes]:
    streams = [stream(writes) for writes in connections]
    cuts = framing.cut(streams, [list(protocols.decode_without_ovid(one, 100)) for one in streams])
    return [one.data[start:end] for one, frames in zip(streams, cuts) for start, end in frames]


PREFIXES = {
    **{
        f"{size} {order}": lambda length, size=size, order=order: length.to_bytes(size, order)
        for size in (2, 4, 8)
        for order in ("big", "little")
    },
    "including itself": lambda length: (length + 4).to_bytes(4, "big"),
    "varint": varint,
    "decimal": lambda length: b"%d-" % length,
    "decimal line": lambda length: b"%d\n" % length,
    "space padded": lambda length: b"%-10d" % length,
    "zero padded": lambda length: b"%08d" % length,
    "box": lambda length: b"frame a b 1 %d\n" % length,
}


class Framing(unittest.TestCase):
    def test_length_prefixes_are_found_however_the_bytes_are_written(self) -> None:
        for name, prefix in PREFIXES.items():
            frames = [prefix(len(text)) + text for text in TEXTS]
            ways = {
                "a write each": [frames],
                "one write": [[b"".join(frames)]],
                "prefix apart": [[part for text in TEXTS for part in (prefix(len(text)), text)]],
                "a connection each": [[frame] for frame in frames],
            }
            for way, connections in ways.items():
                with self.subTest(name=name, way=way):
                    self.assertEqual(payloads(*connections), TEXTS)

    def test_an_http_message_is_one_message_and_a_streamed_chunk_another(self) -> None:
        post = b"POST /put?a=1 HTTP/1.1\r\nHost: x\r\ncontent-length: 4\r\n\r\na\nb\0"
        get, chunked = b"GET / HTTP/1.1\r\n\r\n", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
        self.assertEqual(payloads([post[:20], post[20:] + get, post[:-2]]), [post, get, post[:-2]])
        writes = [chunked + b"1\r\na\r\n0\r\n\r\n", chunked + b"1\r\na\r\n", b"2\r\nbc\r\n"]
        self.assertEqual(payloads(writes), writes)
        self.assertEqual(
            line_protocols.describe(post),
            ("POST /put", "POST /put?a=1 HTTP/1.1\nHost: x\ncontent-length: 4\n\na\nb\\x00"),
        )
        self.assertEqual(line_protocols.describe(chunked)[0], "HTTP 200")

    def test_a_redis_command_is_one_message_even_around_a_snapshot(self) -> None:
        command = b"*3\r\n$3\r\nset\r\n$1\r\nk\r\n$4\r\na\r\nb\r\n"
        values = [command, b"$-1\r\n", b"-ERR no\r\n", b"*1\r\n*1\r\n:5\r\n"]
        self.assertEqual(
            payloads([b"".join(values), b"REDIS\xff", command]), [*values, b"REDIS\xff", command]
        )
        shown = [("SET", 'set k "a\\r\\nb"'), ("reply", "(nil)"), ("error", "ERR no"), ("reply", "5")]
        self.assertEqual([line_protocols.describe(value) for value in values], shown)

    def test_an_incomplete_last_frame_is_kept(self) -> None:
        self.assertEqual(payloads([b"\0\3one", b"\0\3two\0\5th"]), [b"one", b"two", b"\0\5th"])

    def test_a_printable_varint_is_a_prefix_if_all_streams_agree(self) -> None:
        texts = [b"vote " + b"y" * size for size in (40, 50, 60)]
        self.assertEqual(payloads(*([varint(len(text)) + text] for text in texts)), texts)
        accident = b"P1a".ljust(ord("P") + 1, b"x")
        self.assertEqual(payloads([accident], [b"P1b 1"]), [accident, b"P1b 1"])

    def test_binary_payloads_are_cut_at_their_prefixes(self) -> None:
        objects = [pickle.dumps(("vote", number)) for number in range(3)]
        self.assertEqual(payloads([b"".join(len(one).to_bytes(4, "big") + one for one in objects)]), objects)

    def test_lines(self) -> None:
        self.assertEqual(payloads([b"one\ntw", b"o\n\nthree\n", b"fo"]), [b"one", b"two", b"three", b"fo"])
        self.assertEqual(payloads([b"one\ntwo\nthr"]), [b"one", b"two", b"thr"])
        self.assertEqual(payloads([b"one\0two\0"]), [b"one", b"two"])
        self.assertEqual(payloads([b"5 ping\n"] * 4), [b"5 ping"] * 4)
        self.assertEqual(payloads([b"2\n"] * 4), [b"2"] * 4)
        self.assertEqual(payloads([b"[1] one\n[2] two\n"]), [b"[1] one", b"[2] two"])
        self.assertEqual(payloads([b"{'a': 1}\n{'a': 2}\n"]), [b"{'a': 1}", b"{'a': 2}"])

    def test_json_with_and_without_newlines(self) -> None:
        values = ['{"a": "}{ ü"}'.encode(), b'["x",\n 1]', b"{}"]
        for separator in (b"", b"\n"):
            data = b"".join(value + separator for value in values)
            self.assertEqual(payloads([data[:5], data[5:]]), values)
        self.assertEqual(payloads([b'{"a":1}{"b"']), [b'{"a":1}', b'{"b"'])

    def test_anything_else_is_cut_at_its_writes(self) -> None:
        rng = random.Random(1)
        for writes in (
            [b"hello 1", b"hello 2"],
            [b"1", b"1"],
            [bytes(64)],
            [rng.randbytes(50) for _ in range(9)],
        ):
            self.assertEqual(payloads(writes), writes)

    def test_frames_are_ordered_and_within_any_stream(self) -> None:
        rng = random.Random(2)
        for _ in range(3000):
            writes = [bytes(rng.choices(b'\0\0\1\2\n {}[]"12-a\xff', k=rng.randint(1, 6))) for _ in range(3)]
            offsets = [offset for frame in framing.cut([stream(writes)])[0] for offset in frame]
            self.assertEqual(offsets, sorted(offsets), writes)
            self.assertLessEqual(max(offsets, default=0), len(b"".join(writes)), writes)


class Kinds(unittest.TestCase):
    def test_kinds(self) -> None:
        for text, kind in {
            "P1a 3 4": "P1a",
            "2|vote-request|song": "vote-request",
            "from=1 type=ack": "ack",
            "17": "number",
            '{"from": 1, "Msg_Type": "PREPARE"}': "PREPARE",
            '{"t": 1.5, "op": "add"}': "add",
            '{"type": 3}': "type 3",
            '{"from": 0, "body": {"P2b": {"slot": 1}}}': "P2b",
            '[1, "commit", 2]': "commit",
            '{"a": 1, "b": 2}': "json",
            "{'sender': 1, 'type': 'ping'}": "ping",
            "[" * 5000: "text",
        }.items():
            self.assertEqual(describe(text.encode())[0], kind, text[:50])

    def test_java_strings_are_text_and_other_bytes_are_hex(self) -> None:
        self.assertEqual(describe(b"say \xed\xa0\xbd\xed\xb8\x80"), ("say", "say 😀"))
        self.assertEqual(describe(b"\x80\x04a"), ("binary", "80 04 61"))
        self.assertTrue(describe(bytes(1000))[1].endswith("00 … (1000 bytes)"))


class Conversion(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.capture = [{"event": "origin", "at": 0, "unix_ns": 10**9}]
        for server in (0, 1):
            self.add(0, "start", server=server, text="start")

    def add(self, at: float, event: str, **fields: object) -> None:
        self.capture.append({"event": event, "at": at, "line": 1, **fields})

    def write(self, at: float, data: bytes, link: int = 1, delivered: float | None = None) -> None:
        way = {"link": link, "from": 0, "to": 1}
        self.add(at, "write", data=base64.b64encode(data).decode(), **way)
        if delivered is not None:
            self.add(delivered, "deliver", size=len(data), **way)

    def convert(self) -> None:
        text = "".join(json.dumps(record) + "\n" for record in self.capture)
        (self.folder / "run.capture").write_text(text + '{"event": "wri')
        tracing.convert(self.folder)

    def events(self, names: str, *fields: str) -> list[tuple]:
        events = map(json.loads, (self.folder / "run.jsonl").read_text(encoding="utf-8").splitlines())
        return [
            (event["at_ns"] / 1e9, event["server"], event["event"], *(event.get(field) for field in fields))
            for event in events
            if event["event"] in names.split()
        ]

    def test_messages_are_delivered_with_their_last_byte_or_dropped(self) -> None:
        self.write(1, b"one\ntw", delivered=2)
        self.write(3, b"o\n", delivered=4)
        self.write(5, b"three\n")
        self.add(6, "close", link=1, why="reset")
        for number in (1, 2):
            self.add(6 + number, "datagram", id=number, data="aGk=", **{"from": 1, "to": 0})
        self.add(9, "arrive", id=2)
        self.convert()
        self.assertEqual(
            self.events("send receive drop", "text", "id"),
            [
                (1, "0", "send", "one", 0),
                (2, "1", "receive", "one", 0),
                (3, "0", "send", "two", 1),
                (4, "1", "receive", "two", 1),
                (5, "0", "send", "three", 2),
                (6, "0", "drop", None, 2),
                (7, "1", "send", "hi", 3),
                (7, "1", "drop", None, 3),
                (8, "1", "send", "hi", 4),
                (9, "0", "receive", "hi", 4),
            ],
        )
        self.assertEqual(sorted(path.name for path in self.folder.iterdir()), ["log.txt", "run.jsonl"])

    def test_a_message_that_arrived_in_part_is_a_received_beginning_and_a_lost_rest(self) -> None:
        for link, size in ((1, 4), (2, 6)):
            self.write(3 * link, b"ping 0\n", link)
            self.add(3 * link + 1, "deliver", size=size, link=link, **{"from": 0, "to": 1})
            self.add(3 * link + 2, "close", link=link, why="reset")
        self.convert()
        self.assertEqual(
            [event[2:] for event in self.events("send receive", "id", "kind", "text")],
            [
                ("send", 0, "ping", "the first 4 of 7 bytes: ping"),
                ("send", 1, "ping", "the rest of: ping 0"),
                ("receive", 0, "ping", "the first 4 of 7 bytes: ping"),
                ("send", 2, "ping", "the first 6 of 7 bytes: ping 0"),
                ("send", 3, "ping", "the rest of: ping 0"),
                ("receive", 2, "ping", "the first 6 of 7 bytes: ping 0"),
            ],
        )
        self.assertEqual(
            self.events("drop", "id", "why"),
            [
                (5, "0", "drop", 1, "connection ended (reset); the first 4 of 7 bytes had arrived"),
                (8, "0", "drop", 3, "connection ended (reset); the first 6 of 7 bytes had arrived"),
            ],
        )

    def test_servers_do_nothing_while_crashed_or_paused(self) -> None:
        self.add(1, "fault", text="pause 1")
        self.add(2, "died", server=0)
        self.write(2.5, b"last\n", delivered=3)
        self.add(4, "fault", text="resume 1")
        self.add(5, "finish")
        self.add(6, "died", server=1)
        self.convert()
        self.assertEqual(
            self.events("send receive crash pause resume"),
            [(1, "1", "pause"), (2, "0", "send"), (2, "0", "crash"), (4, "1", "resume"), (4, "1", "receive")],
        )

    def test_a_cut_that_continues_keeps_its_partition(self) -> None:
        self.add(1, "cut", pairs=[[0, 2], [1, 2], [2, 0], [2, 1]])
        self.add(2, "cut", pairs=[[0, 2], [1, 2], [2, 0], [2, 1], [3, 4]])
        self.add(3, "cut", pairs=[])
        self.convert()
        self.assertEqual(
            [event[:1] + event[2:] for event in self.events("partition heal", "id", "from", "to")],
            [
                (1, "partition", 1, ["0", "1"], ["2"]),
                (1, "partition", 1, ["2"], ["0", "1"]),
                (2, "partition", 2, ["3"], ["4"]),
                (3, "heal", 1, None, None),
                (3, "heal", 2, None, None),
            ],
        )

    def test_standard_error_is_joined_into_lines_and_truncation_is_reported(self) -> None:
        for at, text in [(1, "Traceback\n"), (1.001, "  line"), (2, " 3\nlater \udcff\n")]:
            self.add(at, "stderr", server=0, text=text)
        self.add(3, "truncated")
        self.convert()
        *notes, (_, row, _, remark), _ = self.events("note", "text")
        self.assertEqual(
            notes, [(1, "0", "note", "stderr: Traceback\n  line 3"), (2, "0", "note", "stderr: later ?")]
        )
        self.assertEqual(row, "master")
        self.assertIn("omitted: The recording reached its size limit", remark)

    def test_states_are_merged_and_the_log_has_every_line(self) -> None:
        for at, text in [(1, '{"state": {"term"'), (2, ': 1}}\n{"state": {"term": 1}}\n{"a": 1}\n')]:
            self.add(at, "stderr", server=0, stream="out", text=text)
        self.convert()
        notes = [text for *_, text in self.events("note", "text")]
        self.assertEqual(notes[:-1], ['state: {"term": "1"}', 'stderr: {"a": 1}'])
        self.assertIn('2.000000  server 0   {"a": 1}', (self.folder / "log.txt").read_text())

    def test_messages_that_servers_recorded_are_drawn_once(self) -> None:
        message = {"kind": "P1a", "text": "own"}
        for server, events in enumerate(
            [
                [{"event": "start"}, {"event": "send", "to": "host:3001", **message}, {"event": "stop"}],
                [{"event": "start"}, {"event": "receive", "from": "host:3000", **message}],
            ]
        ):
            events.insert(0, {"event": "origin", "unix_ns": 2 * 10**9})
            lines = [json.dumps({"at_ns": 0, "server": f"host:300{server}", **event}) for event in events]
            (self.folder / f"server-{server}-77.jsonl").write_text("\n".join(lines) + "\n")
        self.write(1, b"relayed\n", delivered=1)
        self.add(3, "died", server=0)
        self.convert()
        self.assertEqual(
            self.events("start send receive crash", "text", "to"),
            [
                (0, "0", "start", None, None),
                (0, "1", "start", None, None),
                (1, "0", "send", "own", "1"),
                (1, "1", "receive", "own", None),
                (1, "0", "crash", None, None),
            ],
        )
        self.assertEqual([path.name for path in self.folder.glob("*.jsonl")], ["run.jsonl"])
        self.assertEqual(len(list(self.folder.glob("servers/*.jsonl"))), 2)

    def test_both_ends_of_a_relayed_link_get_one_name(self) -> None:
        # In the second case, the first link came up at only one end.
        for times in ([(1, 4), (2, 5)], [(0, 3, 7), (4, 8)]):
            for server, own in enumerate(times):
                up = {"server": str(server), "event": "up", "peer": str(1 - server)}
                lines = [json.dumps({**up, "at_ns": at, "link": f"host:{at}>host:3000"}) + "\n" for at in own]
                (self.folder / f"server-{server}.jsonl").write_text("".join(lines))
            self.convert()
            ups = self.events("up", "link")
            names = [[link for _, server, _, link in ups if server == end] for end in "01"]
            self.assertEqual(names[0][-2:], names[1])
            self.assertEqual(len(set(names[0])), len(times[0]))
            (self.folder / "run.jsonl").unlink()

    def test_heartbeats_on_thousands_of_connections_do_not_crowd_out_rare_messages(self) -> None:
        for link in range(5000):
            self.add(link, "open", link=link, port=3001, **{"from": 0, "to": 1})
            self.write(link, b"ping\n" * 6 + (b"vote\n" if link % 1000 == 999 else b""), link, delivered=link)
        self.convert()
        kinds = Counter(kind for *_, kind in self.events("send", "kind"))
        self.assertEqual(kinds, {"vote": 5, "ping": trace_traffic.MESSAGES_MAX - 5})
        self.assertEqual(len(self.events("up")), 2 * trace_traffic.LINKS_MAX)
        self.assertIn("of 30000 messages of kind ping", str(self.events("note", "text")))

    def test_the_failure_is_marked_at_the_outcome_of_its_line(self) -> None:
        self.add(1, "command", line=3, text="1 get")
        self.add(2, "command", line=4, text="0 get")
        self.add(3, "answer", line=3, server=1, text="none")
        self.add(4, "problem", line=4, server=0, kind="no_answer", text="no answer")
        self.add(5, "command", line=5, text="0 crash")
        no_answer = (4, "master", "note", "failed: line 4: 0 get → problem: server 0: no answer")
        for line, note in {
            3: (3, "1", "note", "failed: line 3: 1 get → none"),
            4: no_answer,
            None: no_answer,
            9: (5, "master", "note", "failed: line 5: 0 crash"),
        }.items():
            self.convert()
            mark_failure(str(self.folder / "run.jsonl"), line)
            self.assertEqual([one for one in self.events("note", "text") if "failed" in one[3]], [note])
            (self.folder / "run.jsonl").unlink()
