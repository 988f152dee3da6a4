"""An error of ovid's own is never the student's, and a submission gains nothing by provoking one."""

import json
import signal
import unittest
from unittest import mock

import packages  # noqa: F401
from grading_support import DEFAULT_CLOCK, EXAMPLES, InSandbox, grade
from runner_support import make_runner
from systems import OVID

from ovid_grader.judge import maelstrom_run, system_verdict
from ovid_grader.judge.findings import Blame
from ovid_grader.lab.cases import Case
from ovid_grader.lab.system_lab import SystemCase
from ovid_grader.sandbox.order import Finished, Limits, Outcome

SCRIPT = "0 start 1 10000\n0 alive\n0 get\n"
MESSAGE = {"event": "message", "line": 3, "text": "Master or testcase error!"}
ERROR = [
    MESSAGE,
    {"event": "problem", "line": 3, "kind": "internal", "text": "KeyError: 0"},
    {"event": "end"},
]


def until_last_line(answer):
    commands = [
        {"event": "command", "line": number, "text": text}
        for number, text in enumerate(SCRIPT.splitlines(), 1)
    ]
    return [*commands[:2], {"event": "answer", "line": 2, "server": 0, "text": answer}, commands[2]]


class Master(unittest.TestCase):
    def grade(self, status, events, seed=None):
        record = "".join(json.dumps({"at": 0, **event}) + "\n" for event in events).encode()
        came = "".join(
            event["text"] + "\n" for event in events if event["event"] in ("answer", "message")
        ).encode()
        submission = mock.Mock(remarks=[], costs_flag=list)
        submission.run.return_value = Finished(Outcome(status), came, b"its last words", record, 0.1)
        runner = make_runner(submission)
        runner.order = [Case("a", "a.input", SCRIPT, "alive 0\nmessages \n", seed=seed)]
        return runner.grade(runner.order[0])

    def test_its_usage_errors_and_crashes_give_no_verdict(self):
        right = until_last_line("alive 0")
        whole = [*right, {"event": "answer", "line": 3, "server": 0, "text": "messages "}]
        crashes = [(1, right), (1, right + ERROR), (1, whole + ERROR), (-signal.SIGSEGV, right, 1)]
        for run in [(2, []), (1, []), (-9, []), *crashes]:
            result = self.grade(*run)
            self.assertEqual((result.verdict, result.findings[0].blame), ("not run", Blame.ENVIRONMENT), run)
            self.assertRegex(result.text(), "(?s)master.py failed: .*its last words")

    def test_an_earlier_failure_and_a_signal_from_the_submission_count(self):
        right, wrong = until_last_line("alive 0"), until_last_line("alive 7")
        signals = (-signal.SIGKILL, -signal.SIGSEGV, 128 + signal.SIGTERM)
        last = [*right, {"event": "answer", "line": 3, "server": 0, "text": "messages x"}]
        for run in [
            (1, wrong),
            (1, wrong + ERROR),
            (1, last + ERROR),
            *((status, right) for status in signals),
        ]:
            self.assertEqual(self.grade(*run).verdict, "wrong", run)


class Testers(unittest.TestCase):
    CRASH = Finished(Outcome(-signal.SIGABRT), b"", b"stack overflow", b"", 0.1)

    def test_only_in_real_time_can_a_node_have_sent_the_signal_of_a_crash(self):
        for is_virtual, blame in ((True, Blame.ENVIRONMENT), (False, Blame.SUBMISSION)):
            attempt = maelstrom_run.judge(self.CRASH, {}, Limits(), is_virtual=is_virtual)
            self.assertEqual(attempt.findings[0].blame, blame)

    def test_and_so_it_is_with_a_suite(self):
        run = system_verdict.Run(self.CRASH, Limits(), {"error": "stack overflow"}, "", is_reported=False)
        judges = {system_verdict.judge: Blame.ENVIRONMENT, system_verdict.judge_on_linux: Blame.SUBMISSION}
        for judge, blame in judges.items():
            attempt = judge(SystemCase("a", "", "", ""), run, mock.MagicMock())
            self.assertEqual(attempt.findings[0].blame, blame)


class Observers(InSandbox):
    def test_they_change_no_verdict_of_a_test_in_real_time(self):
        self.tests.mkdir(exist_ok=True)
        (self.tests / "real-time-alive.input").write_text("0 start 1 10000\n0 alive\n")
        (self.tests / "real-time-alive.output").write_text("alive 0\n")
        words = ["--costs", "--syscall-log", "--hash=0", f"--trace={self.folder}/traces"]
        words += [f"--runs={self.folder}/runs", f"--report=tap={self.folder}/tap"]
        with mock.patch.dict("os.environ", OVID_BIN=str(OVID)):
            done = grade("--submission", EXAMPLES / "correct", "--tests", self.tests, DEFAULT_CLOCK, *words)
        self.assertIn("1 of 1 correct", done.stdout, done.stderr)
        self.assertRegex(done.stderr, r"\n +[1-9]\d*  builds\n")
