"""The table that `--costs` prints, in the format of crates/tester/stepper/src/costs.rs."""

from __future__ import annotations

import re
import threading
from collections import Counter

TITLE = "Costs"
TIME = "CPU milliseconds"
TABLE = re.compile(rf"^{TITLE}\n((?:  [^\n]*\n)+)".encode(), re.MULTILINE)
ROW = re.compile(r" {4,}(\d{1,20})  (.+)")


class Costs:
    """The sum of such tables. Several threads may add to it."""

    def __init__(self) -> None:
        self.groups: dict[str, Counter[str]] = {TIME: Counter()}
        self._lock = threading.Lock()

    def add_time(self, name: str, seconds: float) -> None:
        with self._lock:
            self.groups[TIME][name] += round(seconds * 1000)

    def take_from(self, output: bytes) -> bytes:
        """Adds the last table in a program's output, and returns the output without it."""
        tables = list(TABLE.finditer(output))
        if not tables:
            return output
        with self._lock:
            rows = self.groups[TIME]
            for line in tables[-1][1].decode(errors="replace").splitlines():
                if row := ROW.fullmatch(line):
                    rows[row[2]] += int(row[1])
                else:
                    rows = self.groups.setdefault(line.strip(), Counter())
        return output[: tables[-1].start()] + output[tables[-1].end() :]

    def __str__(self) -> str:
        lines = [TITLE]
        for title, rows in self.groups.items():
            lines += [f"  {title}", *(f"    {count:>10}  {name}" for name, count in rows.most_common())]
        return "\n".join(lines)
