"""The flags for debugging one run. The master, the grader, `ovid test` and `ovid maelstrom test` share them."""

from __future__ import annotations

import argparse
import math
from dataclasses import dataclass, field

PDB = "pdb"
DEBUGGERS = ("gdb", PDB, "debugpy", "jdb")
# As `ovid_engine::DEBUG_PORT`.
PORT = 5678
# Each flag by its destination, with the one that it needs.
NEEDS = {
    "stop_at": None,
    "cores": "stop_at",
    "no_cores": "stop_at",
    "exec": "stop_at",
    "shell": "stop_at",
    "attach": None,
    "debugger": "attach",
    "debug_port": "attach",
}
NAMES = tuple(NEEDS)
SWITCHES = ("cores", "no_cores")


@dataclass(frozen=True)
class DebugFlags:
    """Their values."""

    stop_at: str | None = None
    cores: bool = False
    exec: list[list[str]] = field(default_factory=list)  # each a host and a command
    shell: str | None = None
    attach: str | None = None
    debugger: str | None = None
    debug_port: int | None = None
    no_cores: bool = False

    @staticmethod
    def of(options: argparse.Namespace) -> DebugFlags:
        """The values in a parsed command line."""
        return DebugFlags(**{name: getattr(options, name) for name in NAMES})

    def given(self) -> list[str]:
        """The flags that are set."""
        return [_flag(name) for name in NAMES if getattr(self, name) != getattr(DebugFlags(), name)]

    def mistake(self) -> str | None:
        """Why these flags do not go together."""
        given = self.given()
        for name, needed in NEEDS.items():
            if needed and _flag(name) in given and _flag(needed) not in given:
                return f"{_flag(name)} needs {_flag(needed)}"
        return None

    def unknown_host(self, servers: set[int]) -> str | None:
        """The complaint about a host that is none of a script's servers."""
        named = [("--attach", self.attach), ("--shell", self.shell), *(("--exec", it[0]) for it in self.exec)]
        known = list(map(str, sorted(servers)))
        for flag, host in named:
            if host is not None and host not in known:
                return (
                    f"{flag} {host}: the script starts no such server; it starts {', '.join(known) or 'none'}"
                )
        return None

    @property
    def is_interactive(self) -> bool:
        """Whether the run waits for a person."""
        return self.attach is not None or self.shell is not None

    @property
    def looks(self) -> bool:
        """Whether the stop shows stacks and writes files. A debugger shows the stacks itself."""
        return bool(self.stop_at and (self.attach is None or self.cores or self.exec or self.shell))

    @property
    def writes_cores(self) -> bool:
        """Whether the stop of a script writes core files. Beside a debugger, they must be asked for."""
        return self.cores or not (self.no_cores or self.attach is not None)

    def words(self) -> list[str]:
        """The arguments that give these values again."""
        values = {_flag(name): getattr(self, name) for name in NAMES if name not in (*SWITCHES, "exec")}
        words = [f"{flag}={value}" for flag, value in values.items() if value is not None]
        words += [_flag(name) for name in SWITCHES if getattr(self, name)]
        return words + [word for pair in self.exec for word in ("--exec", *pair)]


def add_to(parser: argparse.ArgumentParser) -> None:
    """Adds the flags as a group."""
    group = parser.add_argument_group("debugging one run in virtual time")
    group.add_argument(
        "--stop-at",
        type=moment,
        metavar="WHEN",
        help="stop at a virtual second, at an event of the page or at the `end`, and show the servers' stacks",
    )
    cores = group.add_mutually_exclusive_group()
    cores.add_argument(
        "--cores", action="store_true", help="with --stop-at: write core files (the default for scripts)"
    )
    cores.add_argument("--no-cores", action="store_true", help="with --stop-at: write no core files")
    group.add_argument(
        "--exec",
        nargs=2,
        action="append",
        default=[],
        metavar=("HOST", "COMMAND"),
        help="with --stop-at: run a shell command on this host, in a copy of the run; repeatable",
    )
    group.add_argument(
        "--shell", metavar="HOST", help="with --stop-at: open a shell on this host, in a copy of the run"
    )
    group.add_argument(
        "--attach",
        metavar="HOST",
        help="wait for a debugger at this server's start, or at --stop-at; virtual time stands still meanwhile",
    )
    group.add_argument(
        "--debugger", choices=DEBUGGERS, help="with --attach: the debugger (default: by the server's program)"
    )
    group.add_argument(
        "--debug-port",
        type=port,
        metavar="PORT",
        help=f"with --attach: the debugger's port on 127.0.0.1, or 0 for a free one (default: {PORT})",
    )


def moment(text: str) -> str:
    """Seconds in the form that the engine reads. It checks the spelling of an event itself."""
    if "@" in text or text == "end":
        return text
    try:
        seconds = float(text)
    except ValueError:
        seconds = 0
    if not 0 < seconds < math.inf:
        raise argparse.ArgumentTypeError("must be seconds greater than 0, an event of the page, or `end`")
    return f"{seconds:.9f}".rstrip("0").rstrip(".")


def port(text: str) -> int:
    """A TCP port, or 0."""
    if not 0 <= int(text) < 1 << 16:
        raise argparse.ArgumentTypeError("must be from 0 to 65535")
    return int(text)


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"
