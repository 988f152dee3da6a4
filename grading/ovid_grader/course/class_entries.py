"""Decides for each student of a class which upload counts, whether it is usable, and how late it is."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime

from ovid_grader.course import deadlines, overrides
from ovid_grader.course.adjustments import Adjustment
from ovid_grader.course.class_ledger import Standing
from ovid_grader.course.class_records import Records, hash_tree
from ovid_grader.course.deadlines import Deadlines
from ovid_grader.course.late_days import LateDays
from ovid_grader.course.late_policy import DAY, Lateness, Policy, duration_text
from ovid_grader.course.manual_marks import Scale
from ovid_grader.course.overrides import Overrides
from ovid_grader.intake import class_export, git_history, scripts, uploads
from ovid_grader.intake.class_export import Attempt, Student
from ovid_grader.intake.marks_file import Mark
from ovid_grader.intake.similarity import Solutions
from ovid_grader.sandbox.work_folder import remove_tree


@dataclass
class Entry:
    """One student, with an upload that may count."""

    student: Student
    attempt: Attempt | None = None
    submission_hash: str = ""  # empty if there is nothing to grade
    unusable: str = ""  # why the upload cannot be graded
    upload_hash: str = ""  # that of the submission, or else of the unusable files
    is_override: bool = False
    notes: list[str] = field(default_factory=list)
    due: datetime | None = None
    extension: datetime | None = None
    late: Lateness = field(default_factory=Lateness)
    late_days_left: int | None = None  # after this assignment; None if the class has no late days
    takes_best: bool = False
    rivals: list[Entry] = field(default_factory=list)  # for the student's other attempts that may count
    has_rivals: bool = False  # also true for each rival
    marks: list[Mark] = field(default_factory=list)
    scale: Scale = field(default_factory=Scale)
    adjustment: Adjustment | None = None
    # What the teacher should check, although the student gets a grade.
    warnings: list[str] = field(default_factory=list)
    is_unmatched: bool = False
    copied: str = ""  # what the upload has of a known solution; it changes no grade

    @property
    def is_open(self) -> bool:
        """Whether grading cannot give a score that reaches the student."""
        return bool(self.unusable) or self.is_unmatched

    @property
    def penalty_percent(self) -> float:
        """The late penalty."""
        return self.late.percent

    def lateness(self) -> str:
        """The extension, the delay and its price in a few words, or nothing."""
        parts = [f"extended to {self.extension:%Y-%m-%d %H:%M}"] if self.extension else []
        if self.late.delay:
            parts.append(f"{self.late.delay} late, -{self.late.percent:g} %")
        if self.late.late_days:
            parts.append(f"{self.late_days_text()} spent")
        return "; ".join(parts)

    def late_days_text(self) -> str:
        """The late days that the upload costs."""
        return duration_text(self.late.late_days * DAY).replace("day", "late day")


def with_rivals(entries: list[Entry]) -> list[Entry]:
    """An entry for each upload that may count."""
    return [each for entry in entries for each in (entry, *entry.rivals)]


@dataclass(frozen=True)
class Terms:
    """All that decides how late an attempt is, and whether it can count."""

    deadlines: Deadlines = field(default_factory=Deadlines)
    policy: Policy = field(default_factory=Policy)
    late_days: LateDays = field(default_factory=LateDays)

    def due(self, key: str) -> datetime | None:
        """A student's own deadline."""
        return self.deadlines.extensions.get(key, self.deadlines.default)

    def lateness(self, key: str, attempt: Attempt, due: datetime | None = None) -> Lateness:
        """The price of an attempt, by default with the student's own deadline."""
        delay = self.deadlines.delay(attempt.submitted_at, due or self.due(key))
        return self.policy.lateness(delay, self.late_days.available(key), attempt.commit is not None)

    def candidates(self, student: Student, standing: Standing | None) -> list[Attempt]:
        """The attempts that may count, as `Policy.candidates` orders them."""
        attempts = student.attempts
        if not attempts:
            return []
        prices = [self.lateness(student.key, attempt) for attempt in attempts]
        indices = self.policy.candidates(
            prices, attempts[-1].commit is not None, self._kept(student, standing)
        )
        return [attempts[index] for index in indices]

    def _kept(self, student: Student, standing: Standing | None) -> int | None:
        """The index of the attempt that has counted so far, unless the student or `--attempt` has replaced it."""
        if standing is None or standing.is_override or standing.takes_best:
            return None
        if standing.due and standing.upload_hash and not standing.last_attempt:
            # The ledger of 0.7.0 does not name the attempt, but has the deadline that selected it.
            due = deadlines.parse(standing.due, "the ledger")
            prices = [self.lateness(student.key, attempt, due) for attempt in student.attempts]
            return self.policy.candidates(prices, False, None)[0]
        labels = [attempt.label for attempt in student.attempts]
        is_kept = standing.last_attempt == labels[-1] and labels.count(standing.attempt) == 1
        return labels.index(standing.attempt) if is_kept else None


@dataclass(frozen=True)
class Intake:
    """Turns students into entries."""

    overrides: Overrides
    work: str
    programs: list[str]
    terms: Terms
    records: Records
    solutions: Solutions | None = None

    def entry(self, student: Student, standing: Standing | None) -> Entry:
        """Unpacks each upload that may count once, to see whether it is usable and whether it has changed."""
        entries = [self._of_attempt(student, attempt) for attempt in self.terms.candidates(student, standing)]
        if (override := self.overrides.path(student.key)) is not None:
            entries = [self._overridden(entries[0] if entries else self._of_attempt(student, None), override)]
        for entry in entries:
            assert entry.attempt is not None
            if not entry.is_override:
                entry.notes += [*_which(student, entry.attempt, len(entries)), *entry.attempt.notes]
                self._examine(entry, entry.attempt)
            entry.late = self.terms.lateness(student.key, entry.attempt)
            if self.terms.late_days.allowed:
                entry.late_days_left = self.terms.late_days.left(student.key) - entry.late.late_days
        first, *rivals = _without_repeats(entries) or [self._of_attempt(student, None)]
        first.rivals = rivals
        for entry in with_rivals([first]):
            entry.has_rivals = bool(rivals)
        return first

    def _of_attempt(self, student: Student, attempt: Attempt | None) -> Entry:
        due, default = self.terms.due(student.key), self.terms.deadlines.default
        entry = Entry(student, attempt, due=due, extension=None if due == default else due)
        entry.takes_best = self.terms.policy.takes_best
        if attempt is None:
            return entry
        entry.warnings += attempt.warnings
        entry.is_unmatched = attempt.is_unmatched
        if attempt.submitted_at is None and attempt.is_marked_late:
            entry.warnings.append("marked as late, but the export has no time, so ovid applied no penalty")
        elif attempt.submitted_at is None and default is not None and attempt.problem is None:
            entry.warnings.append("the export has no time for this upload, so ovid applied no late penalty")
        return entry

    def _overridden(self, entry: Entry, override: str) -> Entry:
        upload, copy = entry.attempt, Attempt(label="the teacher's copy", paths=[override])
        entry.is_override = True
        self._examine(entry, copy)
        replaced = self.overrides.replaced(entry.student.key, entry.upload_hash, upload)
        entry.attempt = replace(copy, submitted_at=replaced.time)
        text = "was graded instead of the upload"
        if upload is not None and not replaced.is_upload(upload):
            text = "is older than the upload, but still counts; remove it to grade the newer upload"
        entry.warnings.append(f"{overrides.FOLDER}/{os.path.basename(override)} {text}")
        return entry

    def _examine(self, entry: Entry, attempt: Attempt) -> None:
        try:
            with self.unpacked(attempt) as prepared:
                entry.submission_hash = self._hash(entry, attempt, prepared)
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
        if attempt.problem is None:
            git_history.check_out(attempt)
        folder = tempfile.mkdtemp(dir=self.work)
        try:
            yield uploads.prepare(
                attempt, os.path.join(folder, "submission"), self.programs, keeps_outputs=keeps_outputs
            )
        finally:
            remove_tree(folder)

    def _hash(self, entry: Entry, attempt: Attempt, prepared: uploads.Prepared) -> str:
        """Up to 0.6.0, an upload's hash included `ovid-runs`. It keeps that hash while its record has it."""
        hashed = hash_tree(prepared.folder)
        record = self.records.load(entry.student.key) if prepared.has_outputs else None
        if record is None or record.submission_hash == hashed:
            return hashed
        with contextlib.suppress(uploads.Unusable), self.unpacked(attempt, keeps_outputs=True) as whole:
            if hash_tree(whole.folder) == record.submission_hash:
                return record.submission_hash
        return hashed


def _without_repeats(entries: list[Entry]) -> list[Entry]:
    """Of equal uploads, only the one with the smallest penalty can count."""
    cheapest: dict[str, Entry] = {}
    for entry in sorted(entries, key=lambda entry: (entry.late.percent, entry.late.late_days)):
        cheapest.setdefault(entry.upload_hash, entry)
    return [entry for entry in entries if cheapest[entry.upload_hash] is entry]


def _which(student: Student, attempt: Attempt, candidates: int) -> list[str]:
    """Tells the student why this attempt counts."""
    count = len(student.attempts)
    if candidates > 1:
        return [f"this attempt gives the best score of the {candidates} that could count"]
    if attempt.commit is not None:
        return ["later commits were too late to earn points"] if attempt is not student.attempts[-1] else []
    if attempt is not student.attempts[-1]:
        return ["the last attempt was too late to earn points, so an earlier one was graded"]
    return [f"the last of {count} attempts was graded"] if count > 1 else []


def warn_of_unequal_partners(entries: list[Entry], name: str, value: Callable[[Entry], object]) -> None:
    """Names the students who have handed in one upload together, but for whom `value` differs."""
    groups = defaultdict(list)
    for entry in (entry for entry in entries if entry.student.attempts):
        groups[tuple(entry.student.attempts[-1].paths)].append(entry)
    for paths, group in groups.items():
        if paths and len(set(map(value, group))) > 1:
            keys = ", ".join(entry.student.key for entry in group)
            for entry in with_rivals(group):
                entry.warnings.append(f"{keys} share an upload, but have different {name}")
