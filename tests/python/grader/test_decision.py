"""The tables by which the grader decides which run counts, and which verdict a test gets."""

import copy
import unittest

import packages  # noqa: F401

from ovid_grader.judge import decision
from ovid_grader.judge.checks import CORRECT, NOT_RUN, WRONG, Check, Checks
from ovid_grader.judge.decision import Outcome, Runs, Step
from ovid_grader.judge.findings import WRONG_OUTPUT, Blame, Finding
from ovid_grader.judge.replay import Replay
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab.history import Violation

PASSED, FAILED, UNDECIDED, UNFINISHED = Outcome
BOTH = [Check.SCRIPT, Check.SEARCH]
COMPLETE, UNSEARCHED = Checks(BOTH, BOTH), Checks(BOTH, [Check.SCRIPT])


def run(correct=False, hash="a", abandoned=None, refused=None, **more):
    return Attempt(correct, 1.0, [], virtual=Replay(1.0, hash, abandoned, refused), **more)


class Tables(unittest.TestCase):
    def test_verdicts(self):
        cases = [
            # The runs, their checks, --unsearched, the verdict, and whether the teacher has chosen it.
            (Runs(PASSED), COMPLETE, None, CORRECT, False),
            (Runs(PASSED), COMPLETE, WRONG, CORRECT, False),
            (Runs(PASSED), Checks(), CORRECT, NOT_RUN, False),
            (Runs(PASSED), UNSEARCHED, None, NOT_RUN, False),
            (Runs(PASSED), UNSEARCHED, CORRECT, CORRECT, True),
            (Runs(PASSED), UNSEARCHED, WRONG, WRONG, True),
            (Runs(PASSED), Checks(BOTH, [Check.SCRIPT], [Check.SEARCH]), WRONG, CORRECT, False),
            (Runs(PASSED, search=FAILED), COMPLETE, CORRECT, WRONG, False),
            (Runs(PASSED, search=UNFINISHED), UNSEARCHED, CORRECT, NOT_RUN, False),
            (Runs(UNDECIDED), Checks([Check.SEARCH]), None, NOT_RUN, False),
            (Runs(UNDECIDED), Checks([Check.SEARCH]), CORRECT, CORRECT, True),
            (Runs(UNFINISHED), UNSEARCHED, CORRECT, NOT_RUN, False),
            (Runs(FAILED), UNSEARCHED, CORRECT, WRONG, False),
            (Runs(FAILED, FAILED), COMPLETE, CORRECT, WRONG, False),
            (Runs(FAILED, UNFINISHED), COMPLETE, WRONG, NOT_RUN, False),
            (Runs(FAILED, PASSED), COMPLETE, None, CORRECT, False),
            (Runs(FAILED, PASSED), UNSEARCHED, None, NOT_RUN, False),
            (Runs(FAILED, PASSED, FAILED), COMPLETE, None, WRONG, False),
            (Runs(FAILED, PASSED, UNFINISHED), COMPLETE, None, NOT_RUN, False),
        ]
        self.assertEqual({case[0] for case in cases}, set(decision.VERDICTS))
        for runs, checks, unsearched, *expected in cases:
            with self.subTest(runs=runs, checks=checks, unsearched=unsearched):
                self.assertEqual(list(decision.decide(runs, checks, unsearched)), expected)

    def test_which_failures_are_the_same(self):
        def broken(promise, is_timing=False, **more):
            return run(violation=Violation(promise, "", is_timing=is_timing), **more)

        def blamed(kind):
            return Attempt(False, 1.0, [Finding(kind, "", Blame.SUBMISSION)])

        fork, late = broken("No fork", is_unsafe=True), broken("Elects", is_timing=True)
        for number, (original, other, is_same) in enumerate(
            [
                (fork, broken("Nothing is lost", is_unsafe=True), True),
                (fork, broken("No fork", is_unsafe=True, interrupted=True), False),
                (fork, broken("No fork", is_timing=True), False),
                (late, late, True),
                (late, broken("Commits", is_timing=True), False),
                (late, fork, False),
                (late, run(correct=True), False),
                (blamed("died"), blamed("died"), True),
                (blamed("died"), blamed("flood"), False),
                (blamed(WRONG_OUTPUT), blamed(WRONG_OUTPUT), False),
            ]
        ):
            with self.subTest(number):
                self.assertEqual(other.repeats(original), is_same)

    def test_which_run_counts(self):
        first, second, repeat, real_time, give_up = Step
        unsafe, differs = run(is_unsafe=True), "two runs with the same seed differed"
        for number, (one, other, step, with_power_loss, doubt) in enumerate(
            [
                (Attempt(False, 1.0, []), None, first, first, None),
                (run(interrupted=True, abandoned="stuck"), None, first, first, None),
                (run(undecided="why"), None, first, first, None),
                (run(correct=True), None, first, first, None),
                (run(correct=True, refused="call"), None, first, give_up, None),
                (run(refused="call"), None, real_time, give_up, "call"),
                (run(abandoned="stuck"), None, real_time, give_up, "stuck"),
                (run(abandoned="stuck", is_unsafe=True), None, first, first, "stuck"),
                (run(cause=Finding("flood", "")), None, first, first, None),
                (run(), None, repeat, repeat, None),
                (unsafe, None, repeat, repeat, None),
                (run(), run(), first, first, None),
                (run(), run(interrupted=True), second, second, None),
                (run(), Attempt.unavailable("why"), second, second, None),
                (unsafe, run(interrupted=True), first, first, None),
                (run(), run(refused="call"), real_time, give_up, "call"),
                (run(), run(correct=True, hash="b"), real_time, give_up, differs),
                (unsafe, run(correct=True, hash="b"), first, first, differs),
                (run(hash="b"), unsafe, second, second, differs),
            ]
        ):
            with self.subTest(number):
                before = copy.deepcopy((one, other))
                self.assertEqual(
                    decision.trust(one, other, False), decision.Trust(step, doubt, doubt == differs)
                )
                self.assertEqual(decision.trust(one, other, True).step, with_power_loss)
                self.assertEqual((one, other), before)
