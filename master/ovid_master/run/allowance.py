"""How much a server may send to the master before that is a flood.

The master keeps and records all that it reads, so a send loop without an end would cost minutes and gigabytes. The
limits count lines and bytes, and grow with the script's commands. Neither the machine's speed nor the way in which
the data is split into reads changes what they allow.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from ovid_master.system import clock
from ovid_master.system.text import decode, encode, printable

# The default of `--answer-limit`.
ANSWER_BYTES = 64 << 20
# Enough for an answer that only repeats commands. A server can write it byte by byte in a second.
ECHO_BYTES = 16 << 10
# A log repeats the commands and adds something to each. The factor leaves a log with duplicates to the checkers.
ECHO_FACTOR, ENTRY_BYTES = 8, 16
# One invalid line already fails a run, so this only decides how many are shown.
INVALID_LINES_MAX = 500
# A correct server may repeat its acknowledgements, or announce a leader with every heartbeat.
LINES_PER_SECOND, LINES_PER_COMMAND, LINE_BYTES = 100, 100, 100
SHOWN_BYTES_MAX = 60


class MasterFlood(Exception):
    """A server has exceeded its allowance."""

    def __init__(self, server: int, text: str) -> None:
        super().__init__(text)
        self.server = server


class Allowance:
    """What each connection of a run may carry. A server may answer for another, so all commands count for all."""

    def __init__(self, words: Iterable[str], answer_bytes: int, seconds: float) -> None:
        """`words` begin the lab's answers. The lines for so many `seconds` are allowed from the start."""
        self._words = frozenset(map(encode, words))
        self.answer_bytes = answer_bytes
        self.invalid_bytes = min(answer_bytes, ECHO_BYTES)
        self._seconds = seconds
        self._commands = 0
        self._all_answers_bytes = answer_bytes

    @property
    def lines(self) -> int:
        """The number of valid lines. Virtual time is a count too, and a script may sleep for hours in it."""
        seconds = max(self._seconds, clock.now()) if clock.current.is_virtual else self._seconds
        return LINES_PER_SECOND * int(seconds) + LINES_PER_COMMAND * self._commands

    @property
    def total_bytes(self) -> int:
        """The size of all valid lines together."""
        return self._all_answers_bytes + LINE_BYTES * self.lines

    def grant(self, command: bytes) -> None:
        """Makes room for the answers to a command, and for the command's text in all later answers."""
        echo_bytes = ECHO_FACTOR * (len(command) + ENTRY_BYTES)
        self.answer_bytes += echo_bytes
        self.invalid_bytes += echo_bytes
        self._commands += 1
        self._all_answers_bytes += self.answer_bytes

    def is_answer(self, line: bytes) -> bool:
        """Whether a line begins with one of the lab's words."""
        return line.partition(b" ")[0] in self._words


@dataclass
class Meter:
    """What one connection has carried."""

    allowance: Allowance
    # The first excess, in words for the server's author.
    flood: str | None = None
    _lines: int = 0
    _bytes: int = 0
    _invalid_lines: int = 0
    _invalid_bytes: int = 0

    def check_length(self, head: bytes, length: int) -> None:
        """Checks a line of which `length` bytes have come, whether or not it has ended since."""
        allowance = self.allowance
        limit = allowance.answer_bytes if allowance.is_answer(head) else allowance.invalid_bytes
        if length > limit:
            self._exceed(f"more than {limit:,} bytes in one line, which begins", head)

    def count_valid(self, line: bytes) -> None:
        """Counts a line that the lab lets a server send at any time."""
        self._lines += 1
        self._bytes += len(line)
        if self._lines > self.allowance.lines:
            self._exceed(f"more than {self.allowance.lines:,} lines, the last of them", line)
        elif self._bytes > self.allowance.total_bytes:
            self._exceed(f"more than {self.allowance.total_bytes:,} bytes, the last line being", line)

    def count_invalid(self, line: bytes) -> None:
        """Counts a line that the master rejects."""
        self._invalid_lines += 1
        self._invalid_bytes += len(line)
        if self._invalid_lines > INVALID_LINES_MAX:
            self._exceed(
                f"more than {INVALID_LINES_MAX} lines that answer no command, the last of them", line
            )
        elif self._invalid_bytes > self.allowance.invalid_bytes:
            amount = f"{self.allowance.invalid_bytes:,} bytes"
            self._exceed(f"more than {amount} that answer no command, the last line being", line)

    def _exceed(self, what: str, line: bytes) -> None:
        shown = printable(decode(line[:SHOWN_BYTES_MAX])) + "..." * (len(line) > SHOWN_BYTES_MAX)
        self.flood = self.flood or (
            f"floods the master, so the script ends here: it sent {what} `{shown}`\n"
            "    Look for a loop that keeps writing to the master's connection. Send each answer once.\n"
            "    Debug output belongs on standard error."
        )
