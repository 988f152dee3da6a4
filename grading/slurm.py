#!/usr/bin/env python3
"""`ovid slurm`: runs a class, or the seeds of `ovid test`, as a Slurm job array, and merges the results."""

import os
import sys

# With -I or -P, Python does not put this folder on the path.
sys.path.insert(0, os.path.dirname(os.path.realpath(__file__)))

from ovid_grader.commands import slurm_run
from ovid_master.system.calling import quiet_on_closed_pipe

if __name__ == "__main__":
    sys.exit(quiet_on_closed_pipe(slurm_run.main))
