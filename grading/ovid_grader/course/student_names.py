"""Finds the student whom a name or an id means, also after the student's name has changed."""

from __future__ import annotations

import functools
import unicodedata
from collections import defaultdict
from collections.abc import Collection
from dataclasses import replace

from ovid_grader.intake.students import BRIGHTSPACE, Student, digest
from ovid_grader.lab.cases import UsageError

CANDIDATES_SHOWN_MAX = 5
STABLE_IDS = ("Username", "SIS Login ID", "Email address", "ID", "Identifier", "SIS User ID")


def with_known_keys(students: list[Student], system: str, known: Collection[str]) -> list[Student]:
    """Many keys consist of a name and an id. A student whose name has changed keeps the key that the class knows."""
    free = set(known) - {student.key for student in students}
    found = []
    for student in students:
        ending = "-" + student.key.rpartition("-")[2]
        is_new = student.key not in known and _is_id(ending[1:], student, system)
        earlier = [key for key in free if key.endswith(ending)] if is_new else []
        found.append(replace(student, key=earlier[0]) if len(earlier) == 1 else student)
    return sorted(found, key=lambda student: student.key)


def _is_id(text: str, student: Student, system: str) -> bool:
    ids = student.ids
    numbers = (ids.get("ID"), ids.get("Identifier", "").rpartition(" ")[2])
    hashed = filter(None, (ids.get("Email address", "").lower(), ids.get("SIS User ID")))
    return text in (*numbers, *map(digest, hashed)) or (system == BRIGHTSPACE and text.isdecimal())


def stable_name(students: list[Student], student: Student) -> str:
    """A name for the settings. A key can change with the student's name, or with the first upload."""
    ids = (student.ids.get(column, "") for column in STABLE_IDS)
    return next((each for each in ids if "=" not in each and named(students, each) == [student]), student.key)


def find_student(students: list[Student], text: str, option: str) -> Student:
    """The only student who matches `text`, or UsageError."""
    found = matching(students, text)
    if not found:
        raise UsageError(f"{option} {text}: no student of this export has that name or id")
    if len(found) > 1:
        keys = ", ".join(each.key for each in found[:CANDIDATES_SHOWN_MAX])
        more = ", ..." if len(found) > CANDIDATES_SHOWN_MAX else ""
        raise UsageError(f"{option} {text}: matches {len(found)} students; use one of {keys}{more}")
    return found[0]


def matching(students: list[Student], text: str) -> list[Student]:
    """The students with this key, name or id, or else those whose key or name contains `text`."""
    wanted = _folded(text)
    return named(students, text) or [
        each for each in students if wanted and (wanted in _folded(each.key) or wanted in _folded(each.name))
    ]


def named(students: list[Student], text: str) -> list[Student]:
    """The students with this key, or else with this whole name or id."""
    return Names(students).find(text)


class Names:
    """An index for `named`, for a table with a row for each student."""

    def __init__(self, students: list[Student]) -> None:
        self._by_key = {student.key: student for student in students}
        self._by_text: dict[str, list[Student]] = defaultdict(list)
        for student in students:
            for text in {*map(_folded, (student.name, *student.ids.values()))} - {""}:
                self._by_text[text].append(student)

    def find(self, text: str) -> list[Student]:
        """See `named`."""
        return [self._by_key[text]] if text in self._by_key else self._by_text.get(_folded(text), [])


@functools.cache
def _folded(text: str) -> str:
    """`text` without case and accents."""
    letters = unicodedata.normalize("NFKD", text.strip().casefold())
    return "".join(letter for letter in letters if not unicodedata.combining(letter))
