"""Moodle's grading worksheet in any language: which column is which, and its dates.

Moodle translates every header, but the order of the columns is fixed (mod/assign/gradingtable.php): the identifier,
the name, further ids, the status, optional columns, the grade, its maximum, and later the time of the submission.
"""

from __future__ import annotations

import re
from datetime import datetime
from itertools import takewhile

from ovid_grader.intake.sheets import Row, is_total
from ovid_grader.intake.written_times import CLOCK, time_in

IDENTIFIER = re.compile(r"(\D+?) ?(\d+)")
SUBMITTED_AT, GRADED_AT = "last modified (submission)", "last modified (grade)"
GROUP_HEADERS = {"group", "gruppe", "groupe", "grupo", "gruppo", "groep", "grupa", "grupp", "группа"}
UNNAMED = "column "
YEAR = re.compile(r"(?<!\d)\d{4}(?!\d)")


def english_headers(header: list[str], rows: list[Row]) -> list[str] | None:
    """The header with English names for the columns that ovid reads, or None if the table is no worksheet."""
    rows = [row for row in rows if row.cell(0) and row.cells != header and not is_total(row.cell(0))]
    labels = {match and match[1].casefold() for row in rows for match in [IDENTIFIER.fullmatch(row.cell(0))]}
    if len(labels) != 1 or None in labels or not header[0] or IDENTIFIER.fullmatch(header[0]):
        return None
    columns = [{row.cell(index) for row in rows} for index in range(len(header))]
    numeric = [all(re.fullmatch(r"(\d+([.,]\d+)?)?", cell) for cell in cells) for cells in columns]
    dated = [
        cells != {""} and all(cell in ("", "-") or has_date(cell) for cell in cells) for cells in columns
    ]
    maxima = [
        index
        for index in range(3, len(header))
        if numeric[index - 1] and numeric[index] and len(columns[index]) == 1 and "" not in columns[index]
        if any(dated[index + 2 : index + 4])
    ]
    if len(maxima) != 1:
        return None
    grade = maxima[0] - 1
    names = ["identifier", *(f"{UNNAMED}{index}" for index in range(1, len(header)))]
    for index in range(1, grade):
        if header[index].casefold() in GROUP_HEADERS:
            names[index] = "group"
        elif all("@" in cell for cell in columns[index]):
            names[index] = "email address"
        elif index == 1 and grade > 2 and header[2].casefold() not in GROUP_HEADERS:
            names[index] = "full name"  # Anonymous marking has the status here.
    names[grade : grade + 2] = ["grade", "maximum grade"]
    # The last of the dates is that of the grade.
    dates = [index for index in range(grade, len(header)) if dated[index]]
    names[dates[0]] = SUBMITTED_AT
    names[dates[-1]] = GRADED_AT
    return names


def has_date(text: str) -> bool:
    """Whether a text has a year and a time of day."""
    return bool(YEAR.search(text) and CLOCK.search(text))


def extension(cells: dict[str, str]) -> tuple[datetime | None, str]:
    """The last second of a row's extension or overridden due date, and a warning if a date cannot be used."""
    # Of a translated worksheet, only the place of these columns is known.
    unnamed = [name for name in takewhile(lambda name: name != "grade", cells) if name.startswith(UNNAMED)]
    texts = {name: cells[name] for name in ("status", "due date", *unnamed) if has_date(cells.get(name, ""))}
    # The status ends in a sentence like "Extension granted until: Friday, 5 March 2027, 5:00 PM". An override
    # has three columns, for the opening, the due date and the cut-off, which only their headers tell apart.
    dates = {name: re.split(r":\s|\uff1a", text, maxsplit=1) for name, text in texts.items()}
    times = {name: time_in(parts[-1]) for name, parts in dates.items() if parts[1:] or name == "due date"}
    unused = [text for name, text in texts.items() if not times.get(name)]
    warning = (
        f"ovid cannot interpret {unused[0]!r}; if it is an extension, pass --extension" if unused else ""
    )
    return max((time.replace(second=59) for time in times.values() if time), default=None), warning
