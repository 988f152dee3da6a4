"""The tests of a suite, as runs of `ovid test` have reported them. commands/lab_listing.py makes those runs."""

from __future__ import annotations

import json
import re
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

PARAMETERS = re.compile(r"(?<=\S)\[.*\]$", re.DOTALL)


@dataclass(frozen=True)
class Test:
    """One test, with all its sets of parameters."""

    name: str
    is_selectable: bool  # whether its runner can run it alone
    outcome: str = ""  # `passed`, `failed` or `skipped`; empty if it was only named
    weight: float | None = None
    visibility: str | None = None
    needs_hidden_files: bool = False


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
                "" if is_listed else each["outcome"],
                grading.get("weight"),
                grading.get("visibility"),
            )
            if name not in tests or _rank(test) > _rank(tests[name]):
                tests[name] = test
        return Listing([*tests.values()], bool(tests) and not seed.get("may_lack_tests"))

    @staticmethod
    def from_text(text: str) -> Listing | None:
        """Reads the file of `option`."""
        values = json.loads(text)
        return Listing(**{**values, "tests": [Test(**each) for each in values["tests"]]}) if values else None

    def names(self, outcome: str | None = None) -> set[str]:
        """Those of all tests, or of the ones with this outcome."""
        return {test.name for test in self.tests if outcome in (None, test.outcome)}

    def with_hidden(self, every: Listing) -> Listing:
        """Adds the tests that only a run with the lab's hidden files has."""
        public = self.names()
        hidden = [replace(test, needs_hidden_files=True) for test in every.tests if test.name not in public]
        return Listing(self.tests + hidden, every.is_complete and (self.is_complete or not self.tests))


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
