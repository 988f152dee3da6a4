"""Checks that this machine can grade a class safely, and says what it lacks."""

from __future__ import annotations

import argparse
import functools
from collections.abc import Callable
from dataclasses import dataclass

from ovid_grader.commands import options as command_line
from ovid_grader.judge.checks import Check
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.sandbox import concealment, isolation
from ovid_grader.sandbox.sandbox import Sandboxes
from ovid_master import CHECKOUT
from ovid_master.system import own_program


@dataclass
class Machine:
    """This machine, as the options of a class use it. It is examined only if a test has to run."""

    options: argparse.Namespace
    lab: GradedLab
    note: Callable[[str], None]

    def has(self, check: Check) -> bool:
        """Whether it can run the check."""
        found = self._isolation
        return not (found.why_no_relay if check is Check.RELAY else found.why_no_virtual_time)

    def private_paths(self) -> list[str]:
        """What no submission may see."""
        options = self.options
        paths = (options.export, options.out, options.roster, options.extension_file, options.groups)
        return [concealment.course_folder(path) for path in (*paths, options.marks, options.previous) if path]

    def check(self, cases: list[Case]) -> int:
        """Describes the sandbox, and returns how many tests can run at once."""
        options, found = self.options, self._isolation
        self.note(f"isolation: {found.describe()}")
        # `--isolation none` is the teacher's own choice.
        if found.why_unsafe and options.isolation != "none" and not options.accept_no_isolation:
            raise UsageError(
                "nothing was graded, because a submission could read the others and forge the results: "
                f"{found.why_unsafe}. `ovid lab doctor` names the remedy; to grade anyway, add --accept-no-isolation"
            )
        if (fault_tests := self.lab.fault_tests(cases)) and found.why_no_relay:
            raise UsageError(
                f"{len(fault_tests)} tests inject faults, but the relay is unavailable ({found.why_no_relay}); "
                "`ovid lab doctor` names the remedy, and --no-relay leaves these tests out"
            )
        if found.why_no_virtual_time and not options.real_time:
            text = f"virtual time is unavailable ({found.why_no_virtual_time}); `ovid lab doctor` names the remedy"
            if command_line.needs_virtual_time(options):
                raise UsageError(text)
            self.note(f"warning: tests run in real time and without the search, because {text}")
        if own_program.find(CHECKOUT) is None:
            self.note("the feedback pages will have no traces, because the ovid program was not found")
        if found.mode != "namespaces" and not (found.is_traced and found.has_landlock()):
            self._warn(cases)
        return int(options.jobs) if found.side_by_side() else 1

    def _warn(self, cases: list[Case]) -> None:
        found = self._isolation
        if any(case.is_hidden for case in cases):
            self.note("warning: in this mode, a submission can save hidden scripts and reveal them later")
        if self.options.shard and not found.is_traced:
            self.note("without the relay, tests share this machine's ports: run only one shard on it")
        if found.uid is None:
            self.note("warning: in this mode, a submission can read the other submissions and the results")
        for path in self.private_paths() if found.uid is not None else ():
            if isolation.readable_by_others(path):
                self.note(f"warning: submissions can read {path}; to prevent that: chmod go-rwx {path}")

    @functools.cached_property
    def _isolation(self) -> isolation.Isolation:
        found = command_line.isolation_of(self.options, self.lab.traits.uses_relay, Sandboxes())
        found.release()
        return found
