"""Adds the holding of threads to the search's scripts, and finds the hold on which a failure depends."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from ovid_grader.judge.findings import Finding, notes
from ovid_grader.lab.cases import Case
from ovid_master.script import faults, lab_file, labs, survey
from ovid_master.script.script import Command, read_through
from ovid_master.system.text import encode, printable
from ovid_master.trace import report

# The longest hold, and the same in a lab whose servers must tolerate pauses.
LONGEST_MS, LONGEST_WITH_PAUSES_MS = 20, 40
DEADLOCKS_MAX = 2

Events = list[dict[str, Any]]


def preempted(case: Case, lab: labs.Lab | lab_file.LabFile) -> Case:
    """The script with `preempt` after its first starts, which it then still shares with other scripts."""
    lines = case.script.split("\n")
    if has_holds(case) or (not lab.has_ids and faults.PREEMPT in lab.verbs):
        return case
    commands = read_through(encode(case.script), lab)
    later = (
        number for number, each in commands if not (isinstance(each, Command) and survey.is_opening(each))
    )
    is_stated = not isinstance(lab, lab_file.LabFile) or lab.lists_faults
    longest = LONGEST_WITH_PAUSES_MS if is_stated and faults.PAUSE in lab.fault_model.allowed else LONGEST_MS
    seed = random.Random(encode(case.script)).randrange(10**6)
    lines.insert(next(later, 1) - 1, f"{faults.PREEMPT} {longest} {seed}")
    return replace(case, script="\n".join(lines))


def has_holds(case: Case) -> bool:
    """Whether the script has a `preempt` line."""
    return _place(case.script.split("\n")) is not None


def count(events: Events) -> int:
    """How many holds a run has had."""
    return max((event["number"] for event in events if event["event"] == report.LAST_HOLD), default=0)


def limited(lines: list[str], holds: int, keeps_collisions: bool = False) -> list[str]:
    """The script with only so many holds. Its run is the same until the next one would begin."""
    place = _place(lines)
    if place is None:
        return lines
    line = " ".join([*lines[place].split()[:3], str(holds)])
    return [*lines[:place], *[line] * (holds > 0 or keeps_collisions), *lines[place + 1 :]]


def unlimited(case: Case) -> Case:
    """A saved failure without its limit on holds, which suits only the run that failed."""
    lines = case.script.split("\n")
    if (place := _place(lines)) is not None:
        lines[place] = " ".join(lines[place].split()[:3])
    return replace(case, script="\n".join(lines))


def fewest(lines: list[str], failing_run: Callable[[list[str]], Events | None]) -> list[str]:
    """Limits a script's holds, so that it still fails but not in that way with one less."""
    if _place(lines) is None or (events := failing_run(lines)) is None:
        return lines
    passes, fails = -1, count(events)
    while fails - passes > 1:
        middle = 0 if passes < 0 else (passes + fails) // 2
        if failing_run(limited(lines, middle)) is None:
            passes = middle
        else:
            fails = middle
    return limited(lines, fails) if fails < count(events) or failing_run(limited(lines, fails)) else lines


def explain(events: Events) -> list[Finding]:
    """The deadlocks of a failed run."""
    texts = [f"server {each['server']} {each['text']}" for each in events if each["event"] == report.DEADLOCK]
    return notes(*(printable(text, keep="\n") for text in texts[:DEADLOCKS_MAX]))


def gaps(events: Events) -> list[Finding]:
    """Says why the threads of a server could not be held."""
    texts = {event["text"] for event in events if event["event"] == report.UNPREEMPTED}
    return notes(*(f"a server {printable(text)}" for text in sorted(texts)))


def _place(lines: list[str]) -> int | None:
    return next((at for at, line in enumerate(lines) if faults.PREEMPT_LINE.fullmatch(line)), None)
