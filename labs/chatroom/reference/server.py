"""One server of the chat room: `server.py <id> <n> <port>`.

Each server connects to the smaller ids and accepts the larger ones, so every pair shares one TCP connection, which
keeps each sender's messages in order. A peer is alive from its first line until its connection ends or falls silent.
Code under `mistake(...)` belongs to the wrong solutions; skip it to read the correct one.
"""

from __future__ import annotations

import contextlib
import os
import socket
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable

from chat_log import ChatLog
from link import PING_SECONDS, Link
from mistakes import mistake

HOST = "127.0.0.1"
PEER_BASE_PORT = 3000
DIAL_SECONDS = 0.2
SILENCE_SECONDS = PING_SECONDS + 0.04 if mistake("tight-timeout") else 0.9


class Server:
    def __init__(self, own_id: int) -> None:
        self._id = own_id
        self._lock = threading.RLock()  # guards everything below
        self._log = ChatLog(own_id)
        self._links: dict[int, Link] = {}
        self._dialed: set[int] = set()
        self._backlog: defaultdict[int, list[bytes]] = defaultdict(list)
        self._lost_at: dict[int, float] = {}

    def dial(self) -> None:
        """Keeps a connection to every running server with a smaller id."""
        pause_seconds = DIAL_SECONDS
        while True:
            with self._lock:
                missing = [peer for peer in range(self._id) if peer not in self._dialed]
            for peer in missing:
                with contextlib.suppress(OSError):
                    sock = socket.create_connection((HOST, PEER_BASE_PORT + peer))
                    with self._lock:
                        self._dialed.add(peer)
                    spawn(self._serve_dialed, sock, peer)
                    pause_seconds = DIAL_SECONDS
            if mistake("dials-once"):
                return
            if mistake("unbounded-backoff"):
                pause_seconds = pause_seconds * 2 if missing else DIAL_SECONDS
            time.sleep(pause_seconds)

    def serve_peer(self, sock: socket.socket) -> None:
        """Handles the lines of another server until its connection ends."""
        link, peer = Link(sock, self._id), None
        for line in link.lines():
            kind, _, rest = line.partition(b" ")
            sender, _, text = rest.partition(b" ")
            if not sender.isdigit():
                continue
            with self._lock:
                if peer is None:
                    peer = int(sender)
                    self._join(peer, link)
                if kind == b"msg":
                    self._receive(int(sender), text)
        link.close()
        with self._lock:
            # The peer may have restarted and connected again before this connection ended.
            if peer is not None and self._links.get(peer) is link:
                self._leave(peer)

    def serve_master(self, sock: socket.socket) -> None:
        """Executes the master's commands in order."""
        if mistake("drops-idle-master"):
            sock.settimeout(5)
        with sock, sock.makefile("rb") as lines, contextlib.suppress(OSError):
            for line in lines:
                with self._lock:
                    answer = self._execute(line.removesuffix(b"\n"))
                if answer is not None:
                    sock.sendall(answer + b"\n")

    def _serve_dialed(self, sock: socket.socket, peer: int) -> None:
        try:
            self.serve_peer(sock)
        finally:
            with self._lock:
                self._dialed.remove(peer)

    def _execute(self, line: bytes) -> bytes | None:
        verb, _, text = line.partition(b" ")
        if verb == b"get":
            texts = b",".join(self._log.texts())
            return b"messages " + (texts.rstrip(b",") if mistake("strips-commas") else texts)
        if verb == b"alive":
            ids = sorted(self._alive(), key=str) if mistake("alive-in-text-order") else sorted(self._alive())
            return b"alive " + b",".join(b"%d" % each for each in ids)
        if verb == b"broadcast":
            self._broadcast(text)
        elif verb == b"crash":
            os._exit(0)
        return None

    def _alive(self) -> set[int]:
        now = time.monotonic()
        alive = {peer for peer, link in self._links.items() if now - link.heard_at < SILENCE_SECONDS}
        if mistake("slow-crash-detection"):
            alive |= {peer for peer, lost_at in self._lost_at.items() if now - lost_at < 3}
        return alive | {self._id}

    def _broadcast(self, text: bytes) -> None:
        if mistake("own-messages-late"):
            threading.Timer(0.5, self._log.append, (self._id, text)).start()
        elif not mistake("no-own-messages"):
            self._log.append(self._id, text)
        if mistake("stale-sequence-numbers"):
            text = b"%d %s" % (self._log.count(self._id), text)
        line = b"msg %d %s" % (self._id, text)
        receivers = list(self._links)
        if mistake("routes-through-lowest") and self._hub() != self._id:
            receivers = [self._hub()]
        for peer in receivers:
            self._links[peer].send(line)
        if mistake("backlog-for-the-dead"):
            for peer in self._lost_at.keys() - self._links.keys():
                self._backlog[peer].append(line)

    def _receive(self, sender: int, text: bytes) -> None:
        if mistake("stale-sequence-numbers"):
            number, _, text = text.partition(b" ")
            if int(number) <= self._log.count(sender):
                return
        if mistake("splits-at-whitespace"):
            text = b" ".join(text.split())
        if mistake("routes-through-lowest") and self._hub() == self._id:
            for peer in self._links.keys() - {sender}:
                self._links[peer].send(b"msg %d %s" % (sender, text))
        self._log.append(sender, text)

    def _hub(self) -> int:
        return min(self._alive())

    def _join(self, peer: int, link: Link) -> None:
        self._links[peer] = link
        if mistake("backlog-for-the-dead"):
            for line in self._backlog.pop(peer, []):
                link.send(line)

    def _leave(self, peer: int) -> None:
        del self._links[peer]
        self._lost_at[peer] = time.monotonic()
        if mistake("forgets-crashed-sender"):
            self._log.forget(peer)


def spawn(function: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


def accept(listener: socket.socket, serve: Callable[[socket.socket], None]) -> None:
    while True:
        with contextlib.suppress(ConnectionError):
            spawn(serve, listener.accept()[0])


def main(own_id: int, port: int) -> None:
    server = Server(own_id)
    # create_server sets SO_REUSEADDR, so a restarted server can bind at once.
    spawn(accept, socket.create_server((HOST, PEER_BASE_PORT + own_id)), server.serve_peer)
    masters = socket.create_server((HOST, port))
    spawn(server.dial)
    accept(masters, server.serve_master)


if __name__ == "__main__":
    if len(sys.argv) != 4 or not all(word.isdigit() for word in sys.argv[1:]):
        sys.exit("usage: server.py <id> <n> <port>")
    main(int(sys.argv[1]), int(sys.argv[3]))
