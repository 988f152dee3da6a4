"""Reads a roster: the gradebook of Canvas, Blackboard or Brightspace, Moodle's worksheet, or a list of students.

The file may have been through a spreadsheet, so its format, encoding and separator are detected, and rows above the
header are skipped.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable
from dataclasses import dataclass, replace

from ovid_grader.intake import brightspace, csv_sheet, moodle_worksheet, sheets, students, xlsx_sheet
from ovid_grader.intake.sheets import Row, Sheet
from ovid_grader.intake.students import BLACKBOARD, BRIGHTSPACE, CANVAS, MOODLE, PLAIN
from ovid_grader.lab.cases import UsageError

HEADER_LINES_MAX = 20
NO_STUDENT = "delete the row if it is not a student's, or download the roster again"
# The column that identifies a student to each system.
ID_COLUMNS = {CANVAS: "id", MOODLE: "identifier", BLACKBOARD: "username"}
LOGIN_COLUMNS = ("github username", "username", "sis login id", "login")
NUMBER_COLUMNS = ("sis user id", "student id", "id number", "sid", "orgdefinedid")
EMAIL_COLUMNS = ("email address", "email", "e-mail")
NAME_COLUMNS = ("student", "full name", "name", "first name", "firstname", "last name", "lastname", "surname")
# Blackboard translates these headers, but always puts them first.
BLACKBOARD_FIRST_COLUMNS = ("last name", "first name", "username")
CANVAS_ASSIGNMENT = re.compile(r".* \(\d+\)", re.DOTALL)
BLACKBOARD_ASSIGNMENT = re.compile(r".*?(?:\[[^:\]]*: *([\d.,]+)[^\]]*\] *)?\|\d+", re.DOTALL)
# What Canvas and Blackboard append to the title of an assignment: "Paxos (812)", "Paxos [Total Pts: 100 Score] |812".
COLUMN_ID = re.compile(r"\s*\((\d+)\)$|(?:\s*\[[^\[\]]*\])?\s*\|(\d+)$")
# The words of which the labels of a teacher's summary rows consist.
SUMMARY_WORD = re.compile(
    r"max(imum)?|min(imum)?|mean|average|avg|median|totals?|sum|count|weights?|points?|pts|possible|available|out|of"
    r"|scores?|marks?|grades?|class|standard|deviation|st(d|dev|ddev)?|dev|highest|lowest"
)


@dataclass(frozen=True)
class Entry:
    """One student's row, or several rows if the roster repeats the student."""

    lines: tuple[int, ...]
    cells: dict[str, str]  # by header, in English and lowercase, and with spaces for underscores
    group: str = ""  # as the teacher names it with --groups

    @staticmethod
    def of(row: Row, names: list[str], id_mark: str = "") -> Entry:
        """A row under its headers. A table that took a column of ids for numbers writes 1011 as 1011.0."""
        cells = {name: row.cell(index).removeprefix(id_mark) for index, name in enumerate(names)}
        for name, cell in cells.items():
            if (name in NUMBER_COLUMNS or "id" in name.split()) and re.fullmatch(r"\d+\.0", cell):
                cells[name] = cell.removesuffix(".0")
        return Entry((row.line,), cells)

    def get(self, *headers: str) -> str:
        """The first of these cells that is not empty."""
        return next(filter(None, map(self.cells.get, headers)), "")

    def is_points_row(self) -> bool:
        return not self.get("id") and "points possible" in normal(self.name())

    def name(self) -> str:
        parts = self.get("first name", "firstname"), self.get("last name", "lastname", "surname")
        return self.get("student", "full name", "name") or " ".join(filter(None, parts))


@dataclass(frozen=True)
class Column:
    """A column that can hold scores."""

    index: int
    header: str
    maximum: float | None = None
    maximum_text: str = ""

    def titles(self) -> list[list[str]]:
        """The words of the whole header, of the title alone, and of the id alone."""
        suffix = COLUMN_ID.search(self.header)
        parts = [self.header[: suffix.start()], suffix[1] or suffix[2]] if suffix else []
        parts.append(brightspace.POINTS.sub("", self.header))
        return [words for words in map(students.words, [self.header, *parts]) if words]


@dataclass(frozen=True)
class Roster:
    path: str
    system: str
    entries: list[Entry]
    columns: list[Column]
    sheet: Sheet
    header: Row
    names: list[str]  # of the columns, as keys of `Entry.cells`
    is_translated: bool

    def columns_named(self, title: str) -> list[Column]:
        """The columns with this header, or else with this title or id."""
        exact = [each for each in self.columns if each.header == title]
        return exact or [each for each in self.columns if students.words(title) in each.titles()]


def sheets_in(path: str) -> Iterable[Sheet]:
    """The visible sheets of a workbook, or the ways to read a text file."""
    data = sheets.contents(path)
    return xlsx_sheet.readings(path, data) if data.startswith(b"PK") else csv_sheet.readings(path, data)


def read(path: str, column: str | None = None, sheet: str | None = None) -> Roster:
    """The roster in a file, or UsageError. `sheet`, or else the title `column`, selects a workbook's sheet."""
    tables = sheets_in(path)
    if isinstance(tables, list):
        roster = _in_workbook(path, tables, column, sheet)
    elif sheet is not None:
        raise UsageError(f"--sheet {sheet}: {path} is not a workbook, so it has no sheets")
    else:
        roster = next(filter(None, (_roster(path, each) for each in tables)), None)
    if roster is None:
        raise UsageError(
            f"{path}: no known header row. Use the gradebook of Canvas, Blackboard or Brightspace, the worksheet of an "
            "assignment with points in Moodle, or a table with the columns name and email or username. "
            "A roster that is not in English must keep its columns in the original order"
        )
    return roster


def number(text: str, has_thousands: bool = True) -> float | None:
    """The value of 100, 1,000.00 or 27,50. With `has_thousands`, 1.000 is a thousand and not one."""
    text = normal(text)
    if not has_thousands and re.fullmatch(r"[0-9]+[.,][0-9]+", text):
        return float(text.replace(",", "."))
    match = re.fullmatch(r"([0-9]+(?:[., '][0-9]{3})*)(?:[.,]([0-9]+))?", text)
    return float(re.sub(r"\D", "", match[1]) + f".{match[2] or 0}") if match else None


def check_rows(path: str, sheet: Sheet, rows: list[Row], width: int) -> None:
    """Raises UsageError for a row whose cells may have been misread."""
    for row in rows:
        is_too_long = sheet.suffix == csv_sheet.CsvSheet.suffix and any(row.cells[width:])
        if row.problem or is_too_long:
            cause = row.problem or "the row has more cells than the header"
            raise UsageError(f"{path}:{row.line}: not valid CSV: {cause}")


def is_total(row: Row) -> bool:
    """Whether a row has a label such as "Total" and otherwise only figures. A sum of ids is no student's id."""
    texts = [cell for cell in row.cells if any(map(str.isalpha, cell)) and not cell.startswith(("=", "#"))]
    return bool(texts) and all(map(sheets.is_total, texts))


def _in_workbook(path: str, tables: list[Sheet], column: str | None, name: str | None) -> Roster | None:
    """The roster in the sheet `name`, or else in the only sheet that has students and the column."""
    chosen = [each for each in tables if name is None or normal(each.name) == normal(name)]
    if name is not None and not chosen:
        raise UsageError(f"{path}: no visible sheet is named {name!r}; pass --sheet with {_names(tables)}")
    found, errors = [], []
    for sheet in chosen:
        try:
            found += [roster] if (roster := _roster(path, sheet)) else []
        except UsageError as error:
            errors.append(error)
    fitting = [each for each in found if column and each.columns_named(column)]
    # The column may be in the sheet that could not be read.
    if errors and not fitting:
        raise errors[0]
    found = fitting or found
    if len(found) > 1:
        names = _names([each.sheet for each in found])
        raise UsageError(f"{path}: {len(found)} sheets list students; pass --sheet with {names}")
    return next(iter(found), None)


def _names(tables: list[Sheet]) -> str:
    return " or ".join(repr(each.name) for each in tables)


def _is_summary_label(label: str) -> bool:
    return all(map(SUMMARY_WORD.fullmatch, students.words(label)))


def _without_summaries(entries: list[Entry], rows: list[Row]) -> list[Entry]:
    """The rows of students. A teacher's own table also has rows such as "Maximum" and "Average"."""
    formulas = {row.line: row.formulas for row in rows}
    columns = (*LOGIN_COLUMNS, *NUMBER_COLUMNS, *EMAIL_COLUMNS, "identifier", "roster identifier")
    ids = {each.lines: " ".join(map(each.get, columns)).strip() for each in entries}
    complete = [each.lines[0] for each in entries if ids[each.lines] and each.name()]
    usual = frozenset().union(*(formulas[line] for line in complete))

    def is_summary(entry: Entry) -> bool:
        label = entry.name() or ids[entry.lines]
        # Without other rows to compare with, "max" may be a login.
        if not complete or entry.lines[0] in complete:
            return not label
        return _is_summary_label(label) or not formulas[entry.lines[0]] <= usual

    return [entry for entry in entries if not is_summary(entry)]


def _roster(path: str, sheet: Sheet) -> Roster | None:
    """The roster in a sheet, or None if the sheet has no known header."""
    for position, header in enumerate(sheet.rows[:HEADER_LINES_MAX]):
        rows = sheet.rows[position + 1 :]
        names = _english(header.cells, rows)
        if len(names) > 1 and (system := _system(names)):
            break
    else:
        return None
    check_rows(path, sheet, rows, len(names))
    mark = brightspace.ID_MARK if system == BRIGHTSPACE else ""
    entries = [Entry.of(row, names, mark) for row in rows if row.cells != header.cells and not is_total(row)]
    points = next((entry for entry in entries if entry.is_points_row()), None)
    entries = _with_ids(path, entries, system) if system in ID_COLUMNS else _without_summaries(entries, rows)
    if not entries:
        raise UsageError(f"{path}: the roster lists no students")
    maxima = (
        next((entry for entry in entries if entry.get("maximum grade")), None) if system == MOODLE else points
    )
    is_translated = names != list(map(normal, header.cells))
    roster = Roster(path, system, entries, [], sheet, header, names, is_translated)
    return replace(roster, columns=_columns(roster, names, maxima))


def _english(header: list[str], rows: list[Row]) -> list[str]:
    """The names of the columns, as keys of `Entry.cells`."""
    names = [normal(cell) for cell in header]
    if _system(names) not in (None, PLAIN):
        return names
    rest = names[len(BLACKBOARD_FIRST_COLUMNS) :]
    if any(map(BLACKBOARD_ASSIGNMENT.fullmatch, rest)):
        return [*BLACKBOARD_FIRST_COLUMNS, *rest]
    return moodle_worksheet.english_headers(header, rows) or names


def normal(header: str) -> str:
    return " ".join(unicodedata.normalize("NFKC", header).replace("_", " ").casefold().split())


def _system(names: list[str]) -> str | None:
    if {"id", "section"} <= set(names) and {"student", "lastname"} & set(names):
        return CANVAS
    if {"identifier", "grade"} <= set(names):
        return MOODLE
    if brightspace.LAST_COLUMN in names or any(
        name.endswith(">") and brightspace.POINTS.search(name) for name in names
    ):
        return BRIGHTSPACE
    if "username" in names and any(
        name == "last access" or BLACKBOARD_ASSIGNMENT.fullmatch(name) for name in names
    ):
        return BLACKBOARD
    return PLAIN if {*LOGIN_COLUMNS, *NUMBER_COLUMNS, *EMAIL_COLUMNS} & set(names) else None


def _columns(roster: Roster, names: list[str], maxima: Entry | None) -> list[Column]:
    system, headers = roster.system, roster.header.cells

    def column(index: int, maximum: str) -> Column:
        # Moodle, Brightspace and the number cells of a workbook never group digits.
        is_text = roster.sheet.suffix != xlsx_sheet.XlsxSheet.suffix
        value = number(maximum, system not in (MOODLE, BRIGHTSPACE) and is_text)
        if maximum and value is None:
            line = maxima.lines[0] if maxima else roster.header.line
            raise UsageError(
                f"{roster.path}:{line}: {maximum!r} is not a maximum score; download the roster again"
            )
        return Column(index, headers[index], value, maximum)

    cells = maxima.cells if maxima else {}
    if system == MOODLE:
        if "scale" in names:
            raise UsageError(
                f"{roster.path}: the assignment is graded on a scale; change its grade type to points"
            )
        return [column(names.index("grade"), cells.get("maximum grade", ""))]
    if system == BLACKBOARD:
        matches = enumerate(map(BLACKBOARD_ASSIGNMENT.fullmatch, names))
        return [column(index, match[1] or "") for index, match in matches if match]
    if system == BRIGHTSPACE:
        matches = enumerate(map(brightspace.POINTS.search, headers))
        return [column(index, match[1] or "") for index, match in matches if match]
    if system == CANVAS:
        # Canvas puts a remark in brackets under the columns that it computes. A teacher's own have only a maximum.
        return [
            column(index, maximum)
            for index, name in enumerate(names)
            for maximum in [cells.get(name, "")]
            if (CANVAS_ASSIGNMENT.fullmatch(name) and not maximum.startswith("(")) or number(maximum)
        ]
    ids = ("", "identifier", "group", *NAME_COLUMNS, *LOGIN_COLUMNS, *NUMBER_COLUMNS, *EMAIL_COLUMNS)
    return [column(index, "") for index, name in enumerate(names) if name not in ids]


def _with_ids(path: str, entries: list[Entry], system: str) -> list[Entry]:
    """The rows of students. Canvas also has rows for the maximum points and the posting policy."""
    column = ID_COLUMNS[system]
    found: dict[str, Entry] = {}
    for entry in entries:
        value = entry.get(column)
        if not value and (entry.is_points_row() or _is_summary_label(entry.name())):
            continue
        place = f"{path}:{entry.lines[0]}"
        if not value:
            raise UsageError(f"{place}: {entry.name()!r} has no {column}; {NO_STUDENT}")
        match = re.fullmatch({CANVAS: r"(\d+)", MOODLE: r"\D+?(\d+)", BLACKBOARD: r"(.+)"}[system], value)
        if match is None:
            raise UsageError(f"{place}: {value!r} is not a valid {column}; {NO_STUDENT}")
        cells = {**entry.cells, column: value if system == MOODLE else match[1]}
        first = found.get(match[1], Entry((), cells))
        if first.name() != entry.name():
            raise UsageError(f"{place}: line {first.lines[0]} has the same {column}, {value}")
        found[match[1]] = replace(first, lines=first.lines + entry.lines)
    return list(found.values())
