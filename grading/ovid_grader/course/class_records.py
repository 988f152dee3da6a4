"""The stored results of a class, from which the gradebook and the pages are made.

`records/KEY.json` is a student's latest record. Before another replaces it, it is copied to `records/earlier/KEY/`,
where nothing is ever changed. A verdict counts while the hashes of its submission and its test match. The hash of the
setup only tells a rerun what to grade again. Points are not stored, so changing them needs no regrading.

Format 1, which ovid 0.2.0 and 0.3.0 wrote, lacks the fields that say how a verdict was reached. Only a record
that needs `credit` or `passed_on_linux` has format 3, which adds these fields. Only a record with extra credit or a
deduction has format 4, which adds `extra`, and in which `credit` can be negative or above 1.
"""

from __future__ import annotations

import hashlib
import json
import os
import stat
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from ovid_grader.judge.checks import CORRECT, Check, Checks
from ovid_grader.judge.replay_file import ReplayFile
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.report.report_files import write_whole

FORMAT, FORMAT_OF_SUITES, FORMAT_OF_EXTRA_CREDIT = 2, 3, 4
# Among the conditions of an outcome whose lab has learned its tests from a run.
LISTED = {"the list of tests": "from a run"}
FOLDER, EARLIER = "records", "earlier"


@dataclass(frozen=True)
class Setup:
    """What all verdicts of one run depend on."""

    version: str  # as the program ovid gives it
    code: str  # a hash of the grader, which also tells apart builds between two releases
    options: str
    lab: str  # a hash of the lab's description and model

    @staticmethod
    def version_of(setup: Setup | None) -> str:
        """The version for people. Records of format 1 have no setup."""
        return f"{setup.version} (code {setup.code[:8]})" if setup else "0.3.0 or earlier"

    def has_code_of(self, other: Setup | None) -> bool:
        """Whether the same version of ovid made both."""
        return other is not None and other.code == self.code

    def facts(self) -> dict[str, str]:
        """The fields for people."""
        return {
            "ovid": Setup.version_of(self),
            "the list of options": self.options,
            "the hash of the lab's description and model": self.lab[:8],
        }


@dataclass
class Outcome:
    """The verdict of one test. It is `not run` only if it is withheld until the teacher decides."""

    test_hash: str
    verdict: str
    seconds: float = 0.0
    explanation: str = ""
    flaky: str = ""  # how runs of this test disagreed, if they did
    trace: str = ""  # the trace page, gzipped and in base64
    checks: Checks | None = None
    # The setup, the sandbox, the versions of the runtimes and the servers' variables, for people.
    conditions: dict[str, str] = field(default_factory=dict)
    failed_run: ReplayFile | None = None
    is_carried: bool = False  # whether its setup differs from that of its record
    code: str = ""  # if it is carried, the `Setup.code` that gave it; format 1 has none
    credit: float = 0.0  # see `Case.score`
    passed_on_linux: bool = False  # although it is wrong
    extra: float = 0.0  # see `Case.score`

    @staticmethod
    def from_json(values: dict[str, Any]) -> Outcome:
        """The inverse of `asdict`."""
        outcome = Outcome(**values)
        outcome.checks = Checks.from_json(values["checks"]) if outcome.checks else None
        outcome.failed_run = ReplayFile(**values["failed_run"]) if outcome.failed_run else None
        return outcome

    def carried_from(self, setup: Setup | None) -> Outcome:
        """The outcome as a record with another setup stores it."""
        return self if self.is_carried else replace(self, is_carried=True, code=setup.code if setup else "")

    @property
    def gaps(self) -> list[Check]:
        """The checks that the test is known to have missed."""
        return self.checks.gaps if self.checks else []

    @property
    def lacking(self) -> set[Check]:
        """The gaps that are the machine's fault."""
        return set(self.gaps).intersection(self.checks.unavailable if self.checks else ())

    @property
    def is_correct(self) -> bool:
        """Whether the test earns its points."""
        return self.verdict == CORRECT

    def score(self, case: Case) -> float:
        """The points that it earns. With extra credit they exceed the test's, and a deduction is negative."""
        return case.score(self.is_correct, self.credit, self.extra)


@dataclass
class Change:
    """A regrade that changed verdicts. The scores are before any late penalty, and None if undecided."""

    at: float
    old_score: float | None
    new_score: float | None
    tests: dict[str, list[str]]  # the old and the new verdict of each
    differences: list[str]


@dataclass
class Record:
    """One grading of one submission."""

    lab: str
    setup_hash: str
    submission_hash: str
    graded_at: float = 0.0
    build_failure: str = ""
    problem: str = ""  # why some tests have no outcome
    outcomes: dict[str, Outcome] = field(default_factory=dict)
    setup: Setup | None = None
    changes: list[Change] = field(default_factory=list)  # all of this student's, oldest first
    regraded_because: list[str] = field(default_factory=list)  # how the setup differed from the one before

    def lacking(self) -> frozenset[Check]:
        """The checks that some test missed because its machine did not have them."""
        return frozenset(check for outcome in self.outcomes.values() for check in outcome.lacking)

    def predates_listing(self) -> bool:
        """Whether it has verdicts, none of which is for a test that a run has named."""
        conditions = (outcome.conditions for outcome in self.outcomes.values())
        return bool(self.outcomes) and all(LISTED.keys().isdisjoint(each) for each in conditions)

    def to_json(self) -> dict[str, Any]:
        """In the earliest format that can hold it."""
        values = asdict(self)
        if any(outcome.extra or not 0 <= outcome.credit <= 1 for outcome in self.outcomes.values()):
            return {"format": FORMAT_OF_EXTRA_CREDIT, **values}
        for outcome in values["outcomes"].values():
            del outcome["extra"]
        if any(outcome.credit or outcome.passed_on_linux for outcome in self.outcomes.values()):
            return {"format": FORMAT_OF_SUITES, **values}
        for outcome in values["outcomes"].values():
            del outcome["credit"], outcome["passed_on_linux"]
        return {"format": FORMAT, **values}

    def outcome_of(self, case: Case) -> Outcome | None:
        """The test's outcome, unless the test has changed since."""
        outcome = self.outcomes.get(case.name)
        return outcome if outcome and outcome.test_hash == hash_test(case) else None

    def missing(self, cases: list[Case]) -> list[Case]:
        """The tests without a valid outcome."""
        return [case for case in cases if self.outcome_of(case) is None]


@dataclass(frozen=True)
class Records:
    """The records in one results folder."""

    results: str
    lab: str

    def path(self, key: str) -> str:
        """The file of a student's record."""
        return os.path.join(self.results, FOLDER, f"{key}.json")

    def load(self, key: str) -> Record | None:
        """A student's latest record, if there is one."""
        return self._read(self.path(key))

    def history(self, key: str) -> Iterator[Record]:
        """All records of a student, latest first."""
        paths = [self.path(key), *map(str, reversed(self._earlier(key)))]
        return filter(None, map(self._read, paths))

    def add(self, key: str, record: Record) -> None:
        """Makes `record` the latest. At any moment, every record before it is in some file."""
        latest, folder = Path(self.path(key)), Path(self.results, FOLDER, EARLIER, key)
        try:
            if latest.exists():
                earlier, data = self._earlier(key), latest.read_bytes()
                # A run that was killed between the two writes has made the copy already.
                if not earlier or earlier[-1].read_bytes() != data:
                    folder.mkdir(parents=True, exist_ok=True)
                    write_whole(str(folder / f"{int(earlier[-1].stem) + 1 if earlier else 1}.json"), data)
            write_whole(str(latest), json.dumps(record.to_json(), indent=1).encode())
        except OSError as error:
            raise UsageError(f"cannot write {latest}: {error.strerror}") from error

    save = add  # Deprecated.

    def _earlier(self, key: str) -> list[Path]:
        paths = Path(self.results, FOLDER, EARLIER, key).glob("*.json")
        return sorted((path for path in paths if path.stem.isdecimal()), key=lambda path: int(path.stem))

    def _read(self, path: str) -> Record | None:
        try:
            with open(path, encoding="utf-8") as file:
                values = json.load(file)
            if values.pop("format") not in (1, FORMAT, FORMAT_OF_SUITES, FORMAT_OF_EXTRA_CREDIT):
                raise UsageError(
                    f"{path} was written by a later version of ovid; upgrade, or use another folder"
                )
            outcomes = {name: Outcome.from_json(each) for name, each in values.pop("outcomes").items()}
            changes = [Change(**change) for change in values.pop("changes", [])]
            record = Record(**values, outcomes=outcomes, changes=changes)
            record.setup = Setup(**values["setup"]) if record.setup else None
        except FileNotFoundError:
            return None
        except OSError as error:
            raise UsageError(f"{path}: {error.strerror}") from error
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise UsageError(f"{path} is damaged; delete it to grade this student again") from error
        if record.lab != self.lab:
            raise UsageError(
                f"{self.results} has results of the lab {record.lab}; use another folder for {self.lab}"
            )
        return record


def hash_values(*values: object) -> str:
    """A hash of values that JSON can represent."""
    return hashlib.sha256(json.dumps(values).encode()).hexdigest()


def hash_test(case: Case) -> str:
    """A hash of everything in a test that its verdict depends on."""
    return hash_values(case.script, case.expected, getattr(case, "below", None))


def hash_files(paths: Iterable[str]) -> str:
    """A hash of the contents of files, in the given order."""
    return hash_values(*map(_hash_file, paths))


def hash_tree(root: str) -> str:
    """A hash of a submission's names, contents, links and executable bits. Git's own files do not count."""
    entries: list[tuple[str, str, bool]] = []
    for parent, folders, files in os.walk(root):
        folders[:] = [name for name in folders if name != ".git"]
        for path in (os.path.join(parent, name) for name in [*folders, *files]):
            mode = os.lstat(path).st_mode
            content = (
                _hash_file(path) if stat.S_ISREG(mode) else os.readlink(path) if stat.S_ISLNK(mode) else ""
            )
            entries.append((os.path.relpath(path, root), content, bool(mode & stat.S_IXUSR)))
    return hash_values(*sorted(entries))


def _hash_file(path: str) -> str:
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while block := file.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()
