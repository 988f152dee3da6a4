"""The commands that have changed a class, each with the settings that it left behind.

`commands.jsonl` has one per line, and only grows. Each entry of the ledger has its command's number. Together they
give the state of the class before any command: the settings, and each student's standing, which names the records.
"""

from __future__ import annotations

import getpass
import os
from dataclasses import asdict, dataclass
from datetime import datetime

from ovid_grader.course.json_lines import JsonLines
from ovid_grader.course.transaction import Transaction
from ovid_grader.lab.cases import UsageError

FILE, FORMAT = "commands.jsonl", 1


@dataclass(frozen=True)
class Command:
    """One line. Of a command of ovid 0.7.0, only the ledger knows."""

    number: int
    at: str  # in ISO 8601
    by: str
    words: str = ""  # the options as typed
    settings: str | None = None  # the text of settings.txt afterwards


class History:
    """The commands of one results folder."""

    def __init__(self, results: str | None, from_ledger: list[Command]) -> None:
        self._file = JsonLines(os.path.join(results or os.devnull, FILE), FORMAT)
        recorded = self._file.read(lambda values: Command(**values))
        by_number = {command.number: command for command in (*from_ledger, *recorded)}
        self.commands = [by_number[number] for number in sorted(by_number)]

    @property
    def next_number(self) -> int:
        """The number of the command that is running."""
        return self.commands[-1].number + 1 if self.commands else 1

    def undone(self, number: int) -> Command:
        """The command that `--undo` names, or UsageError. A negative number means the latest."""
        if len(self.commands) < 2:
            raise UsageError("--undo: this class has had no command after its first one")
        number = self.commands[-1].number if number < 0 else number
        for command in self.commands[1:]:
            if command.number == number:
                return command
        raise UsageError(
            f"--undo {number}: expected a command from {self.commands[1].number} to {self.commands[-1].number}; "
            "index.html lists them"
        )

    def settings_before(self, number: int) -> str | None:
        """The text of the settings before a command. If that is not recorded, the oldest one that is."""
        known = [command for command in self.commands if command.settings is not None]
        earlier = [command for command in known if command.number < number]
        return next((command.settings for command in [*earlier[-1:], *known]), None)

    def add(self, command: Command, files: Transaction) -> None:
        """Records a command, or more about the latest."""
        self.commands = [*(each for each in self.commands if each.number != command.number), command]
        self._file.append([asdict(command)], files)


def stamp(at: float | None = None) -> tuple[str, str]:
    """The time and the user for an entry. Only one that is made now has a user."""
    time = (datetime.now() if at is None else datetime.fromtimestamp(at)).astimezone()
    return time.isoformat(timespec="seconds"), _user() if at is None else ""


def _user() -> str:
    try:
        return os.environ.get("SUDO_USER") or getpass.getuser()
    except (KeyError, OSError):  # A container's user may have no name.
        return f"user {os.getuid()}"
