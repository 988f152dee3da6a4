"""The line that shows what goes on, on a terminal and in a log."""

from __future__ import annotations

import io
import os
import pty
import re
import subprocess
import sys
import unittest
from unittest import mock

import packages  # noqa: F401
from grading_support import GRADER, REAL_TIME, SERVE, WithFolder, wait_for, write_submission, write_tests

from ovid_grader.report.progress import Progress


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


class Line(unittest.TestCase):
    def test_in_a_log_a_silent_phase_shows_now_and_then(self) -> None:
        with mock.patch("sys.stderr", io.StringIO()) as log:
            progress = Progress(silence_seconds=0.05)
            progress.show("building 37 of 112: redb")
            self.assertEqual(log.getvalue(), "")  # only after some silence
            self.assertTrue(wait_for(lambda: log.getvalue().count("\n") >= 2))
            progress.end()
            lines = log.getvalue().splitlines()
        for line in lines:
            self.assertRegex(line, r"^building 37 of 112: redb  \d+ s$")

    def test_on_a_terminal_the_seconds_go_on_by_themselves(self) -> None:
        with mock.patch("sys.stderr", Terminal()) as terminal, mock.patch.dict(os.environ, {"TERM": "xterm"}):
            with mock.patch("ovid_grader.report.progress.TICK_SECONDS", 0.01):
                progress = Progress()
                progress.show("building")
                self.assertTrue(wait_for(lambda: "building  1 s" in terminal.getvalue()))
                progress.end()
            self.assertRegex(terminal.getvalue(), r"\r +\r$")
        self.assertNotIn("\n", terminal.getvalue())

    def test_a_long_text_keeps_its_seconds(self) -> None:
        with mock.patch("sys.stderr", Terminal()) as terminal, mock.patch.dict(os.environ, {"TERM": "xterm"}):
            progress = Progress()
            progress.show("x" * 1000)
            progress.end()
        self.assertIn("x  0 s", terminal.getvalue())

    def test_nothing_that_is_shown_commands_the_terminal(self) -> None:
        with (
            mock.patch("sys.stderr", Terminal()) as terminal,
            mock.patch("sys.stdout", io.StringIO()) as out,
            mock.patch.dict(os.environ, {"TERM": "xterm"}),
        ):
            progress = Progress()
            progress.show("a\x1b[2J")
            progress.note("b\x1b]0;title\x07")
            progress.say("c\x1b[31m\nd")
            progress.end()
        self.assertNotIn("\x1b", terminal.getvalue() + out.getvalue())
        self.assertEqual(out.getvalue(), "c\\u{1b}[31m\nd\n")


class Building(WithFolder):
    def test_the_newest_line_of_the_build_is_seen_while_it_runs(self) -> None:
        write_tests(self.tests, ["alive"])
        slow = write_submission(self.folder / "slow", SERVE, build="echo '   Compiling foo v1.2 '; sleep 100")
        ours, theirs = pty.openpty()
        self.addCleanup(os.close, ours)
        process = subprocess.Popen(
            [sys.executable, GRADER, "--submission", slow, "--tests", self.tests, *REAL_TIME],
            stdout=subprocess.DEVNULL,
            stderr=theirs,
            env={**os.environ, "TERM": "xterm"},
        )
        os.close(theirs)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        seen = b""
        while not re.search(rb"building: Compiling foo v1\.2  \d+ s", seen):
            seen += os.read(ours, 4096)  # an OSError when the grader has ended
