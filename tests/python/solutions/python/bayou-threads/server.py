"""A Bayou server with a sending thread per peer and a thread per incoming connection.

Each message has a summary of the sender's log, and the writes that the receiver's last summary lacks. Messages
are repeated until the summaries agree. One lock guards all state, and no thread holds it while it sends.
"""

from __future__ import annotations

import json
import os
import sys
import time
from contextlib import closing, suppress
from threading import Condition, Event

from wire import PEER_PORT, Connection, Message, connect, listen, spawn

IDS = 16
RETRY_SECONDS = 0.4
LINGER_SECONDS = 0.5
Stamp = tuple[int, int]  # A write's logical time, and the server that accepted it.


class Peer:
    def __init__(self) -> None:
        # Either end may connect or disconnect by raising this number. It is odd while they are connected.
        self.link = 0
        self.summary: Message = {"link": 0, "vector": [0] * IDS, "commits": 0}
        self.has_news = Event()

    def is_connected(self) -> bool:
        return self.link % 2 == 1


class Server:
    def __init__(self, me: int) -> None:
        self.me = me
        self.lock = Condition()
        self.peers: dict[int, Peer] = {}
        self.writes: dict[Stamp, list[str]] = {}  # The kind, and then its arguments.
        self.vector = [0] * IDS
        self.commits: list[Stamp] = []
        self.primary = 0  # The server that makes the next commit.
        self.retirement: Stamp | None = None
        if me != 0:
            self.accept("CREATE", str(me))

    # The threads

    def on_command(self, master: Connection, line: str) -> None:
        command, *ids = line.split()
        if command == "printLog":
            with self.lock:
                entries = [self.entry(stamp, "TRUE") for stamp in self.commits]
                entries += [self.entry(stamp, "FALSE") for stamp in self.tentative()]
            master.send("log " + ",".join(entries))
            return
        with self.lock:
            if command == "retire" and self.retirement is None:
                self.retirement = self.accept("RETIRE", str(self.me))
            for other in set(map(int, ids)) - {self.me}:
                peer = self.peer(other)
                peer.link += 2 if peer.is_connected() == (command == "createConn") else 1
                peer.has_news.set()
            self.publish(has_changed=command == "retire")

    def on_message(self, connection: Connection, line: str) -> None:
        message = json.loads(line)
        with self.lock:
            if message["kind"] == "gossip":
                self.merge(message)
                return
            if message["kind"] == "get":
                reply = self.read(message["arguments"][0], message["seen"])
            else:
                kind = "PUT" if message["kind"] == "add" else "DELETE"
                reply = {"stamp": self.accept(kind, *message["arguments"])}
                self.publish(has_changed=True)
        connection.send(json.dumps(reply))

    def run_gossip(self, other: int, peer: Peer) -> None:
        while True:
            retry_at = time.monotonic() + RETRY_SECONDS
            with suppress(OSError), closing(connect(other)) as connection:
                while True:
                    with self.lock:
                        peer.has_news.clear()
                        message = self.gossip(peer)
                    connection.send(json.dumps(message))
                    if not peer.has_news.wait(RETRY_SECONDS):
                        self.wait_while_agreed(peer)
            time.sleep(max(0, retry_at - time.monotonic()))
            self.wait_while_agreed(peer)

    def wait_while_agreed(self, peer: Peer) -> None:
        with self.lock:
            agrees = self.agrees(peer, peer.summary)
        if agrees:
            peer.has_news.wait()

    def run_retirement(self) -> None:
        with self.lock:
            self.lock.wait_for(lambda: self.retirement in self.commits and self.heirs())
            # The other neighbours, among them the next primary, may depend on this server for the last commits.
            peers = self.peers.values()
            self.lock.wait_for(lambda: all(self.agrees(peer, peer.summary) for peer in peers), LINGER_SECONDS)
            self.lock.wait_for(self.heirs)
            os._exit(0)

    # All methods below need the lock.

    def peer(self, other: int) -> Peer:
        if other not in self.peers:
            self.peers[other] = Peer()
            spawn(self.run_gossip, other, self.peers[other])
        return self.peers[other]

    def summary(self, peer: Peer) -> Message:
        return {"link": peer.link, "vector": list(self.vector), "commits": len(self.commits)}

    def agrees(self, peer: Peer, summary: Message) -> bool:
        return summary == self.summary(peer) if peer.is_connected() else summary["link"] == peer.link

    def heirs(self) -> list[int]:
        """The connected servers that have the whole log and are not retiring."""
        retiring = {server for (_, server), write in self.writes.items() if write[0] == "RETIRE"}
        return [
            other
            for other, peer in self.peers.items()
            if other not in retiring and peer.is_connected() and self.agrees(peer, peer.summary)
        ]

    def tentative(self) -> list[Stamp]:
        return sorted(self.writes.keys() - self.commits)

    def entry(self, stamp: Stamp, committed: str) -> str:
        kind, *arguments = self.writes[stamp]
        return f"{kind}:({','.join(arguments)}):{committed}"

    def accept(self, *write: str) -> Stamp:
        self.vector[self.me] = max(self.vector) + 1
        stamp = self.vector[self.me], self.me
        self.writes[stamp] = list(write)
        return stamp

    def read(self, song: str, seen: list[Stamp]) -> Message:
        if any(self.vector[server] < clock for clock, server in seen):
            return {"value": "ERR_DEP"}
        for stamp in reversed(self.commits + self.tentative()):
            kind, name, *url = self.writes[stamp]
            if kind in ("PUT", "DELETE") and name == song:
                return {"value": url[0] if url else "ERR_KEY", "stamp": stamp}
        return {"value": "ERR_KEY"}

    def publish(self, has_changed: bool) -> None:
        """Commits what this server may commit, and wakes the threads that have work."""
        before = len(self.commits)
        if self.primary == self.me:
            self.commits += [stamp for stamp in self.tentative() if stamp != self.retirement]
            if self.retirement and (heirs := self.heirs()):
                self.commits.append(self.retirement)
                self.primary = heirs[0]
        if has_changed or len(self.commits) > before:
            for peer in self.peers.values():
                if peer.is_connected():
                    peer.has_news.set()
        if self.retirement:
            self.lock.notify()

    def gossip(self, peer: Peer) -> Message:
        message: Message = {
            "kind": "gossip",
            "from": self.me,
            "mine": self.summary(peer),
            "yours": peer.summary,
        }
        if peer.is_connected():
            known = peer.summary["vector"]
            message["writes"] = [
                (*stamp, write) for stamp, write in self.writes.items() if stamp[0] > known[stamp[1]]
            ]
            message["commits"] = self.commits[peer.summary["commits"] :]
            message["primary"] = self.primary
        return message

    def merge(self, message: Message) -> None:
        peer = self.peer(message["from"])
        peer.summary = message["mine"]
        peer.link = max(peer.link, peer.summary["link"])
        before = self.summary(peer)
        if peer.is_connected() and "writes" in message:
            for clock, server, write in message["writes"]:
                self.writes[clock, server] = write
                self.vector[server] = max(self.vector[server], clock)
            if peer.summary["commits"] > len(self.commits):
                self.commits[message["yours"]["commits"] :] = map(tuple, message["commits"])
                self.primary = message["primary"]
        self.publish(has_changed=self.summary(peer) != before)
        if not self.agrees(peer, message["yours"]):
            peer.has_news.set()


if __name__ == "__main__":
    node = Server(int(sys.argv[1]))
    listen(PEER_PORT + node.me, node.on_message)
    listen(int(sys.argv[2]), node.on_command)
    node.run_retirement()
