"""The options of a class, which is a whole export of submissions."""

from __future__ import annotations

import argparse
import math
import re
from collections.abc import Callable
from datetime import timedelta
from typing import TypeVar

from ovid_grader.course import late_policy
from ovid_grader.intake import written_numbers
from ovid_grader.judge.checks import DECISIONS
from ovid_grader.lab.cases import UsageError
from ovid_grader.sandbox import container
from ovid_master.system import debug_flags

Value = TypeVar("Value")
LATEST_COMMAND = -1
# The settings for late work and for several attempts, besides the deadlines.
POLICY = {
    "grace",
    "late_penalty",
    "late_penalty_max",
    "late_limit",
    "late_days",
    "late_days_max",
    "previous",
    "attempt",
}
# The destinations of these options. The grader of a single submission does not get them.
NAMES = {
    "export",
    "out",
    "roster",
    "column",
    "sheet",
    "maximum",
    "groups",
    "unpack",
    "student",
    "deadline",
    *POLICY,
    "marks",
    "undo",
    "accept_failures",
    "extension",
    "extension_file",
    "dry_run",
    "shard",
    "merge",
    "keep_verdicts",
    "accept_weaker",
    "time_zone",
    "adjust",
    "reason",
    "regrade",
    "unset",
    "accept_changes",
    "accept_no_isolation",
}
NEEDS = {
    "time_zone": "deadline",
    "extension": "deadline",
    "extension_file": "deadline",
    "late_penalty": "deadline",
    "grace": "deadline",
    "late_limit": "deadline",
    "late_penalty_max": "late_penalty",
    "late_days": "late_penalty",
    "late_days_max": "late_days",
    "previous": "late_days",
    "column": "roster",
    "accept_weaker": "merge",
    "sheet": "roster",
    "maximum": "roster",
    "groups": "roster",
}
# Options for a single submission, each with the reason why a class does not take it.
SINGLE = {
    "submission": "the submissions come from the export",
    "report": "each student's results are in the folder of --out",
    "trace": "the feedback pages include the traces",
    "runs": "the feedback pages include the traces",
    **dict.fromkeys(debug_flags.NAMES, "it stops one test of one submission"),
    "fail_fast": "a grade needs all tests",
    "failed": "a grade needs all tests",
    **dict.fromkeys(("watch", "pack"), "it is for a student's own folder"),
    "syscall_log": "it is for debugging one submission",
    "costs": "it measures one submission",
    "replay": "it repeats one test of one submission",
    "list": "it grades nothing",
    "check": "it grades the lab's own submissions",
    "autograder_zip": "it grades nothing",
}
# These say what one command does. All other options are settings, which the results folder keeps.
PER_COMMAND = {
    *SINGLE,
    *("out", "student", "regrade", "unsearched", "reason", "unset", "dry_run", "unpack", "accept_changes"),
    *("undo", "accept_failures"),
    *("shard", "merge", "accept_weaker", "jobs", "run_limit", "failures", "explain_all"),
    *("folder", "help", "doctor", "hash", "listing", "matrix", "mutants", "languages", "autolab_problem"),
}


def shard(text: str) -> tuple[int, int]:
    """`I/N` as two numbers."""
    found = re.fullmatch(r"(\d{1,6})/(\d{1,6})", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise argparse.ArgumentTypeError("must be I/N with I from 1 to N, such as 3/8")
    return int(found[1]), int(found[2])


def percent(text: str) -> float:
    """A number from 0 to 100, with or without a percent sign."""
    value = float(text.removesuffix("%"))
    if not 0 <= value <= 100:
        raise argparse.ArgumentTypeError("must be from 0 to 100")
    return value


def maximum(text: str) -> float:
    """A number of points, with a decimal point or comma."""
    value = (
        _converted(written_numbers.parse, text) if re.fullmatch(written_numbers.NUMBER, text) else float(text)
    )
    if not 0 < value < math.inf:
        raise argparse.ArgumentTypeError("must be greater than 0")
    return value


def count(text: str) -> int:
    """A whole number from 1."""
    if not re.fullmatch(r"0*[1-9]\d{0,5}", text):
        raise argparse.ArgumentTypeError("must be a whole number, and at least 1")
    return int(text)


def penalty(text: str) -> late_policy.Penalty:
    """The rule of `--late-penalty`."""
    return _converted(late_policy.parse_penalty, text)


def minutes(text: str) -> timedelta:
    """A time, by default in minutes."""
    return _converted(lambda it: late_policy.parse_duration(it, "min"), text)


def days(text: str) -> timedelta:
    """A time, by default in days."""
    return _converted(lambda it: late_policy.parse_duration(it, "day"), text)


def _converted(parse: Callable[[str], Value], text: str) -> Value:
    """argparse would replace the message of a ValueError."""
    try:
        return parse(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def add_to(parser: argparse.ArgumentParser) -> None:
    """Adds the options."""
    group = parser.add_argument_group("a whole class")
    late = parser.add_argument_group("late work")
    shards = parser.add_argument_group("a class on several machines")
    parser.add_argument(
        "--class",
        dest="export",
        metavar="EXPORT",
        help="grade every student in this zip or folder, as exported by Canvas, Moodle, Gradescope, Blackboard, "
        "Brightspace or GitHub Classroom",
    )
    parser.add_argument(
        "--out",
        metavar="DIR",
        help="the folder for a class's settings, gradebook and pages; later commands need only this and what is new",
    )
    parser.add_argument(
        "--roster",
        metavar="FILE",
        help="the course's exported gradebook, as CSV or xlsx; a copy of it gets the scores",
    )
    group.add_argument(
        "--column",
        metavar="TITLE",
        help="the roster's column for the scores, or `new` to add one (default: the column named after the lab)",
    )
    group.add_argument(
        "--sheet",
        metavar="NAME",
        help="the workbook's sheet for the scores (default: the one with the column)",
    )
    group.add_argument(
        "--maximum",
        type=maximum,
        metavar="POINTS",
        help="scale the scores in the roster to this maximum (default: the column's, otherwise the lab's points)",
    )
    group.add_argument(
        "--groups",
        metavar="FILE",
        help="a table with each student's group; a member without an upload gets the grade of the group's",
    )
    group.add_argument(
        "--unpack",
        metavar="DIR",
        help="write each upload to a folder in DIR, for a plagiarism checker, and grade nothing",
    )
    group.add_argument(
        "--dry-run",
        action="store_true",
        help="list the uploads and the scores that would change, and write nothing; only a regrade runs tests",
    )
    group.add_argument(
        "--student",
        action="append",
        default=[],
        metavar="NAME",
        help="grade this student again, and change no other score; repeatable",
    )
    group.add_argument(
        "--regrade",
        action="store_true",
        help="replace the verdicts that another version of ovid or other options have given",
    )
    group.add_argument(
        "--adjust",
        action="append",
        default=[],
        metavar="NAME=SCORE",
        help="set a student's score in the gradebook, or change it as in NAME=+5; repeatable",
    )
    group.add_argument(
        "--reason",
        action="append",
        default=[],
        metavar="TEXT",
        help="the reason for --adjust, which the student's page shows; give one for all, or one for each",
    )
    group.add_argument(
        "--marks",
        metavar="FILE",
        help="a table of points and comments that you have given to students or teams, in addition to the tests",
    )
    group.add_argument(
        "--attempt",
        choices=(late_policy.LAST, late_policy.BEST),
        help="which of a student's uploads counts (default: last)",
    )
    group.add_argument(
        "--undo",
        nargs="?",
        type=count,
        const=LATEST_COMMAND,
        metavar="N",
        help="return the class to its state before command N of index.html (default: the latest)",
    )
    group.add_argument(
        "--unset",
        action="append",
        default=[],
        metavar="SETTING",
        help="remove a setting from the class, such as deadline, k or extension=NAME; repeatable",
    )
    group.add_argument(
        "--accept-changes",
        action="store_true",
        help="go on although the settings or this version of ovid do not reproduce the published scores",
    )
    group.add_argument(
        "--accept-failures",
        action="store_true",
        help="go on although the lab's solution, or without one every upload, fails a test",
    )
    group.add_argument(
        "--accept-no-isolation",
        action="store_true",
        help="grade a class even on a machine where submissions could read each other and forge results",
    )
    late.add_argument(
        "--deadline", metavar="TIME", help="when submissions were due, such as 2027-03-01T17:00"
    )
    late.add_argument(
        "--time-zone",
        metavar="ZONE",
        help="the zone of the class's times, such as America/New_York (default: this machine's, at the first deadline)",
    )
    late.add_argument(
        "--grace", type=minutes, metavar="MINUTES", help="the time after each deadline that is still on time"
    )
    late.add_argument(
        "--late-penalty",
        type=penalty,
        metavar="PERCENT",
        help="the share of the score that is lost for each started day after the deadline, or a rule such as 1/hour, "
        "10+20+30 or '10 of maximum' (default: 0)",
    )
    late.add_argument(
        "--late-penalty-max", type=percent, metavar="PERCENT", help="the highest late penalty (default: 100)"
    )
    late.add_argument(
        "--late-limit",
        type=days,
        metavar="DAYS",
        help="the time after the deadline from which an upload earns nothing, such as 3 or 48h",
    )
    late.add_argument(
        "--late-days",
        type=count,
        metavar="N",
        help="the days that each student may be late in the whole term without a penalty",
    )
    late.add_argument(
        "--late-days-max",
        type=count,
        metavar="N",
        help="the most late days for this assignment (default: all)",
    )
    late.add_argument(
        "--previous",
        metavar="DIR",
        help="the --out folder of the term's previous assignment, for the late days that are spent",
    )
    late.add_argument(
        "--extension",
        action="append",
        default=[],
        metavar="NAME=TIME",
        help="a different deadline for one student and their group; repeatable",
    )
    late.add_argument(
        "--extension-file",
        metavar="FILE",
        help="a CSV file with a student and a different deadline in each row",
    )
    shards.add_argument(
        "--shard", type=shard, metavar="I/N", help="grade only part I of N of the class, for a later --merge"
    )
    shards.add_argument(
        "--merge",
        action="extend",
        nargs="+",
        default=[],
        metavar="DIR",
        help="grade nothing, but combine the results in these folders of shards",
    )
    shards.add_argument(
        "--accept-weaker",
        action="store_true",
        help="with --merge: also take results that had fewer checks, other options or other runtimes than the rest",
    )
    group.add_argument(
        "--keep-verdicts",
        action="store_true",
        help="keep the stored verdicts even if the options or the lab have changed",
    )


def check_repeats(parser: argparse.ArgumentParser, words: list[str]) -> None:
    """Raises UsageError for an option with two values, of which argparse would drop the first."""
    actions = {action.dest: action for action in parser._actions if not isinstance(action.default, list)}

    class Once(argparse.Namespace):
        def __setattr__(self, name: str, value: object) -> None:
            if name in actions and getattr(self, name, None) not in (None, value):
                remedy = "unpack both exports into one folder" if name == "export" else "give it once"
                raise UsageError(f"{actions[name].option_strings[0]} has two different values; {remedy}")
            super().__setattr__(name, value)

    parser.parse_args(words, Once(**dict.fromkeys(actions)))


def check(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Raises UsageError for options that do not go together, and sets the defaults of a class."""
    flags = {action.dest: action.option_strings[0] for action in parser._actions if action.option_strings}
    given = [name for name in flags if getattr(options, name, None) not in (None, False, [])]
    for text in options.unsearched:
        name, _, decision = text.rpartition("=")
        if decision not in DECISIONS or (name and options.export is None):
            raise UsageError(
                f"--unsearched {text}: expected pass or fail, or with --class also NAME=pass or NAME=fail"
            )
    if options.export is None and options.out is not None:
        raise UsageError(
            f"--out {options.out} has no class yet; its first command names the export with --class, and the --lab"
        )
    if options.export is None:
        for name in (name for name in given if name in NAMES):
            raise UsageError(f"{flags[name]} applies only to a whole class; name its export with --class")
        return
    for name in (name for name in given if name in SINGLE):
        raise UsageError(f"{flags[name]} cannot be used with --class, because {SINGLE[name]}")
    if "lab" not in options.typed:
        raise UsageError("--class needs --lab; `ovid lab list` shows the labs")
    options.dry_run = options.dry_run or options.unpack is not None
    if options.out is None and not options.dry_run:
        raise UsageError("--class needs --out DIR, the folder for the results")
    for name, needed in NEEDS.items():
        if getattr(options, name) not in (None, []) and getattr(options, needed) is None:
            raise UsageError(f"{flags[name]} needs {flags[needed]}")
    if options.reason and not any(each.name == "adjust" for each in options.settings.typed):
        raise UsageError("--reason needs --adjust")
    if options.undo is not None:
        typed = {each.name for each in options.settings.typed} | options.typed & PER_COMMAND
        for name in sorted(typed - {"undo", "out", "dry_run", "jobs"}):
            raise UsageError(f"--undo cannot be used with {flags[name]}; run two commands")
    modes = [flags[name] for name in ("student", "shard", "merge", "unpack") if name in given]
    if len(modes) > 1:
        raise UsageError(f"{modes[0]} and {modes[1]} cannot be used together")
    if "jobs" not in options.typed:
        options.jobs = container.jobs(container.cpus(), container.memory_max())
    if options.shrink_seconds is None and not options.explain_all:
        options.shrink_seconds = 0
