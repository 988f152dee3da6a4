"""Decides whether ovid's answer for a package is right, and whether the corpus meets its goals."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

RIGHT_PERCENT_MIN = 98
COST_FACTOR = 5
COST_MARGIN_S = 2


@dataclass(frozen=True)
class OnLinux:
    tests: int
    cpu_s: float

    def allowance_s(self) -> float:
        """The CPU time that one seed may take."""
        return COST_FACTOR * self.cpu_s + COST_MARGIN_S


@dataclass(frozen=True)
class InOvid:
    # `valid`, `INVALID`, `unknown`, `cut off` or `crashed`.
    verdict: str
    # Without the skipped ones.
    tests: int
    # The tests that fail the run.
    failed: list[str]
    seed_cpu_s: list[float]


class Answer(Enum):
    RIGHT = "right"
    TRUE_FAILURE = "right: fails on Linux too"
    FALSE_ALARM = "MISS: false alarm"
    OTHER_COUNT = "MISS: number of tests"
    NO_VERDICT = "MISS: no verdict"
    NOT_COMPARED = "MISS: does not run on Linux"


@dataclass(frozen=True)
class Row:
    name: str
    evidence: dict[str, str]
    linux: OnLinux | None = None
    ovid: InOvid | None = None

    def answer(self) -> Answer:
        if self.linux is None or self.ovid is None:
            return Answer.NOT_COMPARED
        if self.ovid.verdict == "valid":
            return Answer.RIGHT if self.ovid.tests == self.linux.tests else Answer.OTHER_COUNT
        if self.ovid.verdict != "INVALID":
            return Answer.NO_VERDICT
        is_proven = all(test in self.evidence for test in self.ovid.failed or ["suite"])
        return Answer.TRUE_FAILURE if is_proven else Answer.FALSE_ALARM

    def is_right(self) -> bool:
        return self.answer() in (Answer.RIGHT, Answer.TRUE_FAILURE)

    def is_costly(self) -> bool:
        if self.linux is None or self.ovid is None:
            return False
        return max(self.ovid.seed_cpu_s, default=0) > self.linux.allowance_s()


def meets_goals(rows: list[Row]) -> bool:
    if any(row.answer() in (Answer.FALSE_ALARM, Answer.NOT_COMPARED) or row.is_costly() for row in rows):
        return False
    return 100 * sum(row.is_right() for row in rows) >= RIGHT_PERCENT_MIN * len(rows)
