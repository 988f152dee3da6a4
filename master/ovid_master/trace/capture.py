"""The raw events of a traced run. The master and its relay append to one file, which ovid converts."""

from __future__ import annotations

import base64
import json
import os
from pathlib import Path

from ovid_master.system import clock, own_program, trace_files

FILE = trace_files.CAPTURE
# Messages and the servers' output each get this much of the file. The master's own events have no limit.
BYTES_MAX = 16 << 20
TRAFFIC_LIMIT, OUTPUT_LIMIT = "truncated", "output_truncated"


def convert(folder: str | Path) -> str | None:
    """Replaces the capture in a folder by the trace and the log. Returns what went wrong, if anything did."""
    return own_program.run_tool(["trace", "convert", os.path.abspath(folder)])


class Capture:
    """Appends events as JSON lines. A forked process can use its copy."""

    def __init__(self, folder: Path, began_at: float) -> None:
        self.folder = folder
        self.descriptor = os.open(folder / FILE, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND, 0o644)
        self._began_at = began_at
        # By the event that marks the limit. Only one process writes each kind, so it can count for itself.
        self._room = dict.fromkeys((TRAFFIC_LIMIT, OUTPUT_LIMIT), BYTES_MAX)
        self.write("origin", unix_ns=clock.current.unix_ns() - int((clock.now() - began_at) * 1e9))

    def write(self, event: str, **fields: object) -> None:
        """Appends one event."""
        os.write(self.descriptor, self._encode(event, fields))

    def write_bulk(self, event: str, data: bytes | None = None, **fields: object) -> None:
        """Appends an event whose number or size the servers control, unless its kind has no room left."""
        limit = OUTPUT_LIMIT if event == "stderr" else TRAFFIC_LIMIT
        if self._room[limit] >= 0:
            encoded = {} if data is None else {"data": base64.b64encode(data).decode()}
            self._write_counted(limit, self._encode(event, {**encoded, **fields}))

    def write_traffic(
        self, event: str, link: int, ends: tuple[int, int], name: str, value: int | bytes
    ) -> None:
        """A faster `write_bulk` for the most frequent events: those of a connection, with one more field."""
        if self._room[TRAFFIC_LIMIT] >= 0:
            text = value if isinstance(value, int) else f'"{base64.b64encode(value).decode()}"'
            line = (
                f'{{"event": "{event}", "at": {clock.now() - self._began_at:.6f}, "link": {link}, '
                f'"from": {ends[0]}, "to": {ends[1]}, "{name}": {text}}}\n'
            )
            self._write_counted(TRAFFIC_LIMIT, line.encode())

    def _encode(self, event: str, fields: dict[str, object]) -> bytes:
        at = round(clock.now() - self._began_at, 6)
        return json.dumps({"event": event, "at": at, **fields}).encode() + b"\n"

    def _write_counted(self, limit: str, line: bytes) -> None:
        self._room[limit] -= os.write(self.descriptor, line)
        if self._room[limit] < 0:
            self.write(limit)
