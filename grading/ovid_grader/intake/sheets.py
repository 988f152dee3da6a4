"""A table in a teacher's file, which can be written back with some cells changed and all others as they were."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Protocol

from ovid_grader.intake import scripts, students
from ovid_grader.intake.archives import composed
from ovid_grader.lab.cases import UsageError

BYTES_MAX = 32 << 20
# Labels of a spreadsheet's last rows that are nobody's name.
TOTAL = re.compile(
    r"(class |grand |sub)?(totals?|average|mean|median|sum)|count|avg"
    r"|summe|gesamt(summe|ergebnis)?|ergebnis|durchschnitt|mittelwert|moyenne|somme|promedio|totale|totaal"
)


@dataclass(frozen=True)
class Row:
    """A row that is not empty."""

    line: int  # the line on which it begins, or its number in a workbook
    cells: list[str]
    problem: str = ""  # why its cells may have been misread
    formulas: frozenset[int] = frozenset()  # the indices of computed cells

    def cell(self, index: int) -> str:
        """A cell, which is empty if the row ends before it."""
        return self.cells[index] if index < len(self.cells) else ""


class Sheet(Protocol):
    """One table."""

    suffix: str  # of the file that `filled` returns
    name: str  # in a workbook
    separator: str  # in a text file
    rows: list[Row]

    def filled(self, column: int, cells: dict[int, str]) -> bytes:
        """The whole file, with new cells in one column. `cells` has their text by `Row.line`."""


def contents(path: str) -> bytes:
    """The bytes of a file, or UsageError."""
    try:
        data = scripts.head(path, BYTES_MAX + 1)
    except OSError as error:
        raise UsageError(f"{path}: cannot read it: {error.strerror}") from None
    if len(data) > BYTES_MAX:
        raise UsageError(f"{path}: a table may have at most {BYTES_MAX >> 20} MiB")
    return data


def is_total(label: str) -> bool:
    """Whether a text is the label of a row of totals or averages."""
    return bool(TOTAL.fullmatch(" ".join(students.words(label))))


def trimmed(cell: str) -> str:
    """Without the spaces around it, and without what protects it from a spreadsheet."""
    cell = composed(cell).strip().strip("\u200b\ufeff")
    return re.sub(r"""^'(?=[-=+@\d])|^="(.*)"$""", lambda match: match[1] or "", cell)
