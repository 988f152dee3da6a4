"""The stored verdicts of a class.

`records/KEY.json` is a student's latest record. Before another replaces it, it is copied to `records/earlier/KEY/`,
where nothing is ever changed. A verdict counts while the hashes of its submission and its test match, so each of a
student's attempts has its own latest record. A verdict's setup only tells a rerun what to grade again. Points are not
stored, so changing them needs no regrading.

`earlier_records.py` converts the formats 1 to 3.
"""

from __future__ import annotations

import functools
import hashlib
import json
import os
import stat
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict, dataclass, field
from typing import Any

from ovid_grader.course import earlier_records
from ovid_grader.course.transaction import Transaction
from ovid_grader.judge.checks import CORRECT, Check, Checks
from ovid_grader.judge.replay_file import ReplayFile
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.sandbox import redaction

FORMAT = 4
# Among the conditions of an outcome whose lab has learned its tests from a run.
LISTED = {"the list of tests": "from a run"}
FOLDER, EARLIER = "records", "earlier"


@dataclass(frozen=True)
class Setup:
    """What a verdict depends on, besides the upload, the test and the machine."""

    version: str = field(compare=False)  # a machine without the program ovid does not know it
    code: str  # a hash of the grader, which also tells apart builds between two releases
    options: str | None  # None in format 1, which has one hash of everything in `code`
    lab: str  # a short hash of the lab's description and model
    # If the teacher gave `options` for a regrade of some students or tests: the class's own at that time.
    instead_of: str | None = field(default=None, compare=False)

    @property
    def release(self) -> str:
        """The version for people."""
        return self.version if self.options is None else f"{self.version} (code {self.code[:8]})"

    def facts(self) -> dict[str, str]:
        """The fields for people."""
        if self.options is None:
            return {"ovid": self.release}
        return {
            "ovid": self.release,
            "the list of options": self.options,
            "the hash of the lab's description and model": self.lab,
        }


@dataclass
class Outcome:
    """The verdict of one test. It is `not run` only if it is withheld until the teacher decides."""

    test_hash: str
    verdict: str
    setup: Setup
    seconds: float = 0.0
    explanation: str = ""
    flaky: str = ""  # how runs of this test disagreed, if they did
    trace: str = ""  # the trace page, gzipped and in base64
    checks: Checks | None = None
    # The sandbox, the versions of the runtimes and the servers' variables, for people.
    conditions: dict[str, str] = field(default_factory=dict)
    failed_run: ReplayFile | None = None
    credit: float = 0.0  # see `Case.score`
    passed_on_linux: bool = False  # although it is wrong
    extra: float = 0.0  # see `Case.score`

    @staticmethod
    def from_json(values: dict[str, Any]) -> Outcome:
        """The inverse of `asdict`."""
        outcome = Outcome(**{**values, "setup": Setup(**values["setup"])})
        outcome.checks = Checks.from_json(values["checks"]) if outcome.checks else None
        outcome.failed_run = ReplayFile(**values["failed_run"]) if outcome.failed_run else None
        for secret in redaction.of_record(outcome.conditions):
            outcome.conditions[f"${secret.name}"] = redaction.recorded(secret.name, secret.value)
            outcome.explanation = redaction.text(outcome.explanation, [secret])
        return outcome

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

    def is_of(self, case: Case) -> bool:
        """Whether it is a verdict of the test as it is now. Up to 0.7.0, the hash included the line ends."""
        return self.test_hash in (hash_test(case), _hash_test(case.script, case.expected, _below(case)))

    def score(self, case: Case) -> float:
        """The points that it earns. With extra credit they exceed the test's, and a deduction is negative."""
        return case.score(self.is_correct, self.credit, self.extra)


@dataclass
class Record:
    """One grading of one submission."""

    lab: str
    submission_hash: str
    setup: Setup  # of the latest build; a regrade of some tests keeps the others' outcomes with their setups
    graded_at: float = 0.0
    build_failure: str = ""
    problem: str = ""  # why some tests have no outcome
    outcomes: dict[str, Outcome] = field(default_factory=dict)

    @staticmethod
    def from_json(values: dict[str, Any]) -> Record:
        """The inverse of `asdict`."""
        outcomes = {name: Outcome.from_json(each) for name, each in values["outcomes"].items()}
        return Record(**{**values, "setup": Setup(**values["setup"]), "outcomes": outcomes})

    def lacking(self) -> frozenset[Check]:
        """The checks that some test missed because its machine did not have them."""
        return frozenset(check for outcome in self.outcomes.values() for check in outcome.lacking)

    def is_listed(self) -> bool:
        """Whether it has a verdict for a test that a run has named."""
        return any(LISTED.keys() & outcome.conditions.keys() for outcome in self.outcomes.values())

    def outcome_of(self, case: Case) -> Outcome | None:
        """The test's outcome, unless the test has changed since."""
        outcome = self.outcomes.get(case.name)
        return outcome if outcome and outcome.is_of(case) else None


@dataclass(frozen=True)
class Records:
    """The records in one results folder."""

    results: str
    lab: str
    files: Transaction = field(
        default_factory=Transaction, compare=False
    )  # with the records that a command adds
    # The submission's hash and the time of each earlier record that has been read. Records can be large.
    _index: dict[str, tuple[str, float]] = field(default_factory=dict, compare=False)

    def path(self, key: str) -> str:
        """The file of a student's record."""
        return os.path.join(self.results, FOLDER, f"{key}.json")

    def load(self, key: str) -> Record | None:
        """A student's latest record, if there is one."""
        return self._read(self.path(key))

    def history(self, key: str, submission_hash: str | None = None) -> Iterator[Record]:
        """All records of a student, or those of one submission, latest first."""
        return self._matching(key, lambda hashed, _: submission_hash in (None, hashed))

    def graded_at(self, key: str, time: float) -> Record | None:
        """The record that a standing names."""
        return next(self._matching(key, lambda _, own: own == time), None) if time else None

    def add(self, key: str, record: Record) -> None:
        """Makes `record` the latest. At any moment, every record before it is in some file."""
        latest = self.path(key)
        if (data := self._bytes(latest)) is not None:
            earlier = self._earlier(key)
            # A run that was killed between the two writes has made the copy already.
            if not earlier or self._bytes(self._earlier_path(key, earlier[-1])) != data:
                self.files.write(self._earlier_path(key, max(earlier, default=0) + 1), data)
        self.files.write(latest, json.dumps({"format": FORMAT, **asdict(record)}, indent=1).encode())

    def keys(self) -> list[str]:
        """The students who have a record."""
        return sorted(self._stems(os.path.join(self.results, FOLDER)))

    def check(self) -> None:
        """Raises UsageError if the folder is another lab's."""
        for key in self.keys()[:1]:
            self.load(key)

    def _matching(self, key: str, is_wanted: Callable[[str, float], bool]) -> Iterator[Record]:
        if (latest := self.load(key)) and is_wanted(latest.submission_hash, latest.graded_at):
            yield latest
        for path in (self._earlier_path(key, number) for number in reversed(self._earlier(key))):
            if path in self._index and not is_wanted(*self._index[path]):
                continue
            if record := self._read(path):
                self._index[path] = record.submission_hash, record.graded_at
                if is_wanted(*self._index[path]):
                    yield record

    def _earlier(self, key: str) -> list[int]:
        stems = self._stems(os.path.join(self.results, FOLDER, EARLIER, key))
        return sorted(int(stem) for stem in stems if stem.isdecimal())

    def _earlier_path(self, key: str, number: int) -> str:
        return os.path.join(self.results, FOLDER, EARLIER, key, f"{number}.json")

    def _stems(self, folder: str) -> list[str]:
        return [name.removesuffix(".json") for name in self.files.names(folder) if name.endswith(".json")]

    def _bytes(self, path: str) -> bytes | None:
        try:
            with open(self.files.source(path), "rb") as file:
                return file.read()
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            raise UsageError(f"{path}: {error.strerror}") from error

    def _read(self, path: str) -> Record | None:
        if (data := self._bytes(path)) is None:
            return None
        try:
            values = json.loads(data)
            version = values.pop("format")
            if version not in (*earlier_records.FORMATS, FORMAT):
                raise UsageError(
                    f"{path} was written by a later version of ovid; upgrade, or use another folder"
                )
            record = Record.from_json(values if version == FORMAT else earlier_records.converted(values))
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
    return _hash_test(case.script.replace("\r\n", "\n"), case.expected, _below(case))


def _below(case: Case) -> str:
    return json.dumps(getattr(case, "below", None))


@functools.cache
def _hash_test(script: str, expected: str, below: str) -> str:
    """Every verdict of every student is compared with it."""
    return hash_values(script, expected, json.loads(below))


def hash_files(paths: Iterable[str]) -> str:
    """A hash of the contents of files, in the given order."""
    return hash_values(*map(hash_file, paths))


def hash_tree(root: str) -> str:
    """A hash of a submission's names, contents, links and executable bits. Git's own files do not count."""
    entries: list[tuple[str, str, bool]] = []
    for parent, folders, files in os.walk(root):
        folders[:] = [name for name in folders if name != ".git"]
        for path in (os.path.join(parent, name) for name in [*folders, *files]):
            mode = os.lstat(path).st_mode
            content = (
                hash_file(path) if stat.S_ISREG(mode) else os.readlink(path) if stat.S_ISLNK(mode) else ""
            )
            entries.append((os.path.relpath(path, root), content, bool(mode & stat.S_IXUSR)))
    return hash_values(*sorted(entries))


def hash_file(path: str) -> str:
    """A hash of a file's contents."""
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while block := file.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()
