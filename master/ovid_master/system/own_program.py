"""Finds the program ovid, which has the engine, the trace converter and this project's own servers."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys

from ovid_master import CHECKOUT, VERSION
from ovid_master.system.debug_flags import DebugFlags

VARIABLE = "OVID_BIN"
# The grader passes the program to the master as a descriptor, because its sandbox hides the file.
DESCRIPTOR_VARIABLE = "OVID_BIN_DESCRIPTOR"
PROGRAM = "ovid"
# Where builds leave it in a checkout.
BUILT = [os.path.join("target", profile, PROGRAM) for profile in ("lab", "release")]
NOT_FOUND = f"the program ovid was not found. Install it, or set its path in {VARIABLE}"
TOO_OLD = "the program ovid is too old, or is another program"
OTHER_VERSION = f"the program ovid is not the version that belongs to this master ({VERSION})"
# For `run_tool`. An honest run needs a small part of each.
TOOL_SECONDS, TOOL_KIB = 120.0, 2 << 20


def find(checkout: str | None = None, builds: list[str] = BUILT) -> str | None:
    """OVID_BIN's, or the last one that was built in `checkout`, or an installed one: as master/process looks for it."""
    program = os.environ.get(VARIABLE)
    if not program and checkout is not None:
        built = filter(_can_run, (os.path.join(checkout, path) for path in builds))
        program = max(built, key=lambda path: os.stat(path).st_mtime_ns, default=None)
    program = program or shutil.which(PROGRAM)
    return os.path.abspath(program) if program and _can_run(program) else None


def find_any() -> str | None:
    """A program that can trace servers, which the profile `lab` can too."""
    return find(CHECKOUT)


def find_full() -> str | None:
    """The program with all its commands. The profile `lab` has only the chat room."""
    return find(CHECKOUT, BUILT[1:])


def offer() -> None:
    """Have the submissions of labs, which know no checkout, find a program that has their servers."""
    program = find_full()
    if program is not None:
        os.environ[VARIABLE] = program


def add_gdb(flags: DebugFlags) -> None:
    """Extends a checkout's reduced build when a run first needs the support for GDB."""
    program = os.path.join(CHECKOUT, BUILT[0])
    if flags.attach is None or flags.debugger not in (None, "gdb") or DESCRIPTOR_VARIABLE in os.environ:
        return
    if find_any() == program and not os.path.exists(
        os.path.join(os.path.dirname(program), "features", "gdb")
    ):
        print("building ovid's support for GDB, which takes a minute or two", file=sys.stderr)
        variables = {name: value for name, value in os.environ.items() if name != VARIABLE}
        build = [os.path.join(CHECKOUT, "master", "build"), "gdb"]
        subprocess.run(build, stdin=subprocess.DEVNULL, stdout=sys.stderr, env=variables, check=False)


def run_tool(arguments: list[str]) -> str | None:
    """Runs ovid on files that servers may have written, so within limits. Returns what went wrong, if anything did."""
    program = find_any()
    if program is None:
        return NOT_FOUND
    # The grader has threads, so no Python code may run between fork and exec.
    limited = ["/bin/sh", "-c", f'ulimit -d {TOOL_KIB} 2>/dev/null; exec "$0" "$@"', program, *arguments]
    try:
        done = subprocess.run(
            limited, stdin=subprocess.DEVNULL, capture_output=True, timeout=TOOL_SECONDS, check=False
        )
    except subprocess.TimeoutExpired:
        return f"ovid took more than {TOOL_SECONDS:.0f} s"
    except OSError as error:
        return f"ovid does not start: {error}"
    if done.returncode == 0:
        return None
    said = done.stderr.decode("utf-8", "backslashreplace").strip().splitlines()
    # Clap's status for an unknown command.
    if done.returncode == 2 and said and "unrecognized subcommand" in said[0]:
        return TOO_OLD
    return said[-1] if said else f"ovid ended with status {done.returncode}"


def _can_run(path: str) -> bool:
    return os.path.isfile(path) and os.access(path, os.X_OK)
