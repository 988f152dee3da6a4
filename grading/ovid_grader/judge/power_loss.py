"""Keeps chance from deciding a test with `--power-loss`.

The seed chooses what a crash takes, and may spare just the write that a server forgot to sync. So a run that passes is
repeated with both extremes.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from ovid_grader.judge.findings import notes
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab import history
from ovid_grader.lab.cases import Case

# The master's options for each value of `Case.loss`.
OPTIONS = {"some": ["--power-loss"], "all": ["--power-loss", "--total-loss"], "none": []}


def worst(case: Case, run: Callable[[Case], Attempt]) -> Attempt:
    """The first run that fails, or else the one in which the seed decides."""
    first = run(case)
    events = first.virtual.events if first.virtual else []
    started = [event["server"] for event in events if event["event"] == history.START]
    if not first.correct or len(started) == len(set(started)):
        return first  # Only a server that restarts can notice a loss.
    for loss in ("all", "none"):
        attempt = run(replace(case, loss=loss))
        if not attempt.correct:
            first.drop_traces()
            attempt.findings += notes(f"in this run, each crash took {loss} of the unsynced writes")
            return attempt
        attempt.drop_traces()
    return first
