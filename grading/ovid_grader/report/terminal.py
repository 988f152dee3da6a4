"""Prints the results of one submission while they arrive, and their totals at the end."""

from __future__ import annotations

import argparse
from dataclasses import dataclass, field

from ovid_grader.judge import replay_file
from ovid_grader.judge.findings import SILENCE, Finding
from ovid_grader.judge.run import NOT_RUN, WRONG, Result
from ovid_grader.judge.run_folder import RunFolder
from ovid_grader.lab.cases import Case
from ovid_grader.report import hidden_tests, reports, stages
from ovid_grader.report.progress import Progress


@dataclass
class Terminal:
    """What the grader says on its standard output."""

    options: argparse.Namespace
    progress: Progress
    replay: replay_file.ReplayFile | None
    is_brief: bool = False  # whether only one failure is explained
    is_shown_to_students: bool = False
    # For hidden tests, if students may see this run's output.
    aliases: dict[str, str] = field(default_factory=dict)
    printed: int = 0

    def print_ready(self, due: list[Case], results: dict[str, Result]) -> None:
        """The lines that are due, in the order of names, whatever finished first."""
        for case in self._unprinted(due):
            if case.name not in results:
                return
            self._print_result(results[case.name])
            self.printed += 1

    def _unprinted(self, due: list[Case]) -> list[Case]:
        """Hidden tests run last, so they are printed last."""
        return sorted(due, key=lambda case: case.is_hidden)[self.printed :]

    def _print_result(self, result: Result) -> None:
        if self.options.fail_fast and result.verdict == NOT_RUN and not result.findings:
            return
        if result.is_blank:
            return
        result = hidden_tests.redact(result, self.aliases)
        if self.is_shown_to_students:
            result = hidden_tests.without_operator(result)
        self.progress.say(result.line(), result.verdict)
        if result.findings and not self._is_abridged(result):
            self._explain(result.findings)

    def _is_abridged(self, result: Result) -> bool:
        """A hidden test has no file with its explanation."""
        return self.is_brief and result.verdict == WRONG and not result.case.is_hidden

    def _explain(self, findings: list[Finding]) -> None:
        for line in reports.render(findings).split("\n"):
            self.progress.say(f"    {line}")

    def _print_overview(self, results: list[Result]) -> None:
        say = self.progress.say
        if failed := list(filter(self._is_abridged, results)):
            first = stages.first_to_fix(failed)
            silence = [each for result in failed for each in result.findings if each.kind == SILENCE]
            say(f"\nBegin with {first.case.name}:")
            self._explain(first.findings)
            if silence:
                say(silence[0].text)
            if len(failed) > 1:
                say("-k NAME explains another failure, and --explain-all each one.")
                say("--failed repeats only the failed tests, and --fail-fast stops at the first.")
        if lines := stages.table(results):
            say("\n".join(["", *lines]))

    def print_rest(self, due: list[Case], summary: reports.Summary, runs: RunFolder | None) -> None:
        """The remaining lines, and the totals."""
        results = {result.case.name: result for result in summary.results}
        if summary.build_failed:
            self.progress.say(f"the build failed: {summary.message}")
            return
        if self.options.repeat > 1:
            self._print_table(summary)
        else:
            for case in self._unprinted(due):
                self._print_result(results[case.name])
        if runs:
            self.progress.note(f"the files of this run are in {runs.shown()}")
        if (self.options.stop_at or self.options.attach) and summary.nothing_ran and not summary.findings:
            return
        if self.replay and summary.results[0].runs:
            self.progress.say(self.replay.compare(summary.results[0].checks.hash))
        elif self.options.hash:
            # A generated test that fails again has the hash of its shrunk script.
            ran = [
                each for each in summary.results if each.runs and (each.case.path or each.verdict != WRONG)
            ]
            if ran and all(each.checks.hash != self.options.hash for each in ran):
                self.progress.say(replay_file.other_run(self.options.hash))
        self._print_overview(summary.results)
        if summary.message:
            self.progress.say(summary.message)
        self.progress.say(summary.totals())

    def _print_table(self, summary: reports.Summary) -> None:
        rows = hidden_tests.redact_all(summary.results) if self.aliases else summary.results
        width = max(len(row.case.name) for row in rows)
        say = self.progress.say
        say(
            f"{'test'.ljust(width)}  {'runs':>5}  {'wrong':>5}  {'rate':>6}  {'median s':>8}  {'slowest s':>9}"
        )
        for result in rows:
            rate = f"{100 * result.wrong_runs / result.runs:.0f} %" if result.runs else "-"
            say(
                f"{result.case.name.ljust(width)}  {result.runs:>5}  {result.wrong_runs:>5}  {rate:>6}  "
                f"{result.seconds:>8.2f}  {result.seconds_max:>9.2f}"
            )
        for result in summary.results:
            if result.verdict == WRONG or result.checks.is_withheld:
                say()
                self._print_result(result)
