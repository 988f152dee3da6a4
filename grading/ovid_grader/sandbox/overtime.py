"""Lets a sandbox outlast its time limit while it only lacks CPU time, so that the machine's load decides no verdict.

A run ends when the limit has passed in real time, and the run has either used as much CPU time or stopped asking for
any. Nothing is measured before the limit has passed.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections import deque
from collections.abc import Callable

from ovid_grader.sandbox.order import Limits

SAMPLE_SECONDS = 0.1
# A run is idle if a thread wanted a CPU in fewer than BUSY_MIN of the latest SAMPLES. A tracer and its program can both
# seem asleep, since they are not sampled at once.
SAMPLES, BUSY_MIN = 10, 3
# Running or ready to, and waiting for a disk.
BUSY_STATES = ("R", "D")


class Overtime:
    """The time limit of one sandbox, from now on."""

    def __init__(self, limits: Limits) -> None:
        assert limits.seconds is not None
        self._limits, self._seconds, self._began = limits, limits.seconds, time.monotonic()
        self._next_sample = 0.0
        self._were_busy = deque([True] * SAMPLES, SAMPLES)

    def is_over(self, folders: Callable[[], list[str]], buried_seconds: float = 0.0) -> bool:
        """`folders` gives those of the processes in /proc. `buried_seconds` is the CPU time of any others."""
        elapsed = time.monotonic() - self._began
        if elapsed > self._limits.real_seconds_max:
            return True
        if elapsed <= self._seconds or elapsed < self._next_sample:
            return False
        self._next_sample, found = elapsed + SAMPLE_SECONDS, folders()
        self._were_busy.append(any(map(_is_busy, found)))
        is_idle = sum(self._were_busy) < BUSY_MIN and elapsed > self._seconds + self._limits.waiting_seconds
        return is_idle or buried_seconds + sum(map(_cpu_seconds, found)) >= self._seconds


def _fields(folder: str) -> list[str]:
    """Those of `stat` from the state on, or none if the thread is gone or the system has no /proc."""
    with contextlib.suppress(OSError), open(f"{folder}/stat", encoding="utf-8", errors="replace") as file:
        return file.read().rpartition(")")[2].split()
    return []


def _cpu_seconds(process: str) -> float:
    """With that of the children that it has waited for."""
    return sum(map(int, _fields(process)[11:15])) / os.sysconf("SC_CLK_TCK")


def _is_busy(process: str) -> bool:
    with contextlib.suppress(OSError):
        threads = (_fields(f"{process}/task/{name}") for name in os.listdir(f"{process}/task"))
        return any(fields and fields[0] in BUSY_STATES for fields in threads)
    return False
