"""The output of one round of `--watch`. It stops at the first failure, so that this stays on the screen."""

from __future__ import annotations

import threading
from dataclasses import dataclass, field

from ovid_grader.intake import scripts
from ovid_grader.judge.run import WRONG, Result
from ovid_grader.judge.run_folder import RunFolder
from ovid_grader.lab.cases import Case
from ovid_grader.report import reports
from ovid_grader.report.terminal import Terminal
from ovid_grader.report.watch_page import WatchPage


@dataclass
class WatchTerminal(Terminal):
    """The page gets every result."""

    page: WatchPage | None = None
    explained: str = ""  # the first test that has failed
    _early: dict[str, Result] = field(default_factory=dict)  # wrong, but without their causes yet
    _due: list[Case] = field(default_factory=list)
    _announced: str = ""  # the test whose line was printed before its explanation
    _lock: threading.RLock = field(default_factory=threading.RLock)

    def print_early(self, result: Result) -> None:
        """Takes a verdict whose explanation still needs experiments. Any thread may call this."""
        assert self.page is not None
        self.page.add(result)
        with self._lock:
            self._early[result.case.name] = result
            self._announce()

    def print_ready(self, due: list[Case], results: dict[str, Result]) -> None:
        assert self.page is not None
        with self._lock:
            self._due = due
            for result in results.values():
                self.page.add(result)
            super().print_ready(due, results)
            self._announce()

    def _announce(self) -> None:
        for case in self._unprinted(self._due)[:1]:
            if case.name in self._early and not self.explained:
                self.explained = self._announced = case.name
                self.progress.say(self._early[case.name].line(), WRONG)

    def _print_result(self, result: Result) -> None:
        if result.case.name == self._announced:
            self._explain(result.findings)
        elif not self.explained:
            self.explained = result.case.name if result.verdict == WRONG else ""
            super()._print_result(result)

    def _is_abridged(self, result: Result) -> bool:
        return False

    def _print_overview(self, results: list[Result]) -> None:
        others = [
            each.case.name for each in results if each.verdict == WRONG and each.case.name != self.explained
        ]
        if others:
            self.progress.say(f"other failures: {scripts.listed(others)}")

    def print_rest(self, due: list[Case], summary: reports.Summary, runs: RunFolder | None) -> None:
        assert self.page is not None
        for result in summary.results:
            self.page.add(result)
        if summary.build_failed:
            self.page.end(f"The build failed.\n{summary.message}", is_failure=True)
        else:
            self.page.end(f"{summary.totals()}\n{summary.message}".strip(), not summary.all_correct)
        super().print_rest(due, summary, None)
