"""The checks that a test is meant to get, the checks that it got, and the verdict that follows.

A check counts as missing until the code that ran it reports that it has finished. So a path that skips a check, or
gives up on it, cannot end in a silent pass.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from typing import Any

CORRECT, WRONG, NOT_RUN = "correct", "wrong", "not run"
# What a teacher can decide about a withheld verdict.
DECISIONS = {"pass": CORRECT, "fail": WRONG}


class Check(str, Enum):
    """The values are stored in reports and in the records of a class."""

    SCRIPT = "script"  # The test's own run, judged by its output and by the lab's promises.
    RELAY = "relay"
    VIRTUAL_TIME = "virtual_time"
    SEARCH = "search"


# Each completes "The test ...".
GAPS = {
    Check.SCRIPT: "did not run",
    Check.RELAY: "ran without the relay",
    Check.VIRTUAL_TIME: "fell back to real time",
    Check.SEARCH: "did not finish the search",
}
INCONCLUSIVE = "had no conclusive run"
# A test cannot pass without these checks. A submission can prevent any check, and these have no fallback.
REQUIRED = (Check.SCRIPT, Check.SEARCH)


@dataclass
class Checks:
    """The evidence for the verdict of one test."""

    planned: list[Check] = field(default_factory=list)
    finished: list[Check] = field(default_factory=list)
    # Those that the machine lacks for every submission alike. Their absence is reported, but costs no points.
    unavailable: list[Check] = field(default_factory=list)
    cause: str = ""  # of the first gap; the text may quote the servers
    seed: int | None = None
    hash: str = ""  # of the run that decided, in virtual time
    searched: int = 0  # scripts

    @staticmethod
    def from_json(values: dict[str, Any]) -> Checks:
        """The inverse of `dataclasses.asdict`."""
        lists = {name: list(map(Check, values[name])) for name in ("planned", "finished", "unavailable")}
        return Checks(**{**values, **lists})

    @property
    def gaps(self) -> list[Check]:
        """The planned checks that did not finish."""
        return [check for check in self.planned if check not in self.finished]

    @property
    def is_withheld(self) -> bool:
        """Whether the checks that ran are too few for a pass."""
        return any(check in REQUIRED and check not in self.unavailable for check in self.gaps)

    @property
    def is_inconclusive(self) -> bool:
        """Whether this is an undecided test of a suite. It has no script, and its seeds are stored as the search."""
        return self.planned == self.gaps == [Check.SEARCH]

    def phrases(self) -> list[str]:
        """The words for each gap."""
        return [INCONCLUSIVE] if self.is_inconclusive else [GAPS[check] for check in self.gaps]

    def verdict_without_failure(self) -> str:
        """The verdict of a test in which no check found a mistake."""
        return CORRECT if Check.SCRIPT in self.finished and not self.is_withheld else NOT_RUN

    def caveat(self) -> str:
        """The gaps in a few words that reveal nothing about the test."""
        return " and ".join(self.phrases())


def count_gaps(tests: list[Checks]) -> str:
    """How many of the tests have each gap; empty if none has any."""
    counts = {gap: sum(gap in each.phrases() for each in tests) for gap in (*GAPS.values(), INCONCLUSIVE)}
    return ", ".join(f"{count} test{'s' * (count > 1)} {gap}" for gap, count in counts.items() if count)
