"""Writes the plain-text log of a run: the master's actions and every line that a server printed, in time order."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import accumulate
from pathlib import Path

from ovid_master.system.text import printable
from ovid_master.trace.printed import Line
from ovid_master.trace.trace_traffic import MASTER, Record

FILE = "log.txt"
BYTES_MAX = 8 << 20
LINE_CHARS_MAX = 4000
# What the log says for each event of the capture.
PHRASES = {
    "command": "line {line}: {text}",
    "sent": "to server {server}: {text}",
    "heard": "from server {server}: {text}",
    "message": "prints: {text}",
    "fault": "fault: {text}",
    "start": "server {server} was started",
    "died": "server {server} died",
    "problem": "problem: {subject}{text}",
    "finish": "the run ended",
    "output_truncated": "the recording reached its size limit; later output of the servers is missing",
}


def write(folder: Path, capture: list[Record], printed: list[Line]) -> None:
    """Writes the log into a folder. A log that is too long loses its middle."""
    entries = [
        *_master_entries(capture),
        *((line.at_ns, f"server {line.server}", line.text) for line in printed),
    ]
    rows = [_row(*entry) for entry in sorted(entries, key=lambda entry: entry[0])]
    if sum(map(len, rows)) > BYTES_MAX:
        head, tail = (
            bisect_right(list(accumulate(map(len, way))), BYTES_MAX // 2) for way in (rows, rows[::-1])
        )
        rows[head : len(rows) - tail] = [b"[%d lines are omitted]\n" % (len(rows) - head - tail)]
    # Servers can write into the folder, so a link or a pipe may have this name.
    try:
        (folder / FILE).unlink(missing_ok=True)
        with (folder / FILE).open("xb") as log:
            log.writelines(rows)
    except (IsADirectoryError, PermissionError, FileExistsError):
        pass  # A server took the name. The trace is still written.


def _master_entries(capture: list[Record]) -> Iterator[tuple[int, str, str]]:
    for record in capture:
        if record["event"] in PHRASES:
            subject = "" if record.get("server") is None else f"server {record['server']}: "
            text = PHRASES[record["event"]].format_map({"line": 0, "text": "", **record, "subject": subject})
            yield from ((record["at_ns"], MASTER, line) for line in text.split("\n"))


def _row(at_ns: int, who: str, text: str) -> bytes:
    if len(text) > LINE_CHARS_MAX:
        text = f"{text[:LINE_CHARS_MAX]} [{len(text) - LINE_CHARS_MAX} more characters]"
    shown = printable(text, keep="\t")
    return f"{at_ns // 1000 / 1e6:11.6f}  {who:<9}  {shown}\n".encode(errors="replace")
