"""The tests of a suite, as runs of `ovid test` have reported them. commands/lab_listing.py makes those runs."""

from __future__ import annotations

import json
import re
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

PARAMETERS = re.compile(r"(?<=\S)\[.*\]$", re.DOTALL)
# The test for what a script says about all its tests together, such as its own total.
OVERALL = "(overall)"


@dataclass(frozen=True)
class Test:
    """One test, with all its sets of parameters."""

    name: str
    is_selectable: bool  # whether its runner can run it alone
    outcome: str = ""  # `passed`, `failed` or `skipped`; empty if it was only named
    weight: float | None = None
    visibility: str | None = None
    needs_hidden_files: bool = False
    score: float | None = None  # that a script has given it
    is_repeat: bool = False  # whether a script has given its name to an earlier test too
    has_reporter: bool = False  # whether ovid's reporter has named it, and not a printed line


@dataclass
class Listing:
    """The tests of one run, or of several together."""

    tests: list[Test]
    is_complete: bool  # whether the suite can have no others
    origin: str = ""  # the code that it ran against
    warnings: list[str] = field(default_factory=list)
    # Whether tests may be missing without any failure to show it. The whole suite is then a test too.
    needs_whole: bool = False

    @staticmethod
    def of_seed(seed: dict[str, Any]) -> Listing:
        """`seed` is that of a JSON report."""
        tests: dict[str, Test] = {}
        # Tests that run together each keep their own name.
        is_named = any(each.get("grading", {}).get("is_listed") for each in seed.get("tests", []))
        for each in seed.get("tests", []):
            grading, name = (
                each.get("grading", {}),
                without_parameters(each["name"]) if is_named else each["name"],
            )
            is_listed = bool(grading.get("is_listed"))
            test = Test(
                name,
                is_listed,
                "" if is_listed else "passed" if name == OVERALL else each["outcome"],
                grading.get("weight"),
                grading.get("visibility"),
                score=grading.get("score") if grading.get("is_mark") else None,
                is_repeat=bool(grading.get("repeats")),
                has_reporter=bool(grading.get("has_reporter")),
            )
            if name not in tests or _rank(test) > _rank(tests[name]):
                tests[name] = test
        return Listing([*tests.values()], bool(tests) and not seed.get("may_lack_tests"))

    @staticmethod
    def from_text(text: str) -> Listing | None:
        """Reads the file of `option`."""
        values = json.loads(text)
        return Listing.from_json(values) if values else None

    @staticmethod
    def from_json(values: dict[str, Any]) -> Listing:
        """The inverse of `asdict`."""
        return Listing(**{**values, "tests": [Test(**each) for each in values["tests"]]})

    def has_marks(self) -> bool:
        """Whether a script has given the scores."""
        return any(test.score is not None for test in self.tests)

    def with_maxima(self, is_of_solution: bool) -> Listing:
        """A script need not name a maximum, which is then what the solution earns.

        The weight of the overall result becomes the part that the other tests lack.
        """
        tests = [
            replace(test, weight=max(0.0, test.score))
            if is_of_solution and test.weight is None and test.score is not None
            else test
            for test in self.tests
        ]
        weights = [test.weight for test in tests if test.name != OVERALL and test.weight is not None]
        for place, test in enumerate(tests):
            if test.name == OVERALL and weights:
                # Extra credit is no part of the maximum.
                earned = sum(it.score or 0.0 for it in tests if it.name != OVERALL)
                declared = self.tests[place].weight
                rest = (test.weight or 0.0) - earned if declared is None else declared - sum(weights)
                is_known = is_of_solution or declared is not None
                tests[place] = replace(test, weight=max(0.0, round(rest, 6)) * is_known)
        return replace(self, tests=tests)

    def names(self, outcome: str | None = None) -> set[str]:
        """Those of all tests, or of the ones with this outcome."""
        return {test.name for test in self.tests if outcome in (None, test.outcome)}

    def with_hidden(self, every: Listing) -> Listing:
        """Adds the tests that only a run with the lab's hidden files has."""
        public = self.names() - {OVERALL}
        hidden = [replace(test, needs_hidden_files=True) for test in every.tests if test.name not in public]
        tests = [test for test in self.tests if test.name in public]
        return Listing(tests + hidden, every.is_complete and (self.is_complete or not self.tests))


def option(listing: Listing | None, folder: str) -> list[str]:
    """Writes a file into a folder. Returns the words with which another grader takes its tests from that."""
    path = Path(folder, "listing.json")
    path.write_text(json.dumps(listing and asdict(listing)), encoding="utf-8")
    return [f"--listing={path}"]


def without_parameters(name: str) -> str:
    """The name that stands for all sets of parameters, such as `test_y` for `test_y[2]`."""
    return PARAMETERS.sub("", name)


def _rank(test: Test) -> int:
    """A test is skipped only if all its sets of parameters are, and has failed if one has."""
    return ["skipped", "", "passed", "failed"].index(test.outcome)
