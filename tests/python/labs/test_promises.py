"""What `--dry-run` says of answers that the lab does not promise."""

from __future__ import annotations

import subprocess
import sys
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
STARTS = "0 start 3 10000\n1 start 3 10001\n2 start 3 10002\n"


def dry_run(script: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, str(ROOT / "master" / "master.py"), "--dry-run", "-"],
        input=STARTS + script,
        capture_output=True,
        encoding="utf-8",
        check=False,
    )


class Promises(unittest.TestCase):
    def assert_promised(self, script: str) -> None:
        done = dry_run(script)
        self.assertEqual((done.returncode, done.stderr), (0, ""))

    def assert_doubtful(self, script: str, *wanted: str) -> None:
        """One warning for each text, which changes no exit status."""
        done = dry_run(script)
        lines = done.stderr.splitlines()
        self.assertEqual((done.returncode, len(lines)), (0, len(wanted)), done.stderr)
        for line, text in zip(lines, wanted):
            self.assertIn(": warning: ", line)
            self.assertIn(text, line)

    def test_another_servers_broadcast_after_a_second_of_quiet(self) -> None:
        self.assert_promised("0 broadcast a\nsleep 1000\n1 get\n")
        self.assert_promised("0 broadcast a\n" + "sleep 100\n0 alive\n" * 10 + "1 get\n")
        self.assert_doubtful(
            "0 broadcast a\n1 get\n", "standard input:5: warning: server 0's broadcast on line 4"
        )
        self.assert_doubtful(
            "0 broadcast a\nsleep 600\n0 broadcast b\nsleep 600\n1 get\n", "broadcast on line 6"
        )
        # A server that starts may still be reached by what was on its way.
        self.assert_doubtful("2 crash\n0 broadcast a\n2 start 3 10002\n2 get\n", "broadcast on line 5")

    def test_own_broadcast_at_once(self) -> None:
        self.assert_promised("0 broadcast a\n0 get\n0 broadcast b\n0 get\n")

    def test_order_of_two_senders(self) -> None:
        self.assert_promised("0 broadcast a\nsleep 1000\n1 broadcast b\nsleep 1000\n2 get\n")
        self.assert_doubtful("0 broadcast a\n1 broadcast b\nsleep 1000\n2 get\n0 get\n", "lines 4 and 5")
        # What a server has answered after its own broadcast shows that it is in its log.
        script = "0 broadcast a\n0 alive\n1 broadcast b\nsleep 1000\n"
        self.assert_promised(script + "0 get\n")
        self.assert_doubtful(script + "2 get\n", "lines 4 and 6")

    def test_sender_that_crashes_at_once(self) -> None:
        self.assert_promised("0 broadcast a\nsleep 1000\n0 crash\n1 get\n")
        self.assert_doubtful("0 broadcast a\n0 crash\nsleep 1000\n1 get\n", "before the crash")
        self.assert_promised("0 broadcast a\n0 crash\n1 crash\n2 crash\n1 start 3 10001\n1 get\n")

    def test_server_that_starts_while_a_broadcast_is_on_its_way(self) -> None:
        self.assert_promised("2 crash\n0 broadcast a\nsleep 1000\n2 start 3 10002\n2 get\n")
        self.assert_doubtful(
            "2 crash\n0 broadcast a\n2 start 3 10002\nsleep 1000\n2 get\n", "before the start"
        )

    def test_the_labs_own_scripts_ask_for_nothing_more(self) -> None:
        scripts = sorted((ROOT / "tests" / "chatroom").glob("*.input"))
        self.assertTrue(scripts)
        for script in scripts:
            if script.with_suffix(".output").read_bytes().startswith(b"(promises only)"):
                continue  # The lab's model accepts every permitted answer.
            with self.subTest(script.name):
                command = [sys.executable, str(ROOT / "master" / "master.py"), "--dry-run", str(script)]
                done = subprocess.run(command, capture_output=True, check=False)
                self.assertEqual((done.returncode, done.stderr), (0, b""))
