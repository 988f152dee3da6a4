"""`--class`: grades every student of an export, and writes the gradebook and the pages."""

from __future__ import annotations

import argparse
import contextlib
import functools
import glob
import os
import shlex
import signal
import subprocess
import time
from dataclasses import replace
from datetime import datetime

from ovid_grader import sources
from ovid_grader.commands import class_copies, class_options, lab_choice
from ovid_grader.commands import options as command_line
from ovid_grader.course import (
    class_changes,
    class_listing,
    class_merge,
    class_queue,
    class_runtimes,
    deadlines,
    filled_roster,
)
from ovid_grader.course.class_entries import Entry, Intake, find_student, matching
from ovid_grader.course.class_graders import Graders
from ovid_grader.course.class_grades import Grade
from ovid_grader.course.class_ledger import Ledger
from ovid_grader.course.class_queue import Task
from ovid_grader.course.class_records import LISTED, Record, Records, Setup, hash_files, hash_values
from ovid_grader.course.class_results import Published, Results
from ovid_grader.intake import class_export, given_submission, uploads
from ovid_grader.intake.students import MOODLE
from ovid_grader.judge import replay_file
from ovid_grader.judge.checks import DECISIONS, Check
from ovid_grader.lab import lab_model, suite_listing
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.system_lab import SystemLab
from ovid_grader.report.progress import Progress
from ovid_grader.sandbox import isolation
from ovid_grader.sandbox.sandbox import Sandboxes
from ovid_grader.sandbox.work_folder import WorkFolder
from ovid_master import CHECKOUT
from ovid_master.system import own_program

ALL_GRADED, SOME_OPEN = 0, 1
# The class sets these for each grader itself.
OWN_OPTIONS = {
    *class_options.NAMES,
    *class_options.SINGLE,
    "jobs",
    "pattern",
    "failures",
    "lab",
    "unsearched",
}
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
        setup = _setup(lab, command_line.same_options(parser, options, OWN_OPTIONS | NOT_IN_SETUP))
        name = lab.name() + (f"-{lab.part}" if lab.part else "")
        self.results = Results(os.path.abspath(options.out or os.devnull), name, cases)
        has_ovids_tests = lab_choice.is_included(lab) and options.tests is None
        self.ledger = Ledger(
            Records(self.results.folder, name), setup, _hash_setup(setup), cases, has_ovids_tests
        )
        self.ledger.former = lab.former if isinstance(lab, SystemLab) else []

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
        markers = given_submission.markers(self.lab)
        export = class_export.read(
            options.export,
            unpacked,
            options.roster,
            options.column or self.results.lab,
            options.sheet,
            options.groups,
            uploads.signs(markers),
        )
        students = export.students
        intake = Intake(options.out and self.results.folder, work, markers, self._deadlines(export))
        intake = replace(intake, solutions=class_copies.solutions_of(self.lab))
        intake.check_overrides(students)
        chosen = {find_student(students, name, "--student").key for name in options.student}
        decisions = self._decisions(students)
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
        choices = []
        if options.merge:
            choices = class_merge.choose(entries, self.ledger, options.merge, options.accept_weaker)
        self.results.create()
        class_merge.take(choices, self.ledger)
        tasks = [] if options.merge else self._tasks(entries, chosen)
        jobs = self._check_isolation(fault_tests) if tasks else 0
        try:
            if tasks:
                # If this process is killed, no score of an outdated upload or test must remain.
                self._publish(entries, export, target)
                self._grade_all(tasks, jobs, intake, work)
            self._decide(entries, decisions)
        finally:
            for number in SIGNALS:
                signal.signal(number, signal.SIG_IGN)
            grades, published = self._publish(entries, export, target)
            for line in self.results.changes(grades, self.ledger.changed):
                self.progress.say(line)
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

    def _decisions(self, students: list[class_export.Student]) -> dict[str | None, str]:
        """The verdicts of `--unsearched` by the students' keys, and under None that for everyone else."""
        parts = (text.rpartition("=") for text in self.options.unsearched)
        return {
            find_student(students, name, "--unsearched").key if name else None: DECISIONS[word]
            for name, _, word in parts
        }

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
            is_applied = verdict and self.ledger.decide(entry, verdict, overrules=own is not None)
            if entry.student.key in decisions and not is_applied:
                self.progress.note(f"warning: --unsearched: {entry.student.key} has no test to decide")

    def _current(self, entry: Entry) -> Record:
        """The student's stored outcomes that this run does not replace, in a record that is ready for more."""
        keeps = self.options.keep_verdicts and not self.options.student
        stored = self.ledger.counting(entry) if keeps else self.ledger.stored(entry)
        if stored is None or stored.build_failure:
            return self.ledger.fresh(entry)
        if keeps:
            return replace(stored, problem="", changes=[])
        if stored.setup_hash != self.ledger.setup_hash:
            return self.ledger.fresh(entry)
        # What a weaker machine has graded is graded again.
        kept = {
            name: each
            for name, each in stored.outcomes.items()
            if not each.is_carried and not any(map(self._has, each.lacking))
        }
        return replace(stored, problem="", outcomes=kept, changes=[])

    def _has(self, check: Check) -> bool:
        found = self._isolation
        return not (found.why_no_relay if check is Check.RELAY else found.why_no_virtual_time)

    @functools.cached_property
    def _isolation(self) -> isolation.Isolation:
        found = command_line.isolation_of(self.options, self.lab.traits.uses_relay, Sandboxes())
        found.release()
        return found

    def _missing(self, entry: Entry, scored: list[Case]) -> set[str]:
        record = self._current(entry)
        cases = scored if self.ledger.old_tests(record) else self.cases
        return {case.name for case in cases if self.ledger.outcome_of(record, case) is None}

    def _tasks(self, entries: list[Entry], chosen: set[str]) -> list[Task]:
        """What is left to do. A failed build is tried again, because this machine may have lacked a compiler."""
        by_upload: dict[tuple[str, ...], list[Entry]] = {}
        for entry in entries:
            if entry.attempt is not None and entry.submission_hash:
                by_upload.setdefault(tuple(entry.attempt.paths), []).append(entry)
        tasks, scored = [], self.ledger.scored_cases(map(self.ledger.counting, entries))
        for group in by_upload.values():
            self.ledger.share(group)
            missing = {name for entry in group for name in self._missing(entry, scored)}
            if chosen:
                is_chosen = any(entry.student.key in chosen for entry in group)
                missing = {case.name for case in self.cases if is_chosen}
            if missing:
                tasks.append(Task([case for case in self.cases if case.name in missing], group))
        if not chosen and len(tasks) < len(by_upload):
            self.progress.note(
                f"{len(by_upload) - len(tasks)} of {len(by_upload)} submissions are already graded"
            )
        stored = filter(None, (self.ledger.stored(task.entries[0]) for task in tasks))
        outdated = [record.setup for record in stored if record.setup_hash != self.ledger.setup_hash]
        if outdated and not self.options.keep_verdicts:
            self.progress.say(
                f"{len(outdated)} of {len(by_upload)} submissions are graded again; their earlier verdicts stay in "
                "records/earlier, and --keep-verdicts would let them count"
            )
            reasons = [class_changes.setup_differences(each, self.ledger.setup) for each in outdated]
            self.progress.say("\n".join(f"    {line}" for line in class_changes.count(reasons)))
        return tasks

    def _check_isolation(self, fault_tests: list[str]) -> int:
        """Describes the sandbox, and returns how many tests can run at once."""
        options, found = self.options, self._isolation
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
        words = [*self.words, *(f"--hide={os.path.abspath(path)}" for path in hidden)]
        replay = replay_file.ReplayFile(
            self.lab.name(), "", None, "", replay_file.options_of(self.options), None
        )
        conditions = self.ledger.setup.facts()
        if isinstance(self.lab, SystemLab):
            words += suite_listing.option(self.lab.listing, work)
            conditions |= LISTED if self.lab.listing else {}
        graders = Graders(words, work, conditions, replay)

        def grade(task: Task, jobs: int) -> Record:
            entry = task.entries[0]
            assert entry.attempt is not None
            base = self._current(entry)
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
        self.ledger.mark_flaky(task.entries[0], record, task.cases)
        if record.setup_hash != self.ledger.setup_hash:  # --keep-verdicts has added to an earlier record.
            for name in record.outcomes.keys() & {case.name for case in task.cases}:
                record.outcomes[name] = record.outcomes[name].carried_from(self.ledger.setup)
        remarks = [self.ledger.add(entry, record) for entry in task.entries]
        names = "; ".join(entry.student.name for entry in task.entries)
        grade = self.ledger.grade_of(task.entries[0], record, self.results.cases)
        return f"{names}: {self.results.describe(grade)}{remarks[0]}"

    def _publish(
        self, entries: list[Entry], export: class_export.Export, target: filled_roster.Target | None
    ) -> tuple[list[Grade], Published | None]:
        """Writes the pages and the gradebook. A shard writes neither, so that shards can share a folder."""
        self.progress.show("writing the results")
        cases = self.ledger.scored_cases(map(self.ledger.counting, entries))
        self.results = replace(self.results, cases=cases)
        if cases != self.cases:
            self.progress.note(
                f"{len(self.cases) - len(cases)} tests do not count until every student is graded again, because "
                "the verdicts of an earlier version of ovid lack them"
            )
            target = target and self._target(export)
        grades = []
        for entry in entries:
            grade = self.ledger.grade(entry, cases)
            if not self.options.shard:
                self.results.write_feedback(grade)
            for outcome in grade.outcomes.values():
                outcome.trace = ""  # All traces of a class would not fit in memory.
            grades.append(grade)
        class_runtimes.mark(grades)
        if self.options.shard:
            return grades, None
        return grades, self.results.write_class(grades, export, target, time.time())


def _interrupt(number: int, _frame: object) -> None:
    for each in SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    raise Interrupted(number)


def _setup(lab: GradedLab, words: list[str]) -> Setup:
    code, program, version = list(sources().values()), own_program.find(CHECKOUT), ""
    if program and lab.traits.needs_ovid:  # The checkers are part of the ovid program.
        code.append(program)
    with contextlib.suppress(OSError):
        if program:
            said = subprocess.run(
                [program, "--version"], stdin=subprocess.DEVNULL, capture_output=True, check=False
            )
            version = said.stdout.decode(errors="replace").partition("\n")[0].removeprefix("ovid ")
    models = sorted(glob.glob(os.path.join(glob.escape(lab.home()), lab_model.FILES)))
    rules = hash_values(lab.rules(), hash_files(models))
    return Setup(version or "of unknown version", hash_files(code), shlex.join(words), rules)


def _hash_setup(setup: Setup) -> str:
    """The version is left out, because a machine without the program ovid does not know it."""
    return hash_values(setup.code, setup.options, setup.lab)
