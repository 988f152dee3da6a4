"""The run as a whole: who never answers is given up, who answers anything is not, and its time has an end."""

from __future__ import annotations

import json
import threading
import unittest
from collections.abc import Callable
from unittest import mock

import packages  # noqa: F401
from runner_support import make_runner

from ovid_grader.judge import run, silence
from ovid_grader.lab.cases import Case
from ovid_grader.report.reports import render
from ovid_grader.sandbox.order import Outcome
from ovid_grader.sandbox.sandbox import Finished

PATIENCE_SECONDS = 60


def finished(answers: list[str], problem: str = "no_answer") -> Finished:
    """A run that came to its end, with these answers."""
    events = [{"event": "answer", "line": 1, "text": text} for text in answers]
    events += [] if answers else [{"event": "problem", "kind": problem, "line": 1, "text": "why"}]
    record = b"".join(
        json.dumps(event).encode() + b"\n" for event in [*events, {"event": "end", "status": 0}]
    )
    return Finished(Outcome(status=0), "".join(f"{text}\n" for text in answers).encode(), b"", record, 1.0)


class WholeRuns(unittest.TestCase):
    def grade(
        self, cases: list[Case], answer: Callable[[str], Finished], **values: object
    ) -> tuple[list[run.Result], list[str]]:
        """The results, and the scripts that were run for them."""
        scripts: list[str] = []

        def carry_out(_limits: object, _arguments: object, script: str, *_: object) -> Finished:
            scripts.append(script)
            return answer(script)

        submission = mock.Mock(remarks=[])
        submission.run.side_effect = carry_out
        self.stopped = threading.Event()
        submission.sandboxes.stop.side_effect = self.stopped.set
        runner = make_runner(submission, **values)
        return runner.grade_all(cases, lambda *_: None), scripts

    @staticmethod
    def cases(count: int) -> list[Case]:
        return [Case(f"test-{number}", "", f"{number} get\n", "messages a\n") for number in range(count)]

    def test_who_never_answers_is_given_up_after_a_trial(self) -> None:
        silent_by_right = Case("x-silent", "", "0 broadcast a\n", "Invalid command: x\n")
        results, scripts = self.grade([*self.cases(9), silent_by_right], lambda _: finished([]))
        trial = silence.TRIALS["chatroom"]
        self.assertEqual(scripts[:3], ["0 get\n", "0 get\n", trial])
        self.assertEqual(set(scripts[3:]), {"0 broadcast a\n"})
        self.assertEqual({result.verdict for result in results}, {"wrong"})
        self.assertIn("no server of this submission answers", render(results[5].findings))
        self.assertTrue(render(results[5].findings).splitlines()[0].endswith("see test-0"))
        self.assertEqual(results[5].line(), "test-5 wrong (0.0 s; not run)")

    def test_who_answers_anything_anywhere_is_not(self) -> None:
        for speaks in ("8 get\n", silence.TRIALS["chatroom"]):
            with self.subTest(speaks=speaks):
                results, scripts = self.grade(
                    self.cases(9),
                    lambda script, speaks=speaks: finished(["alive 0"] if script == speaks else []),
                )
                if speaks == "8 get\n":
                    self.assertEqual(len(scripts), 3)
                else:
                    self.assertEqual(scripts.count(speaks), 1)
                    self.assertEqual(len(scripts), 2 * 9 + 1)
                    self.assertTrue(all("not run" not in result.line() for result in results))

    def test_a_broken_trial_proves_nothing(self) -> None:
        def answer(script: str) -> Finished:
            came = finished([])
            if script in silence.TRIALS.values():
                came.outcome.status = -9
                came.record = b""
            return came

        results, _ = self.grade(self.cases(9), answer)
        self.assertTrue(all("not run" not in result.line() for result in results))

    def test_the_time_of_all_tests_together_has_an_end(self) -> None:
        clock = mock.Mock(monotonic=mock.Mock(return_value=0.0))

        def answer(script: str) -> Finished:
            if script == "0 get\n":
                return finished(["messages a"])
            clock.monotonic.return_value = 10.0
            self.assertTrue(self.stopped.wait(PATIENCE_SECONDS))
            return Finished(Outcome(interrupted=True), b"", b"", b"", 1.0)

        with mock.patch("ovid_grader.judge.run.time", clock):
            results, scripts = self.grade(self.cases(4), answer, run_seconds_max=9.0)
        self.assertEqual([result.verdict for result in results], ["correct", "not run", "not run", "not run"])
        self.assertEqual(scripts, ["0 get\n", "1 get\n"])
        for result in results[1:]:
            self.assertIn("the run reached its time limit", render(result.findings))
