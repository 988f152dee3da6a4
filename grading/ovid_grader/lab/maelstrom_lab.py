"""Labs whose tests are runs of `ovid maelstrom test`: a folder with a `challenges.json`, such as labs/glomers.

`glomers` names all challenges of a lab, `glomers-3d` and `glomers-3` those that begin so.
"""

from __future__ import annotations

import os
import shlex
from dataclasses import dataclass, field
from typing import Any

from ovid_grader.lab import tables
from ovid_grader.lab.cases import Case, UsageError, check_encoding
from ovid_grader.lab.graded_lab import GradedLab, Traits
from ovid_master import CHECKOUT
from ovid_master.system.text import plain, printable

FILE = "challenges.json"
PROGRAM = "node"
# Where a figure is in results.json, and how it is shown.
FIGURES = {
    "messages": (("run", "messages", "servers_per_operation"), "messages between nodes per operation", ""),
    "median": (("workload", "stable_latencies_ms", "0.5"), "median latency", " ms"),
    "maximum": (("workload", "stable_latencies_ms", "1"), "maximum latency", " ms"),
}
ENTRIES_OF_CHALLENGE = {"title", "run", "tests"}
ENTRIES_OF_TEST = {"more", "below", "points"}


@dataclass
class MaelstromCase(Case):
    """One test. Its script are the arguments of `ovid maelstrom test`."""

    # For each figure that is shown the number that it has to stay below, if there is one.
    below: dict[str, float | None] = field(default_factory=dict)


@dataclass
class MaelstromLab(GradedLab):
    """All challenges of a folder, or some of them."""

    # The nodes keep the CPUs busy, and some tests measure latency.
    traits = Traits(
        uses_relay=False, needs_ovid=True, needs_stopall=False, has_power_loss=False, check_jobs=1
    )

    def cases(self, tests: str | None = None, seeds: int = 0) -> list[Case]:
        """The tests of all challenges."""
        if tests:
            raise UsageError(f"--tests does not apply to this lab; its tests are defined in {self.path()}")
        found = _read(self.path())
        if not any(case.name.startswith(self.part) for case in found):
            names = ", ".join(dict.fromkeys(case.name.partition("/")[0] for case in found))
            raise UsageError(f"unknown challenge {printable(self.part)}; the challenges are {names}")
        return found

    def rules(self) -> object:
        """Nothing, because each test has all its settings."""
        return {}

    def fault_tests(self, cases: list[Case]) -> list[str]:
        """None, because `ovid maelstrom test` carries the messages itself."""
        return []

    def check_faults(self, cases: list[Case]) -> None:
        """Accepts all tests, because each challenge chooses its own faults."""

    def path(self) -> str:
        """The description of the challenges."""
        return os.path.join(self.folder or "", FILE)


def find(name: str) -> MaelstromLab | None:
    """The lab of this name, or in this folder, if it is one of these."""
    start, _, end = name.rpartition("-")
    for whole, part in ((name, ""), (start, end)):
        for folder in (os.path.join(CHECKOUT, "labs", whole), whole):
            if whole and os.path.isfile(os.path.join(folder, FILE)):
                real = os.path.realpath(folder)
                return MaelstromLab(real, real, os.path.join(real, "solution"), [PROGRAM], part=part)
    return None


def _read(path: str) -> list[Case]:
    """All tests, or a UsageError that names the place of a mistake."""
    with open(path, "rb") as file:
        text = plain(file.read())
    check_encoding(path, text)
    try:
        found: list[Case] = []
        for name, challenge in tables.entries(tables.parse(text, is_toml=False), None, "challenges").items():
            values = tables.entries(challenge, ENTRIES_OF_CHALLENGE, name)
            tests = tables.entries(values.get("tests", {"valid": {}}), None, f"{name}.tests")
            found += [_case(f"{name}/{test}", values, each) for test, each in tests.items()]
        return found
    except ValueError as error:
        raise UsageError(f"{printable(path)}: {printable(str(error))}") from error


def _case(name: str, challenge: dict[str, Any], test: object) -> MaelstromCase:
    values = tables.entries(test, ENTRIES_OF_TEST, name)
    words = [challenge.get("run"), values.get("more", "")]
    if not all(isinstance(part, str) for part in words):
        raise ValueError(f"{name}: `run` and `more` must be arguments of `ovid maelstrom test`")
    below = tables.entries(values.get("below", {}), set(FIGURES), f"{name}.below")
    points = values.get("points", 1)
    for number in (points, *below.values()):
        if number is not None and (isinstance(number, bool) or not isinstance(number, (int, float))):
            raise ValueError(f"{name}: {number!r} must be a number")
    script = shlex.join(shlex.split(" ".join(words)))
    return MaelstromCase(name, "", script, "", float(points or 0), below=below)
