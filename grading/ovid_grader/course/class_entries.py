"""Decides for each student of a class which upload counts, whether it is usable, and how late it is."""

from __future__ import annotations

import contextlib
import os
import tempfile
import unicodedata
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime

from ovid_grader.course.class_records import hash_tree
from ovid_grader.course.deadlines import Deadlines, days
from ovid_grader.intake import class_export, scripts, uploads
from ovid_grader.intake.class_export import Attempt, Student
from ovid_grader.intake.similarity import Solutions
from ovid_grader.lab.cases import UsageError
from ovid_grader.sandbox.work_folder import remove_tree

# The folder in the results where a teacher puts a repaired submission, named after the student's key.
OVERRIDES = "overrides"
ARCHIVE_ENDINGS = ("", ".zip", ".tar.gz", ".tgz", ".tar")
CANDIDATES_SHOWN_MAX = 5


@dataclass
class Entry:
    """One student, with the upload that counts."""

    student: Student
    attempt: Attempt | None = None
    submission_hash: str = ""  # empty if there is nothing to grade
    unusable: str = ""  # why the upload cannot be graded
    notes: list[str] = field(default_factory=list)
    extension: datetime | None = None
    days_late: int = 0
    penalty_percent: float = 0.0
    # What the teacher should check, although the student gets a grade.
    warnings: list[str] = field(default_factory=list)
    is_unmatched: bool = False
    copied: str = ""  # what the upload has of a known solution; it changes no grade

    def lateness(self) -> str:
        """The extension and the late days in a few words, or nothing."""
        parts = [f"extended to {self.extension:%Y-%m-%d %H:%M}"] if self.extension else []
        if self.days_late:
            parts.append(f"{days(self.days_late)} late, -{self.penalty_percent:g} %")
        return "; ".join(parts)


@dataclass(frozen=True)
class Intake:
    """Turns students into entries."""

    results: str | None  # a dry run needs no such folder
    work: str
    programs: list[str]
    deadlines: Deadlines
    solutions: Solutions | None = None

    def entry(self, student: Student) -> Entry:
        """Unpacks the student's upload once, to see whether it is usable and whether it has changed."""
        entry = Entry(student, extension=self.deadlines.extensions.get(student.key))
        self._choose_attempt(entry)
        override = self._override(student.key)
        if override is not None:
            time = entry.attempt.submitted_at if entry.attempt else None
            entry.attempt = Attempt(label="the teacher's copy", paths=[override], submitted_at=time)
            entry.warnings.append(
                f"{OVERRIDES}/{os.path.basename(override)} was graded instead of the upload"
            )
        if entry.attempt is not None:
            entry.notes += entry.attempt.notes
            try:
                with self.unpacked(entry.attempt) as prepared:
                    entry.submission_hash = hash_tree(prepared.folder)
                    entry.notes += prepared.notes
                    entry.copied = self.solutions.copied_in(prepared.folder) if self.solutions else ""
                if prepared.rivals and override is None:
                    entry.warnings.append(
                        f"the upload has a second, different submission in {scripts.listed(prepared.rivals)}; "
                        f"the outer one counts unless you put another into {OVERRIDES}/{student.key}"
                    )
            except uploads.Unusable as error:
                entry.unusable = str(error)
            except OSError as error:
                class_export.check_not_full(error, self.work)
                raise
        return entry

    @contextlib.contextmanager
    def unpacked(self, attempt: Attempt) -> Iterator[uploads.Prepared]:
        """A private copy of an upload, which is deleted afterwards."""
        folder = tempfile.mkdtemp(dir=self.work)
        try:
            yield uploads.prepare(attempt, os.path.join(folder, "submission"), self.programs)
        finally:
            remove_tree(folder)

    def check_overrides(self, students: list[Student]) -> None:
        """Raises UsageError for an override that would be ignored."""
        if self.results is None:
            return
        folder = os.path.join(self.results, OVERRIDES)
        used = {self._override(student.key) for student in students}
        for name in sorted(os.listdir(folder)) if os.path.isdir(folder) else []:
            if not name.startswith(".") and os.path.join(folder, name) not in used:
                raise UsageError(
                    f"{os.path.join(folder, name)}: each student can have one override, "
                    "named like the student's feedback page without .html"
                )

    def _override(self, key: str) -> str | None:
        if self.results is None:
            return None
        paths = (os.path.join(self.results, OVERRIDES, key + ending) for ending in ARCHIVE_ENDINGS)
        return next(filter(os.path.exists, paths), None)

    def _choose_attempt(self, entry: Entry) -> None:
        """The last attempt counts, unless it is so late that it would score nothing and an earlier one is not."""
        key, attempts = entry.student.key, entry.student.attempts
        if not attempts:
            return
        in_time = [each for each in attempts if self.deadlines.penalty_percent(key, each.submitted_at) < 100]
        attempt = entry.attempt = (in_time or attempts)[-1]
        if attempt is not attempts[-1]:
            entry.notes.append("the last attempt was too late to earn points, so an earlier one was graded")
        elif len(attempts) > 1:
            entry.notes.append(f"the last of {len(attempts)} attempts was graded")
        entry.warnings += attempt.warnings
        entry.is_unmatched = attempt.is_unmatched
        entry.days_late = self.deadlines.days_late(key, attempt.submitted_at)
        entry.penalty_percent = self.deadlines.penalty_percent(key, attempt.submitted_at)
        if attempt.submitted_at is None and attempt.is_marked_late:
            entry.warnings.append("marked as late, but the export has no time, so ovid applied no penalty")
        elif attempt.submitted_at is None and self.deadlines.default is not None:
            entry.warnings.append("the export has no time for this upload, so ovid applied no late penalty")


def find_student(students: list[Student], text: str, option: str) -> Student:
    """The only student who matches `text`, or UsageError."""
    found = matching(students, text)
    if not found:
        raise UsageError(f"{option} {text}: no student of this export has that name or id")
    if len(found) > 1:
        keys = ", ".join(each.key for each in found[:CANDIDATES_SHOWN_MAX])
        more = ", ..." if len(found) > CANDIDATES_SHOWN_MAX else ""
        raise UsageError(f"{option} {text}: matches {len(found)} students; use one of {keys}{more}")
    return found[0]


def matching(students: list[Student], text: str) -> list[Student]:
    """The students with this key, name or id, or else those whose key or name contains `text`."""
    wanted = _folded(text)
    if not wanted:
        return []
    exact = [each for each in students if each.key == text] or [
        each for each in students if wanted in map(_folded, (each.name, *each.ids.values()))
    ]
    return exact or [each for each in students if wanted in _folded(each.key) or wanted in _folded(each.name)]


def _folded(text: str) -> str:
    """`text` without case and accents."""
    letters = unicodedata.normalize("NFKD", text.strip().casefold())
    return "".join(letter for letter in letters if not unicodedata.combining(letter))
