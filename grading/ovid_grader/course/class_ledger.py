"""The ledger of a class: every change of a score, with its cause.

`ledger.jsonl` has one entry per line, and only grows. An entry holds the student's whole standing, so the next one can
say what has changed, and an undo can return to it. Invariant: an entry is on the disk before the gradebook has its
score. While a student waits for a test to run, the gradebook has no score, which gets an entry only if the command
ends that way.

Format 1 lacks the command's number, and the fields of a standing from `late_days` on.
"""

from __future__ import annotations

import os
from collections import defaultdict
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from ovid_grader.course.class_history import Command
from ovid_grader.course.json_lines import JsonLines
from ovid_grader.course.transaction import Transaction
from ovid_grader.report.reports import number

FILE, FORMAT = "ledger.jsonl", 2
LEFT = "not in the export"
# The beginnings of the causes that are a teacher's own decision.
BY_TEACHER, UNDONE = "the teacher has ", "the teacher has undone the changes since"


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
    late_days: int = 0  # that the upload has cost
    is_penalty_of_maximum: bool = False
    marks: str = ""
    reserved: float = 0.0  # the part of the maximum that is for marks
    attempt: str = ""  # the label of the one that counts
    last_attempt: str = ""  # that of the student's latest
    takes_best: bool = False
    others_graded_at: tuple[float, ...] = ()  # identify the records of the other attempts that could count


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
    command: int = 0  # its number, once the entry is in a ledger
    ids: dict[str, str] = field(default_factory=dict)  # the student's

    @property
    def is_notable(self) -> bool:
        """Whether people want to see it."""
        return self.old_score != self.standing.score or bool(self.tests) or self.is_by_teacher

    @property
    def is_by_teacher(self) -> bool:
        """Whether it has an adjustment, marks or an undo among its causes."""
        return any(cause.startswith(BY_TEACHER) for cause in self.causes)

    def scores(self) -> str:
        """The old and the new score."""
        old, new = self.old_score, self.standing.score
        before = self.old_status or "no score" if old is None else number(old)
        if new is None and old is None and before == self.standing.status:
            return f"still {before}"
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
        self._file = JsonLines(os.path.join(results or os.devnull, FILE), FORMAT)
        self.changes: list[Change] = []
        self._by_student: dict[str, list[Change]] = defaultdict(list)
        self.command = 0  # the number that `add` gives an entry without one
        for change in self._file.read(_from_json):
            if not change.command and not self._continues_command(change):
                self.command += 1
            self.add(change)
        self._saved = len(self.changes)

    def add(self, change: Change) -> None:
        """Adds an entry, which `save` then writes."""
        change = replace(change, command=change.command or self.command)
        self.changes.append(change)
        self._by_student[change.student].append(change)

    def commands(self) -> list[Command]:
        """The commands that have made entries."""
        return list({it.command: Command(it.command, it.at, it.by) for it in self.changes}.values())

    @property
    def has_news(self) -> bool:
        """Whether there is an entry that `save` has not written."""
        return len(self.changes) > self._saved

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

    def save(self, files: Transaction) -> None:
        """Appends the new entries."""
        self._file.append([asdict(each) for each in self.changes[self._saved :]], files)
        self._saved = len(self.changes)

    def _continues_command(self, change: Change) -> bool:
        """Format 1 shows a new command only by another user or minute, or by a student's second entry."""
        last, own = self.changes[-1:], self.history(change.student)[-1:]
        is_same_time = any((each.time(), each.by) == (change.time(), change.by) for each in last)
        return is_same_time and all(each.command != self.command for each in own)


def _from_json(values: dict[str, Any]) -> Change:
    standing = Standing(**values["standing"])
    return Change(
        **{**values, "standing": replace(standing, others_graded_at=tuple(standing.others_graded_at))}
    )
