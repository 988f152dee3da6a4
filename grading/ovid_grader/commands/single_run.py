"""Grades one submission: builds it, runs its tests, and keeps its reports up to date."""

from __future__ import annotations

import contextlib
import dataclasses
import math
import os
import signal
import sys
import time
from collections.abc import Callable

from ovid_grader.commands import (
    course_runtime,
    debug_options,
    hidden_paths,
    lab_choice,
    machine_features,
    tester_settings,
)
from ovid_grader.commands import options as command_line
from ovid_grader.commands.call import Call
from ovid_grader.commands.selection import Selection
from ovid_grader.commands.statuses import ALL_CORRECT, BUILD_FAILED, SOME_WRONG, USAGE
from ovid_grader.intake import given_submission
from ovid_grader.judge import runtimes, upload_images
from ovid_grader.judge.build_cache import BuildCache
from ovid_grader.judge.debugging import Debugging
from ovid_grader.judge.findings import INTERRUPTED, SELF_CHECK, Blame, Finding
from ovid_grader.judge.run import CORRECT, NOT_RUN, TESTERS, Result, Runner
from ovid_grader.judge.submission import BUILD_SECONDS, BuildFailed, Submission
from ovid_grader.judge.tester import Tester, Visit
from ovid_grader.judge.waiting import ENDING_SIGNALS
from ovid_grader.lab.system_lab import SystemLab
from ovid_grader.report import reports, stages
from ovid_grader.sandbox import container, isolation
from ovid_grader.sandbox.sandbox import Sandboxes, add_costs
from ovid_master import CHECKOUT
from ovid_master.run.trials import PTRACE
from ovid_master.system import console, groups
from ovid_master.system.costs import Costs


class Interrupted(BaseException):
    """A signal asks the grader to end."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


class SingleRun:
    """The grading of one submission."""

    def __init__(self, call: Call, choice: lab_choice.Choice, selection: Selection) -> None:
        self.call, self.choice, self.selection = call, choice, selection
        self.options, self.debug, self.progress = call.options, call.debug, call.progress
        self.lab = choice.lab
        self.results: dict[str, Result] = {}
        self.costs = Costs() if self.options.costs else None
        self.explains_early = True  # whether a report may say what was expected while tests still run
        self.sandboxes = Sandboxes()
        self.spares = ""  # see `Submission`
        problem = self.options.autolab_problem or self.lab.name()
        self.summary = reports.Summary([], 0.0, call.started_at, problem=problem)

    def grade(self, given: given_submission.Given, hidden: list[str]) -> int:
        """Build and run, with the reports written on every way out."""
        options, summary = self.options, self.summary
        self._handle_signals(is_ending=False)
        record = groups.record("grader", os.getpid(), " ".join(sys.argv))
        summary.skipped_by = " and ".join(
            ["--failed"] * bool(self.selection.skipped) + ["--fail-fast"] * options.fail_fast
        )
        if self.choice.caveat:
            summary.findings.append(Finding(SELF_CHECK, self.choice.caveat))
        summary.findings += course_runtime.compare(self.choice.runtimes)
        submission = None
        status = SOME_WRONG
        try:
            separation = self._isolation()
            machine_features.describe(self.call, separation, hidden, self.choice.has_public_tests)
            for finding in machine_features.missing(self.call, self.lab, self.selection, separation):
                summary.findings.append(finding)
                self.progress.note(finding.text)
            self.explains_early = hidden_paths.can_hide_reports(self.call.files, separation, hidden)
            if self._is_own() and separation.uid is not None and separation.mode == "processes":
                self._keep_identity_where_needed(separation)
            is_virtual = not separation.why_no_virtual_time
            slots = options.jobs
            if is_virtual and not options.has_jobs:
                slots = container.jobs(container.cpus(), container.memory_max(), per_cpu=1)
            slots = slots if separation.side_by_side() else 1
            submission = self._submission(given, separation, hidden, slots)
            if is_virtual or not command_line.needs_virtual_time(options):
                status = self._build_and_run(submission, given.problem, summary, slots)
        except Interrupted as interrupted:
            status = 128 + interrupted.number
            text = f"grading was interrupted by {signal.Signals(interrupted.number).name}"
            summary.findings.append(Finding(INTERRUPTED, text, Blame.ENVIRONMENT))
        finally:
            self._clean_up(submission)
            groups.forget(record)
        return self._finish(status)

    def _handle_signals(self, is_ending: bool) -> None:
        """At the end they are ignored, so that they cannot interrupt the cleanup and lose the results."""
        for number in ENDING_SIGNALS:
            signal.signal(number, signal.SIG_IGN if is_ending else self._interrupt)

    def _isolation(self) -> isolation.Isolation:
        return command_line.isolation_of(self.options, self.lab.traits.uses_relay, self.sandboxes)

    def _clean_up(self, submission: Submission | None) -> None:
        self._handle_signals(is_ending=True)
        self.sandboxes.stop()
        self.progress.end()
        if submission is not None:
            submission.close()

    def _finish(self, status: int) -> int:
        """Prints the results and writes the reports. Returns the exit status, which some reports change."""
        summary = self.summary
        summary.results = [
            self.results.get(case.name, Result(case, NOT_RUN)) for case in self.selection.cases
        ]
        summary.results += self.selection.left_out
        summary.seconds = time.time() - self.call.started_at
        self.selection.remember_failures(summary.results)
        self.call.terminal.print_rest(self.selection.due(), summary, self.call.runs)
        last, failed = self.call.files.finish(summary)
        if last:
            print(last, end="", flush=True)
        if self.costs:
            self.sandboxes.close()
            add_costs(self.costs)
            print(self.costs, file=sys.stderr)
        if failed is not None:
            raise failed
        kinds = {kind for kind, _ in self.call.files.wanted}
        if summary.is_machine_fault and (kinds & reports.HOSTED or summary.build_failed):
            return USAGE
        if kinds & reports.NEED_STATUS_ZERO and status in (SOME_WRONG, BUILD_FAILED):
            return ALL_CORRECT
        return status

    def _submission(
        self,
        given: given_submission.Given,
        separation: isolation.Isolation,
        hidden: list[str],
        slots: int,
    ) -> Submission:
        options, traits, folder, patch = self.options, self.lab.traits, given.folder, given.patch
        is_virtual, runs = not separation.why_no_virtual_time, self.call.runs
        return Submission(
            folder,
            separation,
            self.sandboxes,
            command_line.limits_of(options),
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
            cache=BuildCache.of(folder, runs.parent) if runs and not given.is_copy else None,
            spares=self.spares,
            sources=self.lab.sources,
            supplied=self.lab.supplied(),
            dropped=self.lab.dropped(),
            commands=self.lab.commands(),
            unlisted=self.lab.unlisted(),
            is_for_hosts=isinstance(self.lab, SystemLab),
            costs=self.costs,
        )

    def _is_own(self) -> bool:
        """Whether the servers of this checkout are graded, which are built where they stand."""
        return self.options.submission is None and self.lab.folder is None

    @staticmethod
    def _interrupt(number: int, _frame: object) -> None:
        raise Interrupted(number)

    def _keep_identity_where_needed(self, separation: isolation.Isolation) -> None:
        """This checkout's own servers are trusted, and may stand where nobody else can reach them."""
        if not isolation.readable_by_others(CHECKOUT):
            separation.uid = None
            self.progress.note("the servers run as root, because no other user can read this checkout")

    def _build_and_run(
        self, submission: Submission, upload_problem: str | None, summary: reports.Summary, slots: int
    ) -> int:
        options = self.options
        self._keep_reports(
            summary, 0, "building", lambda: [Result(case, NOT_RUN) for case in self.selection.cases]
        )
        try:
            if upload_problem is not None:
                raise BuildFailed(upload_problem)
            self._build(submission)
        except BuildFailed as error:
            summary.findings.append(error.finding)
            summary.is_build_cut_short = self.progress.seconds() >= (options.run_limit or math.inf)
            return BUILD_FAILED
        for note in submission.notes:
            self.progress.note(note)
        if not submission.isolation.why_no_virtual_time:
            runtimes.fix_path(submission)
        if any(kind == "json" for kind, _ in self.call.files.wanted) and not self.lab.owns(submission.folder):
            summary.conditions = {"sandbox": submission.isolation.mode, **runtimes.describe(submission)}
        settings = tester_settings.make(self.call, self.choice, submission, slots)
        tester = TESTERS[type(self.lab)](self.lab, submission, settings)
        return self._debug(tester) if self.debug.given() else self._run(tester, summary)

    def _build(self, submission: Submission) -> None:
        """Without --submission it is this checkout's own server: built where it stands, as its author would."""
        options = self.options
        is_own = self._is_own()
        limits = command_line.limits_of(options)
        limits.seconds = options.build_limit or (None if is_own else BUILD_SECONDS)
        left = self.call.seconds_left()
        is_cut_short = left is not None and (limits.seconds is None or left < limits.seconds)
        if is_cut_short:
            limits.seconds = left
        self.progress.show("building the servers of this checkout" if is_own else "building")

        def on_line(line: str) -> None:
            self.progress.show(line if line.startswith("building") else f"building: {line}")

        submission.build(limits, is_own, options.build_network, on_line, is_cut_short)
        if isinstance(self.lab, SystemLab):
            upload_images.prepare(self.lab, submission, options.builder)

    def _debug(self, tester: Tester) -> int:
        (case,) = self.selection.cases
        self.progress.show(case.name)
        with contextlib.ExitStack() as stack:
            person = stack.enter_context(console.opened(self.debug)) if self.debug.is_interactive else []
            debugging = Debugging(tester, self.progress.note)
            self.results[case.name] = debugging.run(case, Visit(self.debug, person), self.progress.end)
        return SOME_WRONG

    def _runner(self, tester: Tester) -> Runner:
        # The failure that a brief output explains must be the first one, which gets a cause.
        is_brief = self.call.terminal.is_brief
        return Runner(tester, order=stages.simplest_first(self.selection.due()) if is_brief else [])

    def _run(self, tester: Tester, summary: reports.Summary) -> int:
        runner = self._runner(tester)
        try:
            runner.grade_all(self.selection.due(), lambda *values: self._on_result(runner, summary, *values))
        finally:
            for result in runner.results(self.selection.due()):
                self.results[result.case.name] = result
        if runner.is_out_of_time:
            assert runner.over is not None
            summary.findings.append(runner.over)
        done = list(self.results.values())
        debugging = Debugging(tester, self.progress.note)
        if debug_options.may_prompt(self.options, self.selection.cases) and (
            case := debugging.at_breakpoint(done)
        ):
            self.progress.end()
            with console.opened(self.debug) as person:
                debugging.prompt(case, person)
        return ALL_CORRECT if done and all(result.verdict == CORRECT for result in done) else SOME_WRONG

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

        self.call.files.keep((done, doing), summarize)

    def _on_result(
        self, runner: Runner, summary: reports.Summary, done: int, total: int, result: Result | None
    ) -> None:
        if result is not None and self.options.repeat == 1:
            self.results[result.case.name] = result
            self.call.terminal.print_ready(self.selection.due(), self.results)
        names = self.selection.public_names(sorted(runner.running))
        self.progress.show(f"{done} of {total}  {names}")
        self._keep_reports(
            summary,
            done,
            f"running {names}",
            lambda: self.selection.with_skipped(runner.results(self.selection.due())),
        )
