#!/usr/bin/env python3
"""Grades a submission of a lab: builds it, runs every test in a sandbox, compares, explains, reports.

docs/internals/grader.md describes the packages in ovid_grader.
"""

import gc
import os
import sys

# With -I or -P, Python does not put this folder on the path.
sys.path.insert(0, os.path.dirname(os.path.realpath(__file__)))


def run() -> int:
    """The imports take most of the time of a start, so Ctrl-C may come during them."""
    try:
        gc.disable()  # The imports leave no garbage.
        from ovid_grader.commands.main import main
        from ovid_master.system.calling import quiet_on_closed_pipe

        gc.freeze()  # No collection, not even the one at the exit, need visit the modules' objects.
        gc.enable()
        return quiet_on_closed_pipe(main)
    except KeyboardInterrupt:
        print("grading was interrupted by SIGINT", file=sys.stderr)
        return 130


if __name__ == "__main__":
    sys.exit(run())
