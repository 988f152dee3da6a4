"""`--class`: grades every student of an export, and writes the gradebook and the pages."""

from __future__ import annotations

import argparse
import contextlib
import glob
import os
import signal
import time
from dataclasses import replace
from datetime import datetime

from ovid_grader import sources
from ovid_grader.commands import class_copies, class_options
from ovid_grader.commands import options as command_line
from ovid_grader.course import class_listing, class_queue, deadlines, filled_roster
from ovid_grader.course.class_entries import Entry, Intake, find_student, matching
from ovid_grader.course.class_graders import Graders
from ovid_grader.course.class_grades import BUILD_FAILED, NOT_GRADED, Grade, grade_of
from ovid_grader.course.class_queue import Task
from ovid_grader.course.class_records import Record, Records, hash_files, hash_values
from ovid_grader.course.class_results import Published, Results
from ovid_grader.intake import class_export, uploads
from ovid_grader.intake.students import MOODLE
from ovid_grader.lab import lab_model
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.report.progress import Progress
from ovid_grader.sandbox import isolation
from ovid_grader.sandbox.sandbox import Sandboxes
from ovid_grader.sandbox.work_folder import WorkFolder
from ovid_master import CHECKOUT
from ovid_master.system import own_program

ALL_GRADED, SOME_OPEN = 0, 1
# The class sets these for each grader itself.
OWN_OPTIONS = {*class_options.NAMES, *class_options.SINGLE, "jobs", "pattern", "failures", "lab"}
# These cannot change the verdict of a test.
NOT_IN_SETUP = {"tests", "seeds", "run_limit", "shrink_seconds", "autolab_problem", "show_hidden"}
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Interrupted(BaseException):
    """A signal ends the run; the argument is its number."""


class ClassRun:
    """One call of the grader with `--class`."""

    def __init__(
        self,
        parser: argparse.ArgumentParser,
        options: argparse.Namespace,
        lab: GradedLab,
        cases: list[Case],
        progress: Progress,
    ) -> None:
        self.options, self.lab, self.cases, self.progress = options, lab, cases, progress
        self.words = [f"--lab={options.lab}", *command_line.same_options(parser, options, OWN_OPTIONS)]
        self.setup_hash = _hash_setup(
            lab, command_line.same_options(parser, options, OWN_OPTIONS | NOT_IN_SETUP)
        )
        name = lab.name() + (f"-{lab.part}" if lab.part else "")
        self.results = Results(os.path.abspath(options.out or os.devnull), name, cases)
        self.records = Records(self.results.folder, name)

    def main(self, fault_tests: list[str]) -> int:
        """Returns the exit status. `fault_tests` are the tests that need the relay."""
        if not self.options.dry_run:
            self.results.check_apart_from(self.options.export, self.options.roster)
        for number in SIGNALS:
            signal.signal(number, _interrupt)
        try:
            with contextlib.closing(WorkFolder()) as work:
                return self._run(work.path, fault_tests)
        except Interrupted as interrupted:
            self.progress.note("interrupted; run the same command again to continue")
            return 128 + int(interrupted.args[0])
        finally:
            self.progress.end()

    def _run(self, work: str, fault_tests: list[str]) -> int:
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
        )
        students = export.students
        intake = Intake(options.out and self.results.folder, work, self.lab.programs, self._deadlines(export))
        intake = replace(intake, solutions=class_copies.solutions_of(self.lab))
        intake.check_overrides(students)
        chosen = {find_student(students, name, "--student").key for name in options.student}
        self.progress.note(
            f"{options.export}: {export.system}, {len(students)} students; "
            f"lab {self.results.lab}, {len(self.cases)} tests"
        )
        if export.system == MOODLE and options.roster is None:
            self.progress.note(
                "for a group assignment, pass --roster, or Moodle gives grades and feedback to the wrong students"
            )
        if export.has_commit_times and options.deadline:
            self.progress.note(f"warning: {class_export.COMMIT_TIMES}")
        if options.dry_run:
            return self._list(export, intake)
        # A shard writes no gradebook.
        target = None if options.shard else self._target(export)
        if options.shard:
            students = students[options.shard[0] - 1 :: options.shard[1]]
        entries = self._entries(students, intake)
        self.results.create()
        if options.merge:
            self._merge(entries)
        tasks = [] if options.merge else self._tasks(entries, chosen)
        jobs = self._check_isolation(fault_tests) if tasks else 0
        try:
            if tasks:
                # If this process is killed, no score of an outdated upload or test must remain.
                self._publish(entries, export, target)
                self._grade_all(tasks, jobs, intake, work)
        finally:
            for number in SIGNALS:
                signal.signal(number, signal.SIG_IGN)
            grades, published = self._publish(entries, export, target)
        unassigned = [] if options.shard else export.unassigned
        for line in self.results.summary(grades, unassigned, options.out, published):
            self.progress.say(line)
        return SOME_OPEN if unassigned or any(grade.is_open for grade in grades) else ALL_GRADED

    def _entries(self, students: list[class_export.Student], intake: Intake) -> list[Entry]:
        entries: list[Entry] = []
        for student in students:
            self.progress.show(f"unpacking {len(entries) + 1} of {len(students)} submissions")
            entries.append(intake.entry(student))
        return entries

    def _list(self, export: class_export.Export, intake: Intake) -> int:
        """The dry run."""
        entries = self._entries(export.students, intake)
        folder = self.options.unpack
        written = folder and class_copies.unpack(entries, intake, self.lab, folder, self.progress)
        for line in class_listing.lines(entries, export.unassigned, written or "nothing was written"):
            self.progress.say(line)
        self._target(export)
        is_open = export.unassigned or any(entry.unusable or entry.is_unmatched for entry in entries)
        return SOME_OPEN if is_open else ALL_GRADED

    def _target(self, export: class_export.Export) -> filled_roster.Target | None:
        if export.roster is None:
            return None
        target = filled_roster.choose(
            export.roster, self.options.column, self.results.lab, self.results.points, self.options.maximum
        )
        is_unscaled = not target.is_new and not target.column.maximum
        self.progress.note(f"{'warning: ' * is_unscaled}{self.options.roster}: {target.describe()}")
        return target

    def _deadlines(self, export: class_export.Export) -> deadlines.Deadlines:
        options = self.options
        if options.deadline is None:
            return deadlines.Deadlines()
        default = deadlines.parse(options.deadline, "--deadline")
        if not any(attempt.submitted_at for student in export.students for attempt in student.attempts):
            raise UsageError(
                f"--deadline: this export ({export.system}) has no submission times that ovid can read; "
                "apply the late penalty in the course's gradebook instead"
            )
        rules = deadlines.Deadlines(default, options.late_penalty or 0.0)
        granted = {
            student.key: student.extension
            for student in export.students
            if student.extension and rules.is_extended_by(student.extension)
        }
        listed: dict[str, datetime] = {}
        path, is_student = options.extension_file, lambda name: bool(matching(export.students, name))
        for place, name, until in deadlines.read_extensions(path, is_student) if path else []:
            if listed.setdefault(find_student(export.students, name, place).key, until) != until:
                raise UsageError(f"{place} {name}: an earlier row gives this student another time")
        for text in options.extension:
            name, _, due = text.rpartition("=")
            if not name:
                raise UsageError(f"--extension {text}: expected NAME=TIME")
            listed[find_student(export.students, name, "--extension").key] = deadlines.parse(
                due, "--extension"
            )
        return replace(rules, extensions={**granted, **listed})

    def _grade_of(self, entry: Entry, record: Record | None) -> Grade:
        return grade_of(entry, record, self.setup_hash, self.cases)

    def _current(self, entry: Entry) -> Record:
        """The student's stored outcomes that are still valid, in a record that is ready for more."""
        fresh = Record(self.records.lab, self.setup_hash, entry.submission_hash)
        stored = self.records.load(entry.student.key) or fresh
        is_valid = (stored.setup_hash, stored.submission_hash) == (fresh.setup_hash, fresh.submission_hash)
        return replace(fresh, outcomes=stored.outcomes) if is_valid and not stored.build_failure else fresh

    def _tasks(self, entries: list[Entry], chosen: set[str]) -> list[Task]:
        """What is left to do. A failed build is tried again, because this machine may have lacked a compiler."""
        by_upload: dict[tuple[str, ...], list[Entry]] = {}
        for entry in entries:
            if entry.attempt is not None and entry.submission_hash:
                by_upload.setdefault(tuple(entry.attempt.paths), []).append(entry)
        tasks = []
        for group in by_upload.values():
            missing = {case.name for entry in group for case in self._current(entry).missing(self.cases)}
            if chosen:
                is_chosen = any(entry.student.key in chosen for entry in group)
                missing = {case.name for case in self.cases if is_chosen}
            if missing:
                tasks.append(Task([case for case in self.cases if case.name in missing], group))
        if not chosen and len(tasks) < len(by_upload):
            self.progress.note(
                f"{len(by_upload) - len(tasks)} of {len(by_upload)} submissions are already graded"
            )
        return tasks

    def _check_isolation(self, fault_tests: list[str]) -> int:
        """Describes the sandbox, and returns how many tests can run at once."""
        options = self.options
        found = command_line.isolation_of(options, self.lab.traits.uses_relay, Sandboxes())
        found.release()
        self.progress.note(f"isolation: {found.describe()}")
        if fault_tests and found.why_no_relay:
            raise UsageError(
                f"{len(fault_tests)} tests inject faults, but the relay is unavailable ({found.why_no_relay}); "
                "`ovid lab doctor` names the remedy, and --no-relay leaves these tests out"
            )
        if found.why_no_virtual_time and not options.real_time:
            text = f"virtual time is unavailable ({found.why_no_virtual_time}); `ovid lab doctor` names the remedy"
            if command_line.needs_virtual_time(options):
                raise UsageError(text)
            self.progress.note(f"warning: tests run in real time and without the search, because {text}")
        if own_program.find(CHECKOUT) is None:
            self.progress.note(
                "the feedback pages will have no traces, because the ovid program was not found"
            )
        jobs = int(options.jobs) if found.side_by_side() else 1
        if found.mode == "namespaces" or (found.is_traced and found.has_landlock()):
            return jobs
        if any(case.is_hidden for case in self.cases):
            self.progress.note(
                "warning: in this mode, a submission can save hidden scripts and reveal them later"
            )
        if options.shard and not found.is_traced:
            self.progress.note(
                "without the relay, tests share this machine's ports: run only one shard on it"
            )
        if found.uid is None:
            self.progress.note(
                "warning: in this mode, a submission can read the other submissions and the results"
            )
        for path in self._private_paths() if found.uid is not None else ():
            if isolation.readable_by_others(path):
                self.progress.note(
                    f"warning: submissions can read {path}; to prevent that: chmod go-rwx {path}"
                )
        return jobs

    def _private_paths(self) -> list[str]:
        options = self.options
        return list(
            filter(
                None, (options.export, options.out, options.roster, options.extension_file, options.groups)
            )
        )

    def _grade_all(self, tasks: list[Task], jobs: int, intake: Intake, work: str) -> None:
        hidden = [*self._private_paths(), work]
        graders = Graders([*self.words, *(f"--hide={os.path.abspath(path)}" for path in hidden)], work)

        def grade(task: Task, jobs: int) -> Record:
            entry = task.entries[0]
            assert entry.attempt is not None
            base = self._current(entry)
            try:
                with intake.unpacked(entry.attempt) as prepared:
                    return graders.grade(prepared.folder, task.cases, jobs, base)
            except uploads.Unusable as error:
                return replace(base, problem=f"the upload changed during the run: {error}")

        class_queue.run(tasks, jobs, graders, grade, self._store, self.progress)

    def _store(self, task: Task, record: Record) -> str:
        """Saves a task's record, and returns a line about it."""
        earlier = self._current(task.entries[0])
        for case in task.cases:
            old, new = earlier.outcome_of(case), record.outcome_of(case)
            if old and new and old.verdict != new.verdict:
                new.flaky = f"was {old.verdict} when the same submission was graded before"
        for entry in task.entries:
            self.records.save(entry.student.key, record)
        names = "; ".join(entry.student.name for entry in task.entries)
        return f"{names}: {self.results.describe(self._grade_of(task.entries[0], record))}"

    def _merge(self, entries: list[Entry]) -> None:
        """Takes the best record of each student: one with verdicts, or else a failed build; the latest of equals."""
        for folder in self.options.merge:
            if not os.path.isdir(os.path.dirname(Records(folder, "").path(""))):
                raise UsageError(f"--merge {folder}: this is not the --out folder of a run with --class")
        sources = [self.records, *(replace(self.records, results=folder) for folder in self.options.merge)]
        for entry in entries:
            ranked = [
                ((status != NOT_GRADED, status != BUILD_FAILED, record.graded_at), record)
                for source in sources
                if (record := source.load(entry.student.key))
                for status in [self._grade_of(entry, record).status]
            ]
            if ranked:
                self.records.save(entry.student.key, max(ranked, key=lambda pair: pair[0])[1])

    def _publish(
        self, entries: list[Entry], export: class_export.Export, target: filled_roster.Target | None
    ) -> tuple[list[Grade], Published | None]:
        """Writes the pages and the gradebook. A shard writes neither, so that shards can share a folder."""
        self.progress.show("writing the results")
        grades = []
        for entry in entries:
            grade = self._grade_of(entry, self.records.load(entry.student.key))
            if not self.options.shard:
                self.results.write_feedback(grade)
            for outcome in grade.outcomes.values():
                outcome.trace = ""  # All traces of a class would not fit in memory.
            grades.append(grade)
        if self.options.shard:
            return grades, None
        return grades, self.results.write_class(grades, export, target, time.time())


def _interrupt(number: int, _frame: object) -> None:
    for each in SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    raise Interrupted(number)


def _hash_setup(lab: GradedLab, words: list[str]) -> str:
    """A hash of what all verdicts depend on: the options, the lab's description and model, and the grader's code."""
    code = [*sources().values(), *sorted(glob.glob(os.path.join(glob.escape(lab.home()), lab_model.FILES)))]
    if lab.traits.needs_ovid:  # The checkers are part of the ovid program.
        code += filter(None, [own_program.find(CHECKOUT)])
    return hash_values(words, lab.rules(), hash_files(code))
