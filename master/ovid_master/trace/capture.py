"""The raw events of a traced run. The master and its relay append to one file, which `tracing` converts."""

from __future__ import annotations

import base64
import json
import os
from pathlib import Path

from ovid_master.system import clock

FILE = "run.capture"
# Messages and standard error are captured up to this file size; the master's own events always are.
BYTES_MAX = 16 << 20


class Capture:
    """Appends events as JSON lines. A forked process can use its copy."""

    def __init__(self, folder: Path, began_at: float) -> None:
        self.folder = folder
        self.descriptor = os.open(folder / FILE, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND, 0o644)
        self._began_at = began_at
        self._is_full = False
        # In virtual time there is only one writer, which can count for itself.
        self._size = 0
        self.write("origin", unix_ns=clock.current.unix_ns() - int((clock.now() - began_at) * 1e9))

    def write(self, event: str, **fields: object) -> None:
        """Appends one event."""
        at = round(clock.now() - self._began_at, 6)
        self._size += os.write(
            self.descriptor, json.dumps({"event": event, "at": at, **fields}).encode() + b"\n"
        )

    def write_bulk(self, event: str, data: bytes | None = None, **fields: object) -> None:
        """Appends an event whose number or size the servers control, unless the file is full."""
        if self._has_room():
            self.write(event, **({} if data is None else {"data": base64.b64encode(data).decode()}), **fields)

    def write_traffic(
        self, event: str, link: int, ends: tuple[int, int], name: str, value: int | bytes
    ) -> None:
        """A faster `write_bulk` for the most frequent events: those of a connection, with one more field."""
        if self._has_room():
            text = value if isinstance(value, int) else f'"{base64.b64encode(value).decode()}"'
            line = (
                f'{{"event": "{event}", "at": {clock.now() - self._began_at:.6f}, "link": {link}, '
                f'"from": {ends[0]}, "to": {ends[1]}, "{name}": {text}}}\n'
            )
            self._size += os.write(self.descriptor, line.encode())

    def _has_room(self) -> bool:
        if not self._is_full:
            size = self._size if clock.current.is_virtual else os.fstat(self.descriptor).st_size
            self._is_full = size > BYTES_MAX
            if self._is_full:
                self.write("truncated")
        return not self._is_full
