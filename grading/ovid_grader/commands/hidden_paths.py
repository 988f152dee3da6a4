"""Decides which of the machine's files a submission must not see."""

from __future__ import annotations

import os
import sys

from ovid_grader import GRADING
from ovid_grader.commands import lab_choice
from ovid_grader.commands.call import Call
from ovid_grader.judge import run_folder
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.report import report_files
from ovid_grader.sandbox import concealment, isolation
from ovid_master import CHECKOUT


def find(call: Call, choice: lab_choice.Choice, tests: str, folder: str) -> list[str]:
    """The paths to hide from the submission in `folder`."""
    paths = of_lab(choice.lab, tests)
    paths += [call.runs.parent if call.runs else run_folder.DEFAULT, *map(os.path.abspath, call.options.hide)]
    used = [folder, os.path.join(CHECKOUT, "master"), sys.prefix, os.path.expanduser("~"), "/tmp"]
    for _, path in call.files.wanted:
        if path != report_files.STANDARD_OUTPUT:
            parent = os.path.dirname(path)
            in_use = any(os.path.realpath(place).startswith(os.path.realpath(parent)) for place in used)
            paths.append(path if in_use else parent)
    own = [os.path.realpath(folder), os.path.join(os.path.realpath(folder), ".git")]
    own += [os.path.realpath(tests)] if choice.has_public_tests else []
    found = {os.path.realpath(path): None for path in paths if os.path.exists(path)}
    return [path for path in found if path not in own]


def of_lab(lab: GradedLab, tests: str) -> list[str]:
    """The paths with the lab's secrets and with ovid's, beginning with `tests`. Some may not exist."""
    paths = [tests, os.path.join(CHECKOUT, "tests"), os.path.join(CHECKOUT, "labs"), GRADING, *lab.hidden()]
    paths += map(concealment.course_folder, (tests, *lab.hidden()))
    for start in (tests, CHECKOUT):
        # A repository's history holds the expected outputs too.
        parent = start
        while parent != os.path.dirname(parent):
            paths.append(os.path.join(parent, ".git"))
            parent = os.path.dirname(parent)
    return paths


def can_hide_reports(
    files: report_files.ReportFiles, separation: isolation.Isolation, hidden: list[str]
) -> bool:
    """Whether a submission cannot read in a report what is expected, or could read the expected outputs anyway."""
    if separation.mode != "namespaces" or separation.uid is not None:
        return True
    # It has the caller's identity, and only what is hidden is out of its reach.
    return all(os.path.realpath(folder) in hidden for folder in files.folders())
