"""Fills the scores into a copy of the teacher's roster.

Invariant: only the cells of one column change, and only in the rows of students who have a new score.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

from ovid_grader.course.gradebook import Row, score_text
from ovid_grader.intake import roster_file
from ovid_grader.intake.roster_file import Column, Roster
from ovid_grader.intake.students import BRIGHTSPACE, MOODLE, PLAIN, Student
from ovid_grader.lab.cases import UsageError
from ovid_grader.report.reports import FORMULA_STARTS
from ovid_master.system.text import printable

NEW = "new"
EXCUSED = {"ex", "excused", "exempt"}
NO_SCORE = {"", "-", "needs grading", "in progress"}


@dataclass(frozen=True)
class Conflict:
    """A student whose cell held something other than the new score."""

    student: Student
    text: str


@dataclass(frozen=True)
class Target:
    """The column of a roster that gets the scores."""

    roster: Roster
    column: Column
    points: float  # the lab's total
    is_new: bool = False

    def describe(self) -> str:
        """Where the scores go, and how they are scaled."""
        place = f'the scores go into the {"new " * self.is_new}column "{printable(self.column.header)}"'
        if self.column.maximum:
            return (
                f"{place}, scaled from {score_text(self.points)} to {score_text(self.column.maximum)} points"
            )
        return (
            f"{place}, which has no maximum, so they are out of the lab's {score_text(self.points)} points"
            + ("" if self.is_new else "; --maximum scales them")
        )

    def fill(self, rows: list[Row]) -> tuple[bytes, list[Conflict]]:
        """The file with the scores, and the students who already had another one."""
        roster, index = self.roster, self.column.index
        old = {row.line: row.cell(index) for row in roster.sheet.rows if row.line > roster.header.line}
        cells, conflicts = self._new_column(list(old)) if self.is_new else {}, []
        decimal_mark = self._decimal_mark()
        for row in rows:
            if row.score is None:
                continue
            score = self.scaled(row.score)
            text = score_text(score).replace(".", decimal_mark)
            for line in row.student.roster_lines:
                before = old[line].casefold()
                if before in EXCUSED:
                    conflicts.append(
                        Conflict(row.student, f"{old[line]} is kept, although the score is {text}")
                    )
                elif roster_file.number(before, has_thousands=False) != score:
                    cells[line] = text
                    if before not in NO_SCORE:
                        conflicts.append(
                            Conflict(row.student, f"{printable(old[line])} is replaced by {text}")
                        )
        return roster.sheet.filled(index, cells), conflicts

    def scaled(self, score: float) -> float:
        """The value that the gradebook gets for a score in the lab's points."""
        maximum = self.column.maximum
        if not maximum or not self.points:
            return round(score, 2)
        scaled = round(score * maximum / self.points, 2)
        # Moodle skips a score that rounding has lifted above the maximum.
        return scaled if scaled <= maximum else round(scaled - 0.01, 2)

    def _new_column(self, lines: list[int]) -> dict[int, str]:
        """Every row gets a cell, because Canvas recognizes the separator by rows of equal length."""
        header = self.column.header
        cells = {self.roster.header.line: "'" * header.startswith(FORMULA_STARTS) + header}
        maximum = score_text(self.column.maximum or self.points).replace(".", self._decimal_mark())
        for line in lines:
            is_maximum = line == self.roster.points_line
            cells[line] = maximum if is_maximum else ""
        return cells

    def _decimal_mark(self) -> str:
        """A comma if the roster's scores have one. The systems read a point in every language."""
        columns = [self.column, *self.roster.columns]
        texts = [each.maximum_text for each in columns]
        texts += [row.cell(each.index) for each in columns for row in self.roster.sheet.rows]
        marks = (re.fullmatch(r"[\d., ]+([.,])(\d\d?|\d{4,})", text) for text in texts)
        return next((match[1] for match in marks if match), ".")


def choose(
    roster: Roster, wanted: str | None, lab: str, points: float, maximum: float | None = None
) -> Target:
    """The column that --column names, or else the one that certainly is the lab's. Otherwise raises UsageError.

    `maximum` replaces the column's own.
    """
    columns = roster.columns
    found = columns if wanted is None and roster.system == MOODLE else roster.columns_named(wanted or lab)
    if len(found) == 1:
        lines = {line for entry in roster.entries for line in entry.lines}
        for row in roster.sheet.rows:
            if found[0].index in row.formulas and row.line in lines:
                raise UsageError(
                    f'{roster.path}:{row.line}: the column "{found[0].header}" has a formula; '
                    "clear it, or name another column with --column"
                )
        return Target(roster, replace(found[0], maximum=maximum or found[0].maximum), points)
    # A row of Brightspace must end with its end-of-line indicator.
    can_add = roster.system not in (MOODLE, BRIGHTSPACE)
    if (
        can_add
        and not found
        and (wanted == NEW or (wanted is None and (roster.system == PLAIN or not columns)))
    ):
        width = max(len(row.cells) for row in roster.sheet.rows if row.line >= roster.header.line)
        return Target(roster, Column(width, lab, maximum), points, is_new=True)
    count = f"{len(found)} columns are" if found else "no column is"
    raise UsageError(
        f'{roster.path}: {count} named "{wanted or lab}". Pass --column with one of these titles'
        + (f", or --column {NEW} to add a column:" if can_add and not found else ":")
        + "".join(f"\n    {printable(each.header)}" for each in found or columns)
    )
