"""The time limit of the autograder zip fits its tests, and a run that ends early says so."""

from __future__ import annotations

import json
import os
import subprocess
import unittest
import zipfile

import packages  # noqa: F401
from echo_lab import write, write_echo_lab, write_echo_submission
from grading_support import PATIENCE_SECONDS, InSandbox, WithFolder, grade, with_small_program
from runner_support import make_runner

from ovid_grader.judge import duration
from ovid_grader.judge.findings import INTERRUPTED, Blame, Finding, notes
from ovid_grader.judge.run import NOT_RUN
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab.cases import Case
from ovid_grader.report.reports import render
from ovid_grader.sandbox import container
from ovid_grader.sandbox.order import MIB
from ovid_master.script import labs


class Estimates(unittest.TestCase):
    def test_waits_of_the_chat_room(self):
        script = b"0 start 2 10000\n1 start 2 10001\nsleep 1500\n1 crash\n0 alive\n"
        self.assertEqual(duration.of_script(script, labs.CHATROOM, "lab"), 3 + 3 + 1.5 + 1)

    def test_waits_of_a_lab_folder(self):
        script = b"0 startServer 10000\n1 startServer 10001\n0 createConn 1\n0 printLog\n"
        bayou = labs.find("bayou")
        self.assertAlmostEqual(duration.of_script(script, bayou, "lab"), 2 * 1.3 + 2 * 4 + 2)
        self.assertAlmostEqual(duration.of_script(script, bayou, "ready"), 2 * 0.8 + 3 * 0.3)

    def test_only_hurried_questions_without_a_pause_of_their_own_get_time_for_their_answers(self):
        script = b"0 start 1 10000\npace none\n0 msg 1 a\n0 waitForAck 1\n0 get chatLog\npace normal\n0 get chatLog\n"
        self.assertEqual(duration.of_hurried_answers(script, labs.find("raft")), 2)
        script = b"0 startServer 10000\npace none\n0 printLog\n"
        self.assertEqual(duration.of_hurried_answers(script, labs.find("bayou")), 0)

    def test_parallel_tests_fit_the_container(self):
        for cpus, mib, jobs in ((0.5, 768, 1), (0.25, 384, 1), (2, 3072, 4), (4, 6144, 8), (4, 1500, 2)):
            self.assertEqual(container.jobs(cpus, mib * MIB), jobs)

    def test_a_test_whose_rerun_is_cut_off_has_no_verdict(self):
        runner = make_runner()

        def attempt(_case, pace, _limit_seconds):
            if pace == "lab":
                runner.over = Finding(INTERRUPTED, "the time limit", Blame.ENVIRONMENT)
            return Attempt(
                False, 1.0, notes("too early"), curable=True, is_hurried=True, interrupted=pace == "lab"
            )

        runner.tester.attempt = attempt
        result = runner.grade(Case("a", "a", "", "x"))
        self.assertEqual(result.verdict, NOT_RUN)
        self.assertIn("did not finish: the time limit", render(result.findings))


class Advice(WithFolder):
    def zip_of(self, count, *words):
        """The advice and the script for `count` tests that each sleep 100 s, at both paces."""
        for number in range(count):
            write(self.tests, {f"{number}.input": "sleep 100000\n", f"{number}.output": ""})
        done = grade(
            "--tests", self.tests, "--autograder-zip", self.folder / "a.zip", *words, env=with_small_program()
        )
        with zipfile.ZipFile(self.folder / "a.zip") as archive:
            return done.stderr, archive.read("run_autograder").decode()

    def test_the_limit_grows_with_the_tests(self):
        said, script = self.zip_of(4)
        self.assertIn("timeout on Gradescope to 20 minutes", said)
        self.assertNotIn("warning", said)
        self.assertIn("--run-limit 1140 --jobs auto", script)

    def test_tests_that_fit_no_timeout(self):
        self.assertRegex(self.zip_of(15)[0], "warning: even .* --pace lab")
        self.assertNotIn("warning", self.zip_of(15, "--pace", "lab")[0])
        said, script = self.zip_of(30)
        self.assertRegex(said, "warning: even .* Split the tests")
        self.assertIn("--run-limit 2340", script)

    def test_the_teacher_has_the_last_word(self):
        said, script = self.zip_of(4, "--run-limit", 300, "--jobs", 1)
        self.assertIn("warning: --run-limit 300 may be too short", said)
        self.assertIn("--run-limit 300 --jobs 1", script)


class Runs(InSandbox):
    def run_zip(self, *words):
        root = self.folder / "autograder"
        write_echo_submission(root / "submission")
        grade("--autograder-zip", self.folder / "a.zip", *words)
        with zipfile.ZipFile(self.folder / "a.zip") as archive:
            archive.extractall(root / "source")
        subprocess.run(
            ["bash", root / "source" / "run_autograder"],
            env={**os.environ, "AUTOGRADER_ROOT": str(root)},
            cwd=root,
            capture_output=True,
            timeout=PATIENCE_SECONDS,
            check=True,
        )
        return json.loads((root / "results" / "results.json").read_text())

    def test_other_tests_have_the_points_of_a_direct_run(self):
        write(self.tests, {"x.input": "0 start 10000\n0 say x\n", "x.output": "x\n"})
        words = ["--lab", write_echo_lab(self.folder / "echo"), "--tests", self.tests]
        self.assertEqual(grade(*words, "--list").stdout, "x  1\n")
        results = self.run_zip(*words)
        self.assertEqual((results["score"], len(results["tests"]), results["output"]), (1, 1, ""))

    def test_a_run_that_ends_early_is_not_an_ordinary_grade(self):
        write(self.tests, {"x.input": "sleep 100000\n", "x.output": ""})
        lab = write_echo_lab(self.folder / "echo")
        output = self.run_zip("--lab", lab, "--tests", self.tests, "--run-limit", 2)["output"]
        self.assertRegex(output, "^INCOMPLETE: the run reached its time limit.* 1 of 1.*not a final grade")
