"""Runs the shards of a command as a Slurm job array, and submits lost ones again.

A task writes its command's exit status to a file. A shard is finished only if that file exists, the command accepts
the status, and Slurm did not end the task. A shard is submitted again only once Slurm no longer runs it.
"""

from __future__ import annotations

import os
import re
import shlex
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from ovid_grader.course.slurm_client import COMPLETED, ENDED, PENDING, Slurm, SlurmError, State
from ovid_grader.report.progress import Progress

# The number of the shard, from 1, in a task's command line.
INDEX = "${SLURM_ARRAY_TASK_ID}"
# NFS can hide a new file from other machines for a minute.
FILE_DELAY_SECONDS = 65.0
LOG_LINES_SHOWN = 3


@dataclass(frozen=True)
class Work:
    """A command that has --shard and --merge."""

    results: Path  # where only one run at a time may write
    folder: Path  # a new one, for the script and the logs
    shards: int
    shell_line: str  # runs the shard INDEX
    is_finished: Callable[[int, int], bool]  # by a shard's number and exit status
    merge: list[str]
    # For the progress line only: a pattern that captures each finished item in a log, and what to call those.
    item: str
    items_name: str


@dataclass
class Shard:
    """One part of the work."""

    index: int
    attempts: int = 0
    job: str | None = None  # of the current attempt
    ended_at: float | None = None  # when that attempt was first seen to have ended
    is_finished: bool = False
    items: set[str] = field(default_factory=set)

    @property
    def task(self) -> str:
        """Slurm's name of the current attempt."""
        assert self.job is not None
        return f"{self.job}_{self.index}"


class JobArray:
    """All attempts at the shards of one command."""

    def __init__(self, work: Work, slurm: Slurm, attempts_max: int, progress: Progress) -> None:
        self.work, self.slurm, self.attempts_max, self.progress = work, slurm, attempts_max, progress
        self.shards = [Shard(index) for index in range(1, work.shards + 1)]
        self._script = work.folder / "task.sh"

    @property
    def is_over(self) -> bool:
        """Whether each shard is finished or has used all its attempts."""
        return not self._submitted() and not self._due()

    def start(self) -> None:
        """Submits all shards."""
        status = f"{shlex.quote(str(self.work.folder))}/${{SLURM_ARRAY_JOB_ID}}_{INDEX}.status"
        lines = ["#!/bin/sh", f"cd {shlex.quote(os.getcwd())} || exit", 'echo "node: $SLURMD_NODENAME"']
        self._script.write_bytes(
            os.fsencode("\n".join([*lines, self.work.shell_line, f"echo $? >{status}\n"]))
        )
        job = self._submit(self.shards)
        count = f"{len(self.shards)} shard{'s' * (len(self.shards) > 1)}"
        self.progress.note(f"job {job} runs {count}; the logs are in {self.work.folder}")

    def poll(self) -> None:
        """Collects the tasks that have ended, and replaces the lost ones."""
        try:
            states = self.slurm.states()
            for shard in self._submitted():
                self._update(shard, states.get(shard.task))
            self._show(states)
            if due := self._due():
                job = self._submit(due)
                self.progress.note(f"job {job} runs again: {listed(due)}")
        except SlurmError as error:
            # Tasks keep running while the controller is down.
            self.progress.note(f"warning: {error}")

    def cancel(self) -> None:
        """Cancels the tasks that are left."""
        jobs = sorted({shard.job for shard in self.shards if shard.job})
        if not jobs:
            return
        try:
            self.slurm.cancel(jobs)
            self.progress.note(f"cancelled job {', '.join(jobs)}")
        except SlurmError as error:
            self.progress.note(f"{error}\ntasks may still be running; to end them: scancel {' '.join(jobs)}")

    def _submitted(self) -> list[Shard]:
        return [shard for shard in self.shards if shard.job]

    def _due(self) -> list[Shard]:
        idle = [shard for shard in self.shards if not shard.job and not shard.is_finished]
        return [shard for shard in idle if shard.attempts < self.attempts_max]

    def _submit(self, shards: list[Shard]) -> str:
        # A refusal counts as an attempt, or a closed partition would be tried forever.
        for shard in shards:
            assert shard.job is None
            shard.attempts += 1
        job = self.slurm.submit(self._script, [shard.index for shard in shards])
        for shard in shards:
            shard.job, shard.ended_at = job, None
        return job

    def _update(self, shard: Shard, state: State | None) -> None:
        if state and state.name == PENDING:
            return
        log = self._read(shard, "log")
        shard.items.update(re.findall(self.work.item, log, re.MULTILINE))
        if state and state.name not in ENDED:
            return
        shard.ended_at = shard.ended_at or time.monotonic()
        status = self._read(shard, "status").strip()
        if state and state.name != COMPLETED:
            self._lose(shard, state.name, log)
        elif not status.isdecimal():
            if time.monotonic() - shard.ended_at >= FILE_DELAY_SECONDS:
                self._lose(shard, "no exit status", log)
        elif self.work.is_finished(shard.index, int(status)):
            shard.job, shard.is_finished = None, True
            self.progress.note(f"shard {shard.index} finished ({self._totals()})")
        else:
            self._lose(shard, f"exit status {status}", log)

    def _lose(self, shard: Shard, cause: str, log: str) -> None:
        lines = log.strip().splitlines()[-LOG_LINES_SHOWN:] or [
            f"it has no log: it never started, or its node cannot write to {self.work.folder}"
        ]
        attempt = f"task {shard.task}, attempt {shard.attempts} of {self.attempts_max}"
        shard.job = None
        self.progress.note("\n    ".join([f"shard {shard.index} was lost: {cause} ({attempt})", *lines]))

    def _read(self, shard: Shard, ending: str) -> str:
        try:
            return (self.work.folder / f"{shard.task}.{ending}").read_text("utf-8", "replace")
        except FileNotFoundError:
            return ""

    def _totals(self) -> str:
        finished = sum(shard.is_finished for shard in self.shards)
        items = sum(len(shard.items) for shard in self.shards)
        return f"{self.work.items_name}: {items}; shards: {finished} of {len(self.shards)} done"

    def _show(self, states: dict[str, State]) -> None:
        own = filter(None, (states.get(shard.task) for shard in self._submitted()))
        counts = Counter(
            each.name.lower() + f" ({each.reason})" * (each.name == PENDING and each.reason != "None")
            for each in own
        )
        self.progress.show(self._totals() + "".join(f", {count} {text}" for text, count in counts.items()))


def listed(shards: list[Shard]) -> str:
    """The shards' numbers, for people."""
    return f"shard{'s' * (len(shards) > 1)} {', '.join(str(shard.index) for shard in shards)}"
