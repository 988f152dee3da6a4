"""ovid turns the master's captures into traces. crates/base/trace tests how it finds and names messages."""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from collections import Counter
from pathlib import Path
from unittest import mock

import packages  # noqa: F401
from systems import CHECKOUT, OVID

from ovid_grader.judge import traces
from ovid_grader.judge.marks import mark_failure
from ovid_master.system import own_program
from ovid_master.trace import capture


class Conversion(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        program = mock.patch.dict(os.environ, OVID_BIN=OVID)
        program.start()
        self.addCleanup(program.stop)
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
        self.assertIsNone(capture.convert(self.folder))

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
        for at, text in [(1, "Traceback\n"), (1.001, "  line"), (2, " 3\nlater \udcff 🐀\n")]:
            self.add(at, "stderr", server=0, text=text)
        self.add(3, "truncated")
        self.convert()
        *notes, (_, row, _, remark), _ = self.events("note", "text")
        self.assertEqual(
            notes,
            [(1, "0", "note", "stderr: Traceback\n  line 3"), (2, "0", "note", "stderr: later \\xff 🐀")],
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
        self.assertEqual(kinds, {"vote": 5, "ping": 20_000 - 5})
        self.assertEqual(len(self.events("up")), 2 * 500)
        self.assertIn("of 30000 messages of kind ping", str(self.events("note", "text")))

    def test_the_log_has_the_script_its_output_and_its_problems(self) -> None:
        self.add(1, "command", line=3, text="1 get")
        self.add(2, "message", line=3, text="Timeout!")
        self.add(3, "problem", line=3, server=None, kind="limit", text="too long")
        self.add(4, "problem", line=3, server=1, kind="died", text="gone\n    | why")
        self.convert()
        self.assertEqual(
            [row[24:] for row in (self.folder / "log.txt").read_text().splitlines()[2:]],
            [
                "line 3: 1 get",
                "prints: Timeout!",
                "problem: too long",
                "problem: server 1: gone",
                "    | why",
            ],
        )

    def test_links_and_pipes_of_a_server_are_neither_followed_nor_opened(self) -> None:
        outside = self.folder / "outside"
        outside.mkdir()
        note = json.dumps({"at_ns": 0, "server": "0", "event": "note", "text": "secret"}) + "\n"
        (outside / "secret").write_text(note)
        (self.folder / "link.jsonl").symlink_to(outside / "secret")
        (self.folder / "servers").symlink_to(outside)
        os.mkfifo(self.folder / "pipe.jsonl")
        (self.folder / "own.jsonl").write_text(note.replace("secret", "own"))
        self.convert()
        self.assertEqual([text for *_, text in self.events("note", "text")], ["own", "end of the run"])
        self.assertEqual(os.listdir(outside), ["secret"])
        os.mkfifo(self.folder / "run.capture")
        self.assertIn("run.capture is not a file", capture.convert(self.folder))

    def test_a_forged_capture_cannot_take_the_graders_memory(self) -> None:
        # Each of these events repeats the server's name.
        self.add(0, "names", names={"0": "x" * (1 << 20)})
        self.capture += [{"event": "sent", "server": 0}] * 1000
        (self.folder / "run.capture").write_text("\n".join(map(json.dumps, self.capture)))
        with mock.patch.object(own_program, "TOOL_KIB", 100 << 10):
            self.assertRegex(
                traces.draw(str(self.folder), str(self.folder / "page.html"), ""), "rendering failed"
            )
        self.assertLess(sum(path.stat().st_size for path in self.folder.iterdir()), 20 << 20)

    def test_a_converter_that_fails_leaves_its_cause_and_the_capture(self) -> None:
        program = self.folder / "ovid"
        program.write_text(f"#!{shutil.which('sh')}\necho the cause >&2; exit 101")
        program.chmod(0o755)
        (self.folder / "run.capture").touch()
        with mock.patch.dict(os.environ, OVID_BIN=str(program)):
            self.assertEqual(traces.draw(str(self.folder), "page.html", ""), "rendering failed: the cause")
        self.assertTrue(traces.has_trace(str(self.folder)))

    def test_a_master_without_ovid_says_what_it_cannot_write(self) -> None:
        words = [sys.executable, CHECKOUT / "master/master.py", "--isolate=none", "--trace", self.folder]
        variables = {**os.environ, "OVID_BIN": "/missing"}
        done = subprocess.run(words, input="", capture_output=True, text=True, env=variables, check=True)
        self.assertRegex(
            done.stderr, "cannot write the trace and log.txt: .* not found.* ovid trace convert /"
        )
        self.assertIsNone(capture.convert(self.folder))
        self.assertIn("the run ended", (self.folder / "log.txt").read_text())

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
