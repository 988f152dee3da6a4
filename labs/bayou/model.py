"""The promises of the Bayou lab as checks of a history, and the generator of its tests.

model_bounds.py derives from the script what each server may and must have. This module compares the answers with
those bounds and with each other. It stops at the first line whose effect the assignment leaves open, such as a
request to a server that has retired.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from itertools import combinations, takewhile

from history import DIED, END, FAULT, SENT, START, Event, History, Violation
from model_answers import (
    CONNECTIONS,
    CREATE,
    DELETE,
    ERR_DEP,
    ERR_KEY,
    ORDER,
    PROPAGATION,
    PUT,
    RETIREMENT,
    SESSION,
    TIME,
    Entry,
    Log,
    answer_to,
    check_against_earlier,
    parse_log,
    parse_value,
)
from model_bounds import Bounds, Server, Snapshot, UnspecifiedError, Write
from model_episodes import BayouEpisodes
from model_scripts import RANGES, explore, generate

__all__ = ["EPISODES", "RANGES", "check", "explore", "generate"]

EPISODES = BayouEpisodes
# The assignment's four seconds, and one more for the master to notice the exit.
EXIT_SECONDS = 5.0


def check(history: History) -> Violation | None:
    """The first violation that more time could not have avoided, or else the first one of any kind."""
    checker, found = Checker(history), []
    try:
        for index, event in enumerate(history.events):
            found += [checker.step(index, event), checker.check_exits(event)]
            if event.kind == END:
                break
    except UnspecifiedError:
        pass
    return min(filter(None, found), key=lambda violation: violation.is_timing, default=None)


@dataclass
class Client:
    seen: list[Write] = field(default_factory=list)  # the changes that it has made or read
    session: set[Snapshot] = field(default_factory=set)  # the states in which it has found servers


class Checker:
    """Follows one history."""

    def __init__(self, history: History) -> None:
        self.events = history.events
        # Without the relay, a server that is slow to obey `breakConn` can exceed the upper bounds.
        self.is_trusted = history.traffic is None
        self.bounds = Bounds(history.hurried)
        self.hurried = history.hurried
        self.clients: dict[int, Client] = {}
        self.logs: dict[int, tuple[Log, Event]] = {}

    def step(self, index: int, event: Event) -> Violation | None:
        if event.kind == SENT and event.line in self.hurried and event.words == ["printLog"]:
            self.bounds.observe(event.at)
        elif event.kind in (START, SENT, FAULT, END):
            self.bounds.advance(event.at, is_command=event.kind == SENT and event.line not in self.hurried)
        if event.kind == START:
            self.start(event)
        elif event.kind == FAULT:
            self.bounds.fault(event)
        elif event.kind == DIED:
            return self.died(event)
        elif event.kind == SENT:
            return self.command(index, event)
        return None

    def start(self, event: Event) -> None:
        is_first = not self.bounds.servers
        if event.server in self.bounds.servers or event.server in self.clients:
            raise UnspecifiedError
        if "startClient" in event.words and not is_first:
            self.clients[event.server] = Client()
        elif "startServer" in event.words and is_first == (event.server == 0):
            self.bounds.start(event)
        else:
            raise UnspecifiedError

    def server(self, word: str, is_request: bool = True) -> Server:
        """The server that a line names. Requests may go only to servers that have joined and not retired."""
        server = self.bounds.servers.get(int(word)) if word.isdecimal() else None
        if server is None or (is_request and (server.retirement is not None or not server.has_joined)):
            raise UnspecifiedError
        return server

    def command(self, index: int, event: Event) -> Violation | None:
        verb, *arguments = event.words or [""]
        client = self.clients.get(event.server)
        if verb in ("createConn", "breakConn"):
            if self.server(str(event.server), is_request=False).retirement is not None:
                raise UnspecifiedError
            others = [self.server(word, is_request=False).id for word in arguments]
            self.bounds.switch(event, others, verb == "createConn")
        elif verb == "retire":
            self.bounds.retire(self.server(str(event.server)), event)
        elif client is not None and (verb, len(arguments)) in (("add", 3), ("delete", 2)):
            entry = Entry(PUT if verb == "add" else DELETE, *arguments[:-1])
            if entry.url in (ERR_KEY, ERR_DEP) or set(entry.song + entry.url) & set(",()"):
                raise UnspecifiedError
            server = self.server(arguments[-1])
            write = self.bounds.write(entry, server, event, client.session)
            if write in server.must.writes or entry.kind == PUT:
                client.seen.append(write)
        elif verb == "printLog" or (client is not None and (verb, len(arguments)) == ("get", 2)):
            return self.question(index, event)
        else:
            raise UnspecifiedError
        return None

    def question(self, index: int, event: Event) -> Violation | None:
        is_get = event.words[0] == "get"
        server = self.server(event.words[2] if is_get else str(event.server))
        answer = answer_to(self.events, index)
        if answer is None:
            return Violation(TIME, f"`{event.text}` got no answer.", [event], is_timing=True)
        # The master waits for the answer before a command, but not before a fault or a start.
        meanwhile = {each.kind for each in takewhile(lambda it: it.at < answer.at, self.events[index:])}
        if not is_get:
            return self.check_log(server, answer, is_overtaken=bool(meanwhile & {FAULT, START}))
        if FAULT in meanwhile:
            raise UnspecifiedError
        return self.check_get(self.clients[event.server], server, event, answer)

    # Retirement

    def died(self, event: Event) -> Violation | None:
        server = self.bounds.servers.get(event.server)
        if server is None or server.retirement is None:
            text = f"Process {event.server} exited although it was not told to retire."
            return Violation(PROPAGATION, text, [event], is_timing=True)
        server.exited = event
        others = [other for other in self.bounds.servers.values() if other is not server]
        for write in self.bounds.writes:
            is_lost = write in server.must.writes and not any(write in each.may.writes for each in others)
            if is_lost and write.entry.song:
                text = f"Server {server.id} left before any other server could have {write.entry}."
                return Violation(RETIREMENT, text, [write.event, server.retirement.event, event])
        return None

    def check_exits(self, event: Event) -> Violation | None:
        for server in self.bounds.servers.values():
            if server.retirement is None or server.exit_due_from is None:
                continue
            if (server.exited or event).at > server.exit_due_from + EXIT_SECONDS:
                text = f"Server {server.id} is still running four seconds after it could retire."
                return Violation(RETIREMENT, text, [server.retirement.event, event], is_timing=True)
        return None

    # Logs

    def check_log(self, server: Server, answer: Event, is_overtaken: bool) -> Violation | None:
        """The bounds do not hold for an answer that a fault or a start has overtaken."""
        log = parse_log(answer)
        if log is None:
            text = f"The log of server {server.id} is not a list of entries such as PUT:(song,url):TRUE."
            return Violation(PROPAGATION, text, [answer])
        # A server's last log includes its earlier ones.
        earlier, self.logs[server.id] = list(self.logs.values()), (log, answer)
        self.bounds.confirm(server, log)
        if is_overtaken:
            return check_against_earlier(log, answer, earlier)
        return (
            check_against_earlier(log, answer, earlier)
            or self.check_upper_bound(server, log, answer)
            or self.check_lower_bound(server, log, answer)
            or self.check_order(server, log, answer)
            or check_snapshot_log(server, log, answer)
        )

    def causes(self, entry: Entry) -> list[Event]:
        return [write.event for write in self.bounds.writes if write.entry == entry]

    def check_upper_bound(self, server: Server, log: Log, answer: Event) -> Violation | None:
        # A server may announce itself as soon as it starts, so only the number of CREATE entries is bounded.
        creations = Counter({Entry(CREATE): len(self.bounds.servers) - 1})
        entries = Counter(log.entries)
        for entry in entries - (count(self.bounds.writes) | creations):
            text = f"Server {server.id} lists {entry} more often than it was written."
            return Violation(PROPAGATION, text, [*self.causes(entry), answer])
        for entry in entries - (count(server.may.writes) | creations):
            text = f"Server {server.id} has {entry}, although no connection could have delivered it."
            return Violation(CONNECTIONS, text, [*self.causes(entry), answer], self.is_trusted)
        for entry in Counter(log.committed) - (count(server.may.commits) | creations):
            text = f"Server {server.id} lists {entry} as TRUE, although it cannot have heard so from the primary."
            return Violation(ORDER, text, [*self.causes(entry), answer], self.is_trusted)
        return None

    def check_lower_bound(self, server: Server, log: Log, answer: Event) -> Violation | None:
        for entry in count(server.must.writes) - Counter(log.entries):
            writes = [each for each in self.bounds.writes if each.entry == entry]
            text = f"Server {server.id} lacks {entry}, which should have reached it by now."
            return self.undelivered(writes[-1], server, text, [*self.causes(entry), answer])
        for entry in count(server.must.commits) - Counter(log.committed):
            promise = ORDER if self.bounds.servers[0].retirement is None else RETIREMENT
            text = f"Server {server.id} lists {entry} as FALSE, although the primary should have committed it by now."
            return Violation(promise, text, [*self.causes(entry), answer], is_timing=True)
        return None

    def undelivered(self, write: Write, server: Server, text: str, evidence: list[Event]) -> Violation:
        """The violation for a server that lacks a change. If a later log has the change, it was only late."""
        for event in self.events:
            if event.at > evidence[-1].at and event.server == server.id and str(write.entry) in event.text:
                return Violation(TIME, text, [*evidence, event], is_timing=True)
        promise = PROPAGATION if self.bounds.servers[write.server].retirement is None else RETIREMENT
        return Violation(promise, text, evidence, is_timing=True)

    def check_order(self, server: Server, log: Log, answer: Event) -> Violation | None:
        counts = count(self.bounds.writes)
        unique = {w.entry: w for w in self.bounds.writes if w.entry.song and counts[w.entry] == 1}
        for first, second in combinations([unique[entry] for entry in log.entries if entry in unique], 2):
            if second in server.must.commits and second.rivals is not None and first not in second.rivals:
                reason = "the primary got them in the opposite order"
            elif second in first.after and first.entry.song == second.entry.song:
                reason = f"server {first.server} already had the second when it accepted the first"
            else:
                continue
            text = f"Server {server.id} lists {first.entry} before {second.entry}, but {reason}."
            return Violation(ORDER, text, [second.event, first.event, answer], is_timing=True)
        return None

    # Reads

    def check_get(self, client: Client, server: Server, question: Event, answer: Event) -> Violation | None:
        song, evidence = question.words[1], [question, answer]
        value = parse_value(answer, song)
        if value is None:
            return Violation(PROPAGATION, f"The answer is not `getResp {song}:<url or error>`.", evidence)
        if value == ERR_DEP:
            if not client.session <= server.must.snapshots:
                return None
            text = (
                f"The answer is ERR_DEP, but server {server.id} must have every write this client has seen."
            )
            return Violation(SESSION, text, evidence, is_timing=True)
        client.session.add(self.bounds.visit(server))
        writes = [w for w in self.bounds.writes if w.entry.song == song and w.entry.value == value]
        if not writes and value != ERR_KEY:
            return Violation(PROPAGATION, f"No client has given {song} the URL {value}.", evidence)
        # The changes that can explain the answer. `None` stands for a server that never had the song.
        sources: list[Write | None] = [write for write in writes if write in server.may.writes]
        sources += [None] if value == ERR_KEY else []
        if not sources:
            text = (
                f"Server {server.id} answers {value}, although no connection could have delivered that write."
            )
            return Violation(CONNECTIONS, text, [writes[0].event, *evidence], self.is_trusted)
        violation = self.check_sources(client, server, sources, evidence)
        return violation or check_snapshot_value(server, song, value, answer)

    def check_sources(
        self, client: Client, server: Server, sources: list[Write | None], evidence: list[Event]
    ) -> Violation | None:
        """Checks that some source is neither older than what the client has seen nor overwritten."""
        song, shown = evidence[0].words[1], evidence[1].words[1]
        seen = [self.newer_seen(client, source, server) for source in sources]
        missed = [self.bounds.overwriter(source, song, server) for source in sources]
        possible = [source for source, *newer in zip(sources, seen, missed) if not any(newer)]
        if len(possible) == 1 and possible[0] is not None:
            client.seen.append(possible[0])
        newer = seen[0] or missed[0]
        if possible or newer is None:
            return None
        evidence = [newer.event, *evidence]
        if seen[0] is not None:
            text = f"The client gets {shown} after it has seen the newer {newer.entry}."
            return Violation(SESSION, text, evidence, is_timing=True)
        text = f"Server {server.id} answers {shown}, although it must have the later {newer.entry}."
        if sources[0] is not None and sources[0] not in newer.after:
            return Violation(ORDER, text, evidence, is_timing=True)
        return self.undelivered(newer, server, text, evidence)

    def newer_seen(self, client: Client, source: Write | None, server: Server) -> Write | None:
        """A change that the client has seen and that is newer than `source`."""
        if source is None:
            return None  # The assignment allows ERR_KEY from a server that never had the song.
        for seen in reversed(client.seen):
            if seen.entry.song != source.entry.song:
                continue
            is_behind = seen not in server.may.writes and source.event.at < seen.event.at
            is_older = source in client.seen or self.bounds.precedes(source, seen, server)
            if source in seen.after or (is_behind and is_older):
                return seen
        return None


def count(writes: list[Write] | set[Write]) -> Counter[Entry]:
    """How often each entry occurs, in a deterministic order."""
    return Counter(sorted(write.entry for write in writes))


def check_snapshot_log(server: Server, log: Log, answer: Event) -> Violation | None:
    """Checks a log against the earlier answers of servers in the same state."""
    snapshot = server.snapshot
    if snapshot is None:
        return None
    if snapshot.log is not None and snapshot.log[0] != log:
        other = snapshot.log[1]
        text = f"Server {other.server} and then server {server.id} list different logs with no change in between."
        return Violation(PROPAGATION, text, [other, answer], is_timing=True)
    snapshot.log = log, answer
    for song, (value, read) in snapshot.values.items():
        if log.value(song) != value:
            text = f"`get` answers {song}:{value}, but replaying the log gives {log.value(song)}."
            return Violation(ORDER, text, [read, answer], is_timing=True)
    return None


def check_snapshot_value(server: Server, song: str, value: str, answer: Event) -> Violation | None:
    """Checks an answer to `get` against the earlier answers of servers in the same state."""
    snapshot = server.snapshot
    if snapshot is None:
        return None
    if snapshot.log is not None and snapshot.log[0].value(song) != value:
        text = f"`get` answers {song}:{value}, but replaying the log gives {snapshot.log[0].value(song)}."
        return Violation(ORDER, text, [snapshot.log[1], answer], is_timing=True)
    earlier, read = snapshot.values.setdefault(song, (value, answer))
    if earlier != value:
        text = f"Servers that must have the same log answer {earlier} and {value} for {song}."
        return Violation(PROPAGATION, text, [read, answer], is_timing=True)
    return None
