"""Combines the records of several results folders."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from ovid_grader.course import class_changes
from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_grades import BUILD_FAILED, NOT_GRADED, Grade
from ovid_grader.course.class_records import Record, Records, Setup
from ovid_grader.judge.checks import GAPS, Check
from ovid_grader.lab.cases import UsageError

STUDENTS_SHOWN_MAX = 10


@dataclass(frozen=True)
class Choice:
    """The best record of one student, without its outcomes, which may be large."""

    entry: Entry
    source: Records
    rank: tuple[bool, bool, bool, int, float]
    setup_hash: str
    setup: Setup | None
    lacking: frozenset[Check]  # the checks that its machine did not have

    @property
    def has_score(self) -> bool:
        """Whether it is complete, and for the current upload."""
        return self.rank[0]


def choose(
    entries: list[Entry],
    own: Records,
    folders: list[str],
    setup_hash: str,
    grade_of: Callable[[Entry, Record], Grade],
) -> list[Choice]:
    """For each student: verdicts before a failed build, then the given setup, more checks, and the later one."""
    sources = [own, *(Records(os.path.abspath(folder), own.lab) for folder in folders)]
    for folder, source in zip(folders, sources[1:]):
        if not os.path.isdir(os.path.dirname(source.path(""))):
            raise UsageError(f"--merge {folder}: this is not the --out folder of a run with --class")

    def candidate(entry: Entry, source: Records, record: Record) -> Choice:
        status, lacking = grade_of(entry, record).status, record.lacking()
        is_current = record.setup_hash == setup_hash
        rank = (status != NOT_GRADED, status != BUILD_FAILED, is_current, -len(lacking), record.graded_at)
        return Choice(entry, source, rank, record.setup_hash, record.setup, lacking)

    candidates = (
        [candidate(entry, source, record) for source in sources if (record := source.load(entry.student.key))]
        for entry in entries
    )
    return [max(each, key=lambda choice: choice.rank) for each in candidates if each]


def check_alike(choices: list[Choice], own: Records, setup_hash: str, setup: Setup) -> None:
    """Raises UsageError if the same upload could have earned more in one record's way of grading than in another's.

    The verdicts that an earlier version left in the folder `own` are exempt: they count until they are replaced.
    """
    scored = [
        each
        for each in choices
        if each.has_score and not (each.source == own and not setup.has_code_of(each.setup))
    ]
    if not scored:
        return
    counts = Counter(each.setup_hash for each in scored)
    usual = max(scored, key=lambda each: (each.setup_hash == setup_hash, counts[each.setup_hash]))
    # A failed build has no checks to compare.
    built = [each.lacking for each in scored if each.rank[1]]
    common = frozenset.intersection(*built) if built else frozenset()
    lines = []
    for each in scored:
        texts = [f"its tests {GAPS[check]}" for check in Check if check in each.lacking - common]
        if each.setup_hash != usual.setup_hash:
            texts += class_changes.setup_differences(each.setup, usual.setup) or ["it has another setup"]
        lines += [f"    {each.entry.student.key} in {each.source.results}: {'; '.join(texts)}"] * bool(texts)
    if lines:
        more = [f"    and {len(lines) - STUDENTS_SHOWN_MAX} more"] * (len(lines) > STUDENTS_SHOWN_MAX)
        raise UsageError(
            "\n".join(
                [
                    "--merge: nothing was merged, because these records were not graded like the others:",
                    *lines[:STUDENTS_SHOWN_MAX],
                    *more,
                    "Grade their shards again on a machine like the others, or pass --accept-weaker.",
                ]
            )
        )
