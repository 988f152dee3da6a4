"""One command on a class: grades what is due, and publishes the scores.

The steps are in this order, so that a mistake changes nothing and an interrupted command is remembered: read and check
everything, record the settings, run the tests, publish.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import time
from dataclasses import replace
from typing import TypeVar

from ovid_grader.commands import class_copies, class_rules, class_scope, class_setup, lab_choice
from ovid_grader.commands.class_guard import Guard
from ovid_grader.commands.class_machine import Machine
from ovid_grader.commands.class_plan import Plan, with_partners
from ovid_grader.commands.class_rules import Rules
from ovid_grader.commands.class_settings import Settings
from ovid_grader.course import class_listing, class_merge, class_queue, earlier_results, filled_roster
from ovid_grader.course.class_audit import Audit
from ovid_grader.course.class_entries import Entry, Intake, find_student, warn_of_unequal_partners
from ovid_grader.course.class_graders import Graders
from ovid_grader.course.class_grades import Grade
from ovid_grader.course.class_ledger import Ledger
from ovid_grader.course.class_publisher import Publisher
from ovid_grader.course.class_queue import Task
from ovid_grader.course.class_records import LISTED, Record, Records
from ovid_grader.course.class_results import Published, Results
from ovid_grader.course.class_verdicts import Verdicts
from ovid_grader.course.earlier_results import EarlierResults
from ovid_grader.course.overrides import Overrides
from ovid_grader.intake import class_export, given_submission, uploads
from ovid_grader.intake.class_export import Export
from ovid_grader.judge import replay_file
from ovid_grader.judge.waiting import ENDING_SIGNALS
from ovid_grader.lab import suite_listing
from ovid_grader.lab.cases import Case
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.system_lab import SystemLab
from ovid_grader.report.progress import Progress
from ovid_grader.sandbox.work_folder import WorkFolder

Item = TypeVar("Item")
ALL_GRADED, SOME_OPEN = 0, 1


class Interrupted(BaseException):
    """A signal ends the run; the argument is its number."""


class ClassRun:
    """One call of the grader for a class. `cases` are the tests that count in it."""

    def __init__(
        self,
        parser: argparse.ArgumentParser,
        options: argparse.Namespace,
        lab: GradedLab,
        cases: list[Case],
        progress: Progress,
    ) -> None:
        self.parser, self.options, self.lab, self.cases, self.progress = parser, options, lab, cases, progress
        self.settings: Settings = options.settings
        name = lab.name() + (f"-{lab.part}" if lab.part else "")
        self.results = Results(os.path.abspath(options.out or os.devnull), name, cases)
        self.machine = Machine(options, lab, progress.note)
        self.scope = class_scope.of(self.settings, cases, bool(options.student))
        self.verdicts = self._verdicts(Records(self.results.folder, name))
        self._held = contextlib.ExitStack()

    def main(self) -> int:
        """Returns the exit status."""
        if not self.options.dry_run:
            self.results.check_apart_from(self.options.export, self.options.roster)
        for number in ENDING_SIGNALS:
            signal.signal(number, _interrupt)
        try:
            with self._held:
                return self._run(self._held.enter_context(contextlib.closing(WorkFolder())).path)
        except Interrupted as interrupted:
            self.progress.note("interrupted; run the same command again to continue")
            return 128 + int(interrupted.args[0])
        finally:
            self.progress.end()

    def _verdicts(self, records: Records) -> Verdicts:
        setup = class_setup.of(self.parser, self.options, self.lab)
        typed = class_setup.for_verdicts(self.settings)
        if self.scope.option:
            class_setup.keep_from_settings(self.settings, records)
        own = class_setup.for_verdicts(self.settings)
        if typed != own:
            setup = replace(setup, instead_of=own)
            self.progress.note(
                "this command's options for tests apply only to this regrade, and not to the class"
            )
        is_included = lab_choice.is_included(self.lab)
        return Verdicts(
            records, setup, self.cases, is_included, is_included and self.options.tests is None, own
        )

    def _run(self, work: str) -> int:
        options, scope = self.options, self.scope
        self._lock()
        self.verdicts.records.check()
        class_rules.enter_time_zone(self.settings, self.progress.note)
        export = self._read_export(work)
        ledger = Ledger(options.out and self.results.folder)
        # Each shard checks a whole class of an earlier version, because the first one records the settings.
        is_earlier = not self.settings.exists and bool(self.verdicts.records.keys())
        earlier = earlier_results.read(self.results, export.students) if is_earlier else EarlierResults()
        rules = Rules(options, self.settings, export, earlier.standings)
        overrides = Overrides(options.out and self.results.folder, earlier.override_times)
        markers, solutions = given_submission.markers(self.lab), class_copies.solutions_of(self.lab)
        intake = Intake(overrides, work, markers, rules.deadlines(), self.verdicts.records, solutions)
        overrides.check(export.students)
        chosen = {find_student(export.students, name, "--student").key for name in options.student}
        decisions = rules.decisions()
        entries = self._entries(export.students if is_earlier else self._of_shard(export.students), intake)
        if options.dry_run:
            self._list(export, entries, intake)
            if options.unpack:
                return SOME_OPEN if export.unassigned or any(it.is_open for it in entries) else ALL_GRADED
            self.verdicts.records = self.verdicts.records.draft(os.path.join(work, "draft"))
        self._set_scale(export, entries)
        if target := self.results.target:
            is_unscaled = not target.is_new and not target.column.maximum
            self.progress.note(f"{'warning: ' * is_unscaled}{options.roster}: {target.describe()}")
        rules.adjust(entries, self.results.maximum)
        export = replace(export, unassigned=export.unassigned + rules.unassigned)
        audit = Audit(ledger, self.verdicts, self.results)
        guard = Guard(options, audit, entries, self.lab.traits.needs_ovid)
        guard.check(export.students, self.settings.exists)
        entries = self._of_shard(entries) if is_earlier else entries
        scope.students, scope.named = with_partners(chosen, entries), rules.named_keys
        scope.check_ledger(ledger, export.students, self.results)
        publisher = Publisher(
            audit, export, entries, scope.may_change, not (options.dry_run or options.shard)
        )
        return self._grade_and_publish(publisher, intake, decisions)

    def _grade_and_publish(
        self, publisher: Publisher, intake: Intake, decisions: dict[str | None, str]
    ) -> int:
        options, export, entries = self.options, publisher.export, publisher.entries
        choices = class_merge.choose(entries, self.verdicts, options.merge, options.accept_weaker)
        plan = Plan(options, self.verdicts, self.scope.students, self.scope.tests, self.machine.has)
        tasks, postponed = plan.tasks(entries)
        jobs = self.machine.check(self.cases) if tasks else 0

        self._record_settings(intake)
        class_merge.take(choices, self.verdicts)
        for line in plan.describe(tasks + postponed, entries):
            self.progress.say(line)
        try:
            if tasks and publisher.writes:
                # If this process is killed, no score of an outdated upload or test must remain.
                self._publish(publisher, tasks)
            if tasks:
                self._grade_all(tasks, jobs, plan, intake)
            self._decide(entries, decisions)
        finally:
            for number in ENDING_SIGNALS:
                signal.signal(number, signal.SIG_IGN)
            grades, published = self._publish(publisher, postponed)
            changes = [] if options.shard else publisher.changes
            for line in class_listing.changes(changes, grades, postponed, options.dry_run):
                self.progress.say(line)
        return self._conclude(export, grades, published)

    def _publish(self, publisher: Publisher, waiting: list[Task]) -> tuple[list[Grade], Published | None]:
        self.progress.show("writing the results")
        self._set_scale(publisher.export, publisher.entries)
        return publisher.publish({entry.student.key for task in waiting for entry in task.entries})

    def _conclude(self, export: Export, grades: list[Grade], published: Published | None) -> int:
        """Says what is left for the teacher, and returns the exit status."""
        options = self.options
        unassigned, problem = ([], "") if options.shard else (export.unassigned, export.why_no_gradebook)
        if left_out := len(self.cases) - len(self.results.cases):
            self.progress.note(
                f"{left_out} tests do not count until --regrade, because the verdicts of an earlier version lack them"
            )
        if options.dry_run:
            lines = [f"no gradebook would be written: {problem}"] * bool(problem)
            is_open = any(grade.entry.is_open for grade in grades)
        else:
            lines = self.results.summary(grades, unassigned, options.out, published)
            is_open = any(grade.is_open for grade in grades)
        for line in lines:
            self.progress.say(line)
        return SOME_OPEN if is_open or unassigned or problem else ALL_GRADED

    def _lock(self) -> None:
        """Shards share a folder, and each writes only its students' records."""
        if not self.options.dry_run and not self.options.shard:
            self.results.lock(self._held)

    def _read_export(self, work: str) -> Export:
        options = self.options
        self.progress.show("reading the export")
        os.mkdir(unpacked := os.path.join(work, "export"))
        export = class_export.read(
            options.export,
            unpacked,
            options.roster,
            options.column or self.results.lab,
            options.sheet,
            options.groups,
            uploads.signs(given_submission.markers(self.lab)),
        )
        self.progress.note(
            f"{options.export}: {export.system}, {len(export.students)} students; "
            f"lab {self.results.lab}, {len(self.cases)} tests"
        )
        if export.has_commit_times and options.deadline:
            self.progress.note(f"warning: {class_export.COMMIT_TIMES}")
        return export

    def _of_shard(self, items: list[Item]) -> list[Item]:
        index, count = self.options.shard or (1, 1)
        return items[index - 1 :: count]

    def _entries(self, students: list[class_export.Student], intake: Intake) -> list[Entry]:
        entries: list[Entry] = []
        for student in students:
            self.progress.show(f"unpacking {len(entries) + 1} of {len(students)} submissions")
            entries.append(intake.entry(student))
        warn_of_unequal_partners(entries)
        return entries

    def _list(self, export: Export, entries: list[Entry], intake: Intake) -> None:
        folder = self.options.unpack
        written = folder and class_copies.unpack(entries, intake, self.lab, folder, self.progress)
        for line in class_listing.lines(entries, export.unassigned, written or "nothing was written"):
            self.progress.say(line)

    def _set_scale(self, export: Export, entries: list[Entry]) -> None:
        """Decides which tests count with the records as they are now, and where their points go."""
        options, results = self.options, self.results
        results.cases = self.verdicts.scored_cases(map(self.verdicts.counting, entries))
        if export.roster is not None:
            results.target = filled_roster.choose(
                export.roster, options.column, results.lab, results.points, options.maximum
            )

    def _record_settings(self, intake: Intake) -> None:
        settings, is_dry = self.settings, self.options.dry_run
        if not is_dry:
            self.results.create()
            self._lock()
            settings.save()
            intake.overrides.save()
        if settings.exists and (changes := settings.changes()):
            head = f"{settings.path} {'would change' if is_dry else 'has changed'}:"
            self.progress.note("\n    ".join([head, *changes]))
        elif not settings.exists and not is_dry:
            self.progress.note(
                f"{settings.path} has the settings; later commands need only --out {self.options.out}"
            )

    def _decide(self, entries: list[Entry], decisions: dict[str | None, str]) -> None:
        """The members of a group share a decision, as they share their verdicts."""
        named = {
            tuple(entry.attempt.paths): decisions[entry.student.key]
            for entry in entries
            if entry.attempt and entry.student.key in decisions
        }
        for entry in entries if decisions else []:
            own = named.get(tuple(entry.attempt.paths)) if entry.attempt else None
            verdict = own or decisions.get(None)
            is_applied = verdict and self.verdicts.decide(entry, verdict, overrules=own is not None)
            if entry.student.key in decisions and not is_applied:
                self.progress.note(f"warning: --unsearched: {entry.student.key} has no test to decide")

    def _grade_all(self, tasks: list[Task], jobs: int, plan: Plan, intake: Intake) -> None:
        hidden = [path for path in (*self.machine.private_paths(), intake.work) if os.path.exists(path)]
        words = class_setup.grader_words(self.parser, self.options)
        words += [f"--hide={os.path.abspath(path)}" for path in hidden]
        conditions = {}
        if isinstance(self.lab, SystemLab):
            words += suite_listing.option(self.lab.listing, intake.work)
            conditions = LISTED if self.lab.listing else {}
        graders = Graders(words, intake.work, conditions, replay_file.of(self.lab.name(), self.options))

        def grade(task: Task, jobs: int) -> Record:
            entry = task.entries[0]
            assert entry.attempt is not None
            base = plan.base(entry)
            try:
                with intake.unpacked(entry.attempt) as prepared:
                    return graders.grade(prepared.folder, task.cases, jobs, base)
            except uploads.Unusable as error:
                return replace(
                    base, graded_at=time.time(), problem=f"the upload changed during the run: {error}"
                )

        class_queue.run(tasks, jobs, graders, grade, self._store, self.progress)

    def _store(self, task: Task, record: Record) -> str:
        """Saves a task's record, and returns a line about it."""
        self.verdicts.mark_flaky(task.entries[0], record, task.cases)
        remarks = [self.verdicts.add(entry, record) for entry in task.entries]
        names = "; ".join(entry.student.name for entry in task.entries)
        grade = self.verdicts.grade_of(task.entries[0], record, self.results.cases)
        return f"{names}: {self.results.describe(grade)}{remarks[0]}"


def _interrupt(number: int, _frame: object) -> None:
    for each in ENDING_SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    raise Interrupted(number)
