"""Limits the time and the space for building, saving and unpacking all images of one upload."""

from __future__ import annotations

import sys
import time
from pathlib import Path

from ovid_grader.judge import outside
from ovid_grader.judge.findings import Blame
from ovid_grader.judge.submission import BUILD_SECONDS, BuildFailed, Submission
from ovid_grader.sandbox.census import size_of
from ovid_grader.sandbox.order import MIB

DISK_LIMITS = 16
MEASURE_SECONDS = 1.0


class Budget:
    """Counts the time from now on, and what is added to a folder."""

    def __init__(self, submission: Submission, folder: Path) -> None:
        self._submission, self._folder = submission, str(folder)
        self._bytes_max = DISK_LIMITS * submission.limits.disk_bytes
        self._bytes_before = size_of(self._folder, sys.maxsize)
        self._seconds = submission.build_settings[0].seconds or BUILD_SECONDS
        self._measured_at = time.monotonic()
        self._ends_at = self._measured_at + self._seconds

    def run(self, command: list[str], environment: dict[str, str] | None = None) -> tuple[int, str]:
        """Like `outside.run`, but reaching a limit is a BuildFailed."""
        try:
            result = outside.run(command, self._ends_at - time.monotonic(), environment, watch=self._watch)
        except TimeoutError:
            raise self._submission.build_timeout(self._seconds) from None
        self._measure()
        return result

    def _watch(self) -> None:
        if self._submission.sandboxes.stopping.is_set():
            raise BuildFailed("build: interrupted", Blame.ENVIRONMENT)
        if time.monotonic() > self._measured_at + MEASURE_SECONDS:
            self._measure()

    def _measure(self) -> None:
        if size_of(self._folder, sys.maxsize) - self._bytes_before > self._bytes_max:
            raise BuildFailed(
                f"the images need more than {self._bytes_max // MIB} MiB ({DISK_LIMITS} times --disk-limit-mib)"
            )
        self._measured_at = time.monotonic()
