"""The ledger of a class: every change of a score, with its cause.

`ledger.jsonl` has one entry per line, and only grows. An entry holds the student's whole standing, so the next one can
say what has changed. Invariant: an entry is on the disk before the gradebook has its score. While a student
waits for a test to run, the gradebook has no score, which gets an entry only if the command ends that way.
"""

from __future__ import annotations

import json
import os
from collections import defaultdict
from dataclasses import asdict, dataclass, field
from pathlib import Path

from ovid_grader.lab.cases import UsageError
from ovid_grader.report.report_files import write_whole
from ovid_grader.report.reports import number

FILE, FORMAT = "ledger.jsonl", 1
LEFT = "not in the export"


@dataclass(frozen=True)
class Standing:
    """A student's score, and all that it follows from. The gradebook of 0.6.0 leaves most of that unknown."""

    score: float | None  # as the gradebook has it
    maximum: float  # of the gradebook
    status: str
    total: float = 0.0  # the points of the tests
    raw_score: float | None = None  # what the tests gave of these
    tests_hash: str = ""  # of their names and points
    upload_hash: str = ""
    is_override: bool = False
    penalty_percent: float = 0.0
    due: str = ""
    adjustment: str = ""
    adjusted_upload_hash: str = ""  # of the upload that counted when the teacher made the adjustment
    graded_at: float = 0.0  # identifies the record
    code: str = ""  # identifies the version of ovid that computed the score


@dataclass(frozen=True)
class Change:
    """One entry. A change of the standing that leaves the score as it was is an entry too."""

    at: str  # in ISO 8601
    by: str  # the user who ran the command
    student: str  # the key
    name: str
    old_score: float | None
    old_status: str  # empty in a student's first entry
    standing: Standing
    causes: list[str] = field(default_factory=list)  # which the student may read
    tests: dict[str, list[str]] = field(default_factory=dict)  # the old and the new verdict of each
    details: list[str] = field(default_factory=list)  # only for the teacher

    @property
    def is_notable(self) -> bool:
        """Whether people want to see it."""
        return self.old_score != self.standing.score or bool(self.tests)

    def scores(self) -> str:
        """The old and the new score."""
        old, new = self.old_score, self.standing.score
        before = self.old_status or "no score" if old is None else number(old)
        if new is None:
            return f"from {before}{' points' * (old is not None)} to {self.standing.status}"
        return f"still {before} points" if old == new else f"from {before} to {number(new)} points"

    def time(self) -> str:
        """The day and the minute."""
        return self.at[:16].replace("T", " ")

    def verdicts(self, names: set[str] | None = None) -> list[str]:
        """One line for each changed test, or for each of these."""
        return [
            f"{name}: {old} → {new}"
            for name, (old, new) in self.tests.items()
            if names is None or name in names
        ]

    def lines(self) -> list[str]:
        """The entry for the teacher's terminal."""
        head = ": ".join(filter(None, [self.student, self.scores(), "; ".join(self.causes)]))
        details = [f"what differed: {'; '.join(self.details)}"] * bool(self.details)
        return [head, *(f"    {line}" for line in [*self.verdicts(), *details])]


class Ledger:
    """The ledger of one results folder. Only one command at a time may write it."""

    def __init__(self, results: str | None) -> None:
        self._path = Path(results or os.devnull, FILE)
        self._text = self._read() if results else b""
        self.changes: list[Change] = []
        self._by_student: dict[str, list[Change]] = defaultdict(list)
        for place, line in enumerate(self._text.splitlines(), 1):
            if line.strip():
                self.add(self._parse(line, place))
        self._saved = len(self.changes)

    def add(self, change: Change) -> None:
        """Adds an entry, which `save` then writes."""
        self.changes.append(change)
        self._by_student[change.student].append(change)

    def history(self, key: str) -> list[Change]:
        """A student's entries, oldest first."""
        return self._by_student.get(key, [])

    def standing(self, key: str) -> Standing | None:
        """A student's latest standing."""
        history = self.history(key)
        return history[-1].standing if history else None

    def latest(self) -> list[Change]:
        """Each student's latest entry."""
        return [history[-1] for history in self._by_student.values()]

    def save(self) -> None:
        """Appends the new entries. The file is replaced, so that a crash cannot leave half a line."""
        lines = [json.dumps({"format": FORMAT, **asdict(each)}) for each in self.changes[self._saved :]]
        if not lines:
            return
        text = (self._text.rstrip() + "\n".join(["", *lines, ""]).encode()).lstrip()
        try:
            write_whole(str(self._path), text)
        except OSError as error:
            raise UsageError(f"cannot write {self._path}: {error.strerror}") from error
        self._text, self._saved = text, len(self.changes)

    def _read(self) -> bytes:
        try:
            return self._path.read_bytes()
        except (FileNotFoundError, NotADirectoryError):
            return b""
        except OSError as error:
            raise UsageError(f"{self._path}: {error.strerror}") from error

    def _parse(self, line: bytes, place: int) -> Change:
        try:
            values = json.loads(line)
            if values.pop("format") != FORMAT:
                raise UsageError(f"{self._path} was written by a later version of ovid; upgrade")
            return Change(**{**values, "standing": Standing(**values["standing"])})
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise UsageError(
                f"{self._path}:{place}: this entry is damaged; restore the file from a backup, or delete the line"
            ) from error
