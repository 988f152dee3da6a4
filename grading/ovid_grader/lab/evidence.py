"""Warns of the tests of a lab that an upload can pass by exiting with 0 before they have checked anything."""

from __future__ import annotations

import posixpath
import re

from ovid_grader.lab.lab_files import Files
from ovid_grader.lab.system_outline import Outline
from ovid_master.system.text import printable

NAMES_MAX = 5
# `ovid test` recognises these runners by the contents of the file that a command starts.
GO_BINARY, PYTHON_RUNNER = re.compile(r"\S\.test(\s|$)"), re.compile(r"(unittest|pytest)\.main\(")


def warnings(is_shared: bool, files: Files, tests: list[tuple[str, str | None, Outline]]) -> list[str]:
    """`tests` has the name of each, its name in its system file, and that file.

    On hosts of their own, servers cannot end the suite's process.
    """
    if not is_shared:
        return []
    cases = [
        name
        for name, test, system in tests
        if test and test in system.cases and _has_only_status(test, system, files)
    ]
    whole = [name for name, test, system in tests if test is None and not system.cases]
    found = []
    if cases:
        found.append(
            f"warning: only an exit status decides {_listed(cases)}, so an upload that exits with 0 too early gets "
            "the points. Let each command print a line after its checks, and require it with `pass` in the system file"
        )
    if whole:
        found.append(
            f"warning: the whole suite is the one test {_listed(whole)}, and an upload that exits with 0 too early may "
            "get its points. Name the command in `suite`, and add solution/, so that a run can list its tests; "
            "`verdicts` in the system file describes the lines of a script"
        )
    return found


def _has_only_status(case: str, system: Outline, files: Files) -> bool:
    command = system.cases[case]
    named = (files.get(posixpath.normpath(word)) for word in command.split())
    has_runner = case in system.cases_with_runners or GO_BINARY.search(command) is not None
    has_runner |= any(file and PYTHON_RUNNER.search(file.text) for file in named)
    return "pass" not in system.test and not has_runner


def _listed(names: list[str]) -> str:
    more = f" and {len(names) - NAMES_MAX} more" * (len(names) > NAMES_MAX)
    return printable(", ".join(names[:NAMES_MAX]) + more)
