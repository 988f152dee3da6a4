"""Calls sbatch, squeue and scancel. It avoids sacct, because not every cluster has accounting."""

from __future__ import annotations

import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

PENDING, COMPLETED = "PENDING", "COMPLETED"
# A task in any other state may still run.
ENDED = {
    *(COMPLETED, "FAILED", "CANCELLED", "TIMEOUT", "DEADLINE"),
    *("NODE_FAIL", "BOOT_FAIL", "PREEMPTED", "OUT_OF_MEMORY"),
}
# The options of sbatch that `submit` sets, and those with which it could not follow the job.
RESERVED = {
    *("--array", "-a", "--job-name", "-J", "--output", "-o", "--error", "-e", "--chdir", "-D", "--requeue"),
    *("--wrap", "--wait", "-W", "--test-only", "--clusters", "-M", "--quiet", "-Q"),
}
# These defaults of the user would hide tasks or their errors, or make a command block.
IGNORED_VARIABLES = re.compile(r"SQUEUE_.*|SCANCEL_.*|SBATCH_(WAIT|ERROR|CLUSTERS)")


class SlurmError(Exception):
    """A command of Slurm has failed."""


@dataclass(frozen=True)
class State:
    """What squeue says about a task."""

    name: str
    reason: str  # why it is pending


@dataclass(frozen=True)
class Slurm:
    """This user's jobs of one name."""

    job_name: str
    options: list[str]  # the user's, for sbatch

    def submit(self, script: Path, indexes: list[int]) -> str:
        """Returns the id of the new array. Each task writes to JOB_INDEX.log beside the script."""
        is_range = indexes == list(range(indexes[0], indexes[-1] + 1))
        array = f"{indexes[0]}-{indexes[-1]}" if is_range else ",".join(map(str, indexes))
        log = os.path.join(str(script.parent).replace("%", "%%"), "%A_%a.log")
        own = ["--no-requeue", f"--job-name={self.job_name}", f"--array={array}", f"--output={log}"]
        said = _call("sbatch", "--export=ALL", *self.options, "--parsable", *own, str(script))
        found = re.search(r"^(\d+)(;\S+)?$", said, re.MULTILINE)
        if found is None:
            raise SlurmError(f"sbatch printed no job id: {said.strip()}")
        return found[1]

    def states(self) -> dict[str, State]:
        """The tasks by JOB_INDEX. Slurm forgets a task some minutes after its end."""
        # With --jobs, squeue would fail for a forgotten job just as it does when the controller is down.
        chosen = ["--all", "--states=all", f"--user={os.getuid()}", f"--name={self.job_name}"]
        said = _call("squeue", *chosen, "--noheader", "--array", "--format=%F_%K|%T|%r")
        rows = (line.strip().split("|", 2) for line in said.splitlines())
        return {row[0]: State(row[1], row[2]) for row in rows if len(row) == 3}

    def cancel(self, jobs: list[str]) -> None:
        """Cancels all tasks of these arrays."""
        _call("scancel", *jobs)


def _call(*command: str) -> str:
    variables = {name: value for name, value in os.environ.items() if not IGNORED_VARIABLES.fullmatch(name)}
    try:
        # In its own session, so that Ctrl-C cannot end sbatch before it has printed the id to cancel.
        done = subprocess.run(
            command,
            env=variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            start_new_session=True,
            check=False,
        )
    except OSError as error:
        raise SlurmError(
            f"cannot run {command[0]}: {error.strerror}; use a login node of a Slurm cluster"
        ) from error
    if done.returncode != 0:
        raise SlurmError(f"{command[0]} ended with status {done.returncode}: {done.stderr.strip()}")
    return done.stdout
