"""What all parts of one call of the grader share: its options, and where its output goes."""

from __future__ import annotations

import time

from ovid_grader.commands import options as command_line
from ovid_grader.judge import replay_file, run_folder
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.report import hidden_tests, report_files
from ovid_grader.report.progress import Progress
from ovid_grader.report.terminal import Terminal
from ovid_master.system.debug_flags import DebugFlags


class Call:
    """One command line. `files` and `runs` stay empty for the commands that grade nothing."""

    def __init__(self, words: list[str], progress: Progress | None = None) -> None:
        self.parser = command_line.make_parser()
        self.options = command_line.parse(self.parser, words)
        self.debug = DebugFlags.of(self.options)
        self.progress = progress or Progress()
        self.started_at = time.time()
        self.replay = replay_file.read(self.options.replay) if self.options.replay else None
        self.runs: run_folder.RunFolder | None = None
        self.terminal = Terminal(self.options, self.progress, self.replay)
        self.files = report_files.ReportFiles([])

    def open_reports(self, cases: list[Case]) -> None:
        """Reads `--report`, and keeps the names of hidden tests from an output that students see."""
        self.files = report_files.parse(self.options.report)
        self.terminal.is_shown_to_students = self.files.shows_output()
        if self.files.are_for_students() and any(case.is_hidden for case in cases):
            self.files.check_output_is_redacted()
            self.terminal.aliases = hidden_tests.aliases(cases)

    def open_run_folder(self) -> None:
        """Creates the folder for the files of this run. Only some options cannot do without it."""
        runs = command_line.runs_of(self.options)
        try:
            self.runs = run_folder.RunFolder(runs) if runs else None
        except OSError as error:
            text = f"cannot keep the files of this run in {runs}: {error.strerror} (--runs)"
            if self.options.runs or command_line.needs_runs(self.options):
                raise UsageError(text) from error
            self.progress.note(text)

    def seconds_left(self) -> float | None:
        """What is left of the time for everything."""
        if self.options.run_limit is None:
            return None
        return max(1.0, float(self.options.run_limit) - self.progress.seconds())
