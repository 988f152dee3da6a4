#!/usr/bin/env python3
"""Grades a submission of a lab: builds it, runs every test in a sandbox, compares, explains, reports.

ARCHITECTURE.md describes the packages in ovid_grader.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import gc
import math
import os
import signal
import sys
import time
import traceback
from collections.abc import Callable

# With -I or -P, Python does not put this folder on the path.
sys.path.insert(0, os.path.dirname(os.path.realpath(__file__)))

from ovid_grader import GRADING
from ovid_grader.commands import debug_options, lab_choice
from ovid_grader.commands import options as command_line
from ovid_grader.commands.options import PROGRAM
from ovid_grader.intake import given_submission
from ovid_grader.judge import confined_model, failures, replay_file, run_folder, runtimes, upload_images
from ovid_grader.judge.build_cache import BuildCache
from ovid_grader.judge.checks import DECISIONS, Check
from ovid_grader.judge.debugging import Debugging
from ovid_grader.judge.findings import (
    INTERRUPTED,
    NO_RELAY,
    NO_VIRTUAL_TIME,
    SELF_CHECK,
    UNAVAILABLE,
    Blame,
    Finding,
)
from ovid_grader.judge.run import CORRECT, NOT_RUN, TESTERS, Result, Runner
from ovid_grader.judge.submission import BUILD_SECONDS, BuildFailed, Submission
from ovid_grader.judge.tester import Settings, Tester, Visit
from ovid_grader.judge.traces import Traces
from ovid_grader.lab.cases import Case, UsageError, select
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.system_lab import SystemLab
from ovid_grader.report import hidden_tests, report_files, reports, stages
from ovid_grader.report.failed_tests import FailedTests
from ovid_grader.report.progress import Progress
from ovid_grader.report.terminal import Terminal
from ovid_grader.sandbox import container, isolation
from ovid_grader.sandbox.sandbox import Sandboxes
from ovid_master import CHECKOUT
from ovid_master.run.trials import PTRACE
from ovid_master.script import handout_file
from ovid_master.system import console, groups, own_program
from ovid_master.system.calling import quiet_on_closed_pipe
from ovid_master.system.debug_flags import DebugFlags
from ovid_master.system.text import printable

ALL_CORRECT, SOME_WRONG, USAGE, BUILD_FAILED = 0, 1, 2, 3


class Interrupted(BaseException):
    """A signal asks the grader to end."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


class Grading:
    """One call of the grader."""

    choice: lab_choice.Choice
    lab: GradedLab

    def __init__(self, words: list[str]) -> None:
        self.parser = command_line.make_parser()
        self.options = command_line.parse(self.parser, words)
        self.debug = DebugFlags.of(self.options)
        self.progress = Progress()
        self.upload_problem: str | None = None
        self.started_at = time.time()
        self.cases: list[Case] = []
        self.results: dict[str, Result] = {}
        self.left_out: list[Result] = []
        self.failed: FailedTests | None = None
        self.skipped: set[str] = set()  # by --failed
        self.replay = replay_file.read(self.options.replay) if self.options.replay else None
        self.runs: run_folder.RunFolder | None = None
        self.terminal = Terminal(self.options, self.progress, self.replay)
        self.files = report_files.ReportFiles([])
        self.explains_early = True  # whether a report may say what was expected while tests still run

    def main(self) -> int:
        """Everything that can be wrong with the call is found before anything runs."""
        options = self.options
        # Each of the other commands imports its modules itself, which would slow down every grade.
        if options.doctor:
            from ovid_grader.commands import doctor

            return ALL_CORRECT if doctor.report(self.progress.say) else SOME_WRONG
        self.choice = lab_choice.choose(options)
        lab = self.lab = self.choice.lab
        if lab.folder is not None:
            own_program.offer()
        if options.power_loss and not lab.traits.has_power_loss:
            raise UsageError("--power-loss: this lab's tester cannot simulate it")
        tests = os.path.abspath(options.tests or lab.tests)
        every_case = self.choice.cases
        if options.check:
            return self._check(every_case)
        self.cases = select([case for case in every_case if case.name.startswith(lab.part)], options.pattern)
        if options.fail_fast and options.pattern:
            ordered = {case.name: case for each in options.pattern for case in select(self.cases, [each])}
            self.cases = list(ordered.values())
        if self.replay:
            self.replay.apply(options)
            self.cases = [self.replay.case([self.choice.name(), lab.name()], every_case)]
        if not options.list and options.export is None:
            for note in (self.choice.describe(), *self.choice.notes):
                self.progress.note(note)
        if options.show_hidden:
            self.cases = [dataclasses.replace(case, visibility="visible") for case in self.cases]
        if not self.cases:
            raise UsageError(
                f"{tests}: no tests found (a test is a pair of files, name.input and name.output)"
            )
        debug_options.check_tests(options, lab, self.cases)
        if options.list:
            for case in self.cases:
                self.progress.say(f"{case.name}  {reports.number(case.points)}")
            return ALL_CORRECT
        if options.autograder_zip:
            from ovid_grader.commands import autograder

            notes = autograder.create(self.parser, options, lab, self.cases)
            self.progress.say(f"wrote {options.autograder_zip}: {len(self.cases)} tests")
            for note in notes:
                self.progress.note(note)
            return ALL_CORRECT
        self.files = report_files.parse(options.report)
        self.terminal.is_shown_to_students = self.files.shows_output()
        if self.files.are_for_students() and any(case.is_hidden for case in self.cases):
            self.files.check_output_is_redacted()
            self.terminal.aliases = hidden_tests.aliases(self.cases)
        for option, paths in (("--hide", options.hide), ("--show", options.show)):
            for path in paths:
                if not os.path.exists(path):
                    raise UsageError(f"{option} {path}: no such file or folder")
        if options.export is not None:
            if options.no_relay:
                separation = command_line.isolation_of(options, lab.traits.uses_relay, Sandboxes())
                separation.release()
                for finding in self._missing_features(separation):
                    self.progress.note(finding.text)
            from ovid_grader.commands.class_run import ClassRun

            return ClassRun(self.parser, options, lab, self.cases, self.progress).main(
                self.lab.fault_tests(self.cases)
            )
        with given_submission.opened(options.submission or lab.solution, lab.required()) as given:
            lab_choice.check_unpacked(options, self.choice, given.folder)
            self.upload_problem = given.problem
            for note in given.notes:
                self.progress.note(note)
            self._open_run_folder()
            self._plan_local_run(given.folder)
            return self.grade(given.folder, self.hidden(tests, given.folder), given.patch)

    def _open_run_folder(self) -> None:
        runs = command_line.runs_of(self.options)
        try:
            self.runs = run_folder.RunFolder(runs) if runs else None
        except OSError as error:
            text = f"cannot keep the files of this run in {runs}: {error.strerror} (--runs)"
            if self.options.runs or self.debug.given() or self.options.syscall_log or self.options.failed:
                raise UsageError(text) from error
            self.progress.note(text)

    def _plan_local_run(self, folder: str) -> None:
        """Applies `--failed`, and decides on the brief output. Both rely on the files of the runs."""
        options = self.options
        if self.runs is None or self.replay:
            return
        self.failed = FailedTests(self.runs.parent, self.choice.name(), options.submission or folder)
        if options.failed:
            failed = {case.name: case for case in self.failed.among(self.cases, options.seed is None)}
            if failed:
                self.skipped = {case.name for case in self.cases} - failed.keys()
                self.cases = [failed.get(case.name, case) for case in self.cases]
            else:
                self.progress.note("--failed: none of these tests is known to fail, so all of them run")
        is_plain = not (options.has_lab or options.pattern or options.report or options.repeat > 1)
        if is_plain and os.path.isfile(os.path.join(folder, handout_file.FILE)):
            self.terminal.is_brief = not options.explain_all
            if options.fail_fast:
                self.cases = stages.simplest_first(self.cases)

    def _remember_failures(self, results: list[Result]) -> None:
        try:
            if self.failed:
                self.failed.update(results)
        except OSError as error:
            self.progress.note(f"cannot save the list of tests for --failed: {error.strerror} (--runs)")

    def _due(self) -> list[Case]:
        """The tests to run. The skipped ones stay in the totals and the reports, as not run."""
        return [case for case in self.cases if case.name not in self.skipped]

    def _with_skipped(self, results: list[Result]) -> list[Result]:
        return results + [Result(case, NOT_RUN) for case in self.cases if case.name in self.skipped]

    def _check(self, cases: list[Case]) -> int:
        """Check the lab itself."""
        from ovid_grader.commands import lab_check, lab_mutation

        options = self.options
        separation = command_line.isolation_of(options, self.lab.traits.uses_relay, Sandboxes())
        separation.release()
        if not separation.side_by_side():
            options.jobs = 1
        elif not options.has_jobs:
            options.jobs = self.lab.traits.check_jobs
        words = command_line.words_for_check(self.parser, options)
        if options.mutants:
            return lab_mutation.check(self.lab, cases, words, options.mutants, options.jobs, self.progress)
        lab_check.report_coverage(self.lab, cases, options.search, self.progress)
        return lab_check.check(self.lab, cases, words, options.matrix, options.jobs, self.progress)

    def _public_names(self, names: list[str]) -> str:
        """A list of tests for a text that students may see."""
        hidden = [case.name for case in self.cases if case.is_hidden and case.name in names]
        count = [f"{len(hidden)} hidden test{'s' * (len(hidden) > 1)}"] if hidden else []
        return ", ".join([*(name for name in names if name not in hidden), *count])

    def hidden(self, tests: str, folder: str) -> list[str]:
        """What the submission must not see."""
        paths = [tests, os.path.join(CHECKOUT, "tests"), os.path.join(CHECKOUT, "labs"), GRADING]
        paths += [self.runs.parent if self.runs else run_folder.DEFAULT]
        paths += [*map(os.path.abspath, self.options.hide), *self.lab.hidden()]
        for start in (tests, CHECKOUT):
            # A repository's history holds the expected outputs too.
            parent = start
            while parent != os.path.dirname(parent):
                paths.append(os.path.join(parent, ".git"))
                parent = os.path.dirname(parent)
        used = [folder, os.path.join(CHECKOUT, "master"), sys.prefix, os.path.expanduser("~"), "/tmp"]
        for _, path in self.files.wanted:
            if path != report_files.STANDARD_OUTPUT:
                parent = os.path.dirname(path)
                in_use = any(os.path.realpath(place).startswith(os.path.realpath(parent)) for place in used)
                paths.append(path if in_use else parent)
        own = [os.path.realpath(folder), os.path.join(os.path.realpath(folder), ".git")]
        own += [os.path.realpath(tests)] if self.choice.has_public_tests else []
        found = {os.path.realpath(path): None for path in paths if os.path.exists(path)}
        return [path for path in found if path not in own]

    def grade(self, folder: str, hidden: list[str], patch: str | None = None) -> int:
        """Build and run, with the reports written on every way out."""
        options, traits = self.options, self.lab.traits
        sandboxes = Sandboxes()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, self._interrupt)
        record = groups.record("grader", os.getpid(), " ".join(sys.argv))
        summary = reports.Summary(
            [], 0.0, self.started_at, problem=options.autolab_problem or self.lab.name()
        )
        summary.skipped_by = " and ".join(
            ["--failed"] * bool(self.skipped) + ["--fail-fast"] * options.fail_fast
        )
        if self.choice.caveat:
            summary.findings.append(Finding(SELF_CHECK, self.choice.caveat))
        limits = command_line.limits_of(options)
        submission = None
        status = SOME_WRONG
        try:
            separation = command_line.isolation_of(options, traits.uses_relay, sandboxes)
            self._describe(separation, hidden)
            for finding in self._missing_features(separation):
                summary.findings.append(finding)
                self.progress.note(finding.text)
            self.explains_early = self._can_hide_reports(separation, hidden)
            if self._is_own() and separation.uid is not None and separation.mode == "processes":
                self._keep_identity_where_needed(separation)
            is_virtual = not separation.why_no_virtual_time
            slots = options.jobs
            if is_virtual and not options.has_jobs:
                slots = container.jobs(container.cpus(), container.memory_max(), per_cpu=1)
            slots = slots if separation.side_by_side() else 1
            submission = Submission(
                folder,
                separation,
                sandboxes,
                limits,
                hidden,
                slots,
                options.env,
                self.lab.programs,
                has_stopall=traits.needs_stopall,
                may_use_ovid=options.allow_ovid or self.lab.owns(patch or folder),
                has_stepper=is_virtual or traits.needs_ovid or separation.relay == PTRACE,
                shown=[
                    *map(os.path.realpath, options.show),
                    *self.lab.shown_to(patch or folder),
                ],
                cache=BuildCache.of(folder, self.runs.parent) if self.runs else None,
                sources=self.lab.sources,
                supplied=self.lab.supplied(),
                dropped=self.lab.dropped(),
                commands=self.lab.commands(),
                unlisted=self.lab.unlisted(),
            )
            if is_virtual or not command_line.needs_virtual_time(options):
                status = self._build_and_run(submission, summary, slots)
        except Interrupted as interrupted:
            status = 128 + interrupted.number
            text = f"grading was interrupted by {signal.Signals(interrupted.number).name}"
            summary.findings.append(Finding(INTERRUPTED, text, Blame.ENVIRONMENT))
        finally:
            # From here on nothing may be lost; whoever asked to end has been heard.
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                signal.signal(number, signal.SIG_IGN)
            sandboxes.stop()
            self.progress.end()
            if submission is not None:
                submission.close()
            groups.forget(record)
        summary.results = [self.results.get(case.name, Result(case, NOT_RUN)) for case in self.cases]
        summary.results += self.left_out
        summary.seconds = time.time() - self.started_at
        self._remember_failures(summary.results)
        self.terminal.print_rest(self._due(), summary, self.runs)
        last, failed = self.files.finish(summary)
        if last:
            print(last, end="", flush=True)
        if failed is not None:
            raise failed
        kinds = {kind for kind, _ in self.files.wanted}
        if summary.is_machine_fault and (kinds & reports.HOSTED or summary.build_failed):
            return USAGE
        if kinds & reports.NEED_STATUS_ZERO and status in (SOME_WRONG, BUILD_FAILED):
            return ALL_CORRECT
        return status

    def _is_own(self) -> bool:
        """Whether the servers of this checkout are graded, which are built where they stand."""
        return self.options.submission is None and self.lab.folder is None

    def _can_hide_reports(self, separation: isolation.Isolation, hidden: list[str]) -> bool:
        """Whether a submission cannot read in a report what is expected, or could read the expected outputs anyway."""
        if separation.mode != "namespaces" or separation.uid is not None:
            return True
        # It has the caller's identity, and only what is hidden is out of its reach.
        return all(os.path.realpath(folder) in hidden for folder in self.files.folders())

    @staticmethod
    def _interrupt(number: int, _frame: object) -> None:
        raise Interrupted(number)

    def _describe(self, separation: isolation.Isolation, hidden: list[str]) -> None:
        note = self.progress.note
        note(f"isolation: {separation.describe()}")
        if self.options.jobs > 1 and not separation.side_by_side():
            note(
                f"--jobs {self.options.jobs}: running one test at a time, because tests share ports without the relay"
            )
        if (
            not separation.has_landlock()
            and separation.mode == "processes"
            and separation.uid
            and not self.choice.has_public_tests
        ):
            open_tests = isolation.readable_by_others(hidden[0])
            if open_tests:
                note(f"submissions can read the expected outputs; to prevent that: chmod go-rwx {hidden[0]}")

    def _missing_features(self, separation: isolation.Isolation) -> list[Finding]:
        """Says once what this machine lacks. With --no-relay, it also leaves out the tests that cannot run."""
        advice, why = "`ovid lab doctor` names the remedy", separation.why_no_virtual_time
        if why and command_line.needs_virtual_time(self.options):
            text = f"no test can run, because virtual time is unavailable ({why}); {advice}"
            return [Finding(UNAVAILABLE, text, Blame.ENVIRONMENT)]
        if not (self.lab.traits.uses_relay and separation.why_no_relay):
            text = (
                f"no virtual time ({why}), so tests run in real time: failures cannot be replayed, and wrong "
                f"solutions that only the search exposes pass; {advice}"
            )
            return [Finding(NO_VIRTUAL_TIME, text)] if why and not self.options.real_time else []
        text = (
            f"no relay ({separation.why_no_relay}), so wrong solutions can pass: servers can share files and reach "
            f"each other unseen, and links and crashes are not enforced; {advice}"
        )
        names = self.lab.fault_tests(self.cases)
        if names and self.options.no_relay:
            if len(names) == len(self.cases):
                raise UsageError(f"--no-relay leaves no test, because all inject faults: {text}")
            text += f". --no-relay leaves out the tests that inject faults: {self._public_names(names)}"
            reason = [Finding(NO_RELAY, "left out by --no-relay")]
            unscored = [dataclasses.replace(case, points=0) for case in self.cases if case.name in names]
            self.left_out = [Result(case, NOT_RUN, findings=reason, is_left_out=True) for case in unscored]
            self.cases = [case for case in self.cases if case.name not in names]
        elif names:
            text += f". {len(names)} tests inject faults and cannot run; --no-relay leaves them out"
        return [Finding(NO_RELAY, text)]

    def _unavailable_checks(self, separation: isolation.Isolation) -> dict[Check, str]:
        """The checks that this machine lacks although the options ask for them, with the reasons."""
        found = {}
        if self.lab.traits.uses_relay and separation.why_no_relay:
            found[Check.RELAY] = separation.why_no_relay
        if separation.why_no_virtual_time and not self.options.real_time:
            found[Check.VIRTUAL_TIME] = found[Check.SEARCH] = separation.why_no_virtual_time
        return found

    def _keep_identity_where_needed(self, separation: isolation.Isolation) -> None:
        """This checkout's own servers are trusted, and may stand where nobody else can reach them."""
        if not isolation.readable_by_others(CHECKOUT):
            separation.uid = None
            self.progress.note("the servers run as root, because no other user can read this checkout")

    def _build_and_run(self, submission: Submission, summary: reports.Summary, slots: int) -> int:
        options = self.options
        self._keep_reports(summary, 0, "building", lambda: [Result(case, NOT_RUN) for case in self.cases])
        try:
            self._build(submission)
        except BuildFailed as error:
            summary.findings.append(error.finding)
            summary.is_build_cut_short = self.progress.seconds() >= (options.run_limit or math.inf)
            return BUILD_FAILED
        for note in submission.notes:
            self.progress.note(note)
        if not submission.isolation.why_no_virtual_time:
            runtimes.fix_path(submission)
        if any(kind == "json" for kind, _ in self.files.wanted) and not self.lab.owns(submission.folder):
            summary.conditions = {"sandbox": submission.isolation.mode, **runtimes.describe(submission)}
        settings = Settings(
            command_line.limits_of(options),
            options.pace,
            options.reply_framing,
            slots,
            options.repeat,
            options.hide_expected,
            options.one_pace,
            lambda case: command_line.repeat_command(self.parser, options, case),
            Traces(os.path.abspath(options.trace)) if options.trace else None,
            self._seconds_left(),
            confined_model.load(self.lab.home(), submission) if self.choice.is_confined else self.lab.model,
            self._failures(submission),
            None if submission.isolation.why_no_virtual_time else 1 if options.seed is None else options.seed,
            options.power_loss,
            options.search,
            has_real_time_tests=not (options.virtual_time or options.power_loss or self.debug.given()),
            runs=self.runs,
            sanitizers_count=options.sanitizers == "fail",
            fails_fast=options.fail_fast,
            logs_calls=options.syscall_log,
            unavailable=self._unavailable_checks(submission.isolation),
            unsearched=DECISIONS[options.unsearched[-1]] if options.unsearched else None,
        )
        tester = TESTERS[type(self.lab)](self.lab, submission, settings)
        return self._debug(tester) if self.debug.given() else self._run(tester, summary)

    def _debug(self, tester: Tester) -> int:
        (case,) = self.cases
        self.progress.show(case.name)
        with contextlib.ExitStack() as stack:
            person = stack.enter_context(console.opened(self.debug)) if self.debug.is_interactive else []
            debugging = Debugging(tester, self.progress.note)
            self.results[case.name] = debugging.run(case, Visit(self.debug, person), self.progress.end)
        return SOME_WRONG

    def _run(self, tester: Tester, summary: reports.Summary) -> int:
        runner = Runner(tester)
        try:
            runner.grade_all(self._due(), lambda *values: self._on_result(runner, summary, *values))
        finally:
            for result in runner.results(self._due()):
                self.results[result.case.name] = result
        if runner.is_out_of_time:
            summary.findings.append(runner.over)
        done = list(self.results.values())
        debugging = Debugging(tester, self.progress.note)
        if debug_options.may_prompt(self.options, self.cases) and (case := debugging.at_breakpoint(done)):
            self.progress.end()
            with console.opened(self.debug) as person:
                debugging.prompt(case, person)
        return ALL_CORRECT if done and all(result.verdict == CORRECT for result in done) else SOME_WRONG

    def _failures(self, submission: Submission) -> failures.Failures:
        options = self.options
        seconds = options.shrink_seconds
        if seconds is None:
            seconds = 0 if options.repeat > 1 or options.run_limit else failures.SHRINK_SECONDS
        folder = os.path.join(options.failures, os.path.basename(submission.folder))
        return failures.Failures(
            folder,
            seconds,
            failures.SHRINK_JOBS if submission.isolation.side_by_side() else 1,
            lambda case: command_line.repeat_command(self.parser, options, case, folder),
        )

    def _build(self, submission: Submission) -> None:
        """Without --submission it is this checkout's own server: built where it stands, as its author would."""
        options = self.options
        if self.upload_problem is not None:
            raise BuildFailed(self.upload_problem)
        is_own = self._is_own()
        limits = command_line.limits_of(options)
        limits.seconds = options.build_limit or (None if is_own else BUILD_SECONDS)
        left = self._seconds_left()
        is_cut_short = left is not None and (limits.seconds is None or left < limits.seconds)
        if is_cut_short:
            limits.seconds = left
        self.progress.show("building the servers of this checkout" if is_own else "building")

        def on_line(line: str) -> None:
            self.progress.show(line if line.startswith("building") else f"building: {line}")

        submission.build(limits, is_own, options.build_network, on_line, is_cut_short)
        if isinstance(self.lab, SystemLab):
            upload_images.prepare(self.lab, submission, options.builder)

    def _seconds_left(self) -> float | None:
        """What is left of the time for everything."""
        if self.options.run_limit is None:
            return None
        return max(1.0, self.options.run_limit - self.progress.seconds())

    def _keep_reports(
        self, summary: reports.Summary, done: int, doing: str, results: Callable[[], list[Result]]
    ) -> None:
        """Write what is known by now, for the case that this run is cut off."""

        def summarize() -> reports.Summary:
            so_far = results()
            if not self.explains_early:
                so_far = [dataclasses.replace(result, findings=[], came="", failed=None) for result in so_far]
            stop = Finding(INTERRUPTED, f"grading was stopped while {doing}", Blame.ENVIRONMENT)
            findings = [*summary.findings, stop]
            return dataclasses.replace(
                summary, results=so_far, seconds=self.progress.seconds(), findings=findings
            )

        self.files.keep((done, doing), summarize)

    def _on_result(
        self, runner: Runner, summary: reports.Summary, done: int, total: int, result: Result | None
    ) -> None:
        if result is not None and self.options.repeat == 1:
            self.results[result.case.name] = result
            self.terminal.print_ready(self._due(), self.results)
        names = self._public_names(sorted(runner.running))
        self.progress.show(f"{done} of {total}  {names}")
        self._keep_reports(
            summary, done, f"running {names}", lambda: self._with_skipped(runner.results(self._due()))
        )


def main() -> int:
    """The program."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, ValueError):
            # A terminal that cannot show a character must not end the grading.
            stream.reconfigure(errors="backslashreplace")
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


if __name__ == "__main__":
    gc.freeze()  # No collection, not even the one at the exit, need visit the modules' objects.
    sys.exit(quiet_on_closed_pipe(main))
