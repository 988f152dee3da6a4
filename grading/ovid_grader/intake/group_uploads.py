"""Finds the groups whose members are graded on different uploads, such as one's draft and another's final version."""

from __future__ import annotations

import filecmp
import os
from collections import defaultdict
from dataclasses import replace

from ovid_grader.intake import scripts
from ovid_grader.intake.students import Attempt, Student


def with_warnings(students: list[Student]) -> list[Student]:
    """The class, with a warning for each member of such a group."""
    groups = defaultdict(list)
    for student in students:
        if student.group and student.attempts and student.attempts[-1].paths:
            groups[student.group].append(student)
    warnings = {}
    for group, members in groups.items():
        if not all(_is_same(members[0].attempts[-1], each.attempts[-1]) for each in members[1:]):
            keys = scripts.listed([each.key for each in members])
            warnings[group] = (
                f"the members of the group {group} have different uploads ({keys}), and each is graded on their "
                "own; an override gives a member the partner's"
            )
    return [
        # The deadline may select an earlier attempt.
        replace(each, attempts=[attempt.with_warning(warnings[each.group]) for attempt in each.attempts])
        if each.group in warnings
        else each
        for each in students
    ]


def _is_same(one: Attempt, other: Attempt) -> bool:
    """Partners may upload the same file, and Moodle before 4.1 exports a copy for each member."""
    if one.paths == other.paths:
        return True
    try:
        first, second = _files(one), _files(other)
        return first.keys() == second.keys() and all(
            filecmp.cmp(first[name], second[name], shallow=False) for name in first
        )
    except OSError:
        return False


def _files(attempt: Attempt) -> dict[tuple[int, str], str]:
    """The paths of an attempt's files by their place in it. An upload's own name has the student's in it."""
    found = {}
    for index, path in enumerate(sorted(attempt.paths, key=lambda path: attempt.names.get(path, path))):
        inner = [os.path.join(folder, name) for folder, _, names in os.walk(path) for name in names]
        for file in inner if os.path.isdir(path) else [path]:
            if not os.path.islink(file) or file == path:
                found[index, os.path.relpath(file, path)] = file
    return found
