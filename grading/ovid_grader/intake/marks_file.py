"""Reads the table of --marks: the points that a person has given to a student or a team, with comments.

The table has either a row for each mark, under the headers `item`, `points` and `comment`, or a column for each item,
which a column of comments may follow. An item's maximum is in its title, as in `Design (20)`, in the column `out of`,
or in the cell, as in `15/20`.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator
from dataclasses import dataclass

from ovid_grader.intake import roster_file, sheets, written_numbers
from ovid_grader.intake.named_groups import GROUP_COLUMNS, ID_COLUMNS
from ovid_grader.intake.roster_file import NAME_COLUMNS, Entry
from ovid_grader.intake.sheets import Row
from ovid_grader.intake.written_numbers import NUMBER
from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import printable

OWNER_COLUMNS = (*ID_COLUMNS, *NAME_COLUMNS, *GROUP_COLUMNS)
ITEM_COLUMNS = ("item", "criterion", "part", "category")
POINTS_COLUMNS = ("points", "score", "mark", "marks")
MAXIMUM_COLUMNS = ("out of", "maximum", "max", "max points")
COMMENT = re.compile(r"(.* )?(comments?|feedback)")
BONUS = re.compile(r"\b(bonus|extra)\b", re.IGNORECASE)
TITLE = re.compile(
    rf"(.+?) *(?:/ *|[(\[] *(?:/|max\.?|out of)? *)({NUMBER}) *(?:points|pts)? *[)\]]?", re.I | re.S
)
POINTS = re.compile(rf"([-+\u2212]?) *({NUMBER})(?: */ *({NUMBER}))?")


@dataclass(frozen=True)
class Mark:
    """The points for one item. They are in the gradebook's unit."""

    item: str
    points: float | None  # None if the cell is empty
    maximum: float | None  # None for a bonus or a deduction
    comment: str = ""
    is_bonus: bool = False  # whether the cell or the item says so


@dataclass(frozen=True)
class Given:
    """A mark, and whom the table gives it to."""

    place: str
    student: str  # an id or a name; empty if the row names only a team
    team: str
    mark: Mark


def read(path: str) -> list[Given]:
    """All marks, or UsageError."""
    for sheet in roster_file.sheets_in(path):
        for position, header in enumerate(sheet.rows[: roster_file.HEADER_LINES_MAX]):
            names = [roster_file.normal(cell) for cell in header.cells]
            if len(names) > 1 and set(OWNER_COLUMNS) & set(names):
                rows = [row for row in sheet.rows[position + 1 :] if row.cells != header.cells]
                roster_file.check_rows(path, sheet, rows, len(names))
                if marks := [each for row in rows for each in _of_row(path, row, header.cells, names)]:
                    return marks
                raise UsageError(f"{path}: the table has no marks; --unset marks grades without it")
    raise UsageError(
        f"{path}: no known header row. Use the columns username (or name, email or team), item, points and comment"
    )


def _of_row(path: str, row: Row, titles: list[str], names: list[str]) -> Iterator[Given]:
    entry, place = Entry.of(row, names), f"{path}:{row.line}"
    student, team = entry.get(*ID_COLUMNS) or entry.name(), entry.get(*GROUP_COLUMNS)
    if sheets.is_total(next(filter(None, row.cells))):
        return
    if not student and not team:
        raise UsageError(f"{place}: the row names no student and no team")
    if set(ITEM_COLUMNS) & set(names):
        comment = entry.get(*filter(COMMENT.fullmatch, names))
        cells = [(entry.get(*ITEM_COLUMNS), entry.get(*POINTS_COLUMNS), comment)]
        if not cells[0][0] or not set(POINTS_COLUMNS) & set(names):
            raise UsageError(f"{place}: a mark needs an item, and a column with the header points")
    else:
        cells = _by_column(place, row, titles, names)
    for title, points, comment in cells:
        try:
            yield Given(place, student, team, _mark(title, points, entry.get(*MAXIMUM_COLUMNS), comment))
        except ValueError as error:
            raise UsageError(f"{place}: {title}: {error}") from None


def _by_column(place: str, row: Row, titles: list[str], names: list[str]) -> list[tuple[str, str, str]]:
    """The title, the points and the comment of each item."""
    cells: list[tuple[str, str, str]] = []
    for index, (title, name) in enumerate(zip(titles, names)):
        # A teacher's own sum must not count as a further item.
        is_sum = sheets.is_total(TITLE.sub(r"\1", name))
        if name in (*OWNER_COLUMNS, *MAXIMUM_COLUMNS) or is_sum or not (name or row.cell(index)):
            continue
        if not name:
            raise UsageError(f"{place}: column {index + 1} has no header")
        if not COMMENT.fullmatch(name):
            cells.append((title, row.cell(index), ""))
        elif cells:
            item, points, comment = cells.pop()
            cells.append((item, points, f"{comment}\n{row.cell(index)}".strip()))
        else:
            cells.append((title, "", row.cell(index)))
    return cells


def _mark(title: str, cell: str, maximum: str, comment: str) -> Mark:
    title, cell = (unicodedata.normalize("NFKC", text) for text in (title, cell))
    titled, found = TITLE.fullmatch(title), POINTS.fullmatch(cell)
    if cell and found is None:
        raise ValueError(f"expected points such as 15, 15/20 or -2, but found {cell!r}")
    if maximum and not re.fullmatch(NUMBER, maximum):
        raise ValueError(f"{maximum!r} is not a maximum")
    texts = [titled[2] if titled else "", found[3] if found else "", maximum]
    maxima = {written_numbers.parse(text) for text in texts if text}
    if len(maxima) > 1:
        raise ValueError("the row gives it different maxima")
    points = None
    if found:
        points = written_numbers.parse(found[2]) * (1 if found[1] in "+" else -1)
    item = printable(" ".join((titled[1] if titled else title).split()))
    is_bonus = cell.startswith("+") or bool(BONUS.search(item))
    return Mark(item, points, min(maxima, default=None), comment.replace("\r\n", "\n"), is_bonus)
