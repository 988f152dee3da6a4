"""Remembers for `--failed` which runs of a submission have failed, until the same run passes."""

from __future__ import annotations

import json
import os
from dataclasses import asdict, dataclass
from hashlib import sha256
from pathlib import Path

from ovid_grader.judge import replay_file
from ovid_grader.judge.run import CORRECT, WRONG, Result
from ovid_grader.report.report_files import write_whole

# What `--failed` sets. The file may come with a student's folder, so none of these opens the sandbox.
OPTIONS: dict[str, tuple[type, ...]] = {
    **replay_file.OPTIONS,
    **dict.fromkeys(("real_time", "virtual_time"), (bool,)),
    **dict.fromkeys(("search", "seeds", "repeat"), (int,)),
}
# These change only how many runs there are.
COUNTS = {"seeds", "repeat"}


@dataclass(frozen=True)
class Conditions:
    """How a command ran its tests."""

    options: dict[str, object]  # by the destinations in `OPTIONS`
    words: dict[str, str]  # the options that only a command line may set, by their destinations

    def gives_runs_of(self, other: Conditions) -> bool:
        """Whether a test and a seed run alike under both."""
        own, others = (
            {name: it.options[name] for name in it.options.keys() - COUNTS} for it in (self, other)
        )
        return own == others and self.words == other.words


@dataclass(frozen=True)
class Failure:
    """A run that has failed."""

    test: str
    seed: int | None  # None for real time
    conditions: Conditions


class FailedTests:
    """A file in the folder of all runs. It is only a cache: without a readable one, `--failed` runs all tests."""

    def __init__(self, runs: str, lab: str, submission: str) -> None:
        key = sha256(os.fsencode(f"{lab}\0{os.path.realpath(submission)}")).hexdigest()[:16]
        self.path = Path(runs, f".failed-{key}.json")

    def read(self) -> list[Failure]:
        """The failures, oldest first."""
        try:
            failures = [
                Failure(each["test"], each["seed"], Conditions(**each["conditions"]))
                for each in json.loads(self.path.read_bytes())
            ]
            return failures if all(map(_is_valid, failures)) else []
        except (OSError, ValueError, KeyError, TypeError, AttributeError):
            return []

    def update(self, results: list[Result], conditions: Conditions, repeated: list[Failure]) -> None:
        """A pass with another seed or other options ends no failure, unless it is the answer to `--failed`.

        Like the rest of the folder, the file names no hidden test.
        """
        before = self.read()
        done = {result.case.name: result for result in results if result.verdict in (CORRECT, WRONG)}

        def is_replaced(failure: Failure) -> bool:
            result = done.get(failure.test)
            if result is None or not (failure in repeated or failure.conditions.gives_runs_of(conditions)):
                return False
            return result.verdict == WRONG or result.checks.seed == failure.seed

        failures = [failure for failure in before if not is_replaced(failure)] + [
            Failure(name, result.checks.seed, conditions)
            for name, result in done.items()
            if result.verdict == WRONG and not result.case.is_hidden
        ]
        if failures != before:
            write_whole(str(self.path), json.dumps([*map(asdict, failures)]).encode(), is_last=False)


def _is_valid(failure: Failure) -> bool:
    options, words = failure.conditions.options, failure.conditions.words
    return (
        isinstance(failure.test, str)
        and (failure.seed is None or isinstance(failure.seed, int))
        and all(isinstance(value, OPTIONS[name]) for name, value in options.items())
        and all(isinstance(text, str) for text in words.values())
    )
