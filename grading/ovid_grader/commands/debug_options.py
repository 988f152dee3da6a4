"""Decides whether a call of the grader may debug. Whatever produces a grade may not, and neither may a hidden test."""

from __future__ import annotations

import argparse

from ovid_grader.judge import run_folder
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.lab_folder import ScriptLab
from ovid_master.system import console
from ovid_master.system.debug_flags import DebugFlags


def check(options: argparse.Namespace, grading: list[str]) -> None:
    """Raises UsageError for flags that do not go together. `grading` are the given options that make grades."""
    flags = DebugFlags.of(options)
    given = flags.given()
    if mistake := flags.mistake():
        raise UsageError(mistake)
    # Release 0.4.0 accepts a bare --stop-at there, which gives nobody access to a run.
    if grading and (opening := [flag for flag in given if flag != "--stop-at"]):
        raise UsageError(f"{opening[0]} is for debugging, so it cannot be used with {grading[0]}")
    if given and options.runs == run_folder.NONE:
        raise UsageError(f"{given[0]} needs the folder of the runs, which --runs none turns off")


def check_tests(options: argparse.Namespace, lab: GradedLab, cases: list[Case]) -> None:
    """Raises UsageError unless the flags fit the selected tests."""
    flags = DebugFlags.of(options)
    if not flags.given():
        return
    if len(cases) * options.repeat > 1 or cases[0].is_hidden:
        raise UsageError(f"{flags.given()[0]} needs one run of one visible test; select it with -k")
    # The search of a generated test starts other servers than its own script does.
    if not isinstance(lab, ScriptLab) or not cases[0].path:
        return
    if mistake := flags.unknown_host(lab.survey(cases[0]).servers):
        raise UsageError(mistake)


def may_prompt(options: argparse.Namespace, cases: list[Case]) -> bool:
    """Whether a `breakpoint()` gets the terminal."""
    is_chosen = bool(options.pattern or options.replay) and not any(case.is_hidden for case in cases)
    is_attended = not (options.report or options.watch or options.pack)
    return is_chosen and is_attended and all(map(console.is_in_foreground, (0, 2)))
