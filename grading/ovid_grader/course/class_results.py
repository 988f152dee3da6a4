"""The results folder of a class: the gradebook, the teacher's overview and one feedback page for each student."""

from __future__ import annotations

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
    teacher_edits,
)
from ovid_grader.course.class_grades import Grade
from ovid_grader.course.class_history import Command
from ovid_grader.course.class_ledger import FILE as LEDGER
from ovid_grader.course.class_ledger import Change, Ledger
from ovid_grader.course.feedback_page import FOLDER as FEEDBACK
from ovid_grader.course.filled_roster import Target
from ovid_grader.course.manual_marks import Scale
from ovid_grader.course.transaction import Transaction, make_folder
from ovid_grader.intake.class_export import Export
from ovid_grader.intake.students import PLAIN, Student
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.report.reports import number

GRADEBOOK, WORKBOOK, DETAILS, OVERVIEW = "gradebook.csv", "gradebook.xlsx", "details.csv", "index.html"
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
    scale: Scale = field(default_factory=Scale)
    files: Transaction = field(default_factory=Transaction)

    @property
    def points(self) -> float:
        """The points of all tests."""
        return sum(case.points for case in self.cases)

    @property
    def whole(self) -> float:
        """The highest score, with the marks."""
        return self.scale.whole(self.points)

    @property
    def maximum(self) -> float:
        """The gradebook's value for all points."""
        return (self.target and self.points and self.target.column.maximum) or self.whole

    def scaled(self, score: float | None) -> float | None:
        """The gradebook's value for a score."""
        if score is None:
            return None
        return self.target.scaled(score) if self.target else round(score, 2)

    def unscaled(self, value: float | None) -> float | None:
        """The score that gives a value in the gradebook."""
        return value * self.whole / self.maximum if value is not None and self.maximum else value

    def check_apart_from(self, export: str, roster: str | None) -> None:
        """Raises UsageError if writing the results would change the export or the roster, or replace other files."""
        own, other = os.path.realpath(self.folder), os.path.realpath(export)
        if os.path.commonpath([own, other]) == other:
            raise UsageError(f"--out {self.folder} is inside the export; choose a folder outside it")
        names = (GRADEBOOK, WORKBOOK, DETAILS, OVERVIEW, FEEDBACK, LEDGER, feedback_zip.FILE)
        if roster and os.path.realpath(roster) in (os.path.realpath(f"{own}/{name}") for name in names):
            raise UsageError(f"--roster {roster} would be overwritten by the results; pass a copy of it")
        if not os.path.isdir(os.path.join(own, class_records.FOLDER)):
            for name in names:
                if os.path.lexists(os.path.join(own, name)):
                    raise UsageError(
                        f"--out {self.folder} has a {name} that ovid did not write; choose another folder"
                    )

    def check_edits(self, ledger: Ledger, students: list[Student]) -> None:
        """Raises UsageError if publishing would overwrite something that the teacher has typed."""
        column = self.target.column.header if self.target else self.lab
        for name in (GRADEBOOK, WORKBOOK, DETAILS):
            teacher_edits.check_table(
                Path(self.folder, name), None if name == DETAILS else column, ledger, students
            )
        teacher_edits.check_pages([Path(self.folder, OVERVIEW), *Path(self.folder, FEEDBACK).glob("*.html")])

    def create(self) -> None:
        """Creates the folders that show that this one has a class."""
        try:
            for name in (class_records.FOLDER, FEEDBACK):
                make_folder(os.path.join(self.folder, name))
        except OSError as error:
            raise UsageError(f"--out {self.folder}: {error.strerror}") from error

    def has_feedback(self, grade: Grade) -> bool:
        """Whether the student has a page."""
        return os.path.exists(os.path.join(self.folder, feedback_page.path(grade)))

    def write_feedback(self, grade: Grade, history: list[Change]) -> None:
        """Writes a student's page."""
        page = feedback_page.render(grade, self.lab, self.cases, self.scaled, self.maximum, history)
        self._write_page(feedback_page.path(grade), page)

    def write_class(
        self, grades: list[Grade], export: Export, changes: list[Change], commands: list[Command]
    ) -> Published:
        """Writes the gradebook and the overview, and removes the pages of students who have left the export."""
        rows = [
            gradebook.Row(
                grade.entry.student,
                grade.score,
                grade.status,
                grade.before_penalty,
                grade.entry.penalty_percent,
                "; ".join(grade.concerns()),
            )
            for grade in grades
        ]
        published = self._write_gradebook(rows, export.why_no_gradebook)
        if feedback_zip.write(self.folder, grades, export.system, self.files):
            published.files.append(feedback_zip.FILE)
        book = class_overview.Gradebook(
            published.files, published.conflicts, self.target, self.scaled, self.maximum
        )
        self._write_page(
            OVERVIEW, class_overview.render(grades, self.lab, self.cases, export, book, changes, commands)
        )
        current = {feedback_page.path(grade) for grade in grades}
        for name in self.files.names(os.path.join(self.folder, FEEDBACK)):
            if name.endswith(".html") and f"{FEEDBACK}/{name}" not in current:
                self.files.remove(os.path.join(self.folder, FEEDBACK, name))
        return published

    def _write_gradebook(self, rows: list[gradebook.Row], problem: str) -> Published:
        files: dict[str, bytes] = {}
        conflicts: list[filled_roster.Conflict] = []
        if self.target:
            data, conflicts = self.target.fill(rows)
            files[GRADEBOOK if self.target.suffix == ".csv" else WORKBOOK] = data
        elif not problem:
            files[GRADEBOOK] = _encoded(gradebook.text(rows, rows[0].student.gradebook, self.lab, self.whole))
        if self.target or problem:
            files[DETAILS] = _encoded(gradebook.text(rows, PLAIN, self.lab, self.whole))
        teacher_edits.write_tables(self.folder, files, self.files)
        for name in {GRADEBOOK, WORKBOOK, DETAILS} - files.keys():
            self.files.remove(os.path.join(self.folder, name))  # It has an earlier run's scores.
        return Published([next(iter(files))], conflicts, problem)

    def describe(self, grade: Grade) -> str:
        """A student's result in a few words."""
        score = self.scaled(grade.earned)
        if score is None or grade.cause:
            return grade.problem()
        penalty = grade.entry.penalty_percent
        late = f", after a late penalty of {number(penalty)} %" if penalty else ""
        return f"{number(score)} of {number(self.maximum)} points{late}"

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

    def _write_page(self, name: str, page: str) -> None:
        self.files.write(os.path.join(self.folder, name), teacher_edits.sealed(_encoded(page)))


def _encoded(text: str) -> bytes:
    return text.encode("utf-8", "replace")
