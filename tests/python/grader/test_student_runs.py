"""What a student sees: the failure to begin with, totals per stage, --fail-fast and --failed."""

import json
import os
import re
import subprocess
import sys

from echo_lab import write
from grading_support import GRADER, SCRIPTS, SERVE, InSandbox, write_submission
from systems import OVID

TESTS = {"1-basics/alive": "alive", "2-log/a-long": "restart", "2-log/short": "get"}
FORGETFUL = """#!/usr/bin/python3 -S
import socket, sys
master = socket.create_server(("127.0.0.1", int(sys.argv[3]))).accept()[0]
for line in iter(master.makefile().readline, "crash\\n"):
    master.sendall({"alive\\n": b"alive 0\\n", "get\\n": b"messages \\n"}.get(line or sys.exit(), b""))
"""


class WithHandout(InSandbox):
    def setUp(self):
        super().setUp()
        self.mine = write_submission(self.folder / "mine", SERVE)
        write(
            self.mine,
            {"process": FORGETFUL, "handout.json": '{"format": 1, "lab": "chatroom", "own": false}'},
        )
        for name, script in TESTS.items():
            write(self.mine / "tests", dict(zip((f"{name}.input", f"{name}.output"), SCRIPTS[script])))

    def grade(self, *words, status=1):
        done = subprocess.run(
            [sys.executable, GRADER, ".", "--seeds=0", "--jobs=1", "--shrink-seconds=0", *words],
            cwd=self.mine,
            env={**os.environ, "OVID_BIN": OVID},
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        self.ran = re.findall(r"^(\S+) (?:correct|wrong|not run)", done.stdout, re.MULTILINE)
        return done.stderr + done.stdout


class Handout(WithHandout):
    def test_one_failure_is_explained_and_every_test_keeps_its_line(self):
        said = self.grade("--shrink-seconds=1")
        self.assertEqual(self.ran, list(TESTS))
        self.assertIn("Begin with 2-log/short:\n    Cause: no fault is needed", said)
        self.assertEqual(said.count("expected:"), 1)
        self.assertRegex(
            said, r"(?s)Begin with 2-log/short:\n.*expected:.*\n1-basics +1 +0 +0 +1/1\n2-log +0 +2 +0 +0/2\n"
        )
        self.assertRegex(said, r"\n1 of 3 correct, 2 wrong; 1 of 3 points \(.* s\)\n$")
        self.assertIn("expected:", (self.mine / "ovid-runs/latest/2-log/a-long/verdict.txt").read_text())
        for word in ("--explain-all", "-k2-log", "--runs=none"):
            self.assertEqual(self.grade(word).count("expected:"), 2, word)

    def test_fail_fast_stops_at_the_simplest_failure(self):
        said = self.grade("--fail-fast")
        self.assertEqual(self.ran, ["1-basics/alive", "2-log/short"])
        self.assertRegex(
            said, r"2-log +0 +1 +1 +0/2\nINCOMPLETE: tests were skipped by --fail-fast.*not a final"
        )
        self.assertNotIn("tell your teacher", said)

    def test_failed_repeats_a_test_with_its_seed_until_it_passes(self):
        self.grade("--seed=7")
        self.assertIn("--seed 7", self.grade("--failed", "--fail-fast"))
        self.assertEqual(self.ran, ["2-log/short"])
        write_submission(self.mine, SERVE)
        said = self.grade("--failed", "--report=json=../out/report.json", "--report=tap=-", status=0)
        self.assertRegex(said, r"(?s)not a final grade.*2 of 3 correct, 1 not run; 2 of 3 points")
        self.assertRegex(said, r"(?s)not ok 1 - 1-basics/alive.*not run: skipped by --failed")
        tests = json.loads((self.folder / "out/report.json").read_text())["tests"]
        self.assertEqual(
            [(each["verdict"], each["checks"]["seed"]) for each in tests],
            [("not run", None), *[("correct", 7)] * 2],
        )
        self.assertRegex(self.grade("--failed", status=0), "(?s)so all of them run.*3 of 3 correct")

    def test_failed_repeats_a_test_with_the_options_of_its_run(self):
        write_submission(self.mine, f"head -c 2000000 /dev/zero >&2; {SERVE}")
        self.grade("-k", "short", "--output-limit-mib=1", "--limit=30")
        self.grade("-k", "short", status=0)
        self.assertIn("--failed: with --limit 30 --output-limit-mib 1, as in", self.grade("--failed"))
        self.assertEqual(self.ran, ["2-log/short"])
        self.grade("-k", "alive", "--output-limit-mib=1", "--env=HOME")
        self.assertIn("add --env HOME", self.grade("--failed", status=2))
        said = self.grade("--failed", "--env=HOME", "--output-limit-mib=9")
        self.assertRegex(said, "2-log/short failed with other options")
        self.assertEqual(self.ran, ["1-basics/alive"])
        self.grade("--failed", "--output-limit-mib=9", status=0)
        self.assertEqual(self.ran, ["2-log/short"])

    def test_a_partial_run_reaches_no_gradebook(self):
        for option in ("--failed", "--fail-fast"):
            self.assertIn("no complete grade", self.grade(option, "--report=autolab=-", status=2))

    def test_the_totals_do_not_name_the_stage_of_a_hidden_test(self):
        write(self.mine / "tests", dict(zip(("secret/a.input", "secret/a.output"), SCRIPTS["get"])))
        write(self.mine / "tests", {"points.json": '{"visibility": {"secret/a": "hidden"}}'})
        said = self.grade("--report=tap=-", "--runs=ovid-runs")
        self.assertRegex(said, r"\(hidden\) +0 +1 +0 +0/1")
        self.assertNotIn("secret", said + next(self.mine.glob("ovid-runs/.failed-*")).read_text())
