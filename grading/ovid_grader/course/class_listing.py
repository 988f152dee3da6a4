"""Lists for the terminal: what an export holds for each student, and the scores that a command changes."""

from __future__ import annotations

from collections import Counter, defaultdict

from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_grades import NO_SUBMISSION, UNUSABLE, Grade
from ovid_grader.course.class_ledger import Change
from ovid_grader.course.class_queue import Task
from ovid_master.system.text import printable

STUDENTS_SHOWN_MAX = 10


def shortened(lines: list[str]) -> list[str]:
    """The first of these lines about students, and the number of the others."""
    more = len(lines) - STUDENTS_SHOWN_MAX
    return lines[:STUDENTS_SHOWN_MAX] + [f"and {more} more"] * (more > 0)


def lines(entries: list[Entry], unassigned: list[tuple[str, str]], ending: str) -> list[str]:
    """One line for each student with the details below it, and then the totals."""
    found = []
    for entry in entries:
        attempt = entry.attempt
        time = f"submitted {attempt.submitted_at:%Y-%m-%d %H:%M}" if attempt and attempt.submitted_at else ""
        facts = [attempt.label if attempt else NO_SUBMISSION, time, entry.lateness()]
        found.append(f"{entry.student.key} ({entry.student.name}): {'; '.join(filter(None, facts))}")
        problems = [f"{UNUSABLE}: {entry.unusable}"] if entry.unusable else []
        found += [f"    needs attention: {text}" for text in (*problems, *entry.warnings)]
        found += [f"    a copy: {entry.copied}"] if entry.copied else []
        found += [f"    {note}" for note in entry.notes]
    found += [f"{name}: belongs to no student: {cause}" for name, cause in unassigned]
    usable = sum(bool(entry.submission_hash) for entry in entries)
    found.append(f"{len(entries)} students, {usable} with an upload that can be graded; {ending}")
    return [printable(line) for line in found]


def changes(entered: list[Change], grades: list[Grade], postponed: list[Task], is_dry: bool) -> list[str]:
    """A command's entries in the ledger, the tests that a dry run has left out, and the verdicts that it has kept."""
    found = [f"    {line}" for change in entered if change.is_notable for line in change.lines()]
    waiting: dict[int, list[str]] = defaultdict(list)
    for task in postponed:
        waiting[len(task.cases)] += [entry.student.key for entry in task.entries]
    for count, keys in waiting.items():
        found.append(
            f"    {', '.join(keys)}: not known yet, because {count} test{'s' * (count > 1)} would run"
        )
    if found:
        found.insert(0, "scores that would change:" if is_dry else "changed scores:")
    elif is_dry:
        found.append("no score would change")
    origins = Counter(grade.origin for grade in grades if grade.origin)
    return found + [
        f"{count} of {len(grades)} students keep their verdicts from {text}; --regrade replaces them"
        for text, count in origins.items()
    ]
