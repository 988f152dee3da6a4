#!/usr/bin/env python3
"""The master: drives a grid of servers with a script, or by hand, and prints what they answer.

docs/internals/grader.md describes the packages in ovid_master.
"""

import sys

# The grader calls `program` in its sandbox.
from ovid_master.commands.main import program

if __name__ == "__main__":
    sys.exit(program())
