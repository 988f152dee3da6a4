"""Pages of wrong tests: their traces, drawn by `ovid trace html`.

The master's capture becomes the trace outside the sandbox. marks.py adds where the test failed, and the page opens
there.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import threading
from dataclasses import dataclass, field

from ovid_grader.judge.findings import TRACE, Finding, for_operator
from ovid_grader.sandbox import redaction
from ovid_master.system import own_program, trace_files
from ovid_master.trace import capture

MASTER_TRACE = "run.jsonl"


@dataclass
class Traces:
    """The pages of one call of the grader."""

    folder: str  # where the pages go
    drawn: set[str] = field(default_factory=set)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def forget(self, test: str) -> None:
        """A page of an earlier call must not be taken for one of this call."""
        with self.lock:
            if test not in self.drawn:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(self.page(test))

    def page(self, test: str) -> str:
        """Where the page of a test is."""
        return os.path.join(self.folder, *test.split("/")) + ".html"

    def show(self, test: str, traces: str, command: str = "") -> Finding:
        """Draws the traces of a wrong test, and says where the page is."""
        return for_operator(TRACE, self._draw_page(test, traces, command))

    def _draw_page(self, test: str, traces: str, command: str) -> str:
        with self.lock:
            if test in self.drawn:
                return f"trace of another run: {self.page(test)}"
            if not has_trace(traces):
                return "trace: none, because the run ended before its trace was written"
            self.drawn.add(test)
        page = self.page(test)
        os.makedirs(os.path.dirname(page), exist_ok=True)
        problem = draw(traces, page, test, command)
        if problem is None:
            return f"trace: {page}"
        kept = page.removesuffix(".html")
        shutil.rmtree(kept, ignore_errors=True)
        shutil.copytree(traces, kept)
        redaction.mask_files(kept)
        first = f"ovid trace convert {kept} && " if _has_capture(kept) else ""
        return f"trace: {problem}; to render it: {first}ovid trace html {kept} -o {page}"


def has_trace(traces: str) -> bool:
    """Whether the folder of an attempt has anything to draw."""
    return _has_capture(traces) or any(name.endswith(".jsonl") for name in os.listdir(traces))


def convert(traces: str) -> str | None:
    """Turns the capture in the folder of an attempt into its trace and its log. Returns what went wrong.

    No verdict depends on them. If this fails, the capture stays, and `draw` reports why.
    """
    problem = capture.convert(traces) if _has_capture(traces) else None
    # The trace now has the events of the servers' own traces.
    shutil.rmtree(os.path.join(traces, "servers"), ignore_errors=True)
    return problem


def draw(traces: str, page: str, title: str, replay: str = "") -> str | None:
    """Writes a page whose events offer the command `replay`. Returns what went wrong, if anything did."""
    if own_program.find_any() is None:
        return "the ovid program was not found (master/build builds it)"
    arguments = ["trace", "html", traces, "-o", page, "--title", title]
    arguments += [f"--replay-command={replay}"] if replay else []
    redaction.mask_files(traces)
    problem = convert(traces) or own_program.run_tool(arguments)
    return problem and f"rendering failed: {problem}"


def _has_capture(traces: str) -> bool:
    return os.path.exists(os.path.join(traces, trace_files.CAPTURE))
