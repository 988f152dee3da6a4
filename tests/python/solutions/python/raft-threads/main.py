"""Raft with blocking calls: a calling thread per peer, a thread per incoming connection and an election timer.

One lock guards all state. It is released during a call, so each reply is checked against the current term.
"""

from __future__ import annotations

import json
import os
import random
import sys
import time
from contextlib import closing, suppress
from threading import Event, Lock

from wire import PEER_PORT, Connection, Message, connect, listen, spawn

HEARTBEAT_SECONDS = 0.25
ELECTION_SECONDS = (0.7, 1.3)
CALL_SECONDS = 1.5


class Peer:
    def __init__(self) -> None:
        self.has_work = Event()
        self.reset()

    def reset(self) -> None:
        self.vote: bool | None = None
        self.next_index = self.match_index = 0
        self.forwarded: set[str] = set()


class Server:
    def __init__(self, me: int, n: int) -> None:
        self.me, self.majority = me, n // 2 + 1
        self.peers = {other: Peer() for other in range(n) if other != me}
        self.lock = Lock()
        self.term = 0
        self.voted_for: int | None = None
        self.log = [(0, "", "")]  # Term, mid and word. A no-op has no mid.
        self.commit_index = 0
        self.leader: int | None = None
        self.is_candidate = False
        self.words: dict[str, str] = {}  # The committed messages in order, by mid.
        self.pending: dict[str, str] = {}
        self.master: Connection | None = None
        self.journal = open(f"{me}.journal", "a+b")  # noqa: SIM115 - It stays open until the process exits.
        self.journal.seek(0)
        records = [line for line in self.journal if line.endswith(b"\n")]
        self.journal.truncate(sum(map(len, records)))
        for record in records:
            self.term, self.voted_for, first, entries = json.loads(record)
            self.log[first:] = entries
        self.reset_timer()

    # The threads

    def run_timer(self) -> None:
        while True:
            with self.lock:
                if self.leader == self.me:
                    self.reset_timer()
                elif time.monotonic() >= self.election_at:
                    self.enter_term(self.term + 1, self.me)
                    self.reset_timer()
                    self.count_votes()
                    self.wake_peers()
                remaining = self.election_at - time.monotonic()
            time.sleep(max(0, remaining))

    def run_calls(self, other: int) -> None:
        peer = self.peers[other]
        while True:
            peer.has_work.wait()
            with suppress(OSError), closing(connect(other, CALL_SECONDS)) as connection:
                while True:
                    self.call(other, connection)
            with self.lock:
                if self.is_candidate or self.leader in (self.me, other):
                    peer.has_work.set()
                else:
                    peer.has_work.clear()
            time.sleep(HEARTBEAT_SECONDS)

    def call(self, other: int, connection: Connection) -> None:
        """Makes the call that is due, if any, and waits until the next one may be due."""
        peer = self.peers[other]
        with self.lock:
            peer.has_work.clear()
            request = self.next_request(other)
        if request is None:
            peer.has_work.wait()
            return
        heartbeat_at = time.monotonic() + HEARTBEAT_SECONDS
        connection.send(json.dumps(request))
        reply = json.loads(connection.receive())
        with self.lock:
            if reply["term"] > self.term:
                self.enter_term(reply["term"], None)
            elif request["term"] == self.term:
                self.on_reply(peer, request, reply)
        peer.has_work.wait(heartbeat_at - time.monotonic())

    def on_request(self, connection: Connection, line: str) -> None:
        request = json.loads(line)
        with self.lock:
            if request["term"] > self.term:
                self.enter_term(request["term"], None)
            reply = getattr(self, "on_" + request["kind"])(request) if request["term"] == self.term else {}
            reply["term"] = self.term
        connection.send(json.dumps(reply))

    def on_command(self, master: Connection, line: str) -> None:
        command, *arguments = line.split()
        with self.lock:
            self.master = master
            if command == "msg":
                self.pending[arguments[0]] = arguments[1]
                self.acknowledge()
                self.submit_pending()
            elif command == "get":
                master.send("chatLog " + ",".join(self.words.values()))
            elif command == "crash":
                os._exit(0)

    # All methods below need the lock.

    def save(self, first: int) -> None:
        """Stores the term, the vote and the log from index `first` on."""
        self.journal.write(json.dumps([self.term, self.voted_for, first, self.log[first:]]).encode() + b"\n")
        self.journal.flush()
        os.fsync(self.journal.fileno())

    def reset_timer(self) -> None:
        self.election_at = time.monotonic() + random.uniform(*ELECTION_SECONDS)

    def wake_peers(self) -> None:
        for peer in self.peers.values():
            peer.has_work.set()

    def enter_term(self, term: int, vote: int | None) -> None:
        self.term, self.voted_for = term, vote
        self.leader, self.is_candidate = None, vote == self.me
        self.save(len(self.log))
        for peer in self.peers.values():
            peer.reset()

    def next_request(self, other: int) -> Message | None:
        peer = self.peers[other]
        header: Message = {"term": self.term, "from": self.me}
        if self.leader == self.me:
            return header | {
                "kind": "append",
                "first": peer.next_index,
                "previous_term": self.log[peer.next_index - 1][0],
                "entries": self.log[peer.next_index :],
                "commit": self.commit_index,
            }
        if self.is_candidate and peer.vote is None:
            return header | {"kind": "vote", "last": [self.log[-1][0], len(self.log)]}
        messages = {mid: word for mid, word in self.pending.items() if mid not in peer.forwarded}
        if self.leader == other and messages:
            return header | {"kind": "forward", "messages": messages}
        return None

    def on_reply(self, peer: Peer, request: Message, reply: Message) -> None:
        if request["kind"] == "vote":
            peer.vote = reply["ok"]
            self.count_votes()
        elif request["kind"] == "forward":
            peer.forwarded.update(request["messages"])
        elif reply["ok"]:
            peer.next_index = request["first"] + len(request["entries"])
            peer.match_index = peer.next_index - 1
            self.count_replicas()
        else:
            peer.next_index = reply["commit"] + 1
            peer.has_work.set()

    def on_vote(self, request: Message) -> Message:
        is_outdated = request["last"] < [self.log[-1][0], len(self.log)]
        if is_outdated or self.voted_for not in (None, request["from"]):
            return {"ok": False}
        self.voted_for = request["from"]
        self.save(len(self.log))
        self.reset_timer()
        return {"ok": True}

    def count_votes(self) -> None:
        if self.is_candidate and 1 + sum(peer.vote is True for peer in self.peers.values()) >= self.majority:
            self.leader, self.is_candidate = self.me, False
            for peer in self.peers.values():
                peer.next_index = len(self.log)
            # The no-op commits what earlier leaders left behind.
            self.propose({"": "", **self.pending})

    def submit_pending(self) -> None:
        if self.leader == self.me:
            self.propose(self.pending)
        elif self.leader is not None and self.pending:
            self.peers[self.leader].has_work.set()

    def on_forward(self, request: Message) -> Message:
        if self.leader == self.me:
            self.propose(request["messages"])
        return {}

    def propose(self, messages: dict[str, str]) -> None:
        first = len(self.log)
        logged = {mid for _, mid, _ in self.log if mid}
        self.log += [(self.term, mid, word) for mid, word in messages.items() if mid not in logged]
        if len(self.log) > first:
            self.save(first)
            self.count_replicas()
            self.wake_peers()

    def on_append(self, request: Message) -> Message:
        self.reset_timer()
        if self.leader is None:
            self.leader, self.is_candidate = request["from"], False
            self.submit_pending()
        first, entries = request["first"], request["entries"]
        if first > len(self.log) or self.log[first - 1][0] != request["previous_term"]:
            return {"ok": False, "commit": self.commit_index}
        for index, entry in enumerate(entries, first):
            if index == len(self.log) or self.log[index][0] != entry[0]:
                self.log[index:] = entries[index - first :]
                self.save(index)
                break
        self.commit(min(request["commit"], first + len(entries) - 1))
        return {"ok": True}

    def count_replicas(self) -> None:
        matches = sorted([len(self.log) - 1, *(peer.match_index for peer in self.peers.values())])
        index = matches[-self.majority]
        if index > self.commit_index and self.log[index][0] == self.term:
            self.commit(index)
            self.wake_peers()

    def commit(self, index: int) -> None:
        self.words.update((mid, word) for _, mid, word in self.log[self.commit_index + 1 : index + 1] if mid)
        self.commit_index = max(self.commit_index, index)
        self.acknowledge()

    def acknowledge(self) -> None:
        for mid in [mid for mid in self.pending if mid in self.words]:
            assert self.master is not None
            del self.pending[mid]
            self.master.send(f"ack {mid} {list(self.words).index(mid)}")


def main() -> None:
    me, n, port = map(int, sys.argv[1:])
    server = Server(me, n)
    listen(PEER_PORT + me, server.on_request)
    listen(port, server.on_command)
    for other in server.peers:
        spawn(server.run_calls, other)
    server.run_timer()


if __name__ == "__main__":
    main()
