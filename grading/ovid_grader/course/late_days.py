"""The late days that students have spent on a term's earlier assignments.

There is no account of the term beside the classes. Each class's ledger has the days that it has cost each student, so
a correction of an earlier assignment reaches the later ones with their next command.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field

from ovid_grader.course.class_ledger import Change, Ledger
from ovid_grader.intake.students import Student
from ovid_grader.lab.cases import UsageError

# Moodle's identifier belongs to one assignment.
TERM_IDS = ("Username", "SIS Login ID", "Email address", "SIS User ID", "ID")


@dataclass(frozen=True)
class LateDays:
    """The days that the students of a class may spend."""

    allowed: int = 0  # in the term
    allowed_here: int | None = None  # on one assignment
    spent: Counter[str] = field(default_factory=Counter)  # before this assignment, by the student's key

    def left(self, key: str) -> int:
        """A student's days for the rest of the term, this assignment included."""
        return max(0, self.allowed - self.spent[key])

    def available(self, key: str) -> int:
        """A student's days for this assignment."""
        return self.left(key) if self.allowed_here is None else min(self.left(key), self.allowed_here)


def spent_in(folders: list[str], students: list[Student]) -> tuple[Counter[str], list[str]]:
    """The days that these students have spent in the classes of these folders, and a line for each other student."""
    index: dict[str, set[str]] = defaultdict(set)
    for student in students:
        for text in _identities(student.ids, student.key, student.name):
            index[text].add(student.key)
    spent: Counter[str] = Counter()
    strangers = []
    for folder in folders:
        ledger = Ledger(folder)
        if not ledger.changes:
            raise UsageError(f"--previous {folder}: this is not the --out folder of a class that has scores")
        for change in (each for each in ledger.latest() if each.standing.late_days):
            if key := _key_of(change, index):
                spent[key] += change.standing.late_days
            else:
                strangers.append(
                    f"{change.student} has spent late days in {folder}, but is not in this class"
                )
    return spent, strangers


def _key_of(change: Change, index: dict[str, set[str]]) -> str | None:
    *ids, key, name = _identities(change.ids, change.student, change.name)
    # A student with an id never becomes a namesake.
    matches = (index.get(text, set()) for text in [*ids, key, *([] if ids else [name])])
    return next((min(keys) for keys in matches if len(keys) == 1), None)


def _identities(ids: dict[str, str], key: str, name: str) -> list[str]:
    """The most reliable comes first. Systems have different headers for a login."""
    values = [(column.replace("SIS Login ID", "Username"), ids.get(column)) for column in TERM_IDS]
    pairs = [*(pair for pair in values if pair[1]), ("key", key), ("name", name)]
    return [f"{column} {value}".casefold() for column, value in pairs]
