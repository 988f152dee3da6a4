"""A server that floods the master fails by a count, and a server that only says a lot does not."""

from __future__ import annotations

import json
import os
import socket
import sys
import unittest
from dataclasses import replace
from unittest import mock

import packages  # noqa: F401
from grading_support import SERVE, InSandbox, grade, write_submission

from ovid_grader.judge.script_run import _answer_bytes
from ovid_grader.lab import lab_folder
from ovid_grader.sandbox.order import Limits
from ovid_master.run import allowance
from ovid_master.run.allowance import ECHO_BYTES, INVALID_LINES_MAX, Allowance, Meter
from ovid_master.run.connection import LENGTH, NEWLINE, Connection
from ovid_master.system import clock
from scripts.test_virtual_time import OVID

FLOODER = """exec {python} -S - "$@" <<'END'
import socket, sys
master = socket.create_server(("127.0.0.1", int(sys.argv[3]))).accept()[0]
if {opening!r}:
    master.recv(99)
    master.sendall({opening!r})
while True:
    master.sendall({data!r})
END"""


def receive(data: bytes, allowed: Allowance, framing: str = NEWLINE, size: int = 1 << 18) -> Connection:
    """A connection of a lab folder that has read `data` in pieces of this size."""
    pieces = [data[at : at + size] for at in range(0, len(data), size)][::-1]

    def recv(_: int) -> bytes:
        if not pieces:
            raise BlockingIOError
        return pieces.pop()

    connection = Connection(mock.Mock(socket.socket, recv=recv), framing, Meter(allowed), takes_unasked=True)
    while pieces:
        connection.receive()
    return connection


def lab(answer_bytes: int = ECHO_BYTES) -> Allowance:
    return Allowance(["ack", "log"], answer_bytes, 120)


class Counts(unittest.TestCase):
    def test_each_limit_is_exact_however_the_data_is_split(self) -> None:
        answer = b"log ".ljust(ECHO_BYTES, b"x")
        for framing, most, more in [
            (NEWLINE, answer, b"x\n"),
            (NEWLINE, b"x" * ECHO_BYTES, b"x"),
            (NEWLINE, b"what\n" * INVALID_LINES_MAX, b"\n"),
            (NEWLINE, (b"x" * (ECHO_BYTES // 2) + b"\n") * 2, b"x\n"),
            (NEWLINE, b"ack 1\n" * 12_000, b"ack 1\n"),
            (LENGTH, b"5-ack 1\n" * 12_000, b"5-ack 1"),
            (LENGTH, b"99999999999-" + answer, b"x"),
            (LENGTH, b"\n" * ECHO_BYTES, b"\n"),
        ]:
            for size in (7, 1 << 18):
                with self.subTest(most=most[:20], size=size):
                    self.assertIsNone(receive(most, lab(), framing, size).flood)
                    self.assertIsNotNone(receive(most + more, lab(), framing, size).flood)

    def test_long_valid_lines_have_a_total(self) -> None:
        connection = receive((b"log " + b"x" * 10_000 + b"\n") * 200, lab())
        self.assertIn("bytes, the last line being `log xxx", connection.flood)

    def test_nothing_is_kept_after_a_flood(self) -> None:
        connection = receive(b"what\n" * 200_000, lab())
        self.assertEqual((len(connection.heard), connection.unended()), (INVALID_LINES_MAX + 1, ""))

    def test_only_an_answer_gets_the_limit_of_answers(self) -> None:
        text = b"x" * (1 << 20)
        self.assertIsNone(receive(b"log " + text, lab(2 << 20)).flood)
        self.assertIsNone(receive(b"2000000-log " + text, lab(2 << 20), LENGTH).flood)
        self.assertIsNotNone(receive(text, lab(2 << 20)).flood)

    def test_each_question_may_get_the_whole_log(self) -> None:
        allowed, message = lab(), b"m" * 1_000_000
        for command in (b"msg " + message, *[b"get"] * 20):
            allowed.grant(command)
        self.assertIsNone(receive((b"log " + message + b"\n") * 20, allowed).flood)

    def test_only_virtual_time_adds_lines(self) -> None:
        for is_virtual, seconds in ((True, 3600), (False, 120)):
            with mock.patch.object(clock, "current", mock.Mock(is_virtual=is_virtual, now=lambda: 3600.0)):
                self.assertEqual(lab().lines, allowance.LINES_PER_SECOND * seconds)

    def test_a_teachers_lab_may_fill_the_output_with_one_answer(self) -> None:
        raft, limits = lab_folder.find("raft", loads_model=False), Limits()
        self.assertEqual(_answer_bytes(raft, limits), ECHO_BYTES)
        for changes in ({"name": "mine"}, {"verbs": {}}):
            own = replace(raft, file=replace(raft.file, **changes))
            self.assertEqual(_answer_bytes(own, limits), limits.output_bytes)


class Grading(InSandbox):
    def grade_script(self, process: str, script: str, expected: str, *words: str) -> dict:
        (self.tests / "one.input").write_text(script)
        (self.tests / "one.output").write_text(expected)
        submission, report = (
            write_submission(self.folder / "submission", process),
            self.folder / "report.json",
        )
        words = ("--tests", str(self.tests), "--report", f"json={report}", *words)
        done = grade(submission, *words, env={**os.environ, "OVID_BIN": OVID})
        self.assertIn(done.returncode, (0, 1), done.stderr)
        self.said = done.stdout
        return json.loads(report.read_text())["tests"][0]

    def check_flood(self, data: bytes, shown: str, *words: str, opening: bytes = b"") -> None:
        process = FLOODER.format(python=sys.executable, data=data, opening=opening)
        question = "get chatLog" if "raft" in words else "alive"
        test = self.grade_script(process, f"0 start 1 10000\n0 {question}\nsleep 60000\n", "a\n", *words)
        first = test["findings"][0]
        self.assertEqual((test["verdict"], first["kind"]), ("wrong", "flood"), self.said)
        self.assertIn("server 0: floods the master", first["text"])
        self.assertIn(shown, first["text"])
        self.assertNotIn("lab's pace", self.said)
        self.assertNotIn("ran in real time", self.said)

    def test_an_endless_line(self) -> None:
        self.check_flood(b"x" * 8192, "in one line, which begins `xxx", "--virtual-time")

    def test_an_endless_answer_in_tiny_writes(self) -> None:
        self.check_flood(b"0,", "which begins `alive 0,0,", "--virtual-time", opening=b"alive ")

    def test_endless_answers_in_real_time_get_no_rerun(self) -> None:
        self.check_flood(b"alive 0\n", "answer no command, the last of them `alive 0`", "--real-time")

    def test_endless_acknowledgements(self) -> None:
        self.check_flood(b"ack 1 1\n" * 100, "the last of them `ack 1 1`", "--real-time", "--lab", "raft")

    def test_a_long_log_is_no_flood(self) -> None:
        message = "m" * 1_000_000
        script = f"0 start 1 10000\n0 broadcast {message}\n0 get\n0 get\n"
        test = self.grade_script(SERVE, script, f"messages {message}\n" * 2)
        self.assertEqual(test["verdict"], "correct", self.said)
