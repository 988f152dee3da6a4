"""Combines the records of several results folders."""

from __future__ import annotations

import os
from collections import Counter
from dataclasses import dataclass

from ovid_grader.course import class_changes, class_runtimes
from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_grades import BUILD_FAILED, NOT_GRADED
from ovid_grader.course.class_listing import STUDENTS_SHOWN_MAX, shortened
from ovid_grader.course.class_records import Records, Setup
from ovid_grader.course.class_verdicts import Verdicts
from ovid_grader.judge.checks import GAPS, Check
from ovid_grader.lab.cases import UsageError


@dataclass(frozen=True)
class Choice:
    """The record that counts for one student in one folder, without its outcomes, which may be large."""

    entry: Entry
    source: Records
    rank: tuple[bool, bool, bool, int, float]
    setups: frozenset[Setup]  # of its verdicts
    lacking: frozenset[Check]  # the checks that its machine did not have
    runtimes: class_runtimes.Runtimes

    @property
    def has_score(self) -> bool:
        """Whether it is complete, and for the current upload."""
        return self.rank[0]


def choose(
    entries: list[Entry], verdicts: Verdicts, folders: list[str], accepts_weaker: bool
) -> list[Choice]:
    """For each student: verdicts before a failed build, then this run's setup, more checks, and the later one."""
    if not folders:
        return []
    own = verdicts.records
    sources = [own, *(Records(os.path.abspath(folder), own.lab) for folder in folders)]
    for folder, source in zip(folders, sources[1:]):
        if not os.path.isdir(os.path.dirname(source.path(""))):
            raise UsageError(f"--merge {folder}: this is not the --out folder of a run with --class")
    candidates = [_candidates(entry, verdicts, sources) for entry in entries]
    choices = [max(each, key=lambda choice: choice.rank) for each in candidates if each]
    if not accepts_weaker:
        held = [choice for each in candidates for choice in each if choice.source == own and choice.has_score]
        _check_alike([each for each in choices if each.has_score], held, verdicts)
    return choices


def take(choices: list[Choice], verdicts: Verdicts) -> None:
    """Adds the chosen records to the folder, each with the failed regrade that followed it, if any."""
    for choice in (each for each in choices if each.source != verdicts.records):
        record = verdicts.counting(choice.entry, choice.source)
        latest = verdicts.stored(choice.entry, choice.source) or choice.source.load(choice.entry.student.key)
        for each in filter(None, [latest] if record == latest else [record, latest]):
            verdicts.add(choice.entry, each)


def _candidates(entry: Entry, verdicts: Verdicts, sources: list[Records]) -> list[Choice]:
    records = {
        source: record
        for source in sources
        if (record := verdicts.counting(entry, source) or source.load(entry.student.key))
    }
    # A record of an earlier version is complete if it has every test that the student's other such records have.
    old_cases = verdicts.scored_cases(
        each for each in records.values() if each.submission_hash == entry.submission_hash
    )
    found = []
    for source, record in records.items():
        grade = verdicts.grade_of(entry, record, old_cases if verdicts.old_tests(record) else verdicts.cases)
        setups = frozenset([each.setup for each in grade.outcomes.values()] or [record.setup])
        lacking = record.lacking()
        is_current = not any(verdicts.is_old(each) or verdicts.is_outdated(each) for each in setups)
        status = grade.status
        rank = (status != NOT_GRADED, status != BUILD_FAILED, is_current, -len(lacking), record.graded_at)
        found.append(Choice(entry, source, rank, setups, lacking, class_runtimes.of(grade)))
    return found


def _check_alike(scored: list[Choice], held: list[Choice], verdicts: Verdicts) -> None:
    """Raises UsageError if the same upload could have earned more in one record's way of grading than in another's.

    `held` are the records that count before the merge. Those of an earlier version need no consent to keep counting,
    but they set a standard for the others: their checks, and either their setup or that of the merge itself.
    """
    accepted = {
        setup
        for each in held
        for setup in each.setups
        if verdicts.is_old(setup) or setup.instead_of == verdicts.class_options
    }
    counts = Counter(setup for each in scored for setup in each.setups)
    usual = verdicts.setup
    if counts and not accepted and usual not in counts:
        usual = counts.most_common(1)[0][0]
    # A failed build has no checks to compare.
    built = [each.lacking for each in [*scored, *held] if each.rank[1]]
    common = frozenset.intersection(*built) if built else frozenset()
    lines, checked = [], []
    for each in scored:
        if each.source == verdicts.records and not accepted.isdisjoint(each.setups):
            continue
        checked.append(each)
        texts = [f"its tests {GAPS[check]}" for check in Check if check in each.lacking - common]
        others = each.setups - {usual, *accepted}
        texts += sorted({text for setup in others for text in class_changes.setup_differences(setup, usual)})
        lines += [f"{each.entry.student.key} in {each.source.results}: {'; '.join(texts)}"] * bool(texts)
    if lines:
        remedy = "Grade their shards again on a machine like the others, or pass --accept-weaker."
        lines = [*(f"    {line}" for line in shortened(lines)), remedy]
    lines += _runtime_lines(scored, checked)
    if lines:
        head = "--merge: nothing was merged, because these records were not graded like the others:"
        raise UsageError("\n".join([head, *lines]))


def _runtime_lines(scored: list[Choice], checked: list[Choice]) -> list[str]:
    """Names the versions of each runtime that has several, if one of the `checked` records has used it."""
    used = {name for each in checked for name, _ in each.runtimes}
    differing = class_runtimes.differing({each.entry.student.key: each.runtimes for each in scored})
    lines = []
    for name in sorted(used & differing.keys()):
        for version, keys in differing[name].items():
            more = f" and {len(keys) - STUDENTS_SHOWN_MAX} more" * (len(keys) > STUDENTS_SHOWN_MAX)
            lines.append(f"    {name} was {version} for {', '.join(keys[:STUDENTS_SHOWN_MAX])}{more}")
    remedy = (
        "Equal uploads can get different points with different runtimes. Grade again with one version, "
        "either with --student or into a new --out folder, or pass --accept-weaker."
    )
    return [*lines, remedy] if lines else []
