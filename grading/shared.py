"""What the grader takes from the master, whose folder lies beside this one.

That is how text of others is read and shown, how users call this program, and what labs there are.
"""

from __future__ import annotations

import os
import sys

_MASTER = os.path.join(os.path.dirname(os.path.dirname(os.path.realpath(__file__))), "master")
# First, and only for this import: other packages may have a module of this name too.
sys.path.insert(0, _MASTER)
import faults
import handout_file
import lab_file
import lab_lines
import linux
import network
import own_program
import report
import script
import survey
import trace_files
from calling import called_as, quiet_on_closed_pipe
from text import decode, described, look_alike, plain, printable

import labs

sys.path.remove(_MASTER)

__all__ = [
    "called_as",
    "decode",
    "described",
    "faults",
    "handout_file",
    "lab_file",
    "lab_lines",
    "labs",
    "linux",
    "look_alike",
    "network",
    "own_program",
    "plain",
    "printable",
    "quiet_on_closed_pipe",
    "report",
    "script",
    "survey",
    "trace_files",
]
