"""The command line of the grader, and the command that repeats one test with the same options."""

from __future__ import annotations

import argparse
import math
import os
import shlex
import sys
from pathlib import Path
from typing import Any

from ovid_grader import GRADER
from ovid_grader.commands import class_options, debug_options
from ovid_grader.commands.class_settings import Settings
from ovid_grader.intake import archives, uploads
from ovid_grader.intake.outputs import UPLOAD
from ovid_grader.judge import run_folder, search
from ovid_grader.judge.failures import SHRINK_SECONDS
from ovid_grader.judge.tester import LAB_PACE, READY_PACE
from ovid_grader.lab import lab_model, patches
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.report.reports import HOSTED, KINDS
from ovid_grader.sandbox import container, detection
from ovid_grader.sandbox.isolation import MODES, Isolation
from ovid_grader.sandbox.order import MIB, Limits
from ovid_grader.sandbox.sandbox import Sandboxes
from ovid_master.run.trials import VIRTUAL_TIME
from ovid_master.script import handout_file
from ovid_master.system import debug_flags, own_program
from ovid_master.system.calling import called_as
from ovid_master.system.parser import Parser

SCRIPT = "grading.py"
PROGRAM = called_as(SCRIPT)
EPILOG = """exit status: 0 all correct, 1 some wrong, 2 usage error, 3 build failed, 128 + n signal n.
With an autolab or classroom50 report, a failing grade also exits with 0, as those systems require.
"""
# What says how often, how fast or to whom, but not what a test does.
NOT_REPEATED = {
    "pattern",
    "hash",
    "repeat",
    "report",
    "jobs",
    "list",
    "run_limit",
    "autograder_zip",
    "autolab_problem",
    "check",
    *debug_flags.NAMES,
    "fail_fast",
    "failed",
    "watch",
    "pack",
    "explain_all",
    "listing",
}


def positive(text: str) -> float:
    """A number of seconds or MiB."""
    value = float(text)
    if not math.isfinite(value) or value <= 0:
        raise argparse.ArgumentTypeError("must be greater than 0")
    return value


def at_least_one(text: str) -> int:
    """A number of things."""
    value = int(text)
    if value < 1:
        raise argparse.ArgumentTypeError("must be 1 or more")
    return value


def job_count(text: str) -> int:
    """A number of parallel tests, or `auto`."""
    return container.jobs(container.cpus(), container.memory_max()) if text == "auto" else at_least_one(text)


def zero_or_more(text: str) -> int:
    """A number of things, or of seconds."""
    value = int(text)
    if value < 0:
        raise argparse.ArgumentTypeError("must be 0 or more")
    return value


def make_parser() -> argparse.ArgumentParser:
    """All options."""
    parser = Parser(
        prog=PROGRAM,
        operand="DIR",
        description="Builds a submission, runs every test against it in a sandbox, and explains each failure.",
        epilog=EPILOG,
    )
    parser.allow_abbrev = False
    # The order of the options below is that of a printed command, which a class's records compare.
    what = parser.add_argument_group("what is graded")
    how = parser.add_argument_group("how tests run")
    results = parser.add_argument_group("results")
    sandbox = parser.add_argument_group("the sandbox")
    limits = parser.add_argument_group("resource limits")
    checking = parser.add_argument_group("checking a lab")
    hosted = parser.add_argument_group("Gradescope and Autolab")
    parser.add_argument("folder", nargs="?", metavar="DIR", help="the submission; short for --submission DIR")
    what.add_argument(
        "--submission",
        metavar="DIR",
        help="the folder with build, process and stopall "
        "(default: the current folder; for grading.py, the lab's solution)",
    )
    parser.add_argument(
        "--lab",
        default="chatroom",
        metavar="NAME",
        help="a lab's name or folder (default: the handout's lab, otherwise chatroom)",
    )
    what.add_argument(
        "--tests",
        metavar="DIR",
        help="the folder of name.input and name.output pairs (default: the lab's tests)",
    )
    parser.add_argument(
        "-k",
        dest="pattern",
        action="append",
        default=[],
        metavar="PATTERN",
        help="run only tests that match this name, substring or glob; repeatable",
    )
    what.add_argument(
        "--seeds",
        type=zero_or_more,
        metavar="N",
        help=f"the number of generated tests (default: {lab_model.SEEDS}; with --tests, 0)",
    )
    what.add_argument(
        "--replay", metavar="FILE", help="repeat the failed run in this file from a feedback page"
    )
    what.add_argument(
        "--hash", metavar="HASH", help="the hash of the run to repeat; a run with another one says so"
    )
    parser.add_argument(
        "--list", action="store_true", help="list the tests and their points without running them"
    )
    checking.add_argument(
        "--check",
        action="store_true",
        help="check the lab itself: its solution must pass, and each wrong submission must fail",
    )
    checking.add_argument(
        "--matrix", action="store_true", help="with --check: run all tests on each wrong submission"
    )
    checking.add_argument(
        "--mutants",
        type=at_least_one,
        metavar="N",
        help="with --check: grade up to N mechanically changed copies of the lab's Python reference instead",
    )
    parser.add_argument(
        "--jobs",
        type=job_count,
        default=1,
        metavar="N",
        help="run N tests in parallel; auto chooses N from the CPUs and memory "
        "(default: one per CPU in virtual time, otherwise 1; with --check, 4; with --class, auto)",
    )
    parser.add_argument(
        "--repeat",
        type=at_least_one,
        default=1,
        metavar="N",
        help="run each test N times and print failure rates",
    )
    how.add_argument(
        "--fail-fast",
        action="store_true",
        help="start no test after a wrong one; tests run in the order of -k, or in a handout the simplest first",
    )
    parser.add_argument(
        "--failed",
        action="store_true",
        help="run only the tests that failed when they last ran, with the same seeds; all tests if there are none",
    )
    parser.add_argument(
        "--watch",
        action="store_true",
        help="grade again after each save, the last failure first, and show the results on one page",
    )
    parser.add_argument(
        "--pack",
        action="store_true",
        help=f"write {UPLOAD} without results, builds and secrets, and run the visible tests on it",
    )
    how.add_argument(
        "--pace",
        choices=(READY_PACE, LAB_PACE),
        default=READY_PACE,
        help="in real time, after a start or crash: wait until the servers are ready (default), "
        "or for the lab's full deadline",
    )
    how.add_argument(
        "--reply-framing",
        choices=("newline", "length"),
        help="answers end in a newline or have a length prefix (default: set by the lab)",
    )
    how.add_argument(
        "--one-pace",
        action="store_true",
        help="in real time, do not rerun failed tests with the lab's full deadlines",
    )
    clock = how.add_mutually_exclusive_group()
    clock.add_argument(
        "--virtual-time",
        action="store_true",
        help="run every test deterministically, and grade nothing on a machine that cannot "
        "(default: virtual time where it works)",
    )
    clock.add_argument(
        "--real-time", action="store_true", help="run every test in real time, without the search"
    )
    parser.add_argument(
        "--seed",
        type=zero_or_more,
        metavar="N",
        help="decides random numbers, delays and thread scheduling in virtual time; "
        "--repeat continues with N+1 (default: 1)",
    )
    results.add_argument("--costs", action="store_true", help="at the end, show where the CPU time went")
    how.add_argument(
        "--search",
        type=zero_or_more,
        default=search.SCRIPTS,
        metavar="N",
        help="how many more scripts each generated test searches in virtual time, or runs for Gossip Glomers "
        f"(default: {search.SCRIPTS})",
    )
    how.add_argument(
        "--unsearched",
        action="append",
        default=[],
        metavar="DECISION",
        help="pass or fail the tests whose search the submission kept from finishing; with --class, "
        "NAME=pass decides for one student; repeatable (default: no verdict)",
    )
    how.add_argument(
        "--power-loss",
        action="store_true",
        help="a server that exits or crashes may lose what it has not synced; implies --virtual-time",
    )
    how.add_argument(
        "--sanitizers",
        choices=("note", "fail"),
        help="whether a report of Go's race detector or of a sanitizer is only noted (default), or fails its test",
    )
    sandbox.add_argument(
        "--isolation", choices=MODES, help="the sandbox mode (default: the strongest available)"
    )
    sandbox.add_argument(
        "--no-relay",
        action="store_true",
        help="if this machine cannot run the relay, grade without the tests that inject faults",
    )
    sandbox.add_argument(
        "--relay",
        choices=detection.RELAYS,
        default=detection.AUTO,
        help="how the relay isolates servers (default: namespaces where they work, otherwise ptrace)",
    )
    parser.add_argument("--doctor", action="store_true", help="show what this machine supports, and exit")
    sandbox.add_argument("--allow-ovid", action="store_true", help="let the submission run the ovid program")
    sandbox.add_argument(
        "--show", action="append", default=[], metavar="PATH", help="let the submission read PATH; repeatable"
    )
    results.add_argument(
        "--hide-expected", action="store_true", help="omit expected answers from the output and from reports"
    )
    results.add_argument(
        "--show-hidden", action="store_true", help="treat hidden tests as visible in all reports and traces"
    )
    sandbox.add_argument(
        "--hide",
        action="append",
        default=[],
        metavar="PATH",
        help="hide PATH from the submission; repeatable",
    )
    sandbox.add_argument(
        "--env",
        action="append",
        default=[],
        metavar="NAME",
        help="pass this environment variable to the submission; repeatable",
    )
    limits.add_argument(
        "--limit", type=positive, default=120.0, metavar="SECONDS", help="time limit per test (default: 120)"
    )
    # For the graders that a class or a check starts: the file with the tests that a run has reported.
    limits.add_argument("--listing", help=argparse.SUPPRESS)
    limits.add_argument(
        "--build-limit",
        type=positive,
        metavar="SECONDS",
        help="time limit for the build (default: 600; none for ovid's own servers)",
    )
    limits.add_argument(
        "--run-limit",
        type=positive,
        metavar="SECONDS",
        help="time limit for the whole run; remaining tests are reported as not run (default: none)",
    )
    limits.add_argument(
        "--memory-limit-mib",
        type=positive,
        default=2048,
        metavar="MIB",
        help="memory per test, including written files (default: 2048)",
    )
    limits.add_argument(
        "--process-limit",
        type=at_least_one,
        default=512,
        metavar="N",
        help="processes per test (default: 512)",
    )
    limits.add_argument(
        "--disk-limit-mib",
        type=positive,
        default=1024,
        metavar="MIB",
        help="disk space per test (default: 1024)",
    )
    limits.add_argument(
        "--output-limit-mib", type=positive, default=16, metavar="MIB", help="output per test (default: 16)"
    )
    sandbox.add_argument("--build-network", action="store_true", help="let the build use the network")
    sandbox.add_argument(
        "--builder",
        choices=["docker", "podman", "none"],
        help="what builds an upload's images, outside the sandbox; with none, the lab's commands replace them",
    )
    results.add_argument(
        "--explain-all",
        action="store_true",
        help="explain every failure, and find its cause by experiment (default: the first failure's; in a class, none)",
    )
    parser.add_argument(
        "--report",
        action="append",
        default=[],
        metavar="KIND=PATH",
        help=f"write a report to PATH; KIND is one of {', '.join(KINDS)}; repeatable",
    )
    results.add_argument(
        "--trace",
        metavar="DIR",
        help="for each failed test, write an HTML page of the messages between servers to DIR",
    )
    results.add_argument(
        "--runs",
        metavar="DIR",
        help="where each test's verdict, page, log and output are kept, or none "
        f"(default: {run_folder.DEFAULT} for a submission; none with --report)",
    )
    results.add_argument(
        "--syscall-log",
        action="store_true",
        help="write the servers' system calls to syscalls.log in each visible test's folder of --runs, up to 64 MiB",
    )
    results.add_argument(
        "--failures",
        default="ovid-failures",
        metavar="DIR",
        help="where failed generated tests are saved (default: ovid-failures)",
    )
    results.add_argument(
        "--shrink-seconds",
        type=zero_or_more,
        metavar="SECONDS",
        help=f"time to shrink a failed generated test (default: {SHRINK_SECONDS:g}; 0 with --repeat or --run-limit); "
        "with 0, no cause is sought either",
    )
    hosted.add_argument(
        "--autolab-problem",
        metavar="NAME",
        help="the problem name in an autolab report (default: the lab's name)",
    )
    hosted.add_argument("--autograder-zip", metavar="OUT.zip", help="write a Gradescope autograder and exit")
    hosted.add_argument(
        "--languages",
        metavar="LIST",
        help="what the autograder installs, such as go,java (default: the languages of the lab's starter code)",
    )
    debug_flags.add_to(parser)
    class_options.add_to(parser)
    return parser


def parse(parser: argparse.ArgumentParser, words: list[str]) -> argparse.Namespace:
    """The options. An installed grader has no checkout around it: it grades the folder that it is called in."""
    options, typed = parser.parse_args(words), _typed(parser, words)
    options.settings = None
    if options.export is not None or options.out is not None:
        class_options.check_repeats(parser, words)
        options.settings = Settings(parser, typed)
        recorded = _typed(parser, options.settings.words())
        typed = {**{name: typed[name] for name in typed.keys() & class_options.PER_COMMAND}, **recorded}
        options = argparse.Namespace(**{**vars(parser.parse_args([])), **typed, "settings": options.settings})
    options.words = words
    options.typed = set(typed)  # on the command line, or in the settings of its class
    if options.folder is not None:
        options.submission = _submission_argument(options)
    class_options.check(parser, options)
    options.has_search = "search" in typed
    check_virtual_time(options)
    if options.mutants and not options.check:
        raise UsageError("--mutants needs --check")
    _check_partial_run(options)
    _check_working_folder(parser, options)
    if options.languages is not None and not options.autograder_zip:
        raise UsageError("--languages needs --autograder-zip")
    options.is_handout = False  # whether lab_choice.py took the tests from the current folder
    options.has_lab = "lab" in typed
    options.has_jobs = "jobs" in typed
    if PROGRAM == SCRIPT or options.check or options.export is not None:
        return options
    if options.submission is None and options.autograder_zip is None:
        # `build` may make `process`.
        signs = ("process", "node", "stopall", handout_file.FILE)
        if any(map(os.path.exists, signs)) or os.path.isfile("build"):
            options.submission = "."
        elif not options.list and not options.doctor:
            raise UsageError(
                "there is no submission in this folder. Go to the folder that has build, process and stopall, "
                f"or name it: {PROGRAM} --submission DIR"
            )
    return options


def _typed(parser: argparse.ArgumentParser, words: list[str]) -> dict[str, Any]:
    """The options that the words give, by their destinations. argparse sets no default where there is a value."""
    unset = argparse.Namespace(**{action.dest: None for action in parser._actions})
    return {name: value for name, value in vars(parser.parse_args(words, unset)).items() if value is not None}


def needs_virtual_time(options: argparse.Namespace) -> str | None:
    """An option that cannot be honoured in real time."""
    given = {
        "--virtual-time": options.virtual_time,
        "--power-loss": options.power_loss,
        "--mutants": options.mutants is not None,
        "--stop-at": options.stop_at is not None,
        "--attach": options.attach is not None,
        "--syscall-log": options.syscall_log,
        "--costs": options.costs,
        "--seed": options.seed is not None,
        "--search": options.has_search and options.search not in (0, search.SCRIPTS),
    }
    return next((name for name, is_given in given.items() if is_given), None)


def _check_partial_run(options: argparse.Namespace) -> None:
    option = "--failed" if options.failed else "--fail-fast" if options.fail_fast else None
    graded = ["--check"] * options.check + ["--autograder-zip"] * bool(options.autograder_zip)
    graded += [f"--report {text}" for text in options.report if text.partition("=")[0] in HOSTED]
    debug_options.check(options, graded)
    if option and graded:
        raise UsageError(f"{option} gives no complete grade, so it cannot be used with {graded[0]}")
    if options.failed and (options.replay or options.list):
        raise UsageError("--failed works with neither --replay nor --list")
    if options.failed and options.runs == run_folder.NONE:
        raise UsageError("--failed needs the folder of the runs, which --runs none turns off")


def _check_working_folder(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """--watch and --pack each grade the folder in which a student works, and nothing else."""
    if not (options.watch or options.pack):
        return
    flag = "--watch" if options.watch else "--pack"
    rivals = {
        "list",
        "check",
        "doctor",
        "autograder_zip",
        "replay",
        "hash",
        "repeat",
        "failed",
        *debug_flags.NAMES,
    }
    rivals |= {"pack", "report"} if options.watch else {"fail_fast"}
    for action in parser._actions:
        if action.dest in rivals & options.typed:
            raise UsageError(f"{flag} cannot be used with {action.option_strings[0]}")
    if options.watch and options.runs == run_folder.NONE:
        raise UsageError("--watch needs the folder of the runs, which --runs none turns off")
    if not os.path.isdir(options.submission or ("" if PROGRAM == SCRIPT else ".")):
        raise UsageError(f"{flag} needs the folder in which you work, as in `{PROGRAM} DIR {flag}`")


def check_virtual_time(options: argparse.Namespace) -> None:
    """Raises UsageError for options that need virtual time, beside one that turns it off."""
    option = needs_virtual_time(options)
    if option and options.real_time:
        raise UsageError(f"{option} needs virtual time, which --real-time turns off")
    if option and options.relay == detection.OFF:
        raise UsageError(f"{option} needs the relay, which --relay off turns off")
    if options.syscall_log and options.runs == run_folder.NONE:
        raise UsageError("--syscall-log needs the folder of the runs, which --runs none turns off")


def _submission_argument(options: argparse.Namespace) -> str:
    """The positional argument, unless it looks like something that another option takes."""
    folder: str = options.folder
    quoted = _quoted(folder)
    if options.submission is not None:
        raise UsageError(f"{quoted}: --submission already names the submission; give only one")
    if options.check:
        raise UsageError(f"{quoted}: --check takes no submission; to check a lab, use --lab {quoted}")
    if (os.path.isfile(folder) and archives.SUFFIX.search(folder)) or patches.find(folder):
        return folder
    if not os.path.isdir(folder):
        raise UsageError(f"{quoted}: no such folder; to select tests by name, use -k NAME")

    def contains(pattern: str) -> bool:
        # One level down too: an unpacked archive has one inner folder, and tests are often grouped.
        found = [*Path(folder).glob(pattern), *Path(folder).glob(f"*/{pattern}")]
        return any(os.path.isfile(path) for path in found)

    is_handout = contains(handout_file.FILE)
    if (
        contains("*.input")
        and not is_handout
        and not uploads.may_hold_submission(folder, ["process", "stopall", "node"])
    ):
        raise UsageError(f"{quoted} holds tests, not a submission; to run them, use --tests {quoted}")
    return folder


def isolation_of(options: argparse.Namespace, uses_relay: bool, sandboxes: Sandboxes) -> Isolation:
    """The separation that the options ask for, or the best that this machine has."""
    found = detection.choose(options.isolation, sandboxes, options.relay if uses_relay else detection.OFF)
    if options.real_time:
        found.why_no_virtual_time = "it is turned off by --real-time"
    elif uses_relay and found.why_no_relay:
        found.why_no_virtual_time = found.why_no_relay
    else:
        found.why_no_virtual_time = detection.trial_with_build(VIRTUAL_TIME, found, sandboxes)
    # This machine may well have virtual time, and wrong solutions can pass without it.
    if found.why_no_virtual_time.startswith(own_program.OTHER_VERSION):
        found.release()
        raise UsageError(
            f"{found.why_no_virtual_time}. Grade with `{own_program.find_any()} grade`, which has its own master, "
            f"or set {own_program.VARIABLE} to the matching program"
        )
    return found


def runs_of(options: argparse.Namespace) -> str | None:
    """The folder of the local runs. Reports are for teachers and for hosted graders, which need none."""
    is_local = needs_runs(options) or (options.submission is not None and not options.report)
    runs: str = options.runs or (run_folder.DEFAULT if is_local else run_folder.NONE)
    return None if runs == run_folder.NONE else runs


def needs_runs(options: argparse.Namespace) -> bool:
    """Whether an option cannot do without the folder of the runs."""
    is_debugged = bool(debug_flags.DebugFlags.of(options).given())
    return is_debugged or options.syscall_log or options.failed or options.watch


def written_paths(options: argparse.Namespace) -> set[str]:
    """The real paths of the results."""
    reports = [text.partition("=")[2] for text in options.report]
    paths = [runs_of(options), options.failures, options.trace, *reports]
    return {os.path.realpath(path) for path in paths if path}


def seeds_of(options: argparse.Namespace) -> int:
    """How many tests are generated."""
    if options.seeds is not None:
        return options.seeds
    return lab_model.SEEDS if options.tests is None or options.is_handout else 0


def limits_of(options: argparse.Namespace) -> Limits:
    """The limits of one test."""
    return Limits(
        options.limit,
        int(options.memory_limit_mib * MIB),
        options.process_limit,
        int(options.disk_limit_mib * MIB),
        int(options.output_limit_mib * MIB),
    )


def same_options(
    parser: argparse.ArgumentParser, options: argparse.Namespace, left_out: set[str]
) -> list[str]:
    """The words that give these options again, without those left out."""
    words = []
    for action in parser._actions:
        if not action.option_strings or action.dest in left_out | {"help"}:
            continue
        value = getattr(options, action.dest)
        if action.dest == "search" and getattr(options, "lab_pins_search", False):
            # As an option, the pin would require virtual time. Even the default, if it is given, overrides the pin.
            if not options.has_search:
                continue
        elif value == action.default:
            continue
        values = value if isinstance(value, list) else [value]
        for each in values:
            text = f"{each:g}" if isinstance(each, float) else str(each)
            words += (
                [action.option_strings[0]] if each is True else _with_value(action.option_strings[0], text)
            )
    return words


def _with_value(option: str, value: str) -> list[str]:
    """An option and its value, which must not be taken for another option."""
    return [f"{option}={value}"] if value.startswith("-") else [option, value]


def words_for_check(parser: argparse.ArgumentParser, options: argparse.Namespace) -> list[str]:
    """The options with which each submission of a lab is graded."""
    left_out = {"submission", "tests", "pattern", "report", "autograder_zip", "check", "list", "trace"}
    return same_options(
        parser,
        options,
        left_out
        | {
            "matrix",
            "mutants",
            "runs",
            "stop_at",
            "syscall_log",
            "failures",
            "shrink_seconds",
            "explain_all",
        },
    )


def repeat_command(
    parser: argparse.ArgumentParser, options: argparse.Namespace, case: Case, tests: str | None = None
) -> str:
    """The command that runs just this test; `tests` is its folder if that is another one."""
    if tests is not None:
        lab = getattr(options, "handout_lab", options.lab)
        changes = {"lab": lab, "tests": tests, "seeds": None, "replay": None}
        options = argparse.Namespace(**{**vars(options), **changes})
    elif case.name.startswith(lab_model.GENERATED) and options.is_handout:
        options = argparse.Namespace(**{**vars(options), "seeds": seeds_of(options)})
    if case.seed is not None:
        options = argparse.Namespace(**{**vars(options), "seed": case.seed})
    # Without --lab, a handout would choose the lab and the tests.
    is_implied = getattr(options, "has_lab", False) and options.lab == parser.get_default("lab")
    words = [*program_words(), *(["--lab", options.lab] if is_implied else [])]
    words += [*same_options(parser, options, NOT_REPEATED), *_with_value("-k", case.name)]
    return " ".join(_quoted(word) for word in words)


def _quoted(word: str) -> str:
    """Quotes a word for a shell. Invalid bytes and control characters become numeric escapes."""
    if word.isprintable():
        return shlex.quote(word)
    plain = (letter if letter.isprintable() and letter not in "'\\" else _numbers(letter) for letter in word)
    return f"$'{''.join(plain)}'"


def _numbers(letter: str) -> str:
    return "".join(f"\\{byte:03o}" for byte in os.fsencode(letter))


def program_words() -> list[str]:
    """How users call the grader from here."""
    if PROGRAM != SCRIPT:
        return PROGRAM.split()
    relative = os.path.relpath(GRADER)
    return [os.path.basename(sys.executable) or "python3", GRADER if relative.startswith("..") else relative]
