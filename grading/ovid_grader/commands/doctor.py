"""`ovid lab doctor`: what this machine supports for grading, and how to enable what is missing."""

from __future__ import annotations

import ctypes
import os
import platform
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from ovid_grader.sandbox import detection
from ovid_grader.sandbox.isolation import Isolation
from ovid_grader.sandbox.sandbox import Sandboxes
from ovid_master.run.trials import NAMESPACES, PTRACE, VIRTUAL_TIME
from ovid_master.system import landlock, own_program
from ovid_master.system.text import printable

LINUX = "Grade in a Linux container or virtual machine."
# A setting in /proc/sys, the values that forbid user namespaces, and one that allows them.
NAMESPACE_SETTINGS = [
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0"),
    ("kernel.unprivileged_userns_clone", "0", "1"),
    ("user.max_user_namespaces", "0", "15000"),
]


class Feature(NamedTuple):
    """One line of the report."""

    name: str
    purpose: str
    cause: str  # empty if the machine has it
    remedy: str


def report(say: Callable[[str], None]) -> bool:
    """Prints the report. Returns whether every test can run."""
    sandboxes = Sandboxes()
    found = detection.sandbox(None, sandboxes)
    try:
        no_namespaces = found.why_no_namespaces or detection.trial(NAMESPACES, found, sandboxes)
        no_ptrace = detection.trial(PTRACE, found, sandboxes)
        no_virtual_time = no_ptrace or detection.trial(VIRTUAL_TIME, found, sandboxes)
    finally:
        found.release()
    is_other_cpu = platform.machine() not in ("x86_64", "aarch64")
    features = [
        Feature(
            "namespaces", "the strongest sandbox; not needed for grades", no_namespaces, _for_namespaces()
        ),
        Feature("ptrace", "the relay where there are no namespaces", no_ptrace, for_ptrace(no_ptrace)),
        Feature(
            "virtual time",
            "--virtual-time",
            no_virtual_time,
            "Use an x86-64 or aarch64 machine." if is_other_cpu else for_ptrace(no_virtual_time),
        ),
        *([_counter()] if platform.machine() == "aarch64" else []),
        *(_weaker_sandbox(found) if found.mode != "namespaces" else []),
    ]
    for name, purpose, cause, remedy in features:
        say(f"{name:<14}{'no ' if cause else 'yes'}  {purpose}")
        for label, text in (("cause", cause), ("remedy", remedy)) if cause else ():
            say(
                textwrap.fill(
                    printable(f"{label}: {text}"), 110, initial_indent=" " * 4, subsequent_indent=" " * 6
                )
            )
    can_grade = not (no_namespaces and no_ptrace)
    say("All tests can run here." if can_grade else "Tests that inject faults cannot run here.")
    return can_grade


def for_ptrace(cause: str) -> str:
    """What lets ovid trace servers on this machine."""
    if sys.platform != "linux":
        return LINUX
    if cause.startswith((own_program.NOT_FOUND, own_program.TOO_OLD, own_program.OTHER_VERSION)):
        return "In a checkout, master/build makes it."
    if _setting("kernel.yama.ptrace_scope") in ("2", "3"):
        return "Set the sysctl kernel.yama.ptrace_scope to 1; a value of 3 needs a reboot."
    if "Function not implemented" in cause:
        return (
            "Use an image for the machine's own CPU (Docker's --platform), because emulators have no ptrace."
        )
    if "use ptrace" in cause or "use seccomp" in cause:
        return "Allow ptrace and seccomp filters, in Docker with --cap-add SYS_PTRACE, and do not run in a debugger."
    return f"Check that {own_program.VARIABLE} names a current ovid for this machine."


def _counter() -> Feature:
    get_tsc = 25
    can_trap = ctypes.CDLL(None).prctl(get_tsc, ctypes.byref(ctypes.c_int()), 0, 0, 0) == 0
    return Feature(
        "CPU counter",
        "lets a seed repeat for programs that read cntvct_el0",
        "" if can_trap else f"Linux {platform.release()} cannot trap it (PR_SET_TSC)",
        "Use Linux 6.12 or later.",
    )


def _for_namespaces() -> str:
    if sys.platform != "linux":
        return LINUX
    for name, forbidding, allowing in NAMESPACE_SETTINGS:
        if _setting(name) == forbidding:
            return f"As root, run: sysctl {name}={allowing}"
    return (
        "In Docker, pass --security-opt seccomp=unconfined --security-opt apparmor=unconfined --security-opt "
        "systempaths=unconfined. On Ubuntu, set the sysctl kernel.apparmor_restrict_unprivileged_userns to 0."
    )


def _weaker_sandbox(found: Isolation) -> list[Feature]:
    no_user = found.why_not or ("" if found.uid is not None else f"the grader runs as user {os.geteuid()}")
    return [
        Feature(
            "Landlock",
            "keeps a malicious submission from hidden files",
            "" if landlock.version() else "the kernel lacks version 2 of it, or a seccomp profile forbids it",
            "Use Linux 5.19 or later with landlock in the boot option lsm=, and Docker 23 or later.",
        ),
        Feature(
            "own user id",
            "keeps a malicious submission from the grader's files and processes",
            no_user,
            "Run the grader as root, with a Python that all users may run.",
        ),
    ]


def _setting(name: str) -> str:
    try:
        return Path("/proc/sys", *name.split(".")).read_text("ascii").strip()
    except OSError:
        return ""
