"""Nothing of a hidden test reaches a student: each part of it holds a canary, and all outputs are searched for it."""

from __future__ import annotations

import json
from unittest import mock

import packages  # noqa: F401
from echo_lab import CANARY, write_echo_lab, write_echo_submission
from grading_support import InSandbox, WithFolder, grade
from runner_support import make_runner

from ovid_grader.commands.call import Call
from ovid_grader.commands.selection import Selection
from ovid_grader.commands.single_run import SingleRun
from ovid_grader.judge.run import CORRECT, WRONG, Result
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab import lab_folder
from ovid_grader.lab.cases import Case
from ovid_grader.report import report_files, reports
from ovid_grader.report.reports import render

FOR_STUDENTS = ("classroom50", "prairielearn", "autolab", "junit", "tap")


class WithServers(InSandbox):
    def setUp(self):
        super().setUp()
        self.lab = write_echo_lab(self.folder / "course" / "echo", hides_generated=True)
        self.out = self.folder / "out"

    def grade_leaky(self, *words):
        """Grades a submission that copies each command into a wrong answer and to standard error."""
        leaky = write_echo_submission(self.folder / "leaky", is_leaky=True)
        saved = ["--trace", self.out / "traces", "--failures", self.out / "failures", "--shrink-seconds", 0]
        return grade(leaky, "--lab", self.lab, "--seeds", 1, "--one-pace", *saved, *words)

    def test_no_output_for_students_holds_a_canary(self):
        kinds = [*FOR_STUDENTS, "gradescope", "json", "csv"]
        done = self.grade_leaky(*(f"--report={kind}={self.folder / 'reports' / kind}" for kind in kinds))
        texts = {kind: (self.folder / "reports" / kind).read_text() for kind in kinds}
        public = {kind: texts[kind] for kind in FOR_STUDENTS}
        public["output"] = done.stdout + done.stderr
        public.update(
            {str(path): f"{path}{path.read_text()}" for path in self.out.rglob("*") if path.is_file()}
        )
        self.assertTrue(any("traces" in name for name in public), "the visible test has a trace")
        for kind in ("gradescope", "json"):
            report = json.loads(texts[kind])
            self.assertIn(CANARY, json.dumps(report["tests"]), "the teacher sees everything")
            report["tests"] = [test for test in report["tests"] if test["visibility"] == "visible"]
            public[kind] = json.dumps(report)
        for name, text in public.items():
            with self.subTest(name):
                self.assertNotIn(CANARY, text)
                self.assertNotIn("seed-1", text)
        self.assertIn(CANARY, texts["csv"])
        self.assertIn("hidden test 1 wrong", done.stdout)
        self.assertIn("leak: say hello", done.stdout, "a visible test is still explained")
        self.assertEqual(json.loads(texts["classroom50"])["max-score"], 8)
        self.assertEqual(json.loads(texts["autolab"])["scores"], {"echo": 0})

    def test_the_table_of_repeats_holds_no_canary(self):
        done = self.grade_leaky("--repeat", 2, "-k", CANARY, "--report", "tap=-")
        self.assertRegex(done.stdout, r"hidden test 1 +2 +2")
        self.assertNotIn(CANARY, done.stdout + done.stderr)

    def test_hidden_tests_count(self):
        right = write_echo_submission(self.folder / "right")
        done = grade(right, "--lab", self.lab, "--seeds", 0, "--report", "autolab=-")
        self.assertEqual(json.loads(done.stdout.splitlines()[-1])["scores"], {"echo": 7})

    def test_the_teacher_can_ask_for_everything(self):
        done = self.grade_leaky("--show-hidden", "-k", "generated", "--report", "tap=-")
        self.assertIn("not ok 1 - generated/seed-1", done.stdout)
        self.assertIn(CANARY, (self.out / "failures" / "leaky" / "seed-1.input").read_text())


class WithoutServers(WithFolder):
    def test_the_master_gets_no_test_names(self):
        lab = lab_folder.find(str(write_echo_lab(self.folder / "echo")))
        self.assertIn(CANARY, lab.file.text)
        self.assertNotIn(CANARY, lab.for_master)

    def test_naming_the_folder_of_tests_does_not_reveal_them(self):
        lab = lab_folder.find(str(write_echo_lab(self.folder / "echo", hides_generated=True)))
        hidden = [case.name for case in lab.cases(lab.tests, seeds=1) if case.is_hidden]
        self.assertEqual(hidden, [f"a-{CANARY}", "generated/seed-1"])

    def test_a_complete_report_is_not_printed_where_students_read(self):
        lab = write_echo_lab(self.folder / "echo")
        done = grade("--lab", lab, "--report", "autolab=-", "--report", "json=-")
        self.assertEqual((done.returncode, done.stdout), (2, ""))
        self.assertIn("write the report to a file", done.stderr)

    def test_a_run_that_is_cut_off_does_not_name_the_running_hidden_test(self):
        call = Call([])
        cases = [Case(CANARY, "", "", "", visibility="after_due_date"), Case("open", "", "", "")]
        call.files = report_files.parse([f"gradescope={self.folder / 'report'}"])
        call.progress = mock.Mock(seconds=lambda: 1.0)
        runner = mock.Mock(running={CANARY, "open"}, results=lambda cases: [])
        run = SingleRun(call, mock.Mock(), Selection(cases))
        run._on_result(runner, reports.Summary([], 0.0, 0.0), 0, 2, None)
        output = json.loads((self.folder / "report").read_text())["output"]
        self.assertIn("stopped while running open, 1 hidden test", output)
        self.assertNotIn(CANARY, str(call.progress.mock_calls))

    def test_hidden_scripts_run_after_all_visible_ones(self):
        cases = [Case("a", "a", "short", "x", visibility="hidden"), Case("b", "b", "the longer one", "x")]
        runner = make_runner(repeat=2)
        runner.tester.lab.for_master = "raft"
        order = []
        runner.grade = lambda case: order.append(case.name) or Result(case, CORRECT)
        runner.grade_all(cases, lambda *_: None)
        self.assertEqual((order, runner.trial[0]), (["b", "b", "a", "a"], "the longer one"))

    def test_a_skipped_test_does_not_refer_to_a_hidden_one(self):
        runner = make_runner()
        runner.left, runner.trial = 10, runner.tester.trial([])
        silent = Attempt(False, 0.0, [], curable=True, heard=False)
        runner.tester.attempt = lambda *_: silent
        for _ in range(2):
            runner._listen(Case(CANARY, "", "", "x", visibility="hidden"), silent)
        result = runner.grade(Case("open", "", "", "x"))
        self.assertEqual(result.verdict, WRONG)
        self.assertIn("no server of this submission answers", render(result.findings))
        self.assertNotIn(CANARY, render(result.findings))
