"""The command line of the master, and its exit statuses."""

from __future__ import annotations

import argparse
import math
import sys
from typing import NoReturn

from ovid_master.run import network, trials
from ovid_master.run.allowance import ANSWER_BYTES
from ovid_master.run.connection import LENGTH, NEWLINE
from ovid_master.run.runner import LAB_PACE, READY_PACE
from ovid_master.script import labs
from ovid_master.system import debug_flags
from ovid_master.system.calling import called_as
from ovid_master.system.mounts import Surroundings
from ovid_master.system.parser import Parser
from ovid_master.system.text import printable
from ovid_master.virtual_time.engine import Lent

PROGRAM = called_as("master.py")
STATUS_OK, STATUS_PROBLEM, STATUS_USAGE = 0, 1, 2
AUTO = "auto"
PROCESS = "./process"


def parse_options(words: list[str]) -> argparse.Namespace:
    """The options of a command line. A mistake in it ends the program."""
    return make_parser().parse_args(words)


def make_parser() -> argparse.ArgumentParser:
    """All options."""
    parser = Parser(
        prog=PROGRAM,
        operand="SCRIPT",
        description="Starts a lab's servers, sends them the commands of a script, and prints their answers.",
        epilog="Exit status: 0 success, 1 a problem (explained on standard error), 2 usage error, "
        "128 + n interrupted by signal n.",
    )
    servers = parser.add_argument_group("running the servers")
    disks = parser.add_argument_group("power loss")
    records = parser.add_argument_group("recording a run")
    parser.add_argument(
        "script", nargs="?", metavar="SCRIPT", help="the script file, or - for standard input (default)"
    )
    parser.add_argument(
        "--process",
        default=PROCESS,
        metavar="CMD",
        help="start each server with CMD <id> <n> <port> (default: ./process)",
    )
    servers.add_argument(
        "--stopall", default="./stopall", metavar="CMD", help="run CMD after the script (default: ./stopall)"
    )
    parser.add_argument(
        "--directory", metavar="DIR", help="the submission's folder, where --process and --stopall run"
    )
    parser.add_argument(
        "--lab",
        help=f"the lab whose commands the script uses: {', '.join(labs.names())}, or a folder with a lab.json "
        "(default: the handout's lab, otherwise chatroom)",
    )
    parser.add_argument(
        "--pace",
        default=READY_PACE,
        choices=(READY_PACE, LAB_PACE),
        help="after a start or crash, wait until the servers are ready (default) or for the lab's full deadline",
    )
    servers.add_argument(
        "--reply-framing",
        choices=(NEWLINE, LENGTH),
        help="answers end in a newline or have a length prefix (default: set by the lab)",
    )
    parser.add_argument(
        "--limit",
        type=positive,
        metavar="SECONDS",
        help="time limit for the whole run (default: 120; none when interactive)",
    )
    servers.add_argument(
        "--answer-limit",
        type=positive,
        default=ANSWER_BYTES,
        metavar="BYTES",
        help="refuse an answer that is this much longer than eight times the commands so far (default: 64 MiB)",
    )
    servers.add_argument(
        "--isolate",
        default=AUTO,
        choices=(AUTO, *network.LEVELS),
        help="network: route the servers' traffic through the relay; folders: give each a folder of its own; all: "
        "both, as the grader does. The default is all for a script with faults, network for --trace and on a terminal",
    )
    servers.add_argument(
        "--relay",
        default=AUTO,
        choices=(AUTO, trials.NAMESPACES, trials.PTRACE),
        help="the mechanism for --isolate network and all (default: namespaces where they work, otherwise ptrace)",
    )
    parser.add_argument("--surroundings", type=Surroundings.from_text, help=argparse.SUPPRESS)
    parser.add_argument("--unattended", action="store_true", help=argparse.SUPPRESS)
    # The grader converts the capture itself, since its sandbox may have no ovid.
    parser.add_argument("--keep-capture", action="store_true", help=argparse.SUPPRESS)
    # Records the lines of code that the servers run, and records them anew from each of these seconds on.
    parser.add_argument("--line-log", type=float, action="append", help=argparse.SUPPRESS)
    parser.add_argument("--engine", type=Lent.from_text, help=argparse.SUPPRESS)
    servers.add_argument(
        "--server-folders",
        metavar="DIR",
        help="keep each isolated server's files in DIR/<id>",
    )
    parser.add_argument(
        "--virtual-time",
        action="store_true",
        help="run the servers deterministically, and skip the time in which they only wait",
    )
    parser.add_argument(
        "--seed",
        type=int,
        metavar="N",
        help="with --virtual-time: decides random numbers and thread scheduling (default: 1)",
    )
    parser.add_argument(
        "--costs", action="store_true", help="with --virtual-time: at the end, show where the CPU time went"
    )
    disks.add_argument(
        "--power-loss",
        action="store_true",
        help="with --virtual-time: a server that exits or crashes may lose what it has not synced",
    )
    disks.add_argument(
        "--total-loss", action="store_true", help="with --power-loss: it loses all that it has not synced"
    )
    records.add_argument(
        "--syscall-log",
        action="store_true",
        help="with --virtual-time and --trace: write the servers' system calls to syscalls.log, up to 64 MiB",
    )
    parser.add_argument("--debug", action="store_true", help="show what servers and stopall print")
    records.add_argument(
        "--server-output",
        metavar="DIR",
        help="save the servers' output as DIR/server-<id>-<start>.out and .err",
    )
    parser.add_argument(
        "--trace",
        metavar="DIR",
        help="record a trace of the messages between servers in DIR; view it with `ovid trace html DIR`",
    )
    records.add_argument("--record", metavar="FILE", help="write the run's events to FILE as JSON Lines")
    records.add_argument(
        "--history", action="store_true", help="with --record: add times and all lines to and from servers"
    )
    parser.add_argument(
        "--dry-run", action="store_true", help="check the script for errors without starting servers"
    )
    debug_flags.add_to(parser)
    return parser


def positive(text: str) -> float:
    """A number of seconds or bytes."""
    value = float(text)
    if not 0 < value < math.inf:
        raise argparse.ArgumentTypeError("must be greater than 0")
    return value


def usage(text: str) -> NoReturn:
    """Says what is wrong with the command line, and ends."""
    print(printable(f"{PROGRAM}: {text}"), file=sys.stderr)
    sys.exit(STATUS_USAGE)
