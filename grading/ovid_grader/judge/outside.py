"""Runs a trusted program outside the sandbox, and keeps the end of its output."""

from __future__ import annotations

import contextlib
import os
import selectors
import signal
import subprocess
import time
from collections.abc import Callable

from ovid_grader.judge import cargo
from ovid_grader.sandbox.lines import Lines
from ovid_master.system.text import printable

TAIL_CHARACTERS = 8000
TAIL_LINES = 60
POLL_SECONDS = 0.1


def run(
    command: list[str],
    limit_seconds: float | None,
    environment: dict[str, str] | None = None,
    *,
    folder: str | None = None,
    on_line: Callable[[str], None] = lambda line: None,
    watch: Callable[[], None] = lambda: None,
) -> tuple[int, str]:
    """The status and the last lines, or TimeoutError. `watch` is called often, and may raise to end the program."""
    with subprocess.Popen(
        command,
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    ) as process:
        try:
            output = _read_until_end(process, limit_seconds, Lines(on_line), watch)
        except subprocess.TimeoutExpired as error:
            raise TimeoutError(str(error)) from error
        finally:
            with contextlib.suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)
    return process.returncode, tail(output)


def tail(output: bytes) -> str:
    """The last lines of a build, for people: nothing in them can command a terminal."""
    lines = output.decode("utf-8", "replace")[-TAIL_CHARACTERS:].splitlines()[-TAIL_LINES:]
    return "\n".join(printable(line) for line in lines)


def _read_until_end(
    process: subprocess.Popen[bytes], limit_seconds: float | None, lines: Lines, watch: Callable[[], None]
) -> bytes:
    """Returns the last output once the program exits, even if a child holds the pipe. May raise TimeoutExpired."""
    ends_at = None if limit_seconds is None else time.monotonic() + limit_seconds
    output = b""
    assert process.stdout is not None
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        while True:
            watch()
            has_ended = process.poll() is not None
            if selector.select(0 if has_ended else POLL_SECONDS):
                data = os.read(process.stdout.fileno(), 1 << 16)
                lines.take(data)
                output = cargo.without_bars(output + data)[-4 * TAIL_CHARACTERS :]
                if not data:
                    process.wait(None if ends_at is None else max(0.0, ends_at - time.monotonic()))
                    return output
            elif has_ended:
                lines.take(b"")
                return output
            if ends_at is not None and time.monotonic() > ends_at:
                raise subprocess.TimeoutExpired(process.args, limit_seconds or 0)
