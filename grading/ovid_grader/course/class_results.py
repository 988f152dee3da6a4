"""The results folder of a class: the gradebook, the teacher's overview and one feedback page for each student."""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from dataclasses import dataclass

from ovid_grader.course import (
    class_overview,
    class_records,
    feedback_page,
    feedback_zip,
    filled_roster,
    gradebook,
)
from ovid_grader.course.class_grades import Grade, changed_conditions, changed_scores, changed_tests
from ovid_grader.course.feedback_page import FOLDER as FEEDBACK
from ovid_grader.course.filled_roster import Target
from ovid_grader.intake.class_export import Export
from ovid_grader.intake.students import PLAIN
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.report.report_files import write_whole
from ovid_grader.report.reports import number

GRADEBOOK, WORKBOOK, DETAILS, OVERVIEW = "gradebook.csv", "gradebook.xlsx", "details.csv", "index.html"
CONCERNS_PRINTED_MAX = 20


@dataclass(frozen=True)
class Published:
    """What `write_class` wrote."""

    files: list[str]  # for the learning management system; the gradebook is first
    conflicts: list[filled_roster.Conflict]


@dataclass(frozen=True)
class Results:
    """One results folder."""

    folder: str
    lab: str
    cases: list[Case]

    @property
    def points(self) -> float:
        """The highest possible score."""
        return sum(case.points for case in self.cases)

    def check_apart_from(self, export: str, roster: str | None) -> None:
        """Raises UsageError if writing the results would change the export or the roster, or replace other files."""
        own, other = os.path.realpath(self.folder), os.path.realpath(export)
        if os.path.commonpath([own, other]) == other:
            raise UsageError(f"--out {self.folder} is inside the export; choose a folder outside it")
        names = (GRADEBOOK, WORKBOOK, DETAILS, OVERVIEW, FEEDBACK, feedback_zip.FILE)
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

    def write_feedback(self, grade: Grade) -> None:
        """Writes a student's page."""
        page = feedback_page.render(grade, self.lab, self.cases)
        self._write(feedback_page.path(grade), page)

    def write_class(
        self, grades: list[Grade], export: Export, target: Target | None, now: float
    ) -> Published:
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
        if target is None:
            published = Published([GRADEBOOK], [])
            self._write(GRADEBOOK, gradebook.text(rows, rows[0].student.gradebook, self.lab, self.points))
        else:
            data, conflicts = target.fill(rows)
            is_text = GRADEBOOK.endswith(target.roster.sheet.suffix)
            published = Published([GRADEBOOK if is_text else WORKBOOK], conflicts)
            self._write(published.files[0], data)
            self._write(DETAILS, gradebook.text(rows, PLAIN, self.lab, self.points))
            if not is_text:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(os.path.join(self.folder, GRADEBOOK))  # It has an earlier run's scores.
        if feedback_zip.write(self.folder, grades, export.system):
            published.files.append(feedback_zip.FILE)
        page = class_overview.render(
            grades, self.lab, self.cases, export, target, published.files, published.conflicts, now
        )
        self._write(OVERVIEW, page)
        current = {feedback_page.path(grade) for grade in grades}
        for name in os.listdir(os.path.join(self.folder, FEEDBACK)):
            if name.endswith(".html") and f"{FEEDBACK}/{name}" not in current:
                os.unlink(os.path.join(self.folder, FEEDBACK, name))
        return published

    def describe(self, grade: Grade) -> str:
        """A student's result in a few words."""
        if grade.score is None or grade.cause:
            return grade.concerns()[0]
        penalty = grade.entry.penalty_percent
        late = f", after a late penalty of {number(penalty)} %" if penalty else ""
        return f"{number(grade.score)} of {number(self.points)} points{late}"

    def changes(self, grades: list[Grade], new: set[str]) -> list[str]:
        """Lists the latest change of the students with these keys, and the verdicts that this run did not give."""
        lines = []
        for grade in (grade for grade in grades if grade.entry.student.key in new):
            change = grade.changes[-1]
            lines.append(f"    {grade.entry.student.key}: {changed_scores(change)} points")
            lines += [f"        {line}" for line in changed_tests(change)]
            lines.append(f"        what differed: {changed_conditions(change)}")
        origins = Counter(grade.origin for grade in grades if grade.origin)
        kept = [
            f"{count} of {len(grades)} students keep their verdicts from {text}"
            for text, count in origins.items()
        ]
        return ["changed scores:"] * bool(lines) + lines + kept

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
            lines.append("scores that the roster already had:")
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
        files = " and ".join(os.path.join(out, name) for name in published.files)
        return [*lines, f"wrote {files}; the overview is {os.path.join(out, OVERVIEW)}"]

    def _write(self, name: str, data: str | bytes) -> None:
        path = os.path.join(self.folder, name)
        try:
            write_whole(path, data if isinstance(data, bytes) else data.encode("utf-8", "replace"))
        except OSError as error:
            raise UsageError(f"cannot write {path}: {error.strerror}") from error
