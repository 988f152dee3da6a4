"""Decides which run of a test counts, and which verdict follows from its runs.

These functions start no run and change no argument. `run.py` carries out what they decide.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from ovid_grader.judge.checks import NOT_RUN, WRONG, Checks
from ovid_grader.judge.tester import Attempt
from ovid_master.trace import report


class Outcome(Enum):
    """How one run, or the search, has ended."""

    PASSED = auto()
    FAILED = auto()
    UNDECIDED = auto()  # Its seeds have shown neither a failure nor a pass.
    UNFINISHED = auto()  # It was interrupted, or the machine or the lab is at fault.

    @staticmethod
    def of(attempt: Attempt) -> Outcome:
        """The outcome of one run."""
        if attempt.interrupted or not attempt.did_run:
            return Outcome.UNFINISHED
        if attempt.undecided:
            return Outcome.UNDECIDED
        return Outcome.PASSED if attempt.correct else Outcome.FAILED


class Runs(NamedTuple):
    """The outcomes of one test. None stands for a step that has not taken place."""

    own: Outcome
    rerun: Outcome | None = None  # at the lab's pace, after a failure that more time might cure
    search: Outcome | None = None  # if it has stopped at a script


class Decision(NamedTuple):
    """A verdict, and whether --unsearched has chosen it."""

    verdict: str
    is_by_teacher: bool = False


# All the ways in which a test's runs can end. None leaves the verdict to the checks that have finished.
VERDICTS = {
    Runs(Outcome.UNFINISHED): NOT_RUN,
    Runs(Outcome.UNDECIDED): None,
    Runs(Outcome.PASSED): None,
    Runs(Outcome.PASSED, search=Outcome.FAILED): WRONG,
    Runs(Outcome.PASSED, search=Outcome.UNFINISHED): NOT_RUN,
    Runs(Outcome.FAILED): WRONG,
    # The first run may have failed only because it gave less time than the assignment does, so the rerun decides.
    Runs(Outcome.FAILED, Outcome.UNFINISHED): NOT_RUN,
    Runs(Outcome.FAILED, Outcome.FAILED): WRONG,
    Runs(Outcome.FAILED, Outcome.PASSED): None,
    Runs(Outcome.FAILED, Outcome.PASSED, Outcome.FAILED): WRONG,
    Runs(Outcome.FAILED, Outcome.PASSED, Outcome.UNFINISHED): NOT_RUN,
}


def decide(runs: Runs, checks: Checks, unsearched: str | None) -> Decision:
    """The verdict of a test. `unsearched` is the teacher's verdict for a test whose checks are too few for a pass."""
    if verdict := VERDICTS[runs]:
        return Decision(verdict)
    if checks.is_withheld and unsearched:
        return Decision(unsearched, is_by_teacher=True)
    return Decision(checks.verdict_without_failure())


class Step(Enum):
    """What follows a run in virtual time."""

    TAKE_FIRST = auto()
    TAKE_SECOND = auto()
    REPEAT = auto()
    FALL_BACK = auto()  # to a run in real time
    GIVE_UP = auto()


@dataclass(frozen=True)
class Trust:
    """Which run counts."""

    step: Step
    doubt: str | None = None  # why virtual time could not confirm the run
    is_unrepeatable: bool = False


def trust(first: Attempt, second: Attempt | None, has_power_loss: bool) -> Trust:
    """`second` is the repetition that `Step.REPEAT` has asked for.

    In virtual time, a broken safety promise always counts. Any other failure counts only if it repeats exactly.
    """
    # In real time no write would be lost, so a wrong solution could pass.
    otherwise = Step.GIVE_UP if has_power_loss else Step.FALL_BACK
    if first.virtual is None or Outcome.of(first) in (Outcome.UNFINISHED, Outcome.UNDECIDED):
        return Trust(Step.TAKE_FIRST)
    if (obstacle := first.virtual.obstacle(has_power_loss or not first.correct)) is not None:
        return Trust(Step.TAKE_FIRST if first.is_unsafe else otherwise, obstacle)
    # A flood is counted, so no other run can excuse it.
    if first.correct or (first.cause is not None and first.cause.kind == report.FLOOD):
        return Trust(Step.TAKE_FIRST)
    if second is None:
        return Trust(Step.REPEAT)
    if second.virtual is None or Outcome.of(second) is Outcome.UNFINISHED:
        return Trust(Step.TAKE_FIRST if first.is_unsafe else Step.TAKE_SECOND)
    obstacle = second.virtual.obstacle(True)
    doubt = obstacle or first.virtual.difference(second.virtual)
    is_unrepeatable = doubt is not None and obstacle is None
    # An unsafe run did happen, and a luckier one cannot excuse it.
    if second.is_unsafe and not first.is_unsafe:
        return Trust(Step.TAKE_SECOND, doubt, is_unrepeatable)
    return Trust(Step.TAKE_FIRST if first.is_unsafe or doubt is None else otherwise, doubt, is_unrepeatable)
