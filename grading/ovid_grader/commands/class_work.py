"""Runs the tests of one command on a class: first for the lab's proof, and then for the uploads that are due."""

from __future__ import annotations

import argparse
import os
import threading
import time
from dataclasses import dataclass, field, replace

from ovid_grader.commands import class_setup
from ovid_grader.commands import options as command_line
from ovid_grader.commands.class_plan import Plan
from ovid_grader.commands.class_proof import SolutionProof, UploadProof
from ovid_grader.course import class_queue
from ovid_grader.course.class_audit import Audit
from ovid_grader.course.class_entries import Entry, Intake
from ovid_grader.course.class_graders import Graders
from ovid_grader.course.class_merge import Choice
from ovid_grader.course.class_queue import Task
from ovid_grader.course.class_records import LISTED, Record
from ovid_grader.intake import uploads
from ovid_grader.judge import replay_file
from ovid_grader.lab import suite_listing
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.system_lab import SystemLab
from ovid_grader.report.progress import Progress


@dataclass
class Work:
    """The tests of one command."""

    parser: argparse.ArgumentParser
    options: argparse.Namespace
    lab: GradedLab
    audit: Audit
    plan: Plan
    intake: Intake
    private_paths: list[str]
    lab_states: dict[str, tuple[int, int] | None]  # of its files, when the command read them
    jobs: int
    progress: Progress
    # Two attempts of one student can be graded at once, and storing a record moves the student's other files.
    _records_lock: threading.Lock = field(default_factory=threading.Lock)

    def prove(self, tasks: list[Task], entries: list[Entry], merged: list[Choice]) -> None:
        """Raises UsageError if the lab does not prove itself. Nothing is stored before the command commits."""
        options, solution = self.options, self.lab.reference()
        # The limit is for one upload's share of the teacher's time, and says nothing about the lab.
        unlimited = argparse.Namespace(**{**vars(options), "run_limit": None})
        graders = self._graders(unlimited)

        def grade_solution(cases: list[Case]) -> Record:
            self.progress.show("checking the lab with its solution")
            verdicts = self.audit.verdicts
            return graders.grade(solution, cases, self.jobs, Record(verdicts.records.lab, "", verdicts.setup))

        def grade_upload(task: Task) -> Record:
            self.progress.show(f"checking the lab with the upload of {task.entries[0].student.name}")
            return self._grade(graders, task, self.jobs)

        try:
            if os.path.isdir(solution):
                words = [*command_line.program_words(), *class_setup.grader_words(self.parser, unlimited)]
                SolutionProof(self.audit, solution, grade_solution, words).check(
                    tasks, options.accept_failures
                )
            # A shard has too few uploads, so their merge decides.
            elif (tasks or merged) and not options.shard and not options.accept_failures:
                graders = self._graders(options)
                sources = {id(choice.entry): choice.source for choice in merged}
                UploadProof(self.audit, entries, sources, grade_upload).check(tasks)
        finally:
            graders.stop()
        self._check_lab()

    def grade_all(self, tasks: list[Task]) -> None:
        """Grades the tasks, and commits each record, so that an interrupted command loses none."""
        graders = self._graders(self.options)

        def grade(task: Task, jobs: int) -> Record:
            return task.record or self._grade(graders, task, jobs)

        class_queue.run(tasks, self.jobs, graders, grade, self._store, self.progress)

    def _check_lab(self) -> None:
        """Each grader reads the lab itself, so an edit would reach the verdicts without its proof."""
        for path, state in class_setup.file_states(self.lab, self.audit.verdicts.cases).items():
            if state != self.lab_states.get(path):
                raise UsageError(f"{path} has changed during this command; run the command again")

    def _graders(self, options: argparse.Namespace) -> Graders:
        work = self.intake.work
        hidden = [path for path in (*self.private_paths, work) if os.path.exists(path)]
        words = class_setup.grader_words(self.parser, options)
        words += [f"--hide={os.path.abspath(path)}" for path in hidden]
        conditions = {}
        if isinstance(self.lab, SystemLab):
            words += suite_listing.option(self.lab.listing, work)
            conditions = LISTED if self.lab.listing else {}
        return Graders(words, work, conditions, replay_file.of(self.lab.name(), options))

    def _grade(self, graders: Graders, task: Task, jobs: int) -> Record:
        entry = task.entries[0]
        assert entry.attempt is not None
        with self._records_lock:
            base = self.plan.base(entry)
        try:
            with self.intake.unpacked(entry.attempt) as prepared:
                return graders.grade(prepared.folder, task.cases, jobs, base)
        except uploads.Unusable as error:
            return replace(base, graded_at=time.time(), problem=f"the upload changed during the run: {error}")

    def _store(self, task: Task, record: Record) -> str:
        """Saves a task's record, and returns a line about it."""
        verdicts, results, first = self.audit.verdicts, self.audit.results, task.entries[0]
        self._check_lab()
        with self._records_lock:
            verdicts.mark_flaky(first, record, task.cases)
            remarks = [verdicts.add(entry, record) for entry in task.entries]
            results.files.commit()
        names = "; ".join(entry.student.name for entry in task.entries)
        if first.has_rivals and first.attempt:
            names += f" ({first.attempt.label})"
        return f"{names}: {results.describe(verdicts.grade_of(first, record, results.cases))}{remarks[0]}"
