"""The log of system calls in the master and the grader."""

import re

from grading_support import grade, write_submission
from probe_support import START

from scripts.test_virtual_time import InVirtualTime

FAILED_CALLS = r"(?s)last failed system calls.*absent\.conf[^\n]*ENOENT"
BROKEN = "test -e absent.conf"
UNREPEATABLE = "0 show open('/proc/self/schedstat').read() -> never"


class Master(InVirtualTime):
    def test_the_log_changes_no_hash(self):
        script, trace = f"{START}1 show os.access('marker', 0)\n", self.folder / "trace"
        plain, logged = self.master(script), self.master(script, "--syscall-log", "--trace", trace)
        self.assertIn(", hash ", plain.stderr)
        self.assertEqual((logged.returncode, logged.stderr), (0, plain.stderr))
        self.assertRegex((trace / "syscalls.log").read_text(), r'(?m)^server-1 [\d.]+ \d+ .*"marker".*ENOENT')

    def test_the_log_needs_a_folder(self):
        done = self.master(START, "--syscall-log")
        self.assertEqual(done.returncode, 2)
        self.assertIn("--syscall-log needs --trace", done.stderr)

    def test_a_server_that_does_not_start_shows_its_failed_calls(self):
        write_submission(self.submission, BROKEN)
        self.assertIn("--syscall-log", self.master(START).stderr)
        self.assertRegex(
            self.master(START, "--syscall-log", "--trace", self.folder / "trace").stderr, FAILED_CALLS
        )


class Grader(InVirtualTime):
    def setUp(self):
        super().setUp()
        self.runs = self.folder / "runs"
        self.logging = ("--virtual-time", "--syscall-log", "--runs", self.runs)

    def add_test(self):
        (self.lab / "tests/other.input").write_text(f"{START}0 show 2\n")
        (self.lab / "tests/other.output").write_text("2\n")

    def test_every_test_gets_a_whole_log_and_keeps_its_hash(self):
        self.add_test()
        plain, logged = (
            re.findall(
                r"correct .* hash (\w+)", self.grade_steps("0 show 1 -> 1", "--jobs", 1, *words).stdout
            )
            for words in (["--virtual-time"], self.logging)
        )
        self.assertEqual((len(logged), logged), (2, plain))
        for test in ("other", "test"):
            self.assertIn(" listen(", (self.runs / "latest" / test / "syscalls.log").read_text())

    def test_gossip_glomers_has_a_log_too(self):
        done = grade("--lab", "glomers", "-k", "1/valid", *self.logging)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        log = next((self.runs / "latest").rglob("syscalls.log"))
        self.assertRegex(log.read_text(), r"(?m)^n\d .* write\(1, ")

    def test_only_one_test_is_rerun_for_a_server_that_does_not_start(self):
        self.add_test()
        write_submission(self.submission, BROKEN)
        said = self.grade_steps("0 show 1 -> 1", "--virtual-time").stdout
        self.assertRegex(said, FAILED_CALLS)
        self.assertEqual(said.count("last failed system calls"), 1)

    def test_a_run_that_does_not_repeat_names_the_first_different_call(self):
        said = self.grade_steps(UNREPEATABLE, "--virtual-time").stdout
        # Of a read from /proc, the log has only the length.
        self.assertRegex(said, r"call that differs is in line \d+:\n +one run: +server-0 .* (read|sendto)\(")

    def test_no_call_of_a_hidden_test_is_shown_or_saved(self):
        self.describe(visibility={"test": "hidden"})
        said = self.grade_steps(UNREPEATABLE, *self.logging).stdout
        write_submission(self.submission, BROKEN)
        said += self.grade_steps("0 show 1 -> 1", *self.logging).stdout
        self.assertEqual(said.count(" wrong ("), 2, said)
        self.assertNotIn("system call", said)
        self.assertEqual(list(self.runs.rglob("syscalls.log")), [])
