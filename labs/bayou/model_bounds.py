"""Bounds on what each server of a correct Bayou implementation knows, derived from the script alone.

The upper bound (`may`) lets everything cross every connection instantly. The lower bound (`must`) grows only in a
*round*: a period in which connected servers have to synchronize. A round is four seconds without a change. On an
undisturbed network the pause after a command is a round as well. That is exact at the lab's pace and optimistic at
the fast one, so every violation of a lower bound is a timing violation.

After `pace none` there is no pause. A write is then *in flight* to its server, and a broken connection may still carry
data, until the next round.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from history import Event
from model_answers import CREATE, DELETE, PUT, RETIRE, Entry, Log

# The assignment's four seconds, and the same less the error of the master's timestamps.
DEADLINE_SECONDS, ROUND_SECONDS = 4.0, 3.95
# Less than the pause at the fast pace. After `pace none` there is no pause at all.
HURRIED_SECONDS = 0.2


class UnspecifiedError(Exception):
    """The assignment does not say what happens after this line."""


@dataclass(eq=False)
class Snapshot:
    """The state of some servers at one moment, with the answers that have revealed parts of it."""

    log: tuple[Log, Event] | None = None
    values: dict[str, tuple[str, Event]] = field(default_factory=dict)


@dataclass(eq=False)
class Write:
    """A change that the script has caused."""

    entry: Entry
    server: int
    event: Event
    # The changes that come before it in every log.
    after: set[Write] = field(default_factory=set)
    # Once it has to be committed: all changes that the primary could have committed before it.
    rivals: set[Write] | None = None


@dataclass
class Knowledge:
    """What a server has."""

    writes: set[Write] = field(default_factory=set)
    commits: set[Write] = field(default_factory=set)
    # The server has everything that the servers of these snapshots had.
    snapshots: set[Snapshot] = field(default_factory=set)

    def add(self, other: Knowledge) -> None:
        self.writes |= other.writes
        self.commits |= other.commits
        self.snapshots |= other.snapshots


@dataclass(eq=False)
class Server:
    id: int
    may: Knowledge = field(default_factory=Knowledge)
    must: Knowledge = field(default_factory=Knowledge)
    has_joined: bool = False
    # Set while its state cannot change. Servers with the same snapshot have the same log.
    snapshot: Snapshot | None = None
    retirement: Write | None = None
    has_handed_over: bool = False
    # The start of the round in which it had to exit.
    exit_due_from: float | None = None
    exited: Event | None = None


class Bounds:
    """The servers, the network between them, and the changes so far."""

    def __init__(self, hurried: set[int]) -> None:
        self.servers: dict[int, Server] = {}
        self.writes: list[Write] = []
        self._links: set[frozenset[int]] = set()
        self._side: dict[int, int] = {}  # the group of each server that the partition names
        self._is_slowed = False
        self._disturbed_until = 0.0
        self._round_from = 0.0
        self._follows_command = False
        self._hurried = hurried
        # Each with the state that its client finds at the server.
        self._in_flight: dict[Write, Snapshot] = {}
        self._switched: set[frozenset[int]] = set()  # the links that are opening or closing
        # A primary may postpone a change whose client had used a server that was ahead, and all later changes.
        self._postponed: set[Write] = set()
        self._awaited: set[Snapshot] = set()

    # The script

    def advance(self, now: float, is_command: bool) -> None:
        """Completes the rounds that have passed before a line."""
        rounds = int((now - self._round_from) / ROUND_SECONDS)
        has_paused = self._follows_command and now - self._round_from >= HURRIED_SECONDS
        if has_paused and not self._is_slowed and self._round_from >= self._disturbed_until:
            rounds = max(rounds, 1)
        for _ in range(min(rounds, 3)):
            self._round()
        if rounds:
            self._round_from = now
        self._follows_command = is_command

    def observe(self, now: float) -> None:
        """Completes the rounds before a `printLog` that may come at any moment. The current round goes on."""
        if self._follows_command:
            self.advance(now, is_command=False)
        rounds = int((now - self._round_from) / DEADLINE_SECONDS)
        for _ in range(min(rounds, 3)):
            self._round()
        self._round_from += rounds * DEADLINE_SECONDS

    def start(self, event: Event) -> None:
        server = self.servers[event.server] = Server(event.server, has_joined=event.server == 0)
        # A new server may fetch a first copy of the log from any other.
        for other in self.servers.values():
            server.may.add(other.may)

    def switch(self, event: Event, others: list[int], is_up: bool) -> None:
        """Applies `createConn` or `breakConn`."""
        ends = [self.servers[each] for each in (event.server, *others)]
        if not any(end.has_joined for end in ends) or any(end.has_handed_over for end in ends):
            raise UnspecifiedError
        for other in ends[1:]:
            if other is ends[0] or self._is_partitioned(ends[0], other):
                raise UnspecifiedError
            link = frozenset((event.server, other.id))
            if link in self._switched:
                raise UnspecifiedError
            if event.line in self._hurried:
                self._switched.add(link)
            self._links = self._links | {link} if is_up else self._links - {link}
        for end in ends if is_up else []:
            if end.id != 0 and not any(w.entry.kind == CREATE and w.server == end.id for w in self.writes):
                self._accept(Entry(CREATE), end, event)
        self._change(event)

    def write(self, entry: Entry, server: Server, event: Event, session: set[Snapshot]) -> Write:
        """Applies `add` or `delete` by a client that has used the servers of `session`, and extends that set."""
        # A server need not log the deletion of a song that it does not have.
        is_optional = entry.kind == DELETE and not self._has_song(server, entry.song)
        is_ahead = not session <= server.must.snapshots
        write = self._accept(entry, server, event)
        is_hurried = event.line in self._hurried
        if is_optional or is_hurried:
            server.must.writes.remove(write)
        if is_hurried:
            # A client that reads its own writes needs a server to apply them in their order.
            own = (
                each
                for each in self.writes[:-1]
                if (each.event.server, each.server) == (event.server, server.id)
            )
            write.after.update(each for each in own if each.entry.kind == PUT)
            self._in_flight[write] = Snapshot()
        session.add(self._in_flight.get(write) or self.visit(server))
        if is_ahead or self._postponed:
            self._postponed.add(write)
            self._awaited |= session
        self._change(event)
        return write

    def confirm(self, server: Server, log: Log) -> None:
        """Lands the writes in flight that their server has listed."""
        for write in [each for each in self._in_flight if each.server == server.id]:
            if write.entry in log.entries and sum(each.entry == write.entry for each in self.writes) == 1:
                server.must.writes.add(write)

    def visit(self, server: Server) -> Snapshot:
        """The state that a client finds at a server."""
        snapshot = server.snapshot or Snapshot()
        server.must.snapshots.add(snapshot)
        return snapshot

    def retire(self, server: Server, event: Event) -> None:
        if not any(other.has_joined and other is not server for other in self._staying()):
            raise UnspecifiedError
        server.retirement = self._accept(Entry(RETIRE), server, event)
        self._change(event)

    def fault(self, event: Event) -> None:
        kind, *arguments = event.words
        if kind in ("delay", "split", "merge"):
            self._is_slowed = True
        elif kind in ("partition", "reset", "heal"):
            groups = [word.split(",") for word in arguments]
            if not all(each.isdecimal() and int(each) in self.servers for group in groups for each in group):
                raise UnspecifiedError
            if kind != "partition" or self._side:
                self._disturbed_until = event.at + ROUND_SECONDS
            if kind != "reset":
                self._side = {int(each): side for side, group in enumerate(groups) for each in group}
            self._is_slowed &= kind != "heal"
        else:
            raise UnspecifiedError
        self._change(event)

    # The order of changes

    def precedes(self, first: Write, second: Write, server: Server) -> bool:
        """Whether `first` must come before `second` if the server's log has both."""
        if first in second.after:
            return True
        return first in server.must.commits and first.rivals is not None and second not in first.rivals

    def overwriter(self, write: Write | None, song: str, server: Server) -> Write | None:
        """A later change of the song that the server must have. `None` stands for the empty playlist."""
        later = (w for w in reversed(self.writes) if w.entry.song == song and w in server.must.writes)
        return next((w for w in later if write is None or self.precedes(write, w, server)), None)

    def _has_song(self, server: Server, song: str) -> bool:
        absences = [None, *(w for w in server.may.writes if w.entry.song == song and w.entry.kind != PUT)]
        return all(self.overwriter(absence, song, server) for absence in absences)

    def _accept(self, entry: Entry, server: Server, event: Event) -> Write:
        write = Write(entry, server.id, event, server.must.writes - self._postponed)
        self.writes.append(write)
        server.may.writes.add(write)
        server.must.writes.add(write)
        server.snapshot = None
        if self._postponed:
            self._postponed.add(write)
        return write

    # The network

    def _is_partitioned(self, first: Server, second: Server) -> bool:
        sides = {self._side[each.id] for each in (first, second) if each.id in self._side}
        return len(sides) == 2

    def _is_linked(self, first: Server, second: Server) -> bool:
        return frozenset((first.id, second.id)) in self._links and not self._is_partitioned(first, second)

    def _may_be_linked(self, first: Server, second: Server) -> bool:
        return self._is_linked(first, second) or frozenset((first.id, second.id)) in self._switched

    def _staying(self) -> list[Server]:
        return [server for server in self.servers.values() if server.retirement is None]

    def _running(self) -> list[Server]:
        return [server for server in self.servers.values() if server.exited is None]

    def _possible_primaries(self) -> list[Server]:
        """The choice of a successor is up to the implementation."""
        return [self.servers[0]] if self.servers[0].retirement is None else self._running()

    def _change(self, event: Event) -> None:
        """Starts a new round, and raises the upper bounds."""
        self._round_from = event.at
        for group in components(self._running(), self._may_be_linked):
            share(server.may for server in group)
            for server in group:
                if any(primary in group for primary in self._possible_primaries()):
                    server.may.commits |= server.may.writes
            if len({server.snapshot for server in group}) > 1:
                for server in group:
                    server.snapshot = None

    # Rounds

    def _round(self) -> None:
        """Raises the lower bounds."""
        for write, snapshot in self._in_flight.items():
            server = self.servers[write.server]
            if server.retirement is None or write in server.must.writes:
                server.must.snapshots.add(snapshot)
                # Nothing says whether a deletion has found its song.
                server.must.writes.update([write] * (write.entry.kind == PUT))
        self._in_flight, self._switched = {}, set()
        groups = components(self._staying(), self._is_linked)
        for server in self.servers.values():
            if server.retirement is not None:
                self._hand_over(server, groups)
        for group in groups:
            if any(server.has_joined for server in group):
                self._synchronize(group)

    def _hand_over(self, leaver: Server, groups: list[list[Server]]) -> None:
        for group in groups:
            if any(server.has_joined and self._is_linked(leaver, server) for server in group):
                leaver.has_handed_over = True
                # It may wait until the primary has committed its retirement.
                is_heard = leaver.id == 0 or set(self._possible_primaries()) <= {leaver, *group}
                if is_heard and leaver.retirement not in self._postponed and leaver.exit_due_from is None:
                    leaver.exit_due_from = self._round_from

    def _inherit(self, group: list[Server]) -> None:
        """A retired server chooses who gets its changes. They are certain once all candidates are together."""
        for leaver in self.servers.values():
            candidates = [each for each in self.servers.values() if leaver.retirement in each.may.writes]
            if leaver.has_handed_over and all(each in group or each.has_handed_over for each in candidates):
                group[0].must.add(leaver.must)

    def _synchronize(self, group: list[Server]) -> None:
        everywhere = set.intersection(*(server.must.writes for server in group))
        self._inherit(group)
        share(server.must for server in group)
        primaries = self._possible_primaries()
        # News of a commit gets a second round unless it comes straight from the primary.
        is_complete = everywhere == group[0].must.writes or not set(primaries) & set(group)
        if primaries == [self.servers[0]] and primaries[0] in group:
            self._commit(primaries[0].must.writes, primaries)
            if all(server.id == 0 or self._is_linked(server, primaries[0]) for server in group):
                share(server.must for server in group)
                is_complete = True
        elif primaries and set(primaries) <= set(group):
            self._commit(everywhere, group)
        is_complete &= all(server.must.commits == group[0].must.commits for server in group)
        is_alone = any(set(group) == set(each) for each in components(self._running(), self._is_linked))
        snapshot = (group[0].snapshot or Snapshot()) if is_complete and is_alone else None
        for server in group:
            server.has_joined = True
            if snapshot is not None:
                server.snapshot = snapshot
                self.visit(server)

    def _commit(self, writes: set[Write], informed: list[Server]) -> None:
        if self._awaited <= informed[0].must.snapshots and self._postponed <= writes:
            self._postponed, self._awaited = set(), set()
        for write in writes - self._postponed:
            if write.rivals is None:
                write.rivals = set(informed[0].may.writes)
            for server in informed:
                server.must.commits.add(write)


def share(knowledge: Iterable[Knowledge]) -> None:
    """Gives each of the servers what any of them has."""
    first, *others = knowledge
    for other in others:
        first.add(other)
    for other in others:
        other.add(first)


def components(servers: list[Server], is_linked: Callable[[Server, Server], bool]) -> list[list[Server]]:
    """The groups of servers that are connected directly or through others."""
    groups: list[list[Server]] = []
    for server in servers:
        touched = [group for group in groups if any(is_linked(server, other) for other in group)]
        groups = [group for group in groups if group not in touched]
        groups.append([*(other for group in touched for other in group), server])
    return groups
