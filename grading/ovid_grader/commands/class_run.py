"""One command on a class: grades what is due, and publishes the scores.

The steps are in this order, so that a mistake changes nothing and an interrupted command is remembered: read and check
everything, let the lab prove itself, commit the settings with the scores that they give, run the tests, and commit the
new scores. The caller holds the folder's lock.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shlex
import signal
from dataclasses import replace
from typing import TypeVar

from ovid_grader.commands import (
    class_copies,
    class_rules,
    class_scope,
    class_settings,
    class_setup,
    lab_choice,
)
from ovid_grader.commands.class_guard import Guard
from ovid_grader.commands.class_machine import Machine
from ovid_grader.commands.class_plan import Plan, with_partners
from ovid_grader.commands.class_rules import Rules
from ovid_grader.commands.class_settings import Settings
from ovid_grader.commands.class_work import Work
from ovid_grader.course import (
    class_history,
    class_listing,
    class_merge,
    class_undo,
    earlier_results,
    filled_roster,
    manual_marks,
)
from ovid_grader.course.class_audit import Audit
from ovid_grader.course.class_entries import Entry, Intake, warn_of_unequal_partners, with_rivals
from ovid_grader.course.class_grades import Grade
from ovid_grader.course.class_history import Command, History
from ovid_grader.course.class_ledger import Ledger
from ovid_grader.course.class_publisher import Publisher
from ovid_grader.course.class_queue import Task
from ovid_grader.course.class_records import Records
from ovid_grader.course.class_results import Published, Results
from ovid_grader.course.class_verdicts import Verdicts
from ovid_grader.course.earlier_results import EarlierResults
from ovid_grader.course.overrides import Overrides
from ovid_grader.course.student_names import find_student, with_known_keys
from ovid_grader.intake import class_export, git_history, given_submission, uploads
from ovid_grader.intake.class_export import Export
from ovid_grader.judge.waiting import ENDING_SIGNALS
from ovid_grader.lab.cases import Case
from ovid_grader.lab.graded_lab import GradedLab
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
        self.verdicts = self._verdicts(Records(self.results.folder, name, self.results.files))
        self.ledger = Ledger(options.out and self.results.folder)
        self.history = History(options.out and self.results.folder, self.ledger.commands())
        self.ledger.command = self.history.next_number
        self.marks = manual_marks.Marks()
        self._lab_states = class_setup.file_states(lab, cases)
        self._runs_tests = False

    def main(self) -> int:
        """Returns the exit status."""
        if not self.options.dry_run:
            self.results.check_apart_from(self.options.export, self.options.roster)
        for number in ENDING_SIGNALS:
            signal.signal(number, _interrupt)
        try:
            with contextlib.closing(WorkFolder()) as work:
                self.results.files.scratch = work.path if self.options.dry_run else None
                return self._run(work.path)
        except Interrupted as interrupted:
            self.progress.note("interrupted; run the same command again to continue")
            return 128 + int(interrupted.args[0])
        finally:
            self.results.files.discard()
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
        has_ovids_tests = is_included and self.options.tests is None
        as_saved = class_setup.hash_lab(self.lab, b"\r\n")
        return Verdicts(records, setup, self.cases, is_included, has_ovids_tests, own, as_saved)

    def _run(self, work: str) -> int:
        options, scope, ledger = self.options, self.scope, self.ledger
        self.verdicts.records.check()
        class_rules.enter_time_zone(self.settings, self.progress.note)
        export = self._read_export(work)
        is_undo = options.undo is not None
        if is_undo:
            class_undo.restore(
                self.history.undone(options.undo), ledger, self.verdicts.records, export.students
            )
        # Each shard checks a whole class of an earlier version, because the first one records the settings.
        is_earlier = not self.settings.exists and bool(self.verdicts.records.keys())
        earlier = earlier_results.read(self.results, export.students) if is_earlier else EarlierResults()
        rules = Rules(options, self.settings, export, earlier.standings)
        intake = self._intake(rules, earlier, work)
        chosen = {find_student(export.students, name, "--student").key for name in options.student}
        decisions = rules.decisions()
        entries = self._entries(
            export.students if is_earlier else self._of_shard(export.students), intake, rules
        )
        if options.dry_run:
            self._list(export, entries, intake)
            if options.unpack:
                return SOME_OPEN if export.unassigned or any(it.is_open for it in entries) else ALL_GRADED
        self._set_scale(export, entries)
        if target := self.results.target:
            warning = "warning: " if not target.is_new and not target.column.maximum else ""
            self.progress.note(f"{warning}{options.roster}: {target.describe()}")
        rules.adjust(entries, self.results.maximum)
        export = replace(export, unassigned=export.unassigned + rules.unassigned)
        writes = not (options.dry_run or options.shard)
        if writes:
            self.results.check_edits(Ledger(self.results.folder) if is_undo else ledger, export.students)
        audit = Audit(ledger, self.verdicts, self.results)
        if not is_undo:
            Guard(options, audit, entries, self.lab.traits.needs_ovid).check(
                export.students, self.settings.exists
            )
        entries = self._of_shard(entries) if is_earlier else entries
        scope.students, scope.named = with_partners(chosen, with_rivals(entries)), rules.named_keys
        scope.check_ledger(ledger, export.students, self.results)
        may_change = (lambda *_: False) if is_undo else scope.may_change
        publisher = Publisher(audit, export, entries, may_change, self._record_command, writes, is_undo)
        return self._grade_and_publish(publisher, intake, decisions)

    def _grade_and_publish(
        self, publisher: Publisher, intake: Intake, decisions: dict[str | None, str]
    ) -> int:
        options, export, entries = self.options, publisher.export, with_rivals(publisher.entries)
        # An undo has made its entries already. Those of a first ledger only repeat the gradebook.
        known = 0 if publisher.is_undo else len(self.ledger.changes)
        choices = class_merge.choose(entries, self.verdicts, options.merge, options.accept_weaker)
        plan = Plan(options, self.verdicts, self.scope.students, self.scope.tests, self.machine.has)
        tasks, postponed = ([], []) if publisher.is_undo else plan.tasks(entries)
        jobs = self.machine.check(self.cases) if tasks else 0
        private, states = self.machine.private_paths(), self._lab_states
        work = Work(
            self.parser,
            options,
            self.lab,
            publisher.audit,
            plan,
            intake,
            private,
            states,
            jobs,
            self.progress,
        )
        work.prove(tasks, entries, choices)
        for line in [] if publisher.is_undo else plan.describe(tasks + postponed, entries):
            self.progress.say(line)

        self._runs_tests = bool(tasks)
        self.settings.save(self.results.files)
        intake.overrides.save(self.results.files)
        class_merge.take(choices, self.verdicts)
        if tasks:
            # If this process is killed, no score of an outdated upload or test must remain.
            if publisher.writes:
                self._publish(publisher, tasks)
            self._commit()
            self._describe_settings()
        try:
            if tasks:
                work.grade_all(tasks)
            self._decide(entries, decisions)
        finally:
            for number in ENDING_SIGNALS:
                signal.signal(number, signal.SIG_IGN)
            if tasks and publisher.writes:
                self.results.check_edits(self.ledger, export.students)  # The tests may have taken hours.
            grades, published = self._publish(publisher, postponed)
            self._commit()
            if not tasks:
                self._describe_settings()
            self._describe_changes(known, grades, postponed)
        return self._conclude(export, grades, published)

    def _publish(self, publisher: Publisher, waiting: list[Task]) -> tuple[list[Grade], Published | None]:
        self.progress.show("writing the results")
        self._set_scale(publisher.export, publisher.entries)
        return publisher.publish({entry.student.key for task in waiting for entry in task.entries})

    def _commit(self) -> None:
        if not self.options.dry_run:
            self.results.create()
            self.results.files.commit()

    def _record_command(self) -> list[Command]:
        """Adds this command to the history, once it is known to change something."""
        history, settings, number = self.history, self.settings, self.ledger.command
        before = history.settings_before(number)
        is_change = self._runs_tests or self.ledger.has_news or not settings.are_those_of(before or "")
        if is_change and history.next_number == number:
            if before is None and history.commands:
                # Of the commands of 0.7.0, the file shows only what the last one has left.
                history.add(replace(history.commands[-1], settings=settings.text_before), self.results.files)
            command = Command(number, *class_history.stamp(), shlex.join(self.options.words), settings.text())
            history.add(command, self.results.files)
        return history.commands

    def _describe_changes(self, known: int, grades: list[Grade], postponed: list[Task]) -> None:
        options, number = self.options, self.ledger.command
        changes = [it for it in self.ledger.changes[known:] if it.command == number and not options.shard]
        for line in class_listing.changes(changes, grades, postponed, options.dry_run):
            self.progress.say(line)
        has_replaced_score = any(it.is_notable and it.old_score is not None for it in changes)
        if has_replaced_score and number > 1 and not options.dry_run:
            self.progress.say(f"--undo {number} takes this command back")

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
        known = {*self.verdicts.records.keys(), *(change.student for change in self.ledger.latest())}
        export = replace(export, students=with_known_keys(export.students, export.system, known))
        # Classroom 50 lists the time of each student's submission itself.
        if options.deadline and export.has_repositories and not export.has_commit_times:
            students = git_history.with_commits(export.students, work, self.progress.show)
            export = replace(export, students=students, has_commit_times=True)
        if export.has_commit_times and options.deadline:
            self.progress.note(f"warning: {class_export.COMMIT_TIMES}")
        if options.marks is not None:
            self.marks = manual_marks.read(options.marks, export.students)
        return export

    def _intake(self, rules: Rules, earlier: EarlierResults, work: str) -> Intake:
        overrides = Overrides(self.options.out and self.results.folder, earlier.override_times)
        terms = rules.terms(class_settings.previous_folders(self.parser, self.settings), self.progress.note)
        overrides.check(rules.export.students)
        markers, solutions = given_submission.markers(self.lab), class_copies.solutions_of(self.lab)
        return Intake(overrides, work, markers, terms, self.verdicts.records, solutions)

    def _of_shard(self, items: list[Item]) -> list[Item]:
        index, count = self.options.shard or (1, 1)
        return items[index - 1 :: count]

    def _entries(self, students: list[class_export.Student], intake: Intake, rules: Rules) -> list[Entry]:
        entries: list[Entry] = []
        for student in students:
            self.progress.show(f"unpacking {len(entries) + 1} of {len(students)} submissions")
            entries.append(intake.entry(student, self.ledger.standing(student.key)))
        for entry in with_rivals(entries):
            entry.marks = self.marks.of(entry.student.key)
            entry.warnings += rules.warnings[entry.student.key]
        name = "extensions or late days" if self.options.late_days else "extensions"
        warn_of_unequal_partners(entries, name, lambda entry: entry.penalty_percent)
        warn_of_unequal_partners(entries, "overrides", lambda entry: entry.is_override and entry.upload_hash)
        return entries

    def _list(self, export: Export, entries: list[Entry], intake: Intake) -> None:
        folder = self.options.unpack
        written = folder and class_copies.unpack(entries, intake, self.lab, folder, self.progress)
        for line in class_listing.lines(entries, export.unassigned, written or "nothing was written"):
            self.progress.say(line)

    def _set_scale(self, export: Export, entries: list[Entry]) -> None:
        """Decides which tests count with the records as they are now, and where their points go."""
        options, results = self.options, self.results
        results.cases = self.verdicts.scored_cases(map(self.verdicts.counting, with_rivals(entries)))
        if export.roster is None:
            results.scale = self.marks.scale(None)
        else:
            target = filled_roster.choose(
                export.roster, options.column, results.lab, results.points, options.maximum
            )
            results.scale = self.marks.scale(target.column.maximum)
            results.target = replace(target, points=results.whole, reserved=results.scale.reserved)
        for entry in with_rivals(entries):
            entry.scale = results.scale

    def _describe_settings(self) -> None:
        settings, is_dry = self.settings, self.options.dry_run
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


def _interrupt(number: int, _frame: object) -> None:
    for each in ENDING_SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    raise Interrupted(number)
