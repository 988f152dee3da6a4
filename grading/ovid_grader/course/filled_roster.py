"""Writes the gradebook of a class that has a roster.

An import sets every cell that it is given, and the roster may be weeks old. So a system's gradebook has only the
students who have a score, their ids and the graded column. A teacher's own table, which no system imports, comes
back whole, with only the cells of the scores changed.

The sources are Canvas's lib/gradebook_importer.rb, Moodle's mod/assign/feedback/offline, and the manuals of
Blackboard and Brightspace.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

from ovid_grader.course import gradebook
from ovid_grader.course.gradebook import Row, score_text
from ovid_grader.intake import brightspace, csv_sheet, moodle_worksheet, roster_file
from ovid_grader.intake.roster_file import Column, Roster
from ovid_grader.intake.students import BLACKBOARD, BRIGHTSPACE, CANVAS, MOODLE, PLAIN, Student
from ovid_grader.lab.cases import UsageError
from ovid_grader.report.reports import FORMULA_STARTS
from ovid_master.system.text import printable

NEW = "new"
EXCUSED = {"ex", "excused", "exempt"}
NO_SCORE = {"", "-", "needs grading", "in progress"}
# The columns that stay before the score. Brightspace's manual rules out names.
ID_COLUMNS = {
    BLACKBOARD: roster_file.BLACKBOARD_FIRST_COLUMNS,
    BRIGHTSPACE: brightspace.ID_COLUMNS,
    MOODLE: ("identifier", "full name"),
}
# The column that must follow the score, with its header and its cells in case the roster lacks it.
LAST_COLUMNS = {
    BRIGHTSPACE: (brightspace.LAST_COLUMN, "End-of-Line Indicator", brightspace.ID_MARK),
    MOODLE: (moodle_worksheet.GRADED_AT, "Last modified (grade)", ""),
}


@dataclass(frozen=True)
class Conflict:
    """What to check before the import: a cell held something else, or the system cannot hold the score."""

    student: Student
    text: str


@dataclass(frozen=True)
class Target:
    """The column of a roster that gets the scores."""

    roster: Roster
    column: Column
    points: float  # the lab's total
    is_new: bool = False
    reserved: float = 0.0  # the part of the maximum that is for marks, which `points` includes

    @property
    def suffix(self) -> str:
        """The ending of the file that `fill` returns. The systems import no workbooks."""
        return self.roster.sheet.suffix if self.roster.system == PLAIN else csv_sheet.CsvSheet.suffix

    def describe(self) -> str:
        """Where the scores go, and how they are scaled."""
        place = f'the scores go into the {"new " * self.is_new}column "{printable(self.column.header)}"'
        if self.column.maximum and self.reserved:
            tests = score_text(self.column.maximum - self.reserved)
            return f"{place}, with {tests} points for the tests and {score_text(self.reserved)} for the marks"
        if self.column.maximum:
            return (
                f"{place}, scaled from {score_text(self.points)} to {score_text(self.column.maximum)} points"
            )
        return (
            f"{place}, which has no maximum, so they are out of the lab's {score_text(self.points)} points"
            + ("" if self.is_new else "; --maximum scales them")
        )

    def fill(self, rows: list[Row]) -> tuple[bytes, list[Conflict]]:
        """The gradebook, and what the teacher should know about its scores."""
        old = {row.line: row.cell(self.column.index) for row in self.roster.sheet.rows}
        decimal_mark = self._decimal_mark()
        scores, unchanged, conflicts = {}, set(), []
        for row in rows:
            if row.score is None or not row.student.roster_lines:
                continue
            score = self.scaled(row.score)
            text = score_text(score).replace(".", decimal_mark)
            remarks = [self._out_of_range(row.score)]
            for line in row.student.roster_lines:
                before = old[line].casefold()
                if before in EXCUSED:
                    remarks = [f"{old[line]} is kept, although the score is {text}"]
                    continue
                scores[line] = text
                if _value(before) == score:
                    unchanged.add(line)
                elif before not in NO_SCORE:
                    remarks.append(f"{printable(old[line])} is replaced by {text}")
            conflicts += [Conflict(row.student, remark) for remark in remarks if remark]
        if self.roster.system == PLAIN:
            return self._own_table({line: scores[line] for line in scores.keys() - unchanged}), conflicts
        text = gradebook.csv_text(self._import_lines(rows, scores), self.roster.system)
        return (gradebook.BYTE_ORDER_MARK * (not text.isascii()) + text).encode(), conflicts

    def scaled(self, score: float) -> float:
        """The value that the gradebook gets for a score in the lab's points."""
        value, limit = self._proportional(score), self._own_maximum()
        if self.roster.system != MOODLE:
            return value
        # Moodle would skip the student.
        return max(0.0, min(value, _rounded_down(limit)) if limit else value)

    def _proportional(self, score: float) -> float:
        maximum = self.column.maximum
        if not maximum or not self.points:
            return round(score, 2)
        value = round(score * maximum / self.points, 2)
        # Only extra credit lifts a score above the maximum, never rounding.
        return value if score > self.points else min(value, _rounded_down(maximum))

    def _own_maximum(self) -> float | None:
        """The column's maximum in the system, which --maximum does not change."""
        return next((each.maximum for each in self.roster.columns if each.index == self.column.index), None)

    def _out_of_range(self, score: float) -> str:
        """What the system makes of a score below 0 or above its maximum, or nothing if it takes the score."""
        value, held, limit = self._proportional(score), self.scaled(score), self._own_maximum()
        if value != held:
            return (
                f"Moodle takes no score {'below 0' if value < 0 else 'above the maximum'}, so {score_text(value)} "
                f"became {score_text(held)}; enter the other {score_text(value - held)} in a separate grade item"
            )
        if self.roster.system == BRIGHTSPACE and limit and value > limit:
            return f'Brightspace cuts {score_text(value)} to {score_text(limit)} unless the item has "Can Exceed"'
        return ""

    def _import_lines(self, rows: list[Row], scores: dict[int, str]) -> list[list[str]]:
        """The header and one line for each student, in the roster's order. `scores` are by the roster's line."""
        roster, names = self.roster, self.roster.names
        owners = {line: row.student for row in rows for line in row.student.roster_lines}
        lines = sorted({owners[line].key: line for line in scores}.values())
        if roster.system == CANVAS:
            maximum = self.column.maximum or self.points if self.is_new else self._own_maximum()
            return gradebook.canvas_lines(
                [(owners[line], scores[line]) for line in lines], self.column.header, maximum
            )
        ids = [names.index(name) for name in ID_COLUMNS[roster.system] if name in names]
        cells = {**scores, roster.header.line: self.column.header}
        table = []
        for row in [roster.header, *(row for row in roster.sheet.rows if row.line in lines)]:
            table.append([*map(row.cell, ids), cells[row.line]])
            if roster.system in LAST_COLUMNS:
                name, header, empty = LAST_COLUMNS[roster.system]
                added = header if row is roster.header else empty
                table[-1].append(row.cell(names.index(name)) or added if name in names else added)
        return table

    def _own_table(self, scores: dict[int, str]) -> bytes:
        roster, header, cells = self.roster, self.column.header, {}
        if self.is_new:
            cells = {row.line: "" for row in roster.sheet.rows if row.line > roster.header.line}
            cells[roster.header.line] = "'" * header.startswith(FORMULA_STARTS) + header
        return roster.sheet.filled(self.column.index, {**cells, **scores})

    def _decimal_mark(self) -> str:
        """A comma if the roster's scores have one, unless it may be a spreadsheet's, which the system would misread."""
        # Canvas and Moodle read a point in every language. The other systems export no semicolons.
        system = self.roster.system
        if system in (CANVAS, MOODLE) or (system != PLAIN and self.roster.sheet.separator == ";"):
            return "."
        columns = [self.column, *self.roster.columns]
        texts = [each.maximum_text for each in columns]
        texts += [row.cell(each.index) for each in columns for row in self.roster.sheet.rows]
        marks = (re.fullmatch(r"-?[\d., ]+([.,])(\d\d?|\d{4,})", text) for text in texts)
        return next((match[1] for match in marks if match), ".")


def choose(
    roster: Roster, wanted: str | None, lab: str, points: float, maximum: float | None = None
) -> Target:
    """The column that --column names, or else the one that certainly is the lab's. Otherwise raises UsageError.

    `maximum` replaces the column's own.
    """
    if roster.system == BRIGHTSPACE and not set(brightspace.ID_COLUMNS) & set(roster.names):
        raise UsageError(
            f"{roster.path}: Brightspace imports no grades without OrgDefinedId or Username; export them again"
        )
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


def _value(cell: str) -> float | None:
    value = roster_file.number(cell.removeprefix("-"), has_thousands=False)
    return -value if value and cell.startswith("-") else value


def _rounded_down(maximum: float) -> float:
    """The highest score with two decimals."""
    rounded = round(maximum, 2)
    return rounded if rounded <= maximum else round(rounded - 0.01, 2)
