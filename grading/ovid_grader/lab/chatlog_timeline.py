"""A run of a replicated chat log: which servers were up and connected when, and what they were asked.

The models of the Paxos and Raft labs share this module, `chatlog_promises` and `chatlog_scripts`.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import cached_property

from ovid_grader.lab.history import DIED, END, FAULT, HEARD, READY, SENT, START, Event, History

# How long `merge` holds data. `split` holds it for less.
MERGE_SECONDS = 0.05


@dataclass(frozen=True)
class Conditions:
    """The servers and the network between two disturbances: starts, deaths and fault commands."""

    cause: Event | None = None
    running: frozenset[int] = frozenset()
    paused: frozenset[int] = frozenset()
    groups: tuple[frozenset[int], ...] = ()
    # The longest delay since the last `heal`, an upper bound for every link.
    delay_seconds: float = 0.0
    # When the disturbance is over, including data that a removed delay may still hold.
    since: float = 0.0
    parked: frozenset[tuple[int, int]] = frozenset()

    def are_linked(self, one: int, other: int) -> bool:
        named = [group for group in self.groups if one in group or other in group]
        return len(named) < 2

    def neighbors(self, server: int) -> frozenset[int]:
        """The running servers that a server can reach directly, including itself."""
        return frozenset(other for other in self.running if self.are_linked(server, other))

    def is_orderly(self) -> bool:
        """Whether nothing is paused or parked, and the running servers form groups without a bridge."""
        return not (self.paused or self.parked) and all(
            self.neighbors(one) == self.neighbors(other)
            for one in self.running
            for other in self.neighbors(one)
        )


@dataclass
class Life:
    """One process of a server, from its start to its death."""

    start: Event
    is_restart: bool
    is_ready: bool = False
    death: Event | None = None
    crash_verbs: list[Event] = field(default_factory=list)
    open_reads: list[Event] = field(default_factory=list)

    def is_running(self, at: float) -> bool:
        return self.start.at <= at and (self.death is None or at < self.death.at)


@dataclass
class Message:
    """A message, with each time that the master sent it and that a server acknowledged it."""

    mid: str
    sends: list[Event] = field(default_factory=list)
    acks: list[Event] = field(default_factory=list)

    @cached_property
    def words(self) -> set[str]:
        """Its word. A careless script may use one mid with several."""
        return {send.words[2] for send in self.sends}


@dataclass(frozen=True)
class Read:
    """An answered `get chatLog`."""

    question: Event
    answer: Event
    entries: list[str]


class Timeline:
    """A history, indexed for the checks."""

    def __init__(self, history: History) -> None:
        self.sizes: set[int] = set()  # each n that a server was started with
        self.conditions = [Conditions()]
        self.lives: list[Life] = []
        self.messages: dict[str, Message] = {}
        self.reads: list[Read] = []
        self.ended_at = 0.0
        self.last = Event(END, 0.0, 0)
        self._latest: dict[int, Life] = {}
        # A request, a kill and a restart can share one instant and one line, so only their order tells.
        self._lives_by_event: dict[Event, Life] = {}
        # When each of the conditions after the first has begun.
        self._disturbed_at: list[float] = []
        for event in history.events:
            self.last, self.ended_at = event, event.at
            if event.kind == END:
                break
            self._add(event)
        self.n = max(self.sizes, default=0)
        self.majority = self.n // 2 + 1
        # A word with a comma cannot be told from two entries.
        if any("," in word for message in self.messages.values() for word in message.words):
            self.reads.clear()

    def acknowledged(self) -> list[Message]:
        return [message for message in self.messages.values() if message.acks]

    def life_of(self, event: Event) -> Life:
        """The process that received or sent the line."""
        if life := self._lives_by_event.get(event):
            return life
        return [
            life for life in self.lives if life.start.server == event.server and life.start.at <= event.at
        ][-1]

    def conditions_at(self, at: float) -> Conditions:
        return self.conditions[bisect_right(self._disturbed_at, at)]

    def reach(self, message: Message, until: Event) -> set[int]:
        """An upper bound for the servers that can have known of the message when `until` was heard."""
        # A fault command takes effect slightly before it is recorded, so the current line's counts too.
        causes = (each.cause for each in self.conditions[bisect_right(self._disturbed_at, until.at) + 1 :])
        fault = next((each for each in causes if each and each.kind == FAULT), until)
        end = fault.at if fault.line == until.line else until.at
        sends = [send for send in message.sends if send.at <= end]
        if not sends:
            return set()
        # Data may outlive its sender, so a server that knew the message remains a source.
        reached = {send.server for send in sends}
        first, last = bisect_left(self._disturbed_at, sends[0].at), bisect_right(self._disturbed_at, end)
        # A paused server finds the message in its socket when it resumes, even if it is cut off by then.
        delivered: set[int] = set()
        # A parked link delivers it in spite of a later cut, and perhaps to a server that has restarted meanwhile.
        waiting: set[tuple[int, int]] = set()
        for conditions in [self.conditions_at(sends[0].at), *self.conditions[first + 1 : last + 1]]:
            delivered |= {receiver for _, receiver in waiting - conditions.parked}
            count = 0
            while count < len(reached := reached | (delivered - conditions.paused)):
                count = len(reached)
                links = {(one, other) for one in reached for other in conditions.neighbors(one)}
                delivered |= {receiver for _, receiver in links - conditions.parked}
            waiting |= {
                link for link in conditions.parked if link[0] in reached and conditions.are_linked(*link)
            }
            if len(reached) >= self.n:
                break
        return reached

    def _add(self, event: Event) -> None:
        words = event.words
        if event.kind == FAULT and words:
            self._apply_fault(event)
        elif event.kind == START:
            self.sizes.update(_ids(words[2:3]))
            self._latest[event.server] = Life(event, is_restart=event.server in self._latest)
            self.lives.append(self._latest[event.server])
            self._disturb(event, replace(self.conditions[-1], running=self._running()))
        life = self._latest.get(event.server)
        if life is None:
            return
        self._lives_by_event.setdefault(event, life)
        if event.kind == READY:
            life.is_ready = True
        elif event.kind == DIED and life.death is None:
            life.death = event
            now = self.conditions[-1]
            self._disturb(event, replace(now, running=self._running(), paused=now.paused - {event.server}))
        elif event.kind == SENT and words:
            self._add_command(life, event)
        elif event.kind == HEARD and words:
            self._add_answer(life, event)

    def _add_command(self, life: Life, event: Event) -> None:
        verb, *arguments = event.words
        if verb == "msg" and len(arguments) >= 2:
            self.messages.setdefault(arguments[0], Message(arguments[0])).sends.append(event)
        elif verb == "get":
            life.open_reads.append(event)
        elif verb.startswith("crash"):
            life.crash_verbs.append(event)

    def _add_answer(self, life: Life, event: Event) -> None:
        verb, *arguments = event.words
        first = arguments[0] if arguments else ""
        if verb == "ack" and first in self.messages:
            self.messages[first].acks.append(event)
        elif verb == "chatLog" and life.open_reads:
            entries = [entry for entry in first.split(",") if entry]
            self.reads.append(Read(life.open_reads.pop(0), event, entries))

    def _apply_fault(self, event: Event) -> None:
        verb, *arguments = event.words
        now = self.conditions[-1]
        if verb == "partition":
            now = replace(now, groups=tuple(_ids(group.split(",")) for group in arguments))
        elif verb == "heal":
            since = max(now.since, event.at + now.delay_seconds)
            now = replace(now, groups=(), delay_seconds=0.0, since=since, parked=frozenset())
        elif verb in ("park", "unpark"):
            everyone = range(max(self.sizes, default=0))
            senders, receivers = (everyone if each == "*" else _ids(each.split(",")) for each in arguments)
            links = {(one, other) for one in senders for other in receivers if one != other}
            now = replace(now, parked=now.parked | links if verb == "park" else now.parked - links)
        elif verb == "delay":
            now = replace(now, delay_seconds=max(now.delay_seconds, float(arguments[-1]) / 1000))
        elif verb == "pause":
            now = replace(now, paused=now.paused | (_ids(arguments) & now.running))
        elif verb == "resume":
            now = replace(now, paused=now.paused - _ids(arguments))
        elif verb in ("split", "merge"):
            now = replace(now, delay_seconds=max(now.delay_seconds, MERGE_SECONDS))
        self._disturb(event, now)

    def _disturb(self, cause: Event, conditions: Conditions) -> None:
        self._disturbed_at.append(cause.at)
        self.conditions.append(replace(conditions, cause=cause, since=max(conditions.since, cause.at)))

    def _running(self) -> frozenset[int]:
        return frozenset(server for server, life in self._latest.items() if life.death is None)


def _ids(words: Iterable[str]) -> frozenset[int]:
    return frozenset(int(word) for word in words if word.isdecimal())
