"""The tests of one call: those that run, and those that an option skips or leaves out."""

from __future__ import annotations

import dataclasses
import os

from ovid_grader.commands.call import Call
from ovid_grader.commands.failed_runs import FailedRuns
from ovid_grader.judge.findings import NO_RELAY, Finding
from ovid_grader.judge.run import NOT_RUN, Result
from ovid_grader.lab.cases import Case
from ovid_grader.lab.lab_model import GENERATED
from ovid_grader.report import stages
from ovid_master.script import handout_file


class Selection:
    """The tests that count, in the order in which they run."""

    def __init__(self, cases: list[Case], failed: FailedRuns | None = None) -> None:
        self.cases = cases
        self.left_out: list[Result] = []  # by --no-relay
        self.skipped: set[str] = set()  # by --failed
        self._failed = failed  # None if the call keeps no files of its runs

    def plan_local_run(self, call: Call, folder: str) -> None:
        """Applies `--failed`, and decides on the brief output. Both rely on the files of the runs."""
        options = call.options
        if call.runs is None:
            self._failed = None
        if self._failed is None:
            return
        if options.failed:
            if failed := self._failed.cases(self.cases):
                self.skipped = {case.name for case in self.cases} - failed.keys()
                self.cases = [failed.get(case.name, case) for case in self.cases]
            else:
                call.progress.note("--failed: none of these tests is known to fail, so all of them run")
        is_plain = not (options.has_lab or options.pattern or options.report or options.repeat > 1)
        if is_plain and os.path.isfile(os.path.join(folder, handout_file.FILE)):
            call.terminal.is_brief = not options.explain_all
            if options.fail_fast:
                self.cases = stages.simplest_first(self.cases)

    def put_failures_first(self, last: str) -> None:
        """The order of `--watch`: the failure `last`, the other failures, the other tests, and then the search."""
        failed = self._failed.names() if self._failed else set()
        self.cases = sorted(
            stages.simplest_first(self.cases),
            key=lambda case: (
                case.name != last or last not in failed,
                case.name.startswith(GENERATED),
                case.name not in failed,
            ),
        )

    def leave_out(self, names: list[str]) -> None:
        """Applies `--no-relay` to the tests that inject faults."""
        reason = [Finding(NO_RELAY, "left out by --no-relay")]
        unscored = [dataclasses.replace(case, points=0) for case in self.cases if case.name in names]
        self.left_out = [Result(case, NOT_RUN, findings=reason, is_left_out=True) for case in unscored]
        self.cases = [case for case in self.cases if case.name not in names]

    def remember_failures(self, results: list[Result]) -> None:
        """Saves the failures for a later `--failed`."""
        if self._failed:
            self._failed.remember(results)

    def due(self) -> list[Case]:
        """The tests to run. The skipped ones stay in the totals and the reports, as not run."""
        return [case for case in self.cases if case.name not in self.skipped]

    def with_skipped(self, results: list[Result]) -> list[Result]:
        """The results, followed by the skipped tests."""
        return results + [Result(case, NOT_RUN) for case in self.cases if case.name in self.skipped]

    def public_names(self, names: list[str]) -> str:
        """A list of tests for a text that students may see."""
        hidden = [case.name for case in self.cases if case.is_hidden and case.name in names]
        count = [f"{len(hidden)} hidden test{'s' * (len(hidden) > 1)}"] if hidden else []
        return ", ".join([*(name for name in names if name not in hidden), *count])
