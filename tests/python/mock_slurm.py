"""mock_slurm.py FOLDER sbatch|squeue|scancel ARGUMENT...: as much of Slurm as `ovid slurm` uses.

Each task is a process group, with its id and its state in FOLDER. A release runs the same tests on real Slurm.
"""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

folder, command, words = Path(sys.argv[1]), sys.argv[2], sys.argv[3:]
options = dict(word.partition("=")[::2] for word in words)
# The trap keeps the shell until the script has ended, and `cat` until all its processes have.
TASK = """trap 'state=CANCELLED' TERM; state=COMPLETED
sh "$1" 2>&1 | (trap '' TERM; exec cat); echo $state >>"$2" """


def sbatch():
    if options.get("--partition", "short") != "short":
        sys.exit("sbatch: error: invalid partition specified")
    job = str(len(list(folder.glob("*.name"))) + 1)
    (folder / f"{job}.name").write_text(options["--job-name"])
    ranges = [part.split("-") for part in options["--array"].split(",")]
    for index in (str(index) for ends in ranges for index in range(int(ends[0]), int(ends[-1]) + 1)):
        state = folder / f"{job}_{index}.state"
        state.write_text("RUNNING\n")
        with open(options["--output"].replace("%A_%a", state.stem).replace("%%", "%"), "w") as log:
            task = subprocess.Popen(
                ["sh", "-c", TASK, "task", words[-1], state],
                env={**os.environ, "SLURM_ARRAY_JOB_ID": job, "SLURM_ARRAY_TASK_ID": index},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        state.with_suffix(".pid").write_text(str(task.pid))
    print(job)


def tasks():
    for path in folder.glob("*.pid"):
        yield path.stem.partition("_")[0], path, path.with_suffix(".state").read_text().split()[-1]


def squeue():
    for job, path, state in tasks():
        name = (folder / f"{job}.name").read_text()
        if options.get("--name", name) == name and (state == "RUNNING" or "--states" in options):
            print(f"{path.stem}|{state}|None")


def scancel():
    for job, path, state in tasks():
        if state == "RUNNING" and {job, path.stem} & set(words):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(int(path.read_text()), signal.SIGTERM)


{"sbatch": sbatch, "squeue": squeue, "scancel": scancel}[command]()
