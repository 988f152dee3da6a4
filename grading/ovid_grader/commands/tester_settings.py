"""Turns the options into the settings with which a built submission is tested."""

from __future__ import annotations

import functools
import os

from ovid_grader.commands import lab_choice, machine_features
from ovid_grader.commands import options as command_line
from ovid_grader.commands.call import Call
from ovid_grader.judge import confined_model, failures
from ovid_grader.judge.checks import DECISIONS
from ovid_grader.judge.submission import Submission
from ovid_grader.judge.tester import ALL_CAUSES, FIRST_CAUSES, NO_CAUSES, Settings
from ovid_grader.judge.traces import Traces


def make(call: Call, choice: lab_choice.Choice, submission: Submission, slots: int) -> Settings:
    """The settings for `slots` tests at a time."""
    options, lab = call.options, choice.lab
    kept = _failures(call, submission)
    return Settings(
        command_line.limits_of(options),
        options.pace,
        options.reply_framing,
        slots,
        options.repeat,
        options.hide_expected,
        options.one_pace,
        functools.partial(command_line.repeat_command, call.parser, options),
        Traces(os.path.abspath(options.trace)) if options.trace else None,
        call.seconds_left(),
        confined_model.load(lab.home(), submission) if choice.is_confined else lab.model,
        kept,
        None if submission.isolation.why_no_virtual_time else 1 if options.seed is None else options.seed,
        options.power_loss,
        options.search,
        has_real_time_tests=not (options.virtual_time or options.power_loss or call.debug.given()),
        runs=call.runs,
        sanitizers_count=options.sanitizers == "fail",
        fails_fast=options.fail_fast,
        logs_calls=options.syscall_log,
        causes=_causes(call, kept),
        unavailable=machine_features.unavailable_checks(call, lab, submission.isolation),
        unsearched=DECISIONS[options.unsearched[-1]] if options.unsearched else None,
    )


def _causes(call: Call, kept: failures.Failures) -> str:
    """Under --run-limit, experiments could take the time of later tests, and so change the points."""
    if call.options.run_limit or call.options.shrink_seconds == 0:
        return NO_CAUSES
    return ALL_CAUSES if call.options.explain_all else FIRST_CAUSES if kept.shrink_seconds else NO_CAUSES


def _failures(call: Call, submission: Submission) -> failures.Failures:
    options = call.options
    seconds = options.shrink_seconds
    if seconds is None:
        seconds = 0 if options.repeat > 1 or options.run_limit else failures.SHRINK_SECONDS
    folder = os.path.join(options.failures, os.path.basename(submission.folder))
    return failures.Failures(
        folder,
        seconds,
        failures.SHRINK_JOBS if submission.isolation.side_by_side() else 1,
        lambda case: command_line.repeat_command(call.parser, options, case, folder),
    )
