"""Finds the reports of Go's race detector and of the sanitizers in the servers' outputs.

`sanitizers.rs` in the crate `checkers` follows the same rules.
"""

from __future__ import annotations

import os
import re
from typing import TypedDict

from ovid_grader.sandbox.logs import LINE_BYTES_MAX, outputs

LINES_MAX = 40
# So much is read of all outputs together. The servers choose their sizes, and the limit on output is only sampled.
BYTES_MAX = 64 << 20
# These are much faster to look for than a heading.
SIGNS = (b"WARNING: DATA RACE", b"Sanitizer: ", b": runtime error: ")
# Go's panics say "runtime error" too, but have no file, line and column before that.
HEADING = re.compile(
    rb"^(?:(?:==\d+==)?(?:WARNING: DATA RACE\r?$|(?:WARNING|ERROR): \w*Sanitizer: (?!memory layout))"
    rb"|(?P<is_one_line>(?=\S*\.)\S{1,260}:\d+:\d+: runtime error: ))",
    re.MULTILINE,
)


class Reports(TypedDict):
    """The reports of one run."""

    count: int
    source: str  # who has printed the first one
    first: list[str]


def scan(folder: int) -> Reports | None:
    """The reports in a folder of outputs, if there are any."""
    found, left = None, BYTES_MAX
    for name, descriptor, size in outputs(folder):
        data = os.pread(descriptor, min(size, left), 0)
        left -= len(data)
        for heading in HEADING.finditer(data) if any(sign in data for sign in SIGNS) else ():
            found = found or Reports(count=0, source=name.rpartition(".")[0], first=_lines(heading))
            found["count"] += 1
    return found


def _lines(heading: re.Match[bytes]) -> list[str]:
    first, *rest = heading.string[heading.start() :].rstrip().split(b"\n", LINES_MAX)[:LINES_MAX]
    lines = [first]
    for line in rest:
        is_outside = line.startswith(b"==========") or (heading["is_one_line"] and not line.startswith(b" "))
        if is_outside or HEADING.match(line) or lines[-1].startswith(b"SUMMARY: "):
            break
        lines.append(line)
    return [line[:LINE_BYTES_MAX].rstrip().decode("utf-8", "replace") for line in lines]
