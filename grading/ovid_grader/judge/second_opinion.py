"""Runs a test again on Linux itself, where virtual time may be the reason why it has not passed.

Linux decides a test that virtual time could not. It excuses a failure only if that needs no particular schedule. Most
failures are real, so the one run on Linux comes before the seeds that show this.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, replace

from ovid_grader.judge.findings import LIMIT, PASSED_ON_LINUX, Finding, notes
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab.system_lab import SystemCase
from ovid_grader.sandbox import container
from ovid_grader.sandbox.order import Limits

# A test that fails in seven of ten schedules fails in all of these once in 35 times.
SEEDS = 10
# The system file's `timeout` ends a run that only waits. This bounds a suite that escapes it.
WAITING_SECONDS = 3600.0
# A test that has outlasted the limit in virtual time is most likely deadlocked. Linux gets only this long for it, and
# after one such test no time at all.
HANG_SECONDS = 30.0
# A slow run on a machine with this many ready threads for each CPU may have failed for that reason.
OVERLOAD, SLOW_SECONDS = 2, 5.0


def has_reached_limit(attempt: Attempt) -> bool:
    """Whether the sandbox has ended a run for its use of a resource, before the run showed any mistake."""
    return attempt.cause is not None and attempt.cause.kind == LIMIT and not attempt.is_unsafe


def after_limit(first: Attempt, real: Attempt) -> Attempt:
    """The attempt that counts, if `first` has reached a limit in virtual time, and `real` is the same test on Linux.

    Computing takes no virtual time. A program that works until its clock shows a certain time therefore does far more
    than on Linux, and needs far more memory, disk and output.
    """
    assert first.cause is not None
    if real.interrupted:
        return real
    if real.did_run and not real.undecided and not has_reached_limit(real):
        why = first.cause.text.partition("\n")[0]
        return replace(real, fallback=f"in virtual time, {why}")
    real.drop_traces()
    first.findings += notes("it reaches a limit in real time too") if real.did_run else []
    return first


@dataclass
class SecondOpinion:
    """The second opinions on the suite of one submission."""

    on_linux: Callable[[SystemCase, Limits], Attempt]
    never_passes: Callable[[SystemCase, int], bool]  # in so many seeds without holds
    limits: Limits
    has_hung: bool = False

    def ask(self, case: SystemCase, first: Attempt) -> Attempt:
        """The attempt that counts."""
        assert self.limits.seconds is not None
        if has_reached_limit(first):
            return after_limit(
                first, self.on_linux(case, replace(self.limits, waiting_seconds=WAITING_SECONDS))
            )
        is_hang = not first.undecided and first.seconds > max(self.limits.seconds, HANG_SECONDS)
        if not first.may_differ_on_linux or (is_hang and self.has_hung):
            return first
        short = replace(self.limits, seconds=min(self.limits.seconds, HANG_SECONDS))
        real = self.on_linux(
            case, short if is_hang else replace(self.limits, waiting_seconds=WAITING_SECONDS)
        )
        self.has_hung |= is_hang and bool(real.undecided)
        if real.interrupted:
            return real
        if not real.did_run:
            return first
        if real.undecided:
            first.findings += notes("on Linux itself, the test did not end in time either")
            return first
        return self._of_undecided(first, real) if first.undecided else self._of_failure(case, first, real)

    @staticmethod
    def _of_undecided(first: Attempt, real: Attempt) -> Attempt:
        is_overloaded = real.seconds > SLOW_SECONDS and os.getloadavg()[0] > OVERLOAD * container.cpus()
        if is_overloaded and not real.correct:
            first.findings += notes("it failed on Linux itself, but the machine was overloaded")
            return first
        details = [] if real.correct else notes(*(finding.text for finding in first.findings))
        why = first.undecided.partition("\n")[0]
        return replace(real, findings=real.findings + details, fallback=f"in virtual time, {why}")

    def _of_failure(self, case: SystemCase, first: Attempt, real: Attempt) -> Attempt:
        if not real.correct and (real.credit, real.extra) <= (first.credit, first.extra):
            first.findings += notes("it fails on Linux itself too")
            return first
        if not self.never_passes(case, SEEDS):
            text = "it passed once on Linux itself, but the failure depends on the schedule, and counts"
            first.findings.append(Finding(PASSED_ON_LINUX, text))
            return first
        why = (
            f"it fails in each of {SEEDS} seeds of virtual time, even without holds, but not on Linux itself"
        )
        details = notes(f"in virtual time: {first.came}") if first.came else []
        return replace(real, findings=real.findings + details, fallback=why)
