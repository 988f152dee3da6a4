"""The grader's code. docs/internals/grader.md describes its packages and their order."""

import os
import sys

GRADING = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
GRADER = os.path.join(GRADING, "grading.py")
# The master has its own folder, because a sandbox must see it but not the grader.
MASTER = os.path.join(os.path.dirname(GRADING), "master")
sys.path.insert(0, MASTER)


def sources() -> dict[str, str]:
    """The Python files of the grader and the master, by their paths within a checkout."""
    found = [
        os.path.join(parent, name)
        for folder in (GRADING, MASTER)
        for parent, _, names in os.walk(folder)
        for name in names
        if name.endswith(".py")
    ]
    return {os.path.relpath(path, os.path.dirname(GRADING)): path for path in sorted(found)}
