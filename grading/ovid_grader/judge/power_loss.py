"""Keeps chance from deciding a test with `--power-loss`.

The seed chooses what a crash takes, and may spare just the write that a server forgot to sync. So a run that passes is
repeated with both extremes, unless it already was one of them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from ovid_grader.judge.findings import notes
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab import history
from ovid_grader.lab.cases import Case
from ovid_master.trace import report

# The master's options for each value of `Case.loss`.
OPTIONS = {"some": ["--power-loss"], "all": ["--power-loss", "--total-loss"], "none": []}


def worst(case: Case, run: Callable[[Case], Attempt]) -> Attempt:
    """The first run that fails, or else the one in which the seed decides."""
    first = run(case)
    for loss in other_extremes(first.virtual.events) if first.correct and first.virtual else []:
        attempt = run(replace(case, loss=loss))
        if not attempt.correct:
            first.drop_traces()
            attempt.findings += notes(f"in this run, each crash took {loss} of the unsynced writes")
            return attempt
        attempt.drop_traces()
    return first


def other_extremes(events: list[dict[str, Any]]) -> list[str]:
    """The values of `Case.loss` with which a server would find other files than in this run."""
    starts = [event for event in events if event["event"] == history.START]
    last_start = {event["server"]: event["at"] for event in starts}
    if len(starts) == len(last_start):
        return []  # Only a server that restarts can notice a loss.
    losses = [event for event in events if event["event"] == report.POWER_LOSS]
    noticed = [event for event in losses if event["at"] <= last_start[event["server"]]]
    return [
        loss for loss, key in (("all", "has_spared"), ("none", "has_taken")) if any(it[key] for it in noticed)
    ]
