"""Writes a gradebook for a class without a roster: in the layout that Canvas or Blackboard imports, or a plain table.

The source for Canvas is its lib/gradebook_importer.rb. Both systems take every unknown column for a new assignment,
and an empty cell may clear a grade, so their files have only scores.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from ovid_grader.intake.students import BLACKBOARD, CANVAS, Student
from ovid_grader.report.reports import _cell

# Excel reads a file without this mark in the system's legacy encoding.
BYTE_ORDER_MARK = "\ufeff"
# Canvas needs these in this order, although only one of the ids needs a value.
CANVAS_IDS = ("ID", "SIS User ID", "SIS Login ID", "Section")
# What Moodle and Blackboard call the same ids.
OTHER_HEADERS = {"ID": "Identifier", "SIS User ID": "Student ID", "SIS Login ID": "Username"}


@dataclass(frozen=True)
class Row:
    """One student's result."""

    student: Student
    score: float | None  # None: not graded
    status: str
    raw_score: float | None = None  # before the late penalty
    penalty_percent: float = 0.0
    remark: str = ""


def text(rows: list[Row], system: str, column: str, maximum: float) -> str:
    """The whole file, to be written in UTF-8."""
    if system == CANVAS:
        lines = canvas_lines([(row.student, score_text(row.score)) for row in rows], column, maximum)
    else:
        table = [
            _cells(row, system, column, maximum)
            for row in rows
            if system != BLACKBOARD or row.score is not None
        ]
        header = _cells(Row(Student("", ""), None, ""), system, column, maximum)
        lines = [[name for name, _ in header], *([value for _, value in cells] for cells in table)]
    return BYTE_ORDER_MARK + csv_text(lines, system)


def canvas_lines(scores: list[tuple[Student, str]], column: str, maximum: float | None) -> list[list[str]]:
    """The table that Canvas imports, without the students whose score is empty."""
    lines = [["Student", *CANVAS_IDS, column]]
    if maximum is not None:
        lines.append(["Points Possible", *[""] * len(CANVAS_IDS), f"{maximum:.15g}"])
    for student, score in scores:
        if score:
            lines.append([_name(student), *(student.ids.get(name, "") for name in CANVAS_IDS), score])
    return lines


def csv_text(lines: list[list[str]], system: str) -> str:
    """A table with commas, which every system reads by default."""
    return "".join(",".join(_csv_cell(value, system) for value in line) + "\n" for line in lines)


def score_text(value: float | None) -> str:
    """At most two decimals, which is what the systems show."""
    # Adding 0 turns -0.0 into 0.0.
    return "" if value is None else f"{round(value, 2) + 0:.2f}".rstrip("0").rstrip(".")


def _cells(row: Row, system: str, column: str, maximum: float) -> list[tuple[str, str]]:
    def ids(*names: str) -> list[tuple[str, str]]:
        own = row.student.ids
        return [(name, own.get(name) or own.get(OTHER_HEADERS.get(name, ""), "")) for name in names]

    score = score_text(row.score)
    details = [
        ("Status", row.status),
        ("Score before penalty", score_text(row.raw_score)),
        ("Late penalty (%)", score_text(row.penalty_percent or None)),
        ("Remark", row.remark),
    ]
    if system == BLACKBOARD:
        return [("Last Name", row.student.name), ("First Name", ""), *ids("Username"), (column, score)]
    cells = [("Student", _name(row.student)), *ids(*CANVAS_IDS), (column, score)]
    return [*cells, ("Maximum", score_text(maximum)), *ids("Email address"), *details]


def _name(student: Student) -> str:
    """Canvas would take a row with these words for the row of maximum scores."""
    return student.name.replace("Points Possible", "Points possible")


def _csv_cell(value: str, system: str) -> str:
    """A negative score is no formula, so it gets no apostrophe. Blackboard's manual asks for quotes everywhere."""
    is_number = re.fullmatch(r"-?([0-9]+([.,][0-9]+)?)?", value)
    cell = value if is_number else _cell(value)
    needs_quotes = system == BLACKBOARD or "," in cell
    return f'"{cell}"' if needs_quotes and not cell.startswith('"') else cell
