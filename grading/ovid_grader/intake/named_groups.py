"""Reads the groups that a teacher names with --groups: a table with one row for each student in a group."""

from __future__ import annotations

import re
from collections import defaultdict
from dataclasses import replace

from ovid_grader.intake import brightspace, roster_file, students
from ovid_grader.intake.roster_file import EMAIL_COLUMNS, LOGIN_COLUMNS, NUMBER_COLUMNS, Entry, Roster
from ovid_grader.lab.cases import UsageError

GROUP_COLUMNS = ("group", "group name", "team", "team name")
# The last three are those of Canvas's file for importing groups.
ID_COLUMNS = (*LOGIN_COLUMNS, *NUMBER_COLUMNS, *EMAIL_COLUMNS, "id", "canvas user id", "user id", "login id")


def assign(roster: Roster, path: str) -> Roster:
    """The roster with each student's group, or UsageError."""
    index = defaultdict(set)
    for entry in roster.entries:
        for key in (*_ids(entry), _name(entry)):
            index[key].add(entry.lines)
    index.pop("", None)
    groups: dict[tuple[int, ...], str] = {}
    spellings: dict[str, str] = {}
    for row in _rows(path):
        group, place = students.group_in(row.get(*GROUP_COLUMNS)), f"{path}:{row.lines[0]}"
        if not group:
            continue
        # Exports drop the punctuation in a group's name, so "Team 1" is "team1", but 1.1 must not become 11.
        other = spellings.setdefault(students.squeezed(group), group)
        if _numbers(other) != _numbers(group):
            raise UsageError(
                f"{place}: the groups {other!r} and {group!r} differ only in punctuation; rename one"
            )
        # A row with an id never goes to a namesake. The column `student` or `name` may hold an id too.
        by_id = [index[key] for key in _ids(row) if key in index]
        by_name = index.get(_name(row)) or index.get(row.name().casefold(), set())
        found = set.intersection(*by_id) if by_id else set() if _ids(row) else by_name
        if len(found) != 1:
            who = ", ".join(filter(None, [row.name(), row.get(*ID_COLUMNS)]))
            raise UsageError(
                f"{place}: {who!r} matches {'several students' if by_id or found else 'no student'} of "
                f"{roster.path}; identify the student by a login, id or email address that the roster has"
            )
        if students.squeezed(groups.setdefault(min(found), group)) != students.squeezed(group):
            raise UsageError(
                f"{place}: an earlier row puts this student into the group {groups[min(found)]!r}"
            )
    if not groups:
        raise UsageError(f"{path}: no student has a group")
    return replace(
        roster, entries=[replace(each, group=groups.get(each.lines, "")) for each in roster.entries]
    )


def _rows(path: str) -> list[Entry]:
    for sheet in roster_file.sheets_in(path):
        for position, header in enumerate(sheet.rows[: roster_file.HEADER_LINES_MAX]):
            names = [roster_file.normal(cell) for cell in header.cells]
            if set(GROUP_COLUMNS) & set(names) and {*ID_COLUMNS, *roster_file.NAME_COLUMNS} & set(names):
                rows = sheet.rows[position + 1 :]
                roster_file.check_rows(path, sheet, rows, len(names))
                return [
                    Entry.of(row, names)
                    for row in rows
                    if row.cells != header.cells and not roster_file.is_total(row)
                ]
    raise UsageError(f"{path}: no known header row. Use the columns group and name, email, username or id")


def _numbers(group: str) -> list[int]:
    return [int(digits) for digits in re.findall(r"\d{1,18}", group)]


def _ids(entry: Entry) -> set[str]:
    return {entry.get(column).casefold().removeprefix(brightspace.ID_MARK) for column in ID_COLUMNS} - {""}


def _name(entry: Entry) -> str:
    return " ".join(sorted(students.words(entry.name())))
