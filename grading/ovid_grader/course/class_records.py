"""The stored verdicts of a class.

`records/KEY.json` is a student's latest record. Before another replaces it, it is copied to `records/earlier/KEY/`,
where nothing is ever changed. A verdict counts while the hashes of its submission and its test match. Its setup only
tells a rerun what to grade again. Points are not stored, so changing them needs no regrading.

`earlier_records.py` converts the formats 1 to 3.
"""

from __future__ import annotations

import functools
import hashlib
import json
import os
import shutil
import stat
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from ovid_grader.course import earlier_records
from ovid_grader.judge.checks import CORRECT, Check, Checks
from ovid_grader.judge.replay_file import ReplayFile
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.report.report_files import write_whole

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
        return outcome if outcome and outcome.test_hash == hash_test(case) else None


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
            write_whole(str(latest), json.dumps({"format": FORMAT, **asdict(record)}, indent=1).encode())
        except OSError as error:
            raise UsageError(f"cannot write {latest}: {error.strerror}") from error

    def keys(self) -> list[str]:
        """The students who have a record."""
        return sorted(path.stem for path in Path(self.results, FOLDER).glob("*.json"))

    def check(self) -> None:
        """Raises UsageError if the folder is another lab's."""
        for key in self.keys()[:1]:
            self.load(key)

    def draft(self, folder: str) -> Records:
        """The same records in another folder, where new ones leave these unchanged."""
        own, draft = Path(self.results, FOLDER), Path(folder, FOLDER)
        if own.is_dir():
            # No file is ever written in place, so links will do.
            shutil.copytree(own, draft, copy_function=os.symlink)
        draft.mkdir(parents=True, exist_ok=True)
        return Records(folder, self.lab)

    def _earlier(self, key: str) -> list[Path]:
        paths = Path(self.results, FOLDER, EARLIER, key).glob("*.json")
        return sorted((path for path in paths if path.stem.isdecimal()), key=lambda path: int(path.stem))

    def _read(self, path: str) -> Record | None:
        try:
            with open(path, encoding="utf-8") as file:
                values = json.load(file)
            version = values.pop("format")
            if version not in (*earlier_records.FORMATS, FORMAT):
                raise UsageError(
                    f"{path} was written by a later version of ovid; upgrade, or use another folder"
                )
            record = Record.from_json(values if version == FORMAT else earlier_records.converted(values))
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
    return _hash_test(case.script, case.expected, json.dumps(getattr(case, "below", None)))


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
