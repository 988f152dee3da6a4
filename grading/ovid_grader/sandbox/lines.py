"""Lines out of what a program prints, handed on as they come."""

from __future__ import annotations

from collections.abc import Callable

from ovid_grader.sandbox import redaction
from ovid_master.system.text import printable

LINE_BYTES_MAX = 4096


class Lines:
    """Cuts one stream into lines; whoever draws over its own line with carriage returns has printed several."""

    def __init__(self, on_line: Callable[[str], None]) -> None:
        self._on_line = on_line
        self._unended = b""

    def take(self, data: bytes) -> None:
        """More of the stream; without data, its end."""
        *lines, self._unended = (self._unended + data).replace(b"\r", b"\n").split(b"\n")
        if not data or len(self._unended) > LINE_BYTES_MAX:
            lines.append(self._unended)
            self._unended = b""
        for line in lines:
            text = printable(redaction.text(line[:LINE_BYTES_MAX].decode("utf-8", "replace"))).strip()
            if text:
                self._on_line(text)
