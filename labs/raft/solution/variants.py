"""Correct designs that differ from the solution's. See switches.py."""

from __future__ import annotations

import contextlib
import json
import socket
import time
from collections.abc import Iterator

from network import BASE_PORT, HOST, Message, Network
from raft import LEADER, Raft
from storage import Storage


class WithoutNoOp(Raft):
    """As in Figure 2, entries of earlier terms stay uncommitted until the next command."""

    def begin_term(self) -> None:
        self.resend_at = 0.0


class EmptyHeartbeats(Raft):
    """A heartbeat has no entries. Its reply tells the leader whether to retransmit."""

    def send_heartbeat(self, peer: int) -> None:
        self.send_entries(peer, 0)

    def on_appended(self, reply: Message) -> None:
        before = self.next_index.get(reply["from"])
        super().on_appended(reply)
        is_idle = self.role == LEADER and self.is_current(reply) and reply["success"]
        if is_idle and before == reply["next_index"] == self.next_index[reply["from"]] <= self.last_index:
            self.send_entries(reply["from"], self.BATCH_MAX)


class OneAtATime(Raft):
    """Each request has at most one entry, and each refusal moves back by one entry."""

    BATCH_MAX = 1

    def retry_index(self, prev_index: int) -> int:
        return prev_index


class FastTimers(Raft):
    """The timeouts that the paper recommends."""

    HEARTBEAT_SECONDS = 0.05
    ELECTION_SECONDS = (0.15, 0.3)


class SlowTimers(Raft):
    """The longest timeouts that the assignment allows."""

    HEARTBEAT_SECONDS = 0.25
    ELECTION_SECONDS = (0.75, 1.5)


class PreVote(Raft):
    """A server starts an election only if a majority has lost its leader, too (Ongaro's dissertation, 9.6).

    A leader steps down when it no longer hears from a majority (6.2).
    """

    def __init__(self, me: int, n: int, storage: Storage, network: Network) -> None:
        super().__init__(me, n, storage, network)
        self.supporters: set[int] = set()
        self.heard_at: dict[int, float] = {}

    def receive(self, message: Message) -> None:
        if message["kind"] in ("append_entries", "appended", "vote"):
            self.heard_at[message["from"]] = time.monotonic()
        super().receive(message)

    def heard_within(self, seconds: float) -> list[int]:
        return [peer for peer, at in self.heard_at.items() if at > time.monotonic() - seconds]

    def tick(self) -> None:
        if self.role == LEADER and not self.is_majority(1 + len(self.heard_within(self.ELECTION_SECONDS[1]))):
            self.become_follower(None)
        super().tick()

    def start_election(self) -> None:
        self.become_follower(None)
        self.reset_election_timer()
        for peer in self.peers:
            self.send(peer, "request_pre_vote", last_term=self.log[-1].term, last_index=self.last_index)
        self.supporters = set()
        self.count_supporter(self.me)

    def on_request_pre_vote(self, request: Message) -> None:
        has_leader = self.role == LEADER or self.leader in self.heard_within(self.ELECTION_SECONDS[0])
        self.send(request["from"], "pre_vote", granted=not has_leader and self.is_up_to_date(request))

    def on_pre_vote(self, reply: Message) -> None:
        if reply["granted"] and self.is_current(reply) and self.supporters and self.leader is None:
            self.count_supporter(reply["from"])

    def count_supporter(self, peer: int) -> None:
        self.supporters.add(peer)
        if self.is_majority(len(self.supporters)):
            self.supporters = set()
            super().start_election()


class Tcp(Network):
    """JSON lines over one connection per direction. A connection is replaced after a write to it has failed."""

    WRITE_SECONDS = 0.1

    def __init__(self, me: int) -> None:
        self._listener = socket.create_server((HOST, BASE_PORT + me))
        self._listener.setblocking(False)
        self._outgoing: dict[int, socket.socket] = {}
        self._incoming: dict[socket.socket, bytes] = {}  # with the unfinished line of each

    def sockets(self) -> list[socket.socket]:
        return [self._listener, *self._incoming]

    def send(self, peer: int, message: Message) -> None:
        try:
            if peer not in self._outgoing:
                self._outgoing[peer] = socket.create_connection((HOST, BASE_PORT + peer), self.WRITE_SECONDS)
                self._outgoing[peer].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._outgoing[peer].sendall(json.dumps(message).encode() + b"\n")
        except OSError:
            if peer in self._outgoing:
                self._outgoing.pop(peer).close()

    def receive(self) -> Iterator[Message]:
        with contextlib.suppress(OSError):
            self._incoming[self._listener.accept()[0]] = b""
        for connection, unfinished in list(self._incoming.items()):
            try:
                data = connection.recv(1 << 20, socket.MSG_DONTWAIT)
            except BlockingIOError:
                continue
            except OSError:
                data = b""
            if data:
                lines, self._incoming[connection] = self.frame(unfinished + data)
                yield from map(json.loads, lines)
            else:
                del self._incoming[connection]
                connection.close()

    def frame(self, data: bytes) -> tuple[list[bytes], bytes]:
        """The complete lines, and the rest."""
        *lines, unfinished = data.split(b"\n")
        return lines, unfinished


VARIANTS: dict[str, type] = {
    "without-no-op": WithoutNoOp,
    "empty-heartbeats": EmptyHeartbeats,
    "one-at-a-time": OneAtATime,
    "fast-timers": FastTimers,
    "slow-timers": SlowTimers,
    "pre-vote": PreVote,
    "tcp": Tcp,
}
