"""The messages of one server, in the order of their arrival. The caller serializes access."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import NamedTuple

from mistakes import mistake


class Entry(NamedTuple):
    sender: int
    number: int  # counts the messages of this sender
    text: bytes


class ChatLog:
    def __init__(self, own_id: int) -> None:
        self._entries: list[Entry] = []
        self._counts: Counter[int] = Counter()
        self._file = Path(f"chat-{own_id}.log")
        if mistake("log-on-disk") and self._file.exists():
            self._entries = [Entry(own_id, 0, text) for text in self._file.read_bytes().splitlines()]

    def append(self, sender: int, text: bytes) -> None:
        if mistake("drops-repeated-text") and any(entry.text == text for entry in self._entries):
            return
        self._counts[sender] += 1
        self._entries.append(Entry(sender, self._counts[sender], text))
        if mistake("bounded-log"):
            del self._entries[:-1024]
        if mistake("log-on-disk"):
            with self._file.open("ab") as file:
                file.write(text + b"\n")

    def count(self, sender: int) -> int:
        """How many messages of this sender were appended."""
        return self._counts[sender]

    def forget(self, sender: int) -> None:
        self._entries = [entry for entry in self._entries if entry.sender != sender]

    def texts(self) -> list[bytes]:
        entries = self._entries
        if mistake("log-by-sender"):
            entries = sorted(entries, key=lambda entry: entry.sender)
        if mistake("log-by-sequence-number"):
            entries = sorted(entries, key=lambda entry: entry.number)
        return [entry.text for entry in entries]
