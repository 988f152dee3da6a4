"""The output of a dry run: what an export holds for each student."""

from __future__ import annotations

from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_grades import NO_SUBMISSION, UNUSABLE
from ovid_master.system.text import printable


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
