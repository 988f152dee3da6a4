"""What is seen while the grader works.

On a terminal that is one line, drawn anew every second and wiped before anything else is printed. Elsewhere, in the
log of a CI system, it is a line now and then, so that nobody takes silence for a hang.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import threading
import time

from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import printable

TICK_SECONDS = 1.0
# Without a terminal: after so long without any line, one that says what goes on.
SILENCE_SECONDS = 10.0


class Progress:
    """A progress line on standard error and coloured verdicts on standard output, each if that is a terminal."""

    def __init__(self, silence_seconds: float = SILENCE_SECONDS) -> None:
        self.active = sys.stderr.isatty() and os.environ.get("TERM") != "dumb"
        self.colour = (
            sys.stdout.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
        )
        self.started_at = time.monotonic()
        self._silence_seconds = silence_seconds
        self._spoke_at = self.started_at
        self._text = ""
        self._shown = False
        self._noted: set[str] = set()  # by this one and those before it
        self._known: frozenset[str] = frozenset()  # by those before it
        # One thread draws while another one waits for a build, or prints a verdict.
        self._lock = threading.RLock()
        self._ended = threading.Event()
        self._ticker: threading.Thread | None = None

    def successor(self) -> Progress:
        """For the same work once more. It leaves out the remarks that have been made."""
        successor = Progress(self._silence_seconds)
        successor._noted, successor._known = self._noted, frozenset(self._noted)
        return successor

    def show(self, text: str) -> None:
        """What goes on from now on; the seconds beside it count on by themselves."""
        with self._lock:
            self._text = printable(text)
            if self._ticker is None:
                self._ticker = threading.Thread(target=self._tick, daemon=True)
                self._ticker.start()
            if self.active:
                self._draw()

    def _tick(self) -> None:
        with contextlib.suppress(OSError, ValueError):  # nobody reads it any more
            while not self._ended.wait(min(TICK_SECONDS, self._silence_seconds)):
                with self._lock:
                    if self._ended.is_set():
                        return
                    if self.active:
                        self._draw()
                    elif time.monotonic() - self._spoke_at >= self._silence_seconds:
                        self.note(self._text + self._seconds())

    def _seconds(self) -> str:
        return f"  {self.seconds():.0f} s"

    def _draw(self) -> None:
        width = shutil.get_terminal_size().columns - 1
        seconds = self._seconds()
        # A long text loses its end, but never the seconds: they show that something moves.
        line = self._text[: max(0, width - len(seconds))] + seconds
        sys.stderr.write("\r" + line[:width].ljust(width))
        sys.stderr.flush()
        self._shown = True

    def seconds(self) -> float:
        """How long all this has taken by now."""
        return time.monotonic() - self.started_at

    def wipe(self) -> None:
        """Make room for a line that stays."""
        with self._lock:
            if self._shown:
                width = shutil.get_terminal_size().columns - 1
                sys.stderr.write("\r" + " " * width + "\r")
                sys.stderr.flush()
                self._shown = False

    def end(self) -> None:
        """Nothing goes on any more: no line comes by itself from here on."""
        self._ended.set()
        self.wipe()

    def say(self, text: str = "", word: str = "") -> None:
        """Lines that stay, on standard output, with the verdict `word` in them coloured."""
        with self._lock:
            self.wipe()
            try:
                print(self.paint(printable(text, keep="\n"), word), flush=True)
            except BrokenPipeError:
                raise
            except OSError as error:
                # Python would try to write the same text again when it exits.
                os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
                raise UsageError(f"cannot write to the standard output: {error.strerror}") from error
            self._spoke_at = time.monotonic()

    def note(self, text: str) -> None:
        """A remark about the grading itself, on standard error."""
        if text in self._known:
            return
        with self._lock:
            self._noted.add(text)
            self.wipe()
            print(printable(text, keep="\n"), file=sys.stderr, flush=True)
            self._spoke_at = time.monotonic()

    def paint(self, text: str, word: str) -> str:
        """`text` with the verdict `word` in it coloured."""
        code = {"correct": "32", "wrong": "31", "not run": "33"}.get(word)
        if not self.colour or code is None:
            return text
        return text.replace(f" {word}", f" \033[{code}m{word}\033[0m", 1)
