"""Where reports go, and when: whole each time, and while tests still run, for the case that the run is cut off."""

from __future__ import annotations

import contextlib
import os
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ovid_grader.lab.cases import UsageError
from ovid_grader.report.reports import FOR_TEACHERS, KINDS, Summary
from ovid_master.system.text import printable

STANDARD_OUTPUT = "-"
# While tests run, a report is written at most once a second, and takes at most a twentieth of the time.
KEEP_SECONDS = 1.0
KEEP_SHARE = 0.05


@dataclass
class ReportFiles:
    """The reports of one call, each as kind and path."""

    wanted: list[tuple[str, str]]
    _kept: object = None
    _next_at: float = 0.0

    def folders(self) -> list[str]:
        """Where there will be files."""
        return [os.path.dirname(path) for _, path in self.wanted if path != STANDARD_OUTPUT]

    def are_for_students(self) -> bool:
        """Whether students may see this run's output, as they do in Autolab and in the log of a CI job."""
        return any(kind not in FOR_TEACHERS for kind, _ in self.wanted)

    def shows_output(self) -> bool:
        """Whether students may read what this run prints. Gradescope keeps that from them."""
        return any(kind not in {*FOR_TEACHERS, "gradescope"} for kind, _ in self.wanted)

    def check_output_is_redacted(self) -> None:
        """A UsageError if a complete report would go to a standard output that students may see."""
        for kind, path in self.wanted:
            if path == STANDARD_OUTPUT and kind in FOR_TEACHERS and self.are_for_students():
                raise UsageError(
                    f"--report {kind}=-: this report names the hidden tests, and students may see the standard "
                    "output of this run; write the report to a file"
                )

    def keep(self, state: object, summarize: Callable[[], Summary]) -> None:
        """Write what is known so far, if `state` differs from the last time and it is not too early.

        Nobody but the caller can read these files. What goes wrong with them shows at the end, if it is still so.
        """
        files = [(kind, path) for kind, path in self.wanted if path != STANDARD_OUTPUT]
        started_at = time.monotonic()
        if not files or state == self._kept or started_at < self._next_at:
            return
        summary = summarize()
        for kind, path in files:
            with contextlib.suppress(OSError):
                write_whole(path, KINDS[kind](summary).encode(), is_last=False)
        ended_at = time.monotonic()
        self._kept = state
        self._next_at = ended_at + max(KEEP_SECONDS, (ended_at - started_at) / KEEP_SHARE)

    def finish(self, summary: Summary) -> tuple[str, OSError | None]:
        """Write all reports; what belongs at the end of standard output, and the first thing that went wrong."""
        printed, last = "", ""
        failed: OSError | None = None
        for kind, path in self.wanted:
            text = KINDS[kind](summary)
            if kind == "gradescope" and summary.is_machine_fault:
                # Gradescope reports an error, and records no score, only if there are no results.
                if path != STANDARD_OUTPUT:
                    Path(path).unlink(missing_ok=True)
                continue
            if kind == "autolab":
                last = text
            elif path == STANDARD_OUTPUT:
                printed += text
            if path != STANDARD_OUTPUT:
                try:
                    write_whole(path, text.encode())
                except OSError as error:  # the others are written all the same
                    failed = failed or error
        return printed + last, failed


def parse(texts: list[str]) -> ReportFiles:
    """`KIND=PATH` each, checked as far as it can be before anything runs."""
    wanted = []
    for text in texts:
        kind, equals, path = text.partition("=")
        if kind not in KINDS or not equals or not path:
            raise UsageError(
                f"--report {printable(text)}: expected KIND=PATH, where KIND is one of {', '.join(KINDS)}"
            )
        if path != STANDARD_OUTPUT:
            path = os.path.abspath(path)
            _check_writable(text, path)
        wanted.append((kind, path))
    return ReportFiles(wanted)


def _check_writable(text: str, path: str) -> None:
    folder = os.path.dirname(path)
    try:
        if os.path.isdir(path):
            raise OSError(0, "it is a folder")
        os.makedirs(folder, exist_ok=True)
        descriptor, trial = tempfile.mkstemp(dir=folder, prefix=".ovid-")
        os.close(descriptor)
        os.unlink(trial)
    except OSError as error:
        raise UsageError(f"--report {printable(text)}: cannot write the report: {error.strerror}") from error


def write_whole(path: str, data: bytes, is_last: bool = True) -> None:
    """A file that is there whole, or as it was before; for others to read, and safe from a power cut, only at last."""
    descriptor, trial = new_file(os.path.dirname(path), 0o644 if is_last else 0o600)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
            if is_last:
                file.flush()
                os.fsync(file.fileno())
        os.replace(trial, path)
    except BaseException:
        os.unlink(trial)
        raise


def new_file(folder: str, mode: int) -> tuple[int, str]:
    """The descriptor and the path of a temporary file. Unlike `mkstemp`, it lets the umask reduce `mode`."""
    path = os.path.join(folder, f".ovid-{os.urandom(8).hex()}")
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), path
