"""One call of the grader: finds the mistakes in its command line, and then runs the command that it names.

Each command other than grading one submission imports its modules itself, because they would slow down every grade.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import os
import sys
import tempfile
import traceback
from typing import TYPE_CHECKING

from ovid_grader.commands import debug_options, hidden_paths, lab_choice, machine_features
from ovid_grader.commands import options as command_line
from ovid_grader.commands.call import Call
from ovid_grader.commands.failed_runs import FailedRuns
from ovid_grader.commands.options import PROGRAM
from ovid_grader.commands.selection import Selection
from ovid_grader.commands.single_run import SingleRun
from ovid_grader.commands.statuses import ALL_CORRECT, SOME_WRONG, USAGE
from ovid_grader.intake import given_submission
from ovid_grader.lab import suite_listing
from ovid_grader.lab.cases import Case, UsageError, select
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.suite_listing import Listing
from ovid_grader.lab.system_lab import SystemLab
from ovid_grader.report import reports
from ovid_grader.report.failed_tests import FailedTests
from ovid_grader.sandbox.sandbox import Sandboxes
from ovid_master.system import console, own_program
from ovid_master.system.text import printable

if TYPE_CHECKING:
    from ovid_grader.commands.watch import Watch


def main() -> int:
    """The program."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, ValueError):
            # A terminal that cannot show a character must not end the grading.
            stream.reconfigure(errors="backslashreplace")  # type: ignore[union-attr]
    try:
        return Grading(sys.argv[1:]).main()
    except (UsageError, console.NoPort) as error:
        print(f"{PROGRAM}: {printable(str(error), keep=reports.LINES)}", file=sys.stderr)
        return USAGE
    except argparse.ArgumentError as error:
        print(f"{PROGRAM}: {printable(str(error))}", file=sys.stderr)
        return USAGE
    except BrokenPipeError:
        raise  # not an internal error
    except Exception as error:  # a traceback's status would be that of a wrong answer
        traceback.print_exc()
        print(
            f"{PROGRAM}: internal error in the grader, not in the submission: {printable(str(error))}",
            file=sys.stderr,
        )
        return USAGE


class Grading:
    """One call of the grader."""

    def __init__(self, words: list[str], watch: Watch | None = None) -> None:
        """With `watch`, this is one of its rounds."""
        self._words, self._watch = words, watch
        self._begin(watch.call(words) if watch else Call(words))

    def _begin(self, call: Call) -> None:
        self.call, self.parser, self.options, self.progress = call, call.parser, call.options, call.progress

    def main(self) -> int:
        """Returns the exit status."""
        if self.options.out is None or self.options.dry_run:
            return self._run()
        from ovid_grader.course import folder_lock

        with folder_lock.held(self.options.out, bool(self.options.shard), self.progress.note):
            self._begin(Call(self._words))  # Another command may have changed the settings before the lock.
            return self._run()

    def _run(self) -> int:
        """Everything that can be wrong with the call is found before anything runs."""
        options = self.options
        if options.doctor:
            from ovid_grader.commands import doctor

            return ALL_CORRECT if doctor.report(self.progress.say) else SOME_WRONG
        if options.settings and options.settings.stored:
            options.settings.check_paths()
            self.progress.note(options.settings.describe())
        choice, failed = self._choose()
        lab = choice.lab
        if lab.folder is not None:
            own_program.offer()
        # Students can do nothing about these.
        for note in lab.notes if isinstance(lab, SystemLab) and options.has_lab else []:
            self.progress.note(note)
        if options.power_loss and not lab.traits.has_power_loss:
            raise UsageError("--power-loss: this lab's tester cannot simulate it")
        tests = os.path.abspath(options.tests or lab.tests)
        if options.check:
            return self._check(lab, choice.cases)
        cases = self._cases(choice)
        if not cases:
            raise UsageError(
                f"{tests}: no tests found (a test is a pair of files, name.input and name.output)"
            )
        debug_options.check_tests(options, lab, cases)
        own_program.add_gdb(self.call.debug)
        if options.list:
            for case in cases:
                self.progress.say(f"{case.name}  {reports.number(case.points)}")
            return ALL_CORRECT
        if options.autograder_zip:
            return self._write_autograder(lab, cases)
        self.call.open_reports(cases)
        for option, paths in (("--hide", options.hide), ("--show", options.show)):
            for path in paths:
                if not os.path.exists(path):
                    raise UsageError(f"{option} {path}: no such file or folder")
        if options.export is not None:
            return self._grade_class(choice, Selection(cases))
        if options.watch and self._watch is None:
            return self._grade_after_saves()
        if options.pack:
            return self._pack(
                choice, Selection([case for case in cases if not case.is_hidden], failed), tests
            )
        status = self._grade_submission(choice, Selection(cases, failed), tests)
        if failed is None or not failed.postponed or status != ALL_CORRECT:
            return status
        names = ", ".join(dict.fromkeys(failure.test for failure in failed.postponed))
        self.progress.note(f"{names} failed with other options; run --failed again to repeat that")
        return SOME_WRONG

    def _choose(self) -> tuple[lab_choice.Choice, FailedRuns | None]:
        """The lab with its tests, and the earlier failures if the call keeps the files of its runs."""
        options = self.options
        as_typed = argparse.Namespace(**vars(options))
        choice, runs = lab_choice.choose(options, self._list_tests), command_line.runs_of(options)
        if runs is None or self.call.replay:
            return choice, None
        file = FailedTests(os.path.abspath(runs), choice.name(), options.submission or choice.lab.solution)
        failed = FailedRuns(self.call, file)
        if options.failed:
            failed.take_options(choice.cases)
        if options.seeds != as_typed.seeds:
            as_typed.seeds = options.seeds
            choice = lab_choice.choose(as_typed, self._list_tests)
        return choice, failed

    def _list_tests(self, lab: SystemLab) -> Listing | None:
        from ovid_grader.commands import lab_listing

        if self.options.export is not None:
            from ovid_grader.commands import class_setup

            if class_setup.keeps_unlisted_tests(self.options, lab):
                return None
        return lab_listing.find(lab, self.options, self.progress)

    def _cases(self, choice: lab_choice.Choice) -> list[Case]:
        """The tests that the options select. It also says where they come from."""
        options, lab, replay = self.options, choice.lab, self.call.replay
        cases = select([case for case in choice.cases if case.name.startswith(lab.part)], options.pattern)
        if options.fail_fast and options.pattern:
            ordered = {case.name: case for each in options.pattern for case in select(cases, [each])}
            cases = list(ordered.values())
        if replay:
            replay.apply(options)
            if missing := replay.missing(options):
                self.progress.note(
                    f"the recorded run also had {' and '.join(missing)}, which a file cannot set"
                )
            cases = [replay.case([choice.name(), lab.name()], choice.cases)]
        if not options.list and options.export is None:
            for note in (choice.describe(), *choice.notes):
                self.progress.note(note)
        if options.show_hidden:
            cases = [dataclasses.replace(case, visibility="visible") for case in cases]
        return cases

    def _check(self, lab: GradedLab, cases: list[Case]) -> int:
        """Check the lab itself."""
        from ovid_grader.commands import lab_check, lab_mutation

        options = self.options
        separation = command_line.isolation_of(options, lab.traits.uses_relay, Sandboxes())
        separation.release()
        if not separation.side_by_side():
            options.jobs = 1
        elif not options.has_jobs:
            options.jobs = lab.traits.check_jobs
        words = command_line.words_for_check(self.parser, options)
        with tempfile.TemporaryDirectory(prefix="ovid-check-") as folder:
            words += suite_listing.option(lab.listing, folder) if isinstance(lab, SystemLab) else []
            if options.mutants:
                return lab_mutation.check(lab, cases, words, options.mutants, options.jobs, self.progress)
            lab_check.report_coverage(lab, cases, options.search, self.progress)
            return lab_check.check(lab, cases, words, options.matrix, options.jobs, self.progress)

    def _write_autograder(self, lab: GradedLab, cases: list[Case]) -> int:
        from ovid_grader.commands import autograder

        notes = autograder.create(self.parser, self.options, lab, cases)
        self.progress.say(f"wrote {self.options.autograder_zip}: {len(cases)} tests")
        for note in notes:
            self.progress.note(note)
        return ALL_CORRECT

    def _grade_class(self, choice: lab_choice.Choice, selection: Selection) -> int:
        lab, selected = choice.lab, len(selection.cases)
        if self.options.no_relay:
            separation = command_line.isolation_of(self.options, lab.traits.uses_relay, Sandboxes())
            separation.release()
            for finding in machine_features.missing(self.call, lab, selection, separation):
                self.progress.note(finding.text)
        from ovid_grader.commands.class_run import ClassRun

        status = ClassRun(self.parser, self.options, lab, selection.cases, self.progress).main()
        # This comes last, because the -k may be left from a trial.
        if self.options.pattern and selected < len(choice.cases):
            self.progress.note(
                f"only {selected} of the lab's {len(choice.cases)} tests count in this class, because of -k; "
                "--unset k makes all count"
            )
        return status

    def _grade_submission(self, choice: lab_choice.Choice, selection: Selection, tests: str) -> int:
        path = self.options.submission or choice.lab.solution
        with given_submission.opened(path, given_submission.markers(choice.lab)) as given:
            run, hidden = self._prepare(choice, selection, tests, given)
            return run.grade(given, hidden)

    def _prepare(
        self, choice: lab_choice.Choice, selection: Selection, tests: str, given: given_submission.Given
    ) -> tuple[SingleRun, list[str]]:
        """The run of a submission, and the paths to hide from it."""
        lab_choice.check_unpacked(self.options, choice, given.folder)
        for note in given.notes:
            self.progress.note(note)
        self.call.open_run_folder()
        selection.plan_local_run(self.call, given.folder)
        run = (self._watch.run if self._watch else SingleRun)(self.call, choice, selection)
        return run, hidden_paths.find(self.call, choice, tests, given.folder)

    def _grade_after_saves(self) -> int:
        """Each round chooses its tests anew, because a save may have changed them."""
        from ovid_grader.commands.watch import Watch

        watch = Watch(self.call)
        return watch.main(lambda: Grading(self._words, watch).main())

    def _pack(self, choice: lab_choice.Choice, selection: Selection, tests: str) -> int:
        from ovid_grader.commands import pack

        if not selection.cases:
            raise UsageError("--pack runs only visible tests, and all of these are hidden")
        with pack.packed(self.call, choice.lab) as upload:
            run, hidden = self._prepare(choice, selection, tests, upload.given)
            status = upload.grade(run, hidden)
        return status
