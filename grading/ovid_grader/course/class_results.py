"""The results folder of a class: the gradebook, the teacher's overview and one feedback page for each student."""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from ovid_grader.course import (
    class_overview,
    class_records,
    feedback_page,
    feedback_zip,
    filled_roster,
    gradebook,
)
from ovid_grader.course.class_grades import Grade
from ovid_grader.course.class_ledger import FILE as LEDGER
from ovid_grader.course.class_ledger import Change
from ovid_grader.course.feedback_page import FOLDER as FEEDBACK
from ovid_grader.course.filled_roster import Target
from ovid_grader.intake.class_export import Export
from ovid_grader.intake.students import PLAIN
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.report.report_files import write_whole
from ovid_grader.report.reports import number

GRADEBOOK, WORKBOOK, DETAILS, OVERVIEW = "gradebook.csv", "gradebook.xlsx", "details.csv", "index.html"
LOCK = ".lock"
CONCERNS_PRINTED_MAX = 20


@dataclass(frozen=True)
class Published:
    """What `write_class` wrote."""

    files: list[str]  # for the learning management system; the gradebook is first
    conflicts: list[filled_roster.Conflict]
    problem: str = ""  # why there is no gradebook


@dataclass
class Results:
    """One results folder."""

    folder: str
    lab: str
    cases: list[Case]  # that count
    target: Target | None = None  # the roster's column
    _is_locked: bool = field(default=False, init=False)

    @property
    def points(self) -> float:
        """The highest possible score."""
        return sum(case.points for case in self.cases)

    @property
    def maximum(self) -> float:
        """The gradebook's value for all points."""
        return (self.target and self.points and self.target.column.maximum) or self.points

    def scaled(self, score: float | None) -> float | None:
        """The gradebook's value for a score."""
        if score is None:
            return None
        return self.target.scaled(score) if self.target else round(score, 2)

    def unscaled(self, value: float | None) -> float | None:
        """The score that gives a value in the gradebook."""
        return value * self.points / self.maximum if value is not None and self.maximum else value

    def lock(self, until: contextlib.ExitStack) -> None:
        """Keeps other commands out of the folder, if it exists. They would undo each other's entries."""
        if self._is_locked or not os.path.isdir(os.path.join(self.folder, class_records.FOLDER)):
            return
        try:
            file = os.open(os.path.join(self.folder, LOCK), os.O_WRONLY | os.O_CREAT, 0o666)
        except OSError as error:
            raise UsageError(f"--out {self.folder}: {error.strerror}") from error
        until.callback(os.close, file)
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise UsageError(
                f"another command is grading into {self.folder}; wait until it has ended"
            ) from error
        except OSError:
            pass  # Some clusters' file systems have no locks.
        self._is_locked = True

    def check_apart_from(self, export: str, roster: str | None) -> None:
        """Raises UsageError if writing the results would change the export or the roster, or replace other files."""
        own, other = os.path.realpath(self.folder), os.path.realpath(export)
        if os.path.commonpath([own, other]) == other:
            raise UsageError(f"--out {self.folder} is inside the export; choose a folder outside it")
        names = (GRADEBOOK, WORKBOOK, DETAILS, OVERVIEW, FEEDBACK, LEDGER, feedback_zip.FILE)
        if roster and os.path.realpath(roster) in (os.path.join(own, name) for name in names):
            raise UsageError(f"--roster {roster} would be overwritten by the results; pass a copy of it")
        if not os.path.isdir(os.path.join(own, class_records.FOLDER)):
            for name in names:
                if os.path.lexists(os.path.join(own, name)):
                    raise UsageError(
                        f"--out {self.folder} has a {name} that ovid did not write; choose another folder"
                    )

    def create(self) -> None:
        """Creates the folder, so that only its owner can read it."""
        try:
            os.makedirs(self.folder, 0o700, exist_ok=True)
            for name in (class_records.FOLDER, FEEDBACK):
                os.makedirs(os.path.join(self.folder, name), 0o700, exist_ok=True)
        except OSError as error:
            raise UsageError(f"--out {self.folder}: {error.strerror}") from error

    def write_feedback(self, grade: Grade, history: list[Change]) -> None:
        """Writes a student's page. One whose score is held keeps the page that explains it."""
        if grade.held and os.path.exists(os.path.join(self.folder, feedback_page.path(grade))):
            return
        scale = (self.scaled(grade.score), self.maximum)
        self._write(
            feedback_page.path(grade), feedback_page.render(grade, self.lab, self.cases, scale, history)
        )

    def write_class(self, grades: list[Grade], export: Export, changes: list[Change]) -> Published:
        """Writes the gradebook and the overview, and removes the pages of students who have left the export."""
        rows = [
            gradebook.Row(
                grade.entry.student,
                grade.score,
                grade.status,
                grade.raw_score,
                grade.entry.penalty_percent,
                "; ".join(grade.concerns()),
            )
            for grade in grades
        ]
        published = self._write_gradebook(rows, export.why_no_gradebook)
        if feedback_zip.write(self.folder, grades, export.system):
            published.files.append(feedback_zip.FILE)
        page = class_overview.render(
            grades, self.lab, self.cases, export, self.target, published.files, published.conflicts, changes
        )
        self._write(OVERVIEW, page)
        current = {feedback_page.path(grade) for grade in grades}
        for name in os.listdir(os.path.join(self.folder, FEEDBACK)):
            if name.endswith(".html") and f"{FEEDBACK}/{name}" not in current:
                os.unlink(os.path.join(self.folder, FEEDBACK, name))
        return published

    def _write_gradebook(self, rows: list[gradebook.Row], problem: str) -> Published:
        files: dict[str, str | bytes] = {}
        conflicts: list[filled_roster.Conflict] = []
        if self.target:
            data, conflicts = self.target.fill(rows)
            files[GRADEBOOK if self.target.suffix == ".csv" else WORKBOOK] = data
        elif not problem:
            files[GRADEBOOK] = gradebook.text(rows, rows[0].student.gradebook, self.lab, self.points)
        if self.target or problem:
            files[DETAILS] = gradebook.text(rows, PLAIN, self.lab, self.points)
        for name in (GRADEBOOK, WORKBOOK, DETAILS):
            if name in files:
                self._write(name, files[name])
            else:
                Path(self.folder, name).unlink(missing_ok=True)  # It has an earlier run's scores.
        return Published([next(iter(files))], conflicts, problem)

    def describe(self, grade: Grade) -> str:
        """A student's result in a few words."""
        if grade.earned is None or grade.cause:
            return grade.problem()
        penalty = grade.entry.penalty_percent
        late = f", after a late penalty of {number(penalty)} %" if penalty else ""
        return f"{number(grade.earned)} of {number(self.points)} points{late}"

    def summary(
        self, grades: list[Grade], unassigned: list[tuple[str, str]], out: str, published: Published | None
    ) -> list[str]:
        """The last lines of a run. `out` is this folder as the user named it. A shard has published nothing."""
        concerns = [f"{name}: belongs to no student: {cause}" for name, cause in unassigned]
        concerns += [f"{grade.entry.student.key}: {text}" for grade in grades for text in grade.concerns()]
        lines = (
            ["needs attention:", *(f"    {text}" for text in concerns[:CONCERNS_PRINTED_MAX])]
            if concerns
            else []
        )
        if len(concerns) > CONCERNS_PRINTED_MAX:
            lines.append(f"    and {len(concerns) - CONCERNS_PRINTED_MAX} more")
        if published and published.conflicts:
            lines.append("check before you import:")
            lines += [f"    {each.student.key}: {each.text}" for each in published.conflicts]
        copies = [
            f"    {each.entry.student.key}: {each.entry.copied}" for each in grades if each.entry.copied
        ]
        lines += ["copies of a reference solution:", *copies] if copies else []
        counts = Counter(grade.status for grade in grades).most_common()
        lines.append(f"{len(grades)} students" + "".join(f", {count} {status}" for status, count in counts))
        if published is None:
            return [
                *lines,
                f"when all shards are done, replace --shard with --merge and their folders, such as {out}",
            ]
        lines += [f"no gradebook was written: {published.problem}"] * bool(published.problem)
        files = " and ".join(os.path.join(out, name) for name in published.files)
        return [*lines, f"wrote {files}; the overview is {os.path.join(out, OVERVIEW)}"]

    def _write(self, name: str, data: str | bytes) -> None:
        path = os.path.join(self.folder, name)
        try:
            write_whole(path, data if isinstance(data, bytes) else data.encode("utf-8", "replace"))
        except OSError as error:
            raise UsageError(f"cannot write {path}: {error.strerror}") from error
