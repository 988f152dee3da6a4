"""Reads a history of the chat room into incarnations, broadcasts and queries, each with its deadlines."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass

from history import DIED, END, FAULT, HEARD, READY, SENT, START, Event, History

START_SECONDS, CRASH_SECONDS, QUIET_SECONDS = 3.0, 1.0, 1.0
# Network faults extend every deadline by this much. They count until this long after `heal`.
FAULT_SECONDS = 0.5
DELAY_MS_MAX = 100
# A master that goes on this long before the deadline of a start runs at the fast pace.
EARLY_SECONDS = 0.5
ROUNDING_SECONDS = 0.002
MESSAGE_BYTES_MAX = 1_000_000
# Servers may drop or change a message with a NUL, a carriage return or invalid UTF-8.
UNSAFE_CHARACTER = re.compile("[\0\r\ud800-\udfff]")
ANSWER_WORDS = {"get": "messages", "alive": "alive"}


@dataclass(eq=False)
class Incarnation:
    """A server from one start until its crash."""

    id: int
    start: Event
    is_restart: bool
    was_ready: bool = False
    death: Event | None = None
    member_from: float = math.inf  # from then on it must work, and be known to the others
    gone_from: float = math.inf  # from then on nobody may report it alive

    @property
    def died_at(self) -> float:
        return self.death.at if self.death else math.inf


@dataclass(eq=False)
class Broadcast:
    sender: Incarnation
    sent: Event
    text: str
    pieces: list[str]
    due_at: float = math.inf  # the end of the first quiet period after it


@dataclass(eq=False)
class Query:
    """A `get` or an `alive`."""

    server: Incarnation
    sent: Event
    verb: str
    answer: Event | None = None

    @property
    def answered_at(self) -> float:
        return self.answer.at if self.answer else math.inf

    @property
    def body(self) -> str:
        """The answer without its first word."""
        return self.answer.text.partition(" ")[2] if self.answer else ""

    @property
    def events(self) -> list[Event]:
        return [self.sent, self.answer] if self.answer else [self.sent]


class Room:
    """The part of a history that the assignment covers: it ends where the script leaves the fault model."""

    def __init__(self, history: History) -> None:
        self.incarnations: list[Incarnation] = []
        self.broadcasts: list[Broadcast] = []
        self.queries: list[Query] = []
        self.has_exact_messages = True
        self.ended_at = -math.inf  # stays so if the script was not followed to its end
        self._is_fast_pace = False
        self._hurried = history.hurried
        self._latest: dict[int, Incarnation] = {}
        self._open: dict[int, Query] = {}
        self._faulty: list[tuple[float, float]] = []
        self._unsettled: list[tuple[Incarnation, Event]] = []
        for event in history.events:
            self._settle(event)
            if not self._is_covered(event):
                break
            self._take(event)
        self._set_due_times()

    def _take(self, event: Event) -> None:
        server = self._latest.get(event.server)
        if event.kind == START:
            started = self._latest[event.server] = Incarnation(event.server, event, server is not None)
            self.incarnations.append(started)
            self._unsettled.append((started, event))
        elif event.kind == FAULT:
            self._take_fault(event)
        elif event.kind == END:
            self.ended_at = event.at
        elif server is None or server.death is not None:
            return
        elif event.kind == READY:
            server.was_ready = True
        elif event.kind == DIED:
            server.death = event
            self._unsettled.append((server, event))
        elif event.kind == SENT:
            self._take_command(server, event)
        elif event.kind == HEARD:
            query = self._open.get(server.id)
            if query and event.text.partition(" ")[0] == ANSWER_WORDS[query.verb]:
                self._open.pop(server.id).answer = event

    def _take_command(self, server: Incarnation, event: Event) -> None:
        verb, *rest = event.text.split(None, 1) or [""]
        if verb in ANSWER_WORDS:
            self._open[server.id] = Query(server, event, verb)
            self.queries.append(self._open[server.id])
        elif verb == "broadcast" and rest:
            text = rest[0]
            self.broadcasts.append(Broadcast(server, event, text, pieces(text)))
            if UNSAFE_CHARACTER.search(event.text) or len(text.encode()) > MESSAGE_BYTES_MAX:
                self.has_exact_messages = False

    def _take_fault(self, event: Event) -> None:
        is_faulty = bool(self._faulty) and self._faulty[-1][1] == math.inf
        if event.words == ["heal"]:
            if is_faulty:
                self._faulty[-1] = (self._faulty[-1][0], event.at + FAULT_SECONDS)
        elif not is_faulty:
            self._faulty.append((event.at, math.inf))

    def _is_covered(self, event: Event) -> bool:
        if event.kind == FAULT:
            verb, *arguments = event.words
            return verb in ("heal", "split", "merge") or (
                verb == "delay" and float(arguments[-1]) <= DELAY_MS_MAX
            )
        if event.kind == SENT and (server := self._latest.get(event.server)):
            return server.start.line not in self._hurried or server.member_from <= event.at
        if event.kind != START:
            return True
        earlier = self._latest.get(event.server)
        if earlier is not None and event.at < earlier.gone_from:
            return False
        # Servers that disagree about n need not know each other.
        running = (each for each in self._latest.values() if each.death is None)
        return all(each.start.words[2:3] == event.words[2:3] for each in running)

    def _settle(self, event: Event) -> None:
        """Fixes the deadline of a start or a crash once the master has moved on to a later line.

        At the fast pace the master moves on as soon as all servers report the right ids. That moment counts as the
        deadline, since a short script would otherwise promise nothing; a rerun at the lab's pace decides. After
        `pace none` the master does not wait at all, and the assignment's deadline applies.
        """
        for server, cause in [each for each in self._unsettled if each[1].line < event.line]:
            seconds = START_SECONDS if cause.kind == START else CRASH_SECONDS
            if cause.line in self._hurried and event.at < cause.at + seconds - ROUNDING_SECONDS:
                continue
            self._unsettled.remove((server, cause))
            if cause.kind == START and event.at < cause.at + seconds - EARLY_SECONDS:
                self._is_fast_pace = True
            deadline = event.at
            is_timed = cause.line in self._hurried or not self._is_fast_pace
            if is_timed and self._has_faults(cause.at, cause.at + seconds):
                deadline = cause.at + seconds + FAULT_SECONDS - ROUNDING_SECONDS
            if cause.kind == START:
                server.member_from = deadline
            else:
                server.gone_from = deadline

    def _has_faults(self, begin: float, end: float) -> bool:
        return any(first <= end and begin <= last for first, last in self._faulty)

    def _set_due_times(self) -> None:
        next_at = due_at = math.inf
        for broadcast in reversed(self.broadcasts):
            at = broadcast.sent.at
            quiet_until = at + QUIET_SECONDS - ROUNDING_SECONDS
            if self._has_faults(at, quiet_until):
                quiet_until += FAULT_SECONDS
            if quiet_until <= next_at:
                due_at = quiet_until
            broadcast.due_at, next_at = due_at, at


def pieces(text: str) -> list[str]:
    """The nonempty parts between commas, without surrounding whitespace."""
    return [piece for part in text.split(",") if (piece := part.strip())]
