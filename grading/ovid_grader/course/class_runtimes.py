"""Finds the runtimes and compilers of which the students of one class got different versions."""

from __future__ import annotations

from collections.abc import Mapping

from ovid_grader.course.class_grades import Grade
from ovid_grader.judge.runtimes import VERSION_ARGUMENTS

# Pairs of a program's name and its version.
Runtimes = frozenset[tuple[str, str]]


def of(grade: Grade) -> Runtimes:
    """The runtimes behind the verdicts that count. A partial regrade can leave two versions of one."""
    facts = (fact for outcome in grade.outcomes.values() for fact in outcome.conditions.items())
    return frozenset((name, version) for name, version in facts if name in VERSION_ARGUMENTS)


def differing(students: Mapping[str, Runtimes]) -> dict[str, dict[str, list[str]]]:
    """For each runtime with several versions, the students of each version. The most common one is first."""
    found: dict[str, dict[str, list[str]]] = {}
    for student, runtimes in students.items():
        for name, version in sorted(runtimes):
            found.setdefault(name, {}).setdefault(version, []).append(student)
    return {
        name: dict(sorted(versions.items(), key=lambda item: -len(item[1])))
        for name, versions in found.items()
        if len(versions) > 1
    }


def mark(grades: list[Grade]) -> None:
    """Gives a concern to each student who did not get the most common version."""
    by_key = {grade.entry.student.key: grade for grade in grades}
    for name, versions in differing({key: of(grade) for key, grade in by_key.items()}).items():
        usual, *others = versions
        for version in others:
            for key in versions[version]:
                by_key[key].warnings.append(f"{name} was {version}, but {usual} for other verdicts")
