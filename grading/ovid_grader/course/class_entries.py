"""Decides for each student of a class which upload counts, whether it is usable, and how late it is."""

from __future__ import annotations

import contextlib
import os
import tempfile
import unicodedata
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime

from ovid_grader.course import overrides
from ovid_grader.course.adjustments import Adjustment
from ovid_grader.course.class_records import Records, hash_tree
from ovid_grader.course.deadlines import Deadlines, days
from ovid_grader.course.overrides import Overrides
from ovid_grader.intake import class_export, scripts, uploads
from ovid_grader.intake.class_export import Attempt, Student
from ovid_grader.intake.similarity import Solutions
from ovid_grader.lab.cases import UsageError
from ovid_grader.sandbox.work_folder import remove_tree

CANDIDATES_SHOWN_MAX = 5
STABLE_IDS = ("Username", "SIS Login ID", "Email address", "ID", "Identifier", "SIS User ID")


@dataclass
class Entry:
    """One student, with the upload that counts."""

    student: Student
    attempt: Attempt | None = None
    submission_hash: str = ""  # empty if there is nothing to grade
    unusable: str = ""  # why the upload cannot be graded
    upload_hash: str = ""  # that of the submission, or else of the unusable files
    is_override: bool = False
    notes: list[str] = field(default_factory=list)
    due: datetime | None = None
    extension: datetime | None = None
    days_late: int = 0
    penalty_percent: float = 0.0
    adjustment: Adjustment | None = None
    # What the teacher should check, although the student gets a grade.
    warnings: list[str] = field(default_factory=list)
    is_unmatched: bool = False
    copied: str = ""  # what the upload has of a known solution; it changes no grade

    @property
    def is_open(self) -> bool:
        """Whether grading cannot give a score that reaches the student."""
        return bool(self.unusable) or self.is_unmatched

    def lateness(self) -> str:
        """The extension and the late days in a few words, or nothing."""
        parts = [f"extended to {self.extension:%Y-%m-%d %H:%M}"] if self.extension else []
        if self.days_late:
            parts.append(f"{days(self.days_late)} late, -{self.penalty_percent:g} %")
        return "; ".join(parts)


@dataclass(frozen=True)
class Intake:
    """Turns students into entries."""

    overrides: Overrides
    work: str
    programs: list[str]
    deadlines: Deadlines
    records: Records
    solutions: Solutions | None = None

    def entry(self, student: Student) -> Entry:
        """Unpacks the student's upload once, to see whether it is usable and whether it has changed."""
        extension = self.deadlines.extensions.get(student.key)
        entry = Entry(student, due=extension or self.deadlines.default)
        entry.extension = None if extension == self.deadlines.default else extension
        self._choose_attempt(entry)
        upload, upload_notes = entry.attempt, list(entry.notes)
        if (override := self.overrides.path(student.key)) is not None:
            entry.attempt, entry.is_override = Attempt(label="the teacher's copy", paths=[override]), True
        if entry.attempt is None:
            return entry
        entry.notes += entry.attempt.notes
        self._examine(entry, entry.attempt)
        if override is not None:
            replaced = self.overrides.replaced(student.key, entry.upload_hash, upload)
            entry.attempt = replace(entry.attempt, submitted_at=replaced.time)
            name, text = (
                f"{overrides.FOLDER}/{os.path.basename(override)}",
                "was graded instead of the upload",
            )
            if upload is not None and not replaced.is_upload(upload):
                entry.notes = entry.notes[len(upload_notes) :]
                text = "is older than the upload, but still counts; remove it to grade the newer upload"
            entry.warnings.append(f"{name} {text}")
        entry.days_late = self.deadlines.days_late(student.key, entry.attempt.submitted_at)
        entry.penalty_percent = self.deadlines.penalty_percent(student.key, entry.attempt.submitted_at)
        return entry

    def _examine(self, entry: Entry, attempt: Attempt) -> None:
        try:
            with self.unpacked(attempt) as prepared:
                entry.submission_hash = self._hash(entry, prepared)
                entry.notes += prepared.notes
                entry.copied = self.solutions.copied_in(prepared.folder) if self.solutions else ""
            if prepared.rivals and not entry.is_override:
                entry.warnings.append(
                    f"the upload has a second, different submission in {scripts.listed(prepared.rivals)}; "
                    f"the outer one counts unless you put another into {overrides.FOLDER}/{entry.student.key}"
                )
        except uploads.Unusable as error:
            entry.unusable = str(error)
        except OSError as error:
            class_export.check_not_full(error, self.work)
            raise
        entry.upload_hash = entry.submission_hash or overrides.hash_upload(attempt)

    @contextlib.contextmanager
    def unpacked(self, attempt: Attempt, keeps_outputs: bool = False) -> Iterator[uploads.Prepared]:
        """A private copy of an upload, which is deleted afterwards."""
        folder = tempfile.mkdtemp(dir=self.work)
        try:
            yield uploads.prepare(
                attempt, os.path.join(folder, "submission"), self.programs, keeps_outputs=keeps_outputs
            )
        finally:
            remove_tree(folder)

    def _hash(self, entry: Entry, prepared: uploads.Prepared) -> str:
        """Up to 0.6.0, an upload's hash included `ovid-runs`. It keeps that hash while its record has it."""
        assert entry.attempt is not None
        hashed = hash_tree(prepared.folder)
        record = self.records.load(entry.student.key) if prepared.has_outputs else None
        if record is None or record.submission_hash == hashed:
            return hashed
        with contextlib.suppress(uploads.Unusable), self.unpacked(entry.attempt, keeps_outputs=True) as whole:
            if hash_tree(whole.folder) == record.submission_hash:
                return record.submission_hash
        return hashed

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
        if attempt.submitted_at is None and attempt.is_marked_late:
            entry.warnings.append("marked as late, but the export has no time, so ovid applied no penalty")
        elif attempt.submitted_at is None and self.deadlines.default is not None:
            entry.warnings.append("the export has no time for this upload, so ovid applied no late penalty")


def warn_of_unequal_partners(entries: list[Entry]) -> None:
    """Names the students who have handed in one upload together, but can get different scores for it."""
    groups = defaultdict(list)
    for entry in (entry for entry in entries if entry.student.attempts):
        groups[tuple(entry.student.attempts[-1].paths)].append(entry)
    for group in groups.values():
        keys = ", ".join(entry.student.key for entry in group)
        differences: dict[str, set[object]] = {
            "extensions": {entry.penalty_percent for entry in group},
            "overrides": {entry.upload_hash if entry.is_override else "" for entry in group},
        }
        for name in (name for name, values in differences.items() if len(values) > 1):
            for entry in group:
                entry.warnings.append(f"{keys} share an upload, but have different {name}")


def stable_name(students: list[Student], student: Student) -> str:
    """A name for the settings. A key can change with the student's name, or with the first upload."""
    ids = (student.ids.get(column, "") for column in STABLE_IDS)
    return next((each for each in ids if "=" not in each and named(students, each) == [student]), student.key)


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
    return named(students, text) or [
        each for each in students if wanted and (wanted in _folded(each.key) or wanted in _folded(each.name))
    ]


def named(students: list[Student], text: str) -> list[Student]:
    """The students with this key, or else with this whole name or id."""
    wanted = _folded(text)
    return [each for each in students if each.key == text] or [
        each for each in students if wanted and wanted in map(_folded, (each.name, *each.ids.values()))
    ]


def _folded(text: str) -> str:
    """`text` without case and accents."""
    letters = unicodedata.normalize("NFKD", text.strip().casefold())
    return "".join(letter for letter in letters if not unicodedata.combining(letter))
