"""What a failed script shows at its first problem. The table in mistakes.py reads nothing else."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, fields
from itertools import takewhile
from typing import Any

from ovid_grader.judge.verdict import BLAMELESS
from ovid_grader.lab import history
from ovid_master.script import faults, lab_file, labs
from ovid_master.trace import report

Event = dict[str, Any]


@dataclass(frozen=True)
class Server:
    """The events `state` and `sockets` of docs/lab/record.md. None stands for a fact that the run lacks."""

    server: int
    arguments: list[str] = field(default_factory=list)
    port: int = 0
    exit: str | None = None
    has_spoken: bool = False
    unended: str = ""
    waits: list[str] = field(default_factory=list)
    listening: list[str] | None = None
    unread: list[Event] | None = None
    refused: list[str] = field(default_factory=list)
    has_reached_peer: bool = False

    def __str__(self) -> str:
        return f"server {self.server}"

    @property
    def ports(self) -> list[int]:
        """Those on which it listens."""
        return sorted(set(map(port_of, self.listening or [])))

    @property
    def unread_of_master(self) -> Event | None:
        """The commands that wait in its socket."""
        own = (
            each for each in self.unread or [] if (each["port"], each["sender"]) == (self.port, self.server)
        )
        return next(own, None)


class Scene:
    """The first problem counts only if no wrong answer precedes it, since it may be a mere consequence."""

    def __init__(
        self,
        lab: labs.Lab | lab_file.LabFile,
        framing: str,
        events: list[Event],
        logs: dict[str, str],
        failed_line: int | None,
    ) -> None:
        self.lab, self.framing, self._logs = lab, framing, logs
        self._before = list(takewhile(lambda each: not _is_problem(each), events))
        problem, *after = events[len(self._before) :] or [{}]
        if any(each["line"] == failed_line for each in self._earlier("answer")):
            problem, after, self._before = {}, [], events
        self.kind: str | None = problem.get("kind")
        self.line: int | None = problem.get("line")
        self.has_deadlock = any(each["event"] == report.DEADLOCK for each in events)
        # Those that the problem is about, or else all.
        self.servers = _servers(takewhile(lambda each: each["event"] == report.STATE, after))
        if self.kind == report.BAD_ANSWER:
            self.servers = [Server(problem["server"])]
        elif self.kind is None:
            self.servers = [Server(each) for each in self.started()]
        # All servers at the end of a run in which none has sent another a byte.
        self.isolated = _servers(each for each in events if each["event"] == report.SOCKETS)

    @property
    def is_disturbed(self) -> bool:
        """Whether a fault, a crash or a held thread has come first."""
        # A server's own end is recorded just before the problem that reports it.
        is_own_end = self.kind in (report.DIED, report.CLOSED)
        has_holds = any(faults.PREEMPT_LINE.fullmatch(each["text"]) for each in self._earlier("command"))
        return (
            has_holds or bool(self._earlier(history.FAULT)) or len(self._earlier(history.DIED)) > is_own_end
        )

    @property
    def is_mute(self) -> bool:
        """Whether the master has not got a single byte."""
        return not self._earlier(history.HEARD) and not any(each.has_spoken for each in self.servers)

    @property
    def answer_words(self) -> list[str]:
        """The words with which the lab's answers begin."""
        if isinstance(self.lab, lab_file.LabFile):
            return list(self.lab.answers)
        return [verb.answer for verb in self.lab.verbs.values() if verb.answer]

    @property
    def invalid_line(self) -> str | None:
        """What a server has sent in place of an answer."""
        last = self._before[-1] if self.kind == report.BAD_ANSWER else {}
        return last["text"].partition(": ")[2] if last.get("event") == "message" else None

    def started(self) -> list[int]:
        """The ids of the servers."""
        return sorted({each["server"] for each in self._earlier(history.START)})

    def master_ports(self) -> set[int]:
        """The ports that only the master can reach."""
        ports = {each["port"] for each in self._earlier(history.START)}
        return {port for port in ports if not self.is_for_peers(port)}

    def is_for_peers(self, port: int) -> bool:
        """Whether the lab expects servers to use this port among themselves."""
        return any(low <= port <= high for low, high in self.lab.ports)

    def starts(self, server: Server) -> int:
        """How often it has been started."""
        return sum(each["server"] == server.server for each in self._earlier(history.START))

    def sent(self, server: Server) -> list[Event]:
        """The commands that it has got."""
        return [each for each in self._earlier(history.SENT) if each["server"] == server.server]

    def output(self, server: Server, ending: str) -> str:
        """The excerpt of the file `out` or `err` of its latest start."""
        return self._logs.get(f"server-{server.server}-{self.starts(server)}.{ending}", "")

    def _earlier(self, name: str) -> list[Event]:
        return [each for each in self._before if each["event"] == name]


def port_of(address: str) -> int:
    """The port of `127.0.0.1:3000`."""
    return int(address.rpartition(":")[2])


def _is_problem(event: Event) -> bool:
    return event["event"] == "problem" and event.get("kind") not in BLAMELESS


def _servers(events: Iterable[Event]) -> list[Server]:
    names = [each.name for each in fields(Server)]
    return [Server(**{name: event[name] for name in names if name in event}) for event in events]
