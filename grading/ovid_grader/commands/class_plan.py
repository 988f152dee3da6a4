"""Decides which tests a command runs for which uploads of a class."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from dataclasses import dataclass, replace

from ovid_grader.course import class_changes
from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_queue import Task
from ovid_grader.course.class_records import Outcome, Record, Setup
from ovid_grader.course.class_verdicts import Verdicts
from ovid_grader.judge.checks import Check
from ovid_grader.lab.cases import Case


@dataclass(frozen=True)
class Plan:
    """The work of one command."""

    options: argparse.Namespace
    verdicts: Verdicts
    students: set[str]  # the keys of those whom the command regrades; empty if it is for the whole class
    tests: set[str]  # likewise
    machine_has: Callable[[Check], bool]

    def tasks(self, entries: list[Entry]) -> tuple[list[Task], list[Task]]:
        """What to run now, and what a dry run leaves out. The members of a group share their upload's task."""
        options, verdicts, tasks = self.options, self.verdicts, []
        if options.merge:
            return [], []
        scored = verdicts.scored_cases(map(verdicts.counting, entries))
        for group in _by_upload(entries):
            verdicts.share(group)
            if self.students and group[0].student.key not in self.students:
                continue
            names = {name for entry in group for name in self._due(entry, scored)}
            if names:
                tasks.append(Task([case for case in verdicts.cases if case.name in names], group))
        # A dry run is quick, unless the teacher wants to see a regrade. Slurm checks its command as a shard.
        is_regrade = (options.regrade or self.students or self.tests) and not options.shard
        return ([], tasks) if options.dry_run and not is_regrade else (tasks, [])

    def base(self, entry: Entry) -> Record:
        """The student's stored outcomes, in a record that is ready for new ones."""
        stored = self._stored(entry)
        if stored is None or stored.build_failure:
            return self.verdicts.fresh(entry)
        return replace(stored, setup=self.verdicts.setup, problem="")

    def describe(self, tasks: list[Task], entries: list[Entry]) -> list[str]:
        """Says how much is done already, and why stored verdicts are replaced."""
        if self.tests:
            count = len(self.verdicts.cases)
            return [f"-k grades {len(self.tests)} of the class's {count} tests again; the others still count"]
        if self.students or self.options.merge:
            return []
        count, setup = len(_by_upload(entries)), self.verdicts.setup
        lines = [f"{count - len(tasks)} of {count} submissions are already graded"] * (len(tasks) < count)
        stored = filter(None, (self._stored(task.entries[0]) for task in tasks))
        setups = ([each.setup for each in record.outcomes.values()] for record in stored)
        outdated = [old for each in setups if (old := next(filter(self._replaces, each), None))]
        if outdated:
            lines.append(
                f"{len(outdated)} of {count} submissions are graded again; "
                "their earlier verdicts stay in records/earlier"
            )
            reasons = [class_changes.setup_differences(each, setup) for each in outdated]
            lines += [f"    {line}" for line in class_changes.count(reasons)]
        return lines

    def _stored(self, entry: Entry) -> Record | None:
        """A regrade that did not finish goes on, unless the teacher keeps the verdicts from before it."""
        keeps = self.options.keep_verdicts and not (self.options.regrade or self.students or self.tests)
        return self.verdicts.counting(entry) if keeps else self.verdicts.stored(entry)

    def _due(self, entry: Entry, scored: list[Case]) -> set[str]:
        verdicts, every = self.verdicts, {case.name for case in self.verdicts.cases}
        if self.tests and not self.students:
            return self.tests
        record = self._stored(entry)
        if record is None or (self.students and not self.tests):
            return every
        if record.build_failure:
            # This machine may have lacked a compiler. But an upgrade alone changes no grade.
            is_kept = verdicts.is_old(record.setup) and not self._replaces(record.setup) and not self.students
            return set() if is_kept else every
        cases = scored if verdicts.old_tests(record) and not self.options.regrade else verdicts.cases
        outcomes = {case.name: verdicts.outcome_of(record, case) for case in cases}
        return self.tests | {
            name
            for name, outcome in outcomes.items()
            if outcome is None or (not self.students and self._is_replaced(outcome))
        }

    def _is_replaced(self, outcome: Outcome) -> bool:
        if self._replaces(outcome.setup):
            return True
        # What a weaker machine has graded is graded again.
        is_kept = self.options.keep_verdicts or self.verdicts.is_old(outcome.setup)
        return not is_kept and any(map(self.machine_has, outcome.lacking))

    def _replaces(self, setup: Setup) -> bool:
        if self.options.regrade:
            return setup != self.verdicts.setup
        return not self.options.keep_verdicts and self.verdicts.is_outdated(setup)


def with_partners(keys: set[str], entries: list[Entry]) -> set[str]:
    """These students, and those who share an upload with one of them."""
    groups = ({entry.student.key for entry in group} for group in _by_upload(entries))
    return keys.union(*(group for group in groups if group & keys))


def _by_upload(entries: list[Entry]) -> list[list[Entry]]:
    """The students of each upload that can be graded."""
    found: dict[tuple[str, ...], list[Entry]] = {}
    for entry in entries:
        if entry.attempt is not None and entry.submission_hash:
            found.setdefault(tuple(entry.attempt.paths), []).append(entry)
    return list(found.values())
