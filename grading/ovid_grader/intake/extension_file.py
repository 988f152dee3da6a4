"""Reads the table of --extension-file: one student and one time in each row, in any order of columns."""

from __future__ import annotations

import re
from collections.abc import Callable

from ovid_grader.intake import roster_file, sheets, written_times
from ovid_grader.intake.roster_file import EMAIL_COLUMNS, LOGIN_COLUMNS, NUMBER_COLUMNS, Entry
from ovid_grader.intake.sheets import Row, Sheet
from ovid_grader.intake.written_times import CLOCK
from ovid_grader.lab.cases import UsageError

STUDENT_COLUMNS = (*LOGIN_COLUMNS, *EMAIL_COLUMNS, *NUMBER_COLUMNS, "student", "full name", "name", "id")
# Of several columns with dates, only one with such a header certainly is the extension.
TIME_COLUMN = re.compile(r"(extended |extension )?(until|to)|extension|(new|extended) (deadline|due date)")
ZONE = re.compile(r"(?:Z|UTC|GMT)?(?:([+-]\d\d):?(\d\d)?)?")
# A spreadsheet counts days from 1900. These are the years 2009 to 2063.
SERIAL_NUMBER = re.compile(r"[45]\d{4}([.,]\d+)?")
NO_ROWS = "expected rows with a student and a time, such as: Ada Example,2027-03-04"


def read(path: str, is_student: Callable[[str], bool]) -> list[tuple[str, str, str]]:
    """The place, the student and the time, in the form of --extension, for each row, or UsageError."""
    sheet = _sheet(path)
    start = next(
        (index for index, row in enumerate(sheet.rows) if _is_data(row, is_student)), len(sheet.rows)
    )
    header = sheet.rows[start - 1].cells if start else []
    rows = [row for row in sheet.rows[start:] if row.cells != header and not _is_total(row, is_student)]
    if not rows:
        raise UsageError(f"{path}: {NO_ROWS}")
    headers = [roster_file.normal(cell) for cell in header]
    column = _time_column(path, rows, headers)
    names = _students(rows, headers, column, is_student)
    found = []
    for row, name in zip(rows, names):
        place, text = f"{path}:{row.line}:", row.cell(column)
        if row.problem:
            raise UsageError(f"{place} not valid CSV: {row.problem}")
        if not name:
            raise UsageError(f"{place} the row names no student")
        # The time of day may have a column of its own.
        if text and not CLOCK.search(text) and CLOCK.match(row.cell(column + 1)):
            text += f" {row.cell(column + 1)}"
        found.append((place, name, _time(text, place)))
    return found


def _sheet(path: str) -> Sheet:
    """The sheet of a workbook that has dates, or the reading of a text in which most cells are dates."""
    tables = roster_file.sheets_in(path)
    if isinstance(tables, list) and len(dated := [each for each in tables if _count_dates(each.rows)]) > 1:
        names = " and ".join(repr(each.name) for each in dated)
        raise UsageError(f"{path}: the sheets {names} have dates; save the one with the extensions as CSV")
    sheet = max(tables, key=lambda each: (_count_dates(each.rows), _count_pairs(each)), default=None)
    if sheet is None:
        raise UsageError(f"{path}: {NO_ROWS}")
    return sheet


def _count_dates(rows: list[Row]) -> int:
    """The number of rows that have a date besides other cells."""
    return sum(len(row.cells) > 1 and any(map(_is_date, row.cells)) for row in rows)


def _count_pairs(sheet: Sheet) -> int:
    return sum(len(row.cells) > 1 for row in sheet.rows)


def _is_date(text: str) -> bool:
    clock = CLOCK.search(text)
    day = text[: clock.start()] if clock else text
    return "@" not in text and bool(written_times.days_in(day))


def _is_data(row: Row, is_student: Callable[[str], bool]) -> bool:
    """Whether a row is neither a title nor a header."""
    headers = list(map(roster_file.normal, row.cells))
    if any(each in STUDENT_COLUMNS or TIME_COLUMN.fullmatch(each) for each in headers):
        return _count_dates([row]) > 0
    return _count_dates([row]) > 0 or row.cell(1)[:1].isdigit() or any(map(is_student, row.cells))


def _is_total(row: Row, is_student: Callable[[str], bool]) -> bool:
    label = next(filter(None, row.cells))
    return sheets.is_total(label) and not is_student(label)


def _time_column(path: str, rows: list[Row], headers: list[str]) -> int:
    dated = {index for row in rows for index, cell in enumerate(row.cells) if _is_date(cell)}
    named = [index for index, header in enumerate(headers) if TIME_COLUMN.fullmatch(header)]
    named = [index for index in named if index in dated] or named
    if len(named) == 1:
        return named[0]
    if len(dated) > 1:
        numbers = " and ".join(str(index + 1) for index in sorted(dated))
        raise UsageError(
            f'{path}: the columns {numbers} have dates; give the extension\'s the header "until"'
        )
    # Without any date, the message is about the cell that was most likely meant as one.
    serial = (index for row in rows for index, cell in enumerate(row.cells) if SERIAL_NUMBER.fullmatch(cell))
    return min(dated) if dated else max(serial, default=1)


def _students(
    rows: list[Row], headers: list[str], time_column: int, is_student: Callable[[str], bool]
) -> list[str]:
    """Each row's student: from a column whose header says so, or else from the first besides the time."""
    entries = [Entry.of(row, headers) for row in rows]
    choices = [[entry.get(header) for entry in entries] for header in STUDENT_COLUMNS if header in headers]
    if set(headers) & set(roster_file.NAME_COLUMNS):
        choices.append([entry.name() for entry in entries])
    if not choices:
        used = {
            index for row in rows for index, cell in enumerate(row.cells) if cell and index != time_column
        }
        first = min(
            (index for index in used if not CLOCK.fullmatch(rows[0].cell(index))), default=len(used) + 1
        )
        choices.append([row.cell(first) for row in rows])
    return max(choices, key=lambda names: sum(map(is_student, names)))


def _time(text: str, place: str) -> str:
    """A cell's date or time in ISO 8601, or UsageError."""
    cell = f"{place} {text or 'the date is missing'}:"
    if SERIAL_NUMBER.fullmatch(text):
        raise UsageError(f"{cell} this is a spreadsheet's number for a day; format the column as dates")
    clock = CLOCK.search(text)
    days = written_times.days_in(text[: clock.start()] if clock else text)
    if len(days) > 1:
        raise UsageError(f"{cell} this date is ambiguous; write {' or '.join(map(str, days))}")
    # Words after the date, such as "noon" or "EST", would change its meaning.
    if days and clock is None and text[-1].isdigit():
        return str(days[0])
    minute = clock and written_times.time_of_day(clock)
    zone = clock and ZONE.fullmatch(text[clock.end() :].strip())
    if not (days and clock and minute and zone):
        raise UsageError(f"{cell} expected a time such as 2027-03-04 or 2027-03-04 17:00")
    # Spreadsheets add 00:00 to a day, and :00 to a minute. They write no T.
    is_literal = text.startswith(f"{days[0]}T")
    has_second = clock["second"] is not None and (is_literal or clock["second"] != "00")
    time = f"{minute:%H:%M}" + f":{clock['second']}" * has_second
    if time == ("00:00:00" if is_literal else "00:00"):
        raise UsageError(f"{cell} write {days[0]} for the whole day, or {days[0]}T00:00 for its start")
    offset = f"{zone[1]}:{zone[2] or '00'}" if zone[1] else "Z" * bool(zone[0])
    return f"{days[0]}T{time}{offset}"
