"""What a run leaves that is cut off, that may take only so long, and that is read by a system which wants status 0."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import unittest
from pathlib import Path
from unittest import mock

import packages  # noqa: F401
from grading_support import (
    EXAMPLES,
    GRADER,
    PATIENCE_SECONDS,
    REAL_TIME,
    SERVE,
    WithFolder,
    grade,
    wait_for,
    write_submission,
    write_tests,
)

from ovid_grader.commands import hidden_paths, lab_choice
from ovid_grader.commands.call import Call
from ovid_grader.commands.selection import Selection
from ovid_grader.commands.single_run import SingleRun
from ovid_grader.judge.findings import notes
from ovid_grader.judge.run import WRONG, Result
from ovid_grader.lab.cases import Case
from ovid_grader.report import report_files
from ovid_grader.report.reports import Summary
from ovid_grader.sandbox.isolation import Isolation

# The second of both tests, by its name, and far from its end when the first is done.
ENDLESS = "0 start 1 10000\nsleep 100000\n0 alive\n"


class Early(WithFolder):
    def setUp(self) -> None:
        super().setUp()
        self.report = self.folder / "results" / "results.json"

    def write_endless_test(self) -> None:
        write_tests(self.tests, ["alive"])
        (self.tests / "endless.input").write_text(ENDLESS)
        (self.tests / "endless.output").write_text("alive 0\n")

    def read(self) -> dict:
        return json.loads(self.report.read_text()) if self.report.exists() else {}

    def start(self, submission: Path, *words: object) -> subprocess.Popen:
        command = [sys.executable, str(GRADER), "--submission", str(submission), "--tests", str(self.tests)]
        process = subprocess.Popen(
            [*command, *REAL_TIME, "--report", f"gradescope={self.report}", *map(str, words)],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def test_a_run_that_is_killed_has_the_results_of_the_tests_that_ended(self) -> None:
        self.write_endless_test()
        process = self.start(EXAMPLES / "correct")
        self.assertTrue(wait_for(lambda: self.read().get("score") == 1, PATIENCE_SECONDS), self.read())
        process.kill()
        process.wait()
        report = self.read()
        self.assertEqual([test["status"] for test in report["tests"]], ["passed", "failed"])
        self.assertIn("not run", report["tests"][1]["output"])
        self.assertIn("stopped while running endless", report["output"])
        self.assertNotIn("leaderboard", report)

    def test_a_run_that_is_killed_in_the_build_says_so(self) -> None:
        write_tests(self.tests, ["alive"])
        process = self.start(write_submission(self.folder / "slow", SERVE, build="sleep 100"))
        self.assertTrue(wait_for(lambda: bool(self.read()), PATIENCE_SECONDS))
        process.kill()
        process.wait()
        self.assertIn("stopped while building", self.read()["output"])
        self.assertEqual(self.read()["score"], 0)

    def test_a_run_has_an_end(self) -> None:
        self.write_endless_test()
        words = ["--submission", EXAMPLES / "correct", "--tests", self.tests, "--run-limit", 10]
        done = grade(*words, "--report", f"json={self.report}")
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertEqual([test["verdict"] for test in self.read()["tests"]], ["correct", "not run"])

    def test_the_build_belongs_to_the_run(self) -> None:
        write_tests(self.tests, ["alive"])
        slow = write_submission(self.folder / "slow", SERVE, build="sleep 100")
        done = grade("--submission", slow, "--tests", self.tests, "--run-limit", 2)
        self.assertEqual(done.returncode, 3, done.stdout + done.stderr)
        self.assertIn("(--run-limit)", done.stdout)


class BuildTime(unittest.TestCase):
    """How long a build may take: as long as it takes, for the servers of this checkout."""

    def seconds(self, *words: str) -> float | None:
        submission = mock.Mock()
        call = Call(list(words))
        SingleRun(call, lab_choice.choose(call.options), Selection([]))._build(submission)
        call.progress.end()
        limits, *_ = submission.build.call_args.args
        return limits.seconds

    def test_of_this_checkout(self) -> None:
        self.assertIsNone(self.seconds())
        self.assertEqual(self.seconds("--build-limit", "30"), 30)

    def test_of_a_submission(self) -> None:
        self.assertEqual(self.seconds("--submission", "x"), 600)
        self.assertEqual(self.seconds("--submission", "x", "--build-limit", "30"), 30)

    def test_within_the_run(self) -> None:
        for words in ([], ["--submission", "x"], ["--build-limit", "500"]):
            self.assertAlmostEqual(self.seconds("--run-limit", "40", *words), 40, delta=5)


class Secrets(WithFolder):
    """A submission that runs could read the report about the tests before, with what they expect."""

    def early_report(self, separation: Isolation, hidden: list[str]) -> str:
        path = self.folder / "report.json"
        call = Call([])
        call.files = report_files.parse([f"json={path}"])
        run = SingleRun(call, mock.Mock(), Selection([]))
        run.explains_early = hidden_paths.can_hide_reports(call.files, separation, hidden)
        result = Result(Case("a", "", "", ""), WRONG, findings=notes("expected: alive 0"), came="alive 1")
        run._keep_reports(Summary([], 0.0, 0.0), 1, "running b", lambda: [result])
        return path.read_text()

    def test_a_report_that_a_submission_can_read_does_not_explain_before_the_end(self) -> None:
        text = self.early_report(Isolation("namespaces"), [])
        self.assertEqual(json.loads(text)["wrong"], 1)
        self.assertNotIn("alive", text)

    def test_a_report_in_tmp_does_not_take_tmp_from_the_sandbox(self) -> None:
        call = Call([])
        call.files = report_files.parse(["json=/tmp/report.json"])
        choice = mock.Mock(lab=mock.Mock(hidden=list), has_public_tests=False)
        self.assertNotIn("/tmp", hidden_paths.find(call, choice, str(EXAMPLES), str(EXAMPLES)))

    def test_others_explain(self) -> None:
        for separation, hidden in (
            (Isolation("namespaces"), [str(self.folder)]),
            (Isolation("namespaces", uid=61200), []),
            (Isolation("processes"), []),
        ):
            self.assertIn("expected: alive 0", self.early_report(separation, hidden))


class Autolab(WithFolder):
    """It runs the grader by make, and reads the last line of all that this prints."""

    def last_line(self, submission: Path) -> str:
        write_tests(self.tests, ["alive", "get"])
        words = [sys.executable, GRADER, "--submission", submission, "--tests", self.tests]
        command = " ".join(map(str, [*words, "--one-pace", "--report", "autolab=-"]))
        (self.folder / "Makefile").write_text(f"all:\n\t@{command}\n")
        done = subprocess.run(
            ["make", "-C", str(self.folder), "--no-print-directory"],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=PATIENCE_SECONDS,
            check=False,
        )
        return done.stdout.rstrip().splitlines()[-1]

    def setUp(self) -> None:
        super().setUp()
        if shutil.which("make") is None:
            self.skipTest("there is no make")

    def test_a_partial_score_is_the_last_line(self) -> None:
        mine = write_submission(self.folder / "mine", SERVE)
        text = (mine / "server.py").read_text()
        (mine / "server.py").write_text(text.replace('b"messages "', 'b"message "'))
        self.assertEqual(json.loads(self.last_line(mine)), {"scores": {"chatroom": 1}, "scoreboard": [1]})

    def test_no_score_for_a_failed_build_is_the_last_line(self) -> None:
        broken = write_submission(self.folder / "broken", SERVE, build="exit 4")
        self.assertEqual(json.loads(self.last_line(broken)), {"scores": {"chatroom": 0}, "scoreboard": [0]})


class Statuses(WithFolder):
    """Some systems take every other status than 0 for a failure of the grader, and lose the grade."""

    def check(self, submission: Path, status: int) -> None:
        write_tests(self.tests, ["alive"])
        for kind in ("autolab", "classroom50", "gradescope"):
            with self.subTest(kind):
                report = f"{kind}={self.folder / kind}"
                done = grade(
                    "--submission", submission, "--tests", self.tests, "--one-pace", "--report", report
                )
                wanted = status if kind == "gradescope" else 0
                self.assertEqual(done.returncode, wanted, done.stdout + done.stderr)

    def test_of_a_wrong_answer(self) -> None:
        self.check(write_submission(self.folder / "wrong", "exit 1"), 1)

    def test_of_a_failed_build(self) -> None:
        self.check(write_submission(self.folder / "broken", SERVE, build="exit 4"), 3)
