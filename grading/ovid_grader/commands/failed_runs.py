"""`--failed`: repeats the runs that have failed, each with its seed and the options of its command."""

from __future__ import annotations

import contextlib
import shlex
from dataclasses import replace

from ovid_grader.commands import options as command_line
from ovid_grader.commands.call import Call
from ovid_grader.commands.class_settings import RIVALS
from ovid_grader.judge import replay_file
from ovid_grader.judge.run import Result
from ovid_grader.lab import lab_model
from ovid_grader.lab.cases import Case, UsageError, select
from ovid_grader.report.failed_tests import OPTIONS, Conditions, FailedTests, Failure


class FailedRuns:
    """The failures of one submission, and those that this call repeats."""

    def __init__(self, call: Call, file: FailedTests) -> None:
        self._call, self._file = call, file
        self.repeated: list[Failure] = []
        self.postponed: list[Failure] = []  # they need other options than those that are repeated

    def take_options(self, cases: list[Case]) -> None:
        """Sets the options of the latest failure, except those on the command line."""
        options, names = self._call.options, {case.name for case in cases}
        known = [
            failure
            for failure in self._file.read()
            if failure.test in names or failure.test.startswith(lab_model.GENERATED)
            if _is_selected(failure.test, options.pattern)
        ]
        if not known:
            return
        last = known[-1].conditions
        self.repeated = [failure for failure in known if failure.conditions.gives_runs_of(last)]
        self.postponed = [failure for failure in known if failure not in self.repeated]
        own = self._conditions()
        missing = [text for name, text in last.words.items() if name not in own.words]
        if missing:
            raise UsageError(
                f"--failed: add {' '.join(missing)}, as in the run that has failed. "
                "Options that give a submission access are never taken from a file. "
                f"To forget the failures instead, delete {self._file.path}"
            )
        typed = options.typed | {RIVALS[name] for name in options.typed & RIVALS.keys()}
        taken = {name: value for name, value in last.options.items() if name not in typed}
        counts = [failure.conditions.options.get("seeds") for failure in self.repeated]
        if "seeds" not in typed and any(counts):
            taken["seeds"] = max(count for count in counts if isinstance(count, int))
        if all(failure.seed is not None for failure in self.repeated):
            taken.pop("repeat", None)  # The seed alone repeats the failure.
        self._apply({name: value for name, value in taken.items() if getattr(options, name) != value})

    def cases(self, cases: list[Case]) -> dict[str, Case]:
        """The failed ones of these tests by their names, with their seeds unless the command line has one."""
        seeds = {failure.test: failure.seed for failure in self.repeated}
        keeps_seeds = self._call.options.seed is None
        failed = [case for case in cases if case.name in seeds]
        return {case.name: replace(case, seed=seeds[case.name]) if keeps_seeds else case for case in failed}

    def names(self) -> set[str]:
        """The tests that failed when they last ran."""
        return {failure.test for failure in self._file.read()}

    def remember(self, results: list[Result]) -> None:
        """Saves the failures for a later `--failed`."""
        try:
            self._file.update(results, self._conditions(), self.repeated)
        except OSError as error:
            self._call.progress.note(f"cannot save the list of tests for --failed: {error.strerror} (--runs)")

    def _apply(self, changed: dict[str, object]) -> None:
        options = self._call.options
        vars(options).update(changed)
        options.has_search = options.has_search or "search" in changed
        command_line.check_virtual_time(options)
        if words := self._words(set(changed)):
            self._call.progress.note(f"--failed: with {words}, as in the run that has failed")

    def _conditions(self) -> Conditions:
        options = self._call.options
        words = {name: self._words({name}) for name in (*replay_file.OPENING, "tests")}
        return Conditions(
            {name: getattr(options, name) for name in OPTIONS if getattr(options, name) is not None},
            {name: text for name, text in words.items() if text},
        )

    def _words(self, names: set[str]) -> str:
        options = self._call.options
        return shlex.join(command_line.same_options(self._call.parser, options, vars(options).keys() - names))


def _is_selected(name: str, patterns: list[str]) -> bool:
    for pattern in patterns:
        with contextlib.suppress(UsageError):
            return bool(select([Case(name, "", "", "")], [pattern]))
    return not patterns
