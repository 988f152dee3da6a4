"""An append-only file of records that survives crashes. A record is one line of text.

Append a record for each change of state that must not be forgotten. After a restart, rebuild the state
by going through the recovered records in order. `stopall` deletes the file.
"""

from __future__ import annotations

import os
from pathlib import Path


class Journal:
    def __init__(self, own_id: int) -> None:
        self._file = Path(f"server-{own_id}.journal").open("a+b")  # noqa: SIM115 (open until the exit)
        self._file.seek(0)
        *lines, torn = self._file.read().split(b"\n")
        self._file.truncate(self._file.tell() - len(torn))  # A crash may have interrupted the last write.
        self.recovered = [line.decode() for line in lines]  # the records of earlier runs, oldest first
        # A new file is durable only once its folder is.
        folder = os.open(".", os.O_RDONLY)
        os.fsync(folder)
        os.close(folder)

    def append(self, record: str) -> None:
        """Returns when the record is on disk. After a crash, it is there completely or not at all."""
        if "\n" in record:
            raise ValueError(f"a record must not contain a newline: {record!r}")
        self._file.write(f"{record}\n".encode())
        self._file.flush()
        os.fsync(self._file.fileno())
