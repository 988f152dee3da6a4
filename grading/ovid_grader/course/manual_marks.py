"""Gives the students of a class their manual marks, and divides the gradebook's maximum between those and the tests.

An item with a maximum is a part of the assignment: everyone with an upload needs a mark for it, and the tests get what
is left of the gradebook's maximum. An item without one is a bonus or a deduction.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field, replace

from ovid_grader.course.student_names import Names
from ovid_grader.intake import marks_file, students
from ovid_grader.intake.marks_file import Given, Mark
from ovid_grader.intake.students import Student
from ovid_grader.lab.cases import UsageError


@dataclass(frozen=True)
class Scale:
    """Converts between the gradebook's unit and the points of the tests, in which scores are computed."""

    reserved: float = 0.0  # the sum of the items' maxima
    column_maximum: float | None = None  # without one, the two units are the same

    def whole(self, points: float) -> float:
        """The highest score in points of the tests, if these are worth `points`."""
        return points + self.in_points(self.reserved, points)

    def in_points(self, value: float, points: float) -> float:
        """A value of the gradebook in points of the tests."""
        return value * points / (self.column_maximum - self.reserved) if self.column_maximum else value


@dataclass(frozen=True)
class Marks:
    """The table of a class."""

    maxima: dict[str, Mark] = field(default_factory=dict)  # an empty mark for each item that has a maximum
    given: dict[str, dict[str, Mark]] = field(default_factory=dict)  # by the student's key and the item

    def of(self, key: str) -> list[Mark]:
        """A student's marks, and an empty one for each that is missing."""
        return list((self.maxima | self.given.get(key, {})).values())

    def scale(self, column_maximum: float | None) -> Scale:
        """The scale for a gradebook, or UsageError."""
        reserved = sum(mark.maximum or 0.0 for mark in self.maxima.values())
        if column_maximum and reserved >= column_maximum:
            raise UsageError(
                f"--marks: the items are worth {reserved:g} points, which leaves the tests nothing of the gradebook's "
                f"{column_maximum:g}; give the marks in the gradebook's unit"
            )
        return Scale(reserved, column_maximum)


def read(path: str, everyone: list[Student]) -> Marks:
    """The table for these students, or UsageError. A member's own mark replaces the team's."""
    rows = marks_file.read(path)
    maxima: dict[str, Mark] = {}
    for row in rows:
        if row.mark.maximum is not None:
            first = maxima.setdefault(row.mark.item.casefold(), Mark(row.mark.item, None, row.mark.maximum))
            if first.maximum != row.mark.maximum:
                raise UsageError(
                    f"{row.place}: an earlier row gives {first.item} the maximum {first.maximum:g}"
                )
    rows = [row for row in rows if row.mark.points is not None or row.mark.comment]
    names, teams = Names(everyone), defaultdict(list)
    for student in (student for student in everyone if student.group):
        teams[students.squeezed(student.group)].append(student)
    owned = [(row, *_owners(row, names, teams)) for row in rows]
    given: dict[str, dict[str, Mark]] = {}
    places: dict[tuple[str, str, bool], str] = {}
    for row, members, is_team in sorted(owned, key=lambda each: not each[2]):
        item = row.mark.item.casefold()
        mark = _checked(row, maxima[item].maximum if item in maxima else None)
        for member in members:
            first_place = places.setdefault((member.key, item, is_team), row.place)
            if first_place != row.place:
                raise UsageError(f"{row.place}: {first_place} has a mark of {member.key} for {mark.item} too")
            own = given.setdefault(member.key, {})
            if mark.points is None and item in own:
                own[item] = replace(own[item], comment=f"{own[item].comment}\n{mark.comment}".strip())
            else:
                own[item] = mark
    return Marks(maxima, given)


def describe(marks: list[Mark]) -> str:
    """The points without the comments, for the ledger."""
    return ", ".join(f"{mark.item} {points_text(mark)}" for mark in marks if mark.points is not None)


def points_text(mark: Mark) -> str:
    """Empty if the mark has no points."""
    if mark.points is None:
        return ""
    return f"{mark.points:+g}" if mark.maximum is None else f"{mark.points:g} of {mark.maximum:g}"


def _owners(row: Given, names: Names, teams: dict[str, list[Student]]) -> tuple[list[Student], bool]:
    """The students of a row, and whether it names them as a team."""
    found = names.find(row.student)
    if len(found) > 1:
        raise UsageError(f"{row.place}: {row.student!r} matches {len(found)} students; use a login or an id")
    if found:
        return found, False
    name = row.student or row.team
    # Without a roster, a team's upload has the team's name.
    if members := teams.get(students.squeezed(name)) or names.find(name):
        return members, True
    raise UsageError(f"{row.place}: no student or team of this class has the whole name or id {name!r}")


def _checked(row: Given, maximum: float | None) -> Mark:
    mark = row.mark
    # As with an adjustment, extra credit is possible, but this is a slip.
    if maximum and mark.points is not None and abs(mark.points) > 2 * maximum:
        raise UsageError(
            f"{row.place}: {mark.item} is out of {maximum:g} points, but the mark is {mark.points:g}"
        )
    # Otherwise any column of numbers, such as that of the sections, would add points.
    if maximum is None and (mark.points or 0) > 0 and not mark.is_bonus:
        raise UsageError(
            f"{row.place}: {mark.item} has no maximum; call it '{mark.item} (20)' if it is worth 20 points of the "
            f"assignment, or '{mark.item} bonus' if it is not"
        )
    return replace(mark, maximum=maximum)
