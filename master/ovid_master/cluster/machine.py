"""The host of one server or client, with the files that survive its restarts."""

from __future__ import annotations

import math
import os
import re
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import TypedDict

from ovid_master.system import hosts
from ovid_master.system.mounts import Files, Surroundings
from ovid_master.system.text import printable
from ovid_master.system.traced_host import TracedHost
from ovid_master.virtual_time.stepped_process import SteppedProcess

# Every command sees its folder at this path, so that the real one cannot affect a run.
FOLDER = "/tmp/node"
# Where the shell that runs several commands leaves the line and the status of the first that exits.
EXIT_FILE = ".ovid-exit"
TEMPORARY_PATH = re.compile(r"(?:/var/tmp|/tmp|/dev/shm)/[^\s\"':;,]+")


class Command(TypedDict):
    """A script for `sh -c`, and its line in the user's file."""

    text: str
    line: int


def surroundings(folder: Path, addresses: dict[str, str], commands: Iterable[str]) -> Surroundings:
    """What all hosts see of the machine: their names, and the programs in its temporary folders."""
    names = folder / "etc-hosts"
    lines = ["127.0.0.1 localhost", "::1 localhost", *(f"{ip} {name}" for name, ip in addresses.items())]
    names.write_text("\n".join(lines) + "\n")
    needed = {str(path) for path in hosts.needed_in_tmp(Path("/"), folder)}
    needed.update(path for text in commands for path in TEMPORARY_PATH.findall(text) if _is_program(path))
    return Surroundings(FOLDER, [], {**{path: path for path in needed - {FOLDER}}, "/etc/hosts": str(names)})


def _is_program(path: str) -> bool:
    """Any other file that a command names may be one that the server writes."""
    return os.path.isfile(path) and (os.access(path, os.X_OK) or path.endswith((".jar", ".js", ".py", ".sh")))


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink()


class Machine:
    """It runs one process at a time."""

    def __init__(
        self, name: str, address: str, program: int, source: Path, home: Path, seen: Surroundings
    ) -> None:
        self.name, self._source, self._home = name, source, home
        self._files = Files(source, home, seen, is_copy=True)
        self._files.host_name = name
        self.folder = self._files.folder
        self.host = TracedHost(program, source, self._files, home / "network", True, address)
        self._placeholders = self._temporary_files()
        self.process: SteppedProcess | None = None
        self.starts = 0
        # Until when the process may exit: a short command, or a server whose disk was full.
        self.may_exit_until_us = -math.inf
        self.is_disk_full = False
        self.calendar_offset_ms = 0

    def write_files(self, files: dict[str, str]) -> None:
        """Writes files into the folder, in place of any links there."""
        for name, text in files.items():
            path = self.folder / name
            if self.folder not in path.parent.resolve().joinpath(path.name).parents:
                raise OSError(f"the file {name} would be written outside the server's folder, through a link")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.unlink(missing_ok=True)
            path.write_text(text, encoding="utf-8")
            path.chmod(0o755 if text.startswith("#!") else 0o644)

    def wipe(self) -> None:
        """Replaces the disk by one with only a new copy of the user's folder."""
        # The folder itself stays, because the Landlock rules refer to it.
        for path in [*self.folder.iterdir(), *(self._temporary_files() - self._placeholders)]:
            _remove(path)
        self._files.copy(self._source)

    def clear_shared_memory(self) -> list[str]:
        """Empties /dev/shm, which is in memory, and returns the paths that it had."""
        paths = sorted(set((self._home / "shm").iterdir()) - self._placeholders)
        for path in paths:
            _remove(path)
        return [f"all of /dev/shm/{printable(path.name)}" for path in paths]

    def apply_conditions(self) -> None:
        """Tells the process about its clock and its disk."""
        if self.process is not None:
            self.process.ask(f"calendar {self.calendar_offset_ms * 10**6}")
            self.process.ask("disk full" if self.is_disk_full else "disk free")

    def exit_of(self, commands: list[Command]) -> tuple[int, str]:
        """The line of the command that has ended the process, and how."""
        assert self.process is not None
        path = self._home / "tmp" / EXIT_FILE
        words = path.read_text(errors="replace").split() if path.is_file() else []
        if len(words) == 2 and words[0].isdigit():
            return int(words[0]), f"exit status {words[1]}"
        return commands[0]["line"], self.process.status() or "killed"

    def script(self, commands: list[Command]) -> str:
        """A script that runs the commands side by side, and ends with the first of them."""
        (self._home / "tmp" / EXIT_FILE).unlink(missing_ok=True)
        if len(commands) == 1:
            return commands[0]["text"]
        jobs = [
            f"{{ ({each['text']}\n); echo {each['line']} $? >/tmp/{EXIT_FILE}; kill $$; }} &"
            for each in commands
        ]
        return "\n".join([*jobs, "wait"])

    def _temporary_files(self) -> set[Path]:
        folders = [self._home / name for name in ("tmp", "tmp/home", "shm")]
        return {path for folder in folders for path in folder.iterdir()}
