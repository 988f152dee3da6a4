"""What is shown of a server's output: its beginning, its end, and the top of the trace that it died with.

A trace in Go or Java names its reason first, in Python last, and a server may have printed much before.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
from collections.abc import Iterator

FIRST_LINES, TRACE_LINES, LAST_LINES = 5, 6, 8
LINE_BYTES_MAX = 300
# So much is read of each end; what lies between is only counted.
PART_BYTES = 1 << 16
TRACE = re.compile(rb"panic: |fatal error: |Exception in thread |Caused by: |Traceback |thread .* panicked ")


def outputs(folder: int) -> Iterator[tuple[str, int, int]]:
    """The name, a descriptor and the size of each output. It skips a submission's links and pipes."""
    for name in sorted(os.listdir(folder)):
        with contextlib.suppress(OSError):
            descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=folder)
            try:
                found = os.fstat(descriptor)
                if stat.S_ISREG(found.st_mode) and found.st_size > 0:
                    yield name, descriptor, found.st_size
            finally:
                os.close(descriptor)


def excerpt(descriptor: int, size: int) -> str:
    """The telling lines of a file, with the number of those left out between them."""
    lines, total = _read(descriptor, size)
    wanted = {*range(FIRST_LINES), *range(total - LAST_LINES, total)}
    traces = [number for number, line in lines.items() if TRACE.match(line)]
    if traces:
        wanted |= _of_trace(lines, max(traces))
    shown = []
    before = -1
    for number in sorted(wanted & lines.keys()):
        if number == before + 2 and number - 1 in lines:
            shown.append(_cut(lines[number - 1]))  # as short as the remark that it is left out
        elif number > before + 1:
            shown.append(f"({number - before - 1} more lines)")
        shown.append(_cut(lines[number]))
        before = number
    return "\n".join(shown)


def _of_trace(lines: dict[int, bytes], top: int) -> set[int]:
    """The numbers of a trace's first lines. Python's also has its thread above it, and its reason at its end."""
    wanted = set(range(top, top + TRACE_LINES))
    if lines[top].startswith(b"Traceback "):
        end = top + 1
        while lines.get(end, b"").startswith(b" "):
            end += 1
        wanted |= set(range(max(top, end + 1 - LAST_LINES), end + 1))
        wanted |= {top - 1} if TRACE.match(lines.get(top - 1, b"")) else set()
    return wanted


def _read(descriptor: int, size: int) -> tuple[dict[int, bytes], int]:
    """The lines at both ends of a file by their numbers, and how many there are in all."""
    head = os.pread(descriptor, PART_BYTES, 0)
    if size <= PART_BYTES:
        whole = head.rstrip().split(b"\n")
        return dict(enumerate(whole)), len(whole)
    tail_at = max(PART_BYTES, size - PART_BYTES)
    tail = os.pread(descriptor, PART_BYTES, tail_at).rstrip().split(b"\n")
    between = head.count(b"\n")
    at = PART_BYTES
    while at < tail_at:
        data = os.pread(descriptor, min(1 << 20, tail_at - at), at)
        if not data:
            break
        between += data.count(b"\n")
        at += len(data)
    lines = dict(enumerate(head.split(b"\n")))
    # The first line of this part may have begun before it.
    lines.update(enumerate(tail, between))
    return lines, between + len(tail)


def _cut(line: bytes) -> str:
    text = line[:LINE_BYTES_MAX].decode("utf-8", "replace").rstrip("\r")
    return f"{text}..." if len(line) > LINE_BYTES_MAX else text
