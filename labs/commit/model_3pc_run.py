"""A history as the checks need it: incarnations of servers, requests with their answers, and total failures."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from functools import cached_property

from history import DIED, END, FAULT, HEARD, READY, SENT, START, Event, History

BEFORE_VOTE, AFTER_VOTE, AFTER_ACK = "crashBeforeVote", "crashAfterVote", "crashAfterAck"
VOTE_REQUEST, PRECOMMIT, COMMIT = "crashVoteREQ", "crashPartialPreCommit", "crashPartialCommit"
PARTICIPANT_POINTS = (BEFORE_VOTE, AFTER_VOTE, AFTER_ACK)
COORDINATOR_POINTS = (VOTE_REQUEST, PRECOMMIT, COMMIT)
NO_URL = "NONE"

# The assignment's deadline for a change to reach all servers, and for a new coordinator to be known.
PROMISED_SECONDS = 2.0
# The time that a server has to join.
START_SECONDS = 3.0
# The master may notice a death this much later than the other servers do.
NOTICE_SECONDS = 1.0


@dataclass(eq=False)
class Life:
    """One incarnation of a server."""

    id: int
    start: Event
    ready_at: float = math.inf
    # The `crash` command, or else the observed death.
    end: Event | None = None
    # The commands that set a crash point, and the `vote NO` commands.
    crash_points: list[Event] = field(default_factory=list)
    no_votes: list[Event] = field(default_factory=list)

    @property
    def end_at(self) -> float:
        """When it ended, or infinity."""
        return math.inf if self.end is None else self.end.at

    @property
    def is_killed(self) -> bool:
        """Whether the script ended it with `kill`."""
        return self.end is not None and self.end.words[:1] == ["kill"]

    def is_alive(self, at: float) -> bool:
        """Whether its process ran at that time."""
        return self.start.at <= at < self.end_at


@dataclass(eq=False)
class Request:
    """An `add`, `delete` or `get`, and its answer."""

    sent: Event
    server: Life
    answer: Event | None = None

    @cached_property
    def song(self) -> str:
        """The song that it changes or reads."""
        return self.sent.words[1]

    @cached_property
    def url(self) -> str | None:
        """The URL of an `add`."""
        return self.sent.words[2] if self.sent.words[0] == "add" else None

    @property
    def result(self) -> str | None:
        """The second word of the answer, or None if there is no answer."""
        return None if self.answer is None else "".join(self.answer.words[1:2])

    @property
    def name(self) -> str:
        """How a violation refers to it."""
        return f"`{self.sent.text}` (line {self.sent.line})"


@dataclass
class Outage:
    """A total failure, from the last death until the servers can go on."""

    death: Event
    # The ids that may have been the last to die. No transaction may end before one of them is back.
    last: set[int]
    # The ids that a correct log may still list as alive. When all of them run, nobody may wait any longer.
    awaited: set[int]
    may_end_at: float = math.inf
    ends_at: float = math.inf


@dataclass
class Run:
    """The part of a history that lies within the assignment."""

    lives: list[Life] = field(default_factory=list)
    changes: list[Request] = field(default_factory=list)
    reads: list[Request] = field(default_factory=list)
    claims: list[Event] = field(default_factory=list)
    faults: list[Event] = field(default_factory=list)
    outages: list[Outage] = field(default_factory=list)
    end_at: float = 0.0
    hurried: set[int] = field(default_factory=set)  # as in the history

    def is_joining(self, life: Life, at: float) -> bool:
        """Whether the master has gone on at once after a start, whose deadline has not passed yet."""
        return life.start.line in self.hurried and life.start.at <= at < life.start.at + START_SECONDS

    def alive(self, at: float) -> list[Life]:
        """The servers that ran at that time."""
        return [life for life in self.lives if life.is_alive(at)]

    def outage(self, at: float) -> Outage | None:
        """The total failure for which servers may have been waiting at that time."""
        return next((each for each in self.outages if each.death.at <= at < each.ends_at), None)

    def delays(self, at: float) -> dict[tuple[int, int], float]:
        """The injected delay of each link at that time, in seconds."""
        ids = sorted({life.id for life in self.lives})
        delays = {(sender, receiver): 0.0 for sender in ids for receiver in ids if sender != receiver}
        for kind, *arguments in (fault.words for fault in self.faults if fault.at <= at):
            if kind == "heal":
                delays = dict.fromkeys(delays, 0.0)
            elif kind == "delay":
                for link in delays:
                    if all(
                        word == "*" or each in numbers(word.split(",")) for each, word in zip(link, arguments)
                    ):
                        delays[link] = float(arguments[2]) / 1000
        return delays

    def has_link_faults(self, since: float, until: float) -> bool:
        """Whether any link may have been slowed down in that period."""
        before = [fault for fault in self.faults if fault.at <= since]
        return any(fault.words[0] != "heal" for fault in before[-1:]) or any(
            since < fault.at <= until for fault in self.faults
        )


def numbers(words: list[str]) -> list[int]:
    """The words that are ids."""
    return [int(word) for word in words if word.isascii() and word.isdigit() and len(word) < 10]


def read_run(history: History) -> Run:
    """Reads the history up to its end, or up to the first step about which the assignment promises nothing."""
    reader = _Reader()
    reader.run.hurried = history.hurried
    for event in history.events:
        if not reader.is_covered(event):
            break
        reader.run.end_at = event.at
        if event.kind == END:
            break
        reader.take(event)
    return reader.run


class _Reader:
    def __init__(self) -> None:
        self.run = Run()
        self._current: dict[int, Life] = {}
        # The server that gets the lines for id -1.
        self._leader: int | None = None

    def is_covered(self, event: Event) -> bool:
        words = event.words
        if event.kind == FAULT:
            return words[0] in ("split", "merge", "heal") or (words[0] == "delay" and float(words[3]) <= 100)
        is_crash = (event.kind, words[:1]) in ((DIED, ["kill"]), (SENT, ["crash"]))
        if (is_crash or event.kind == START) and any(
            self.run.is_joining(it, event.at) for it in self.run.lives
        ):
            return is_crash and self._has_settled_successor(event)
        if event.kind == START:
            sizes = {tuple(start.words[2:3]) for start in (event, *(life.start for life in self.run.lives))}
            is_in_range = all(event.server < n for n in numbers(words[2:3]))
            # A server with an empty log cannot tell a total failure from the very first start.
            is_blind = event.server not in self._current and self.run.outage(event.at) is not None
            return len(sizes) == 1 and is_in_range and not is_blind
        if event.kind == SENT and words[:1] in (["add"], ["delete"]):
            return event.server == self._leader and len(words) >= (3 if words[0] == "add" else 2)
        return True

    def _has_settled_successor(self, crash: Event) -> bool:
        """A server that is still joining may or may not take over."""
        others = [life for life in self.run.alive(crash.at) if life.id != crash.server]
        successor = min(others, key=lambda life: (life.id < crash.server, life.id), default=None)
        return successor is not None and not self.run.is_joining(successor, crash.at)

    def take(self, event: Event) -> None:
        life = self._current.get(event.server)
        if event.kind == FAULT:
            self.run.faults.append(event)
        elif event.kind == START:
            self._start(event)
        elif life is None:
            return
        elif event.kind == READY:
            life.ready_at = event.at
        elif event.kind == DIED:
            self._end(life, event)
        elif event.kind == SENT and event.words:
            self._sent(life, event)
        elif event.kind == HEARD and event.words:
            self._heard(life, event)

    def _start(self, event: Event) -> None:
        if event.server in self._current:
            self._end(self._current[event.server], event)
        life = self._current[event.server] = Life(event.server, event)
        self.run.lives.append(life)
        if self._leader is None:
            self._leader = life.id
        outage = self.run.outage(event.at)
        if outage is not None:
            if life.id in outage.last:
                outage.may_end_at = min(outage.may_end_at, event.at)
            if outage.awaited <= {each.id for each in self.run.alive(event.at)}:
                outage.ends_at = event.at

    def _end(self, life: Life, event: Event) -> None:
        if life.end is not None:
            return
        life.end = event
        outage = self.run.outage(event.at)
        if outage is not None and outage.may_end_at < math.inf:
            outage.awaited.add(life.id)
        if outage is not None or self.run.alive(event.at):
            return
        # Servers that die at crash points of one transaction do so in an unknown order.
        recent = [each for each in self.run.lives if each.end_at > event.at - NOTICE_SECONDS]
        last = {life.id} | {each.id for each in recent if each.crash_points}
        # A server may learn of a death only in its next transaction.
        since = max((each.sent.at for each in self.run.changes if each.result == "commit"), default=0.0)
        awaited = {each.id for each in self.run.lives if each.end_at >= since}
        self.run.outages.append(Outage(event, last, awaited | last))

    def _sent(self, life: Life, event: Event) -> None:
        verb = event.words[0]
        if verb == "crash":
            self._end(life, event)
        elif verb in PARTICIPANT_POINTS + COORDINATOR_POINTS:
            life.crash_points.append(event)
        elif event.words == ["vote", "NO"]:
            life.no_votes.append(event)
        elif verb in ("add", "delete"):
            self.run.changes.append(Request(event, life))
        elif verb == "get" and len(event.words) > 1:
            self.run.reads.append(Request(event, life))

    def _heard(self, life: Life, event: Event) -> None:
        word = event.words[0]
        if word == "coordinator" and numbers(event.words[1:2]):
            self.run.claims.append(event)
            self._leader = int(event.words[1])
        if word not in ("ack", "resp"):
            return
        requests = self.run.changes if word == "ack" else self.run.reads
        request = next((each for each in requests if each.server is life and each.answer is None), None)
        if request is not None:
            request.answer = event
            outage = self.run.outage(event.at)
            if word == "ack" and outage is not None and outage.may_end_at <= event.at:
                outage.ends_at = event.at
        elif word == "ack" and len(requests) > 1 and requests[-1].server is life and not requests[-2].answer:
            # A new coordinator may answer for its predecessor. Its earlier `ack` was that answer.
            requests[-1].answer = event
