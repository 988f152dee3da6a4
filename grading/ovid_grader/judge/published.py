"""Checks the states that servers have published against the lab's invariants. The result is never more than a note."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from dataclasses import dataclass

from ovid_grader.judge.findings import NOTE, Finding, for_operator, notes
from ovid_grader.judge.traces import MASTER_TRACE
from ovid_grader.lab.history import State
from ovid_grader.lab.lab_model import TEXT_CHARACTERS_MAX, Model
from ovid_master.system.text import clipped, printable

PREFIX = "state: "


@dataclass(frozen=True)
class Published:
    """What the lab's invariants say about a run in which servers have published their states."""

    findings: list[Finding]
    broken_at: float | None = None


def check(model: Model | None, traces: str | None) -> Published | None:
    """Checks the run whose files are in the folder `traces`."""
    if model is None or (invariants := model.invariants) is None or traces is None:
        return None
    if not (states := _states(os.path.join(traces, MASTER_TRACE))):
        return None
    try:
        if not (broken := invariants(states)):
            return Published([])
        last = states[_least(lambda place: bool(invariants(states[: place + 1])), len(states) - 1)]
    except Exception as error:  # Otherwise a server could cancel its verdict by what it prints.
        return Published([for_operator(NOTE, printable(f"the model's `invariants` failed: {error!r:.200}"))])
    text = printable(clipped(broken, 2 * TEXT_CHARACTERS_MAX))
    note = f"the published states break an invariant, which does not affect the grade: {text}"
    return Published(notes(note), last.at)


def _least(holds: Callable[[int], bool], most: int) -> int:
    """The least number from which on a condition holds, or else `most`."""
    low = 0
    while low < most:
        middle = (low + most) // 2
        low, most = (low, middle) if holds(middle) else (middle + 1, most)
    return most


def _states(path: str) -> list[State]:
    """A server can write to its trace, so whatever is malformed counts as not published."""
    try:
        with open(path, "rb") as file:
            events = [json.loads(line) for line in file if PREFIX.encode() in line]
        found = [
            State(each["at_ns"] / 1e9, int(each["server"]), _fields(each["text"].removeprefix(PREFIX)))
            for each in events
            if each["event"] == "note" and each["text"].startswith(PREFIX)
        ]
    except (OSError, ValueError, LookupError, TypeError, AttributeError, ArithmeticError, RecursionError):
        return []
    return sorted(found, key=lambda state: state.at)


def _fields(text: str) -> dict[str, str]:
    return {name: str(value) for name, value in json.loads(text).items()}
