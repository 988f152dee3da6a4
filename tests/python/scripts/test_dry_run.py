"""`--dry-run` finds the same mistakes in every lab, and accepts what depends on the run."""

import subprocess
import sys
import unittest

import packages  # noqa: F401
from grading_support import CHECKOUT

from ovid_grader.lab import lab_folder
from ovid_master.script import labs
from ovid_master.script.script import Mistake, read_through

# For each lab: a start line, a line with a message, and a line that crashes server 0.
LABS = {
    "chatroom": ("{id} start 3 {port}", "0 broadcast {text}", "0 crash"),
    "commit": ("{id} start 3 {port}", "0 add {text} url", "0 crash"),
    "paxos": ("{id} start 3 {port}", "0 msg 1 {text}", "0 crash"),
    "raft": ("{id} start 3 {port}", "0 msg 1 {text}", "0 crash"),
    "bayou": ("{id} startServer {port}", "0 createConn {text}", None),
    "chain": ("addReplica {port}", "add {text} url", None),
}
THREE = "0 start 3 10000; 1 start 3 10001; 2 start 3 10002; "


def dry_run(lab, *lines):
    command = [sys.executable, CHECKOUT / "master" / "master.py", "--lab", lab, "--dry-run"]
    script = "\n".join(lines).encode("latin-1")
    done = subprocess.run(command, input=script, capture_output=True, check=False)
    return done.returncode, done.stderr.decode()


def mistakes(lab, script):
    found = read_through(script.replace(";", "\n").encode(), labs.find(lab))
    return [(line, each.reason) for line, each in found if isinstance(each, Mistake)]


class EveryLab(unittest.TestCase):
    def expect(self, lab, lines, status, text):
        with self.subTest(lab=lab, lines=lines):
            found = dry_run(lab, *lines)
            self.assertEqual(found[0], status, found[1])
            self.assertRegex(found[1], f"^standard input:{len(lines)}: {text}.*\n$")

    def test_mistakes(self):
        for lab, (start, message, crash) in LABS.items():
            first = start.format(id=0, port=10000)
            self.expect(lab, [first, start.format(id=1, port=10000)], 1, "Invalid port: 10000: server 0")
            self.expect(lab, [first, message.format(text="caf\xe9")], 0, "warning: .* not UTF-8")
            self.expect(lab, [first, "0\xa0" + message], 1, ".*save the file as UTF-8")
            if "{id}" in start:
                self.expect(lab, [first, start.format(id=0, port=10001)], 1, ".*server 0 is already running")
            if crash:
                self.expect(lab, [first, crash, message.format(text="a")], 1, "Invalid pid: 0")

    def test_the_included_and_generated_scripts_have_none(self):
        for name in LABS:
            for case in lab_folder.find(name).cases(seeds=100):
                found = read_through(case.script.encode(), labs.find(name))
                self.assertEqual([line for line, each in found if isinstance(each, Mistake)], [], case.name)


class CrashesThatDependOnTheRun(unittest.TestCase):
    def test_a_server_that_was_told_to_crash_later_can_restart_once(self):
        script = THREE + "1 crashAfterVote; 1 get a; 1 start 3 10001"
        self.assertEqual(mistakes("commit", script), [])
        self.assertEqual([line for line, _ in mistakes("commit", f"{script}; 1 start 3 10001")], [7])

    def test_each_crash_of_the_coordinator_allows_one_restart_of_any_server(self):
        script = THREE + "-1 crash; 1 crashAfterVote; 1 start 3 10001; 2 start 3 10002"
        self.assertEqual(mistakes("commit", script), [])
        self.assertEqual([line for line, _ in mistakes("commit", f"{script}; 0 start 3 10000")], [8])

    def test_a_crash_cannot_hit_a_server_that_starts_later(self):
        script = "0 start 3 10000; -1 crash; 1 start 3 10001; 1 start 3 10001"
        self.assertEqual(mistakes("commit", script), [(4, "server 1 is already running; crash it first")])

    def test_a_crash_frees_a_port(self):
        self.assertEqual(
            mistakes("chain", "addReplica 10000; addReplica 10001; crash 0; addReplica 10001"), []
        )
        self.assertEqual(mistakes("raft", "0 start 3 10000; 0 crash; 0 crash; 1 start 3 10000"), [])
