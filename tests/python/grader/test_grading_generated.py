"""A lab's model judges every run, and a failed generated test becomes a short, ordinary test."""

import re
import shlex
import shutil
import subprocess
import unittest

import packages  # noqa: F401
from grading_support import grade
from probe_support import WithProbes

from ovid_grader.judge.shrink import Shrinker
from ovid_master.script import labs

MODEL = """
from history import HEARD, Violation

def check(history):
    for event in history.events:
        if event.kind == HEARD and event.text in ("= 13", "= 14"):
            return Violation("Luck", "the total is unlucky", [event], is_timing=event.text == "= 14")

def generate(rng):
    noise = [f"0 show {rng.randrange(10)}" for _ in range(4)]
    return ["0 start 10000", "0 do x = 6", *noise, "0 do x += 7", *noise, "0 show x", *noise]
"""


class Models(WithProbes):
    def setUp(self):
        super().setUp()
        (self.lab / "model.py").write_text(MODEL)
        self.describe(seconds={"start": 1, "end": 0, "ready": 0})
        self.words = [
            "--lab",
            self.lab,
            "--submission",
            self.submission,
            "--failures",
            self.folder / "failed",
        ]

    def write(self, script, expected):
        (self.lab / "tests" / "test.input").write_text(f"0 start 10000\n{script}\n")
        (self.lab / "tests" / "test.output").write_text(expected)

    def test_a_failure_is_shrunk_saved_and_can_be_rerun(self):
        done = grade(*self.words, "--seeds", 1, "--shrink-seconds", 600)
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertIn('broken promise "Luck": the total is unlucky', done.stdout)
        self.assertEqual(re.findall(r"line (\d+): server 0 said: = 13", done.stdout), ["4"])
        saved = self.folder / "failed" / "submission" / "seed-1.input"
        self.assertEqual(saved.read_text(), "0 start 10000\n0 do x = 6\n0 do x += 7\n0 show x\n")
        command = shlex.split(done.stdout.partition("to run it: ")[2].splitlines()[0])
        again = subprocess.run(command, capture_output=True, text=True, cwd="/", check=False)
        self.assertIn("script line 4: server 0 said: = 13", again.stdout, again.stderr)
        self.assertIn("0 of 1 correct", again.stdout)

    def test_the_right_output_does_not_excuse_a_violation_and_only_timing_is_rerun(self):
        for value, is_rerun in ((13, False), (14, True)):
            self.write(f"0 show {value}", f"{value}\n")
            done = grade(*self.words, "--seeds", 0)
            self.assertIn("test wrong", done.stdout)
            self.assertEqual("also wrong at the lab's pace" in done.stdout, is_rerun, done.stdout)

    def test_a_test_without_an_expected_output_needs_its_answers(self):
        self.write("0 show 1", "(promises only)\n")
        self.assertEqual(grade(*self.words, "--seeds", 0).returncode, 0)
        self.write("0 show os._exit(1)", "(promises only)\n")
        self.assertEqual(grade(*self.words, "--seeds", 0).returncode, 1)
        (self.lab / "model.py").unlink()
        self.assertIn("needs a model.py in the lab", grade(*self.words).stderr)

    def test_the_number_of_seeds(self):
        self.write("", "")
        for words, count in (([], 5), (["--seeds", 12], 12), (["--tests", self.lab / "tests"], 0)):
            self.assertEqual(grade(*self.words, "--list", *words).stdout.count("generated/seed-"), count)

    def test_a_model_that_fails_gives_no_points(self):
        (self.lab / "model.py").write_text("def check(history): raise KeyError('oops')")
        self.write("0 show 1", "1\n")
        self.assertIn("test not run\n    the grader failed: KeyError", grade(*self.words).stdout)

    def test_a_check_notes_a_wrong_submission_that_fails_for_another_reason(self):
        self.write("0 show 13", "13\n")
        shutil.copytree(self.submission, self.lab / "solution")
        for name in ("Luck", "Order"):
            shutil.copytree(self.submission, self.lab / "wrong" / name)
            (self.lab / "wrong" / name / "WHY.md").write_text(f"Breaks: {name}\nCaught by: test\n")
        done = grade("--lab", self.lab, "--check", "--seeds", 0)
        self.assertIn("breaks Luck; caught by test\nwrong/Order", done.stdout)
        self.assertIn("breaks Order; caught by test\n    note: the grader names Luck instead", done.stdout)

    def test_a_check_refuses_faults_outside_the_model(self):
        self.describe(faults=["delay"])
        self.write("pause 0", "")
        done = grade("--lab", self.lab, "--check")
        self.assertEqual(done.returncode, 2)
        self.assertIn("test.input:2: `pause` is outside this lab's fault model", done.stderr)


class Shrinking(unittest.TestCase):
    def test_faults_are_removed_together_with_their_ends(self):
        starts = ["0 start 3 10000", "1 start 3 10001", "2 start 3 10002"]
        rest = (
            "1 crash|0 msg 1 a|1 start 3 10003|0 waitForAck 1|pause 2|partition 0 1,2|0 msg 2 b|resume 2|heal"
        )
        lines = [
            *starts,
            *rest.split("|"),
            "0 waitForAck 2",
            "delay 0 1 5",
            "heal",
            "0 get chatLog",
            "1 crash",
        ]

        def fails_at(script):
            for first, second in (
                ("1 crash", "1 start 3 10003"),
                ("pause 2", "resume 2"),
                ("0 msg 1 a", "0 waitForAck 1"),
            ):
                self.assertEqual(first in script, second in script, script)
            needed = {"partition 0 1,2", "0 msg 2 b", "0 get chatLog"}
            return len(script) if needed <= set(script) else None

        shrunk = Shrinker(labs.find("paxos"), fails_at, 2, 60).shrink(lines, len(lines) - 1)
        self.assertEqual(
            shrunk, [*starts, "partition 0 1,2", "0 msg 2 b", "heal", "0 waitForAck 2", "0 get chatLog"]
        )

    def test_requests_for_one_key_are_removed_one_by_one(self):
        lines = ["addReplica 10000", "pace none", *(f"add sea u{number}" for number in range(300)), "get sea"]
        needed, runs = ["add sea u7", "add sea u200", "get sea"], []

        def fails_at(script):
            runs.append(script)
            return len(script) if set(needed) <= set(script) else None

        shrunk = Shrinker(labs.find("chain"), fails_at, 4, 60).shrink(lines, len(lines))
        self.assertEqual(shrunk, lines[:2] + needed)
        self.assertLess(len(runs), 60)
