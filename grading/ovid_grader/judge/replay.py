"""Judges whether a run in virtual time can be trusted: whether the servers could run in it, and whether it repeats."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from itertools import accumulate, zip_longest
from typing import Any

from ovid_grader.judge.verdict import Record
from ovid_grader.sandbox.order import Outcome
from ovid_master.system.text import printable
from ovid_master.trace import report

TOO_SLOW = "the run took too much real time, because the servers compute a lot"


@dataclass(frozen=True)
class Replay:
    """A run in virtual time."""

    seconds: float = 0.0
    fingerprint: str = ""  # the hash of all that the servers sent and printed
    abandoned: str | None = None  # why the run could not finish
    refused: str | None = None  # a system call that virtual time refused
    leak: str | None = None  # something that can make two runs differ
    events: list[dict[str, Any]] = field(default_factory=list)  # the master's record, if there is one

    def obstacle(self, is_strict: bool) -> str | None:
        """Why this run says nothing about the submission, as far as one run can show.

        Programs often try a call and manage without it, so a refused call counts only if `is_strict`.
        """
        return self.abandoned or (self.refused if is_strict else None)

    def refusals(self) -> set[str]:
        """All calls that were refused, whichever servers made them."""
        return {str(event["text"]) for event in self.events if event.get("kind") == report.REFUSED_CALL}

    def expand(self, script: str, last_seconds: float = math.inf) -> str:
        """The script with the lines that the master's adversary has carried out, in place of its commands.

        The last command ends once it has slept for longer than `last_seconds`.
        """
        expanded = {event["line"]: event["lines"] for event in self.events if event["event"] == "expanded"}
        lines = enumerate(script.removesuffix("\n").split("\n"), 1)
        *earlier, last = (expanded.get(number, [line]) for number, line in lines)
        sleeps = (float(line.split()[1]) / 1000 if line.startswith("sleep ") else 0.0 for line in last)
        count = 1 + sum(slept <= last_seconds for slept in accumulate(sleeps))
        return "".join(f"{line}\n" for part in (*earlier, last[:count]) for line in part)

    def difference(self, other: Replay) -> str | None:
        """Where two runs with the same seed begin to differ, with the likely cause."""
        cause = f"; {self.leak}" if self.leak else ""
        missing: dict[str, object] = {}
        for ours, theirs in zip_longest(self.events, other.events, fillvalue=missing):
            if any(ours.get(key) != theirs.get(key) for key in ("event", "at", "hash")):
                line = ours.get("line") or theirs.get("line")
                place = f"by script line {line}" if line else "at the end"
                return f"two runs with the same seed differed {place}{cause}"
        return (
            None if self.fingerprint == other.fingerprint else f"two runs with the same seed differed{cause}"
        )


def of_record(record: Record, outcome: Outcome) -> Replay:
    """The run that the master has recorded."""

    def first(kind: str) -> str | None:
        found = (event for event in record.events if event.get("kind", event["event"]) == kind)
        if (each := next(found, None)) is None:
            return None
        who = "it" if each.get("server") is None else f"server {each['server']}"
        return f"{who} {printable(str(each.get('text')))}"

    last = record.events[-1] if record.events else {}
    abandoned = TOO_SLOW if outcome.limit == "time" else first(report.UNSUPPORTED)
    seconds, fingerprint = float(last.get("at", 0.0)), str(last.get("hash", ""))
    return Replay(seconds, fingerprint, abandoned, first(report.REFUSED_CALL), first("leak"), record.events)
