"""Reads the script: from a file at once, or from a pipe while the servers run."""

from __future__ import annotations

import os
import select
import stat
import sys
from collections.abc import Iterator
from pathlib import Path

from ovid_master.commands.options import usage
from ovid_master.run.runner import BaseRun
from ovid_master.script.script import split_lines
from ovid_master.system.text import Lines

READ_BYTES = 1 << 16
# How long the master waits for the beginning of a script from a pipe, to see whether it has faults.
PEEK_SECONDS = 0.2


def read_whole(path: str | None) -> bytes | None:
    """The script; None when it is still being written, so that its lines must be taken as they come."""
    if path is not None and path != "-":
        try:
            return Path(path).read_bytes()
        except OSError as error:
            usage(f"cannot read the script {path}: {error.strerror}")
    mode = os.fstat(sys.stdin.fileno()).st_mode
    streams = stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or sys.stdin.isatty()
    return None if streams else sys.stdin.buffer.read()


def peek() -> bytes:
    """The beginning of a script that comes through a pipe."""
    is_ready = select.select([sys.stdin], [], [], PEEK_SECONDS)[0]
    return os.read(sys.stdin.fileno(), READ_BYTES) if is_ready else b""


def script_lines(run: BaseRun, whole: bytes | None, head: bytes) -> Iterator[bytes]:
    """The lines of the script; those of a stream are waited for while the servers are served."""
    if whole is not None:
        yield from split_lines(whole)
        return
    descriptor = sys.stdin.fileno()
    lines = Lines()
    yield from lines.feed(head)
    while True:
        run.grid.wait_readable(descriptor)
        data = os.read(descriptor, READ_BYTES)
        yield from lines.feed(data, is_last=not data)
        if not data:
            return
