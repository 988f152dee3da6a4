"""A chat server with a reader thread and a writer thread per peer.

A peer is alive while its connection is open. No thread holds both locks at once.
"""

from __future__ import annotations

import os
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from queue import SimpleQueue
from threading import Lock, Thread

HOST = "127.0.0.1"
PEER_PORT = 3000
PING_SECONDS = 0.5
DIAL_SECONDS = 1.0


class Server:
    def __init__(self, me: int) -> None:
        self.me = me
        self.ping = b"ping %d\n" % me
        self.log_lock = Lock()
        self.log: list[bytes] = []
        self.peers_lock = Lock()
        self.peers: dict[int, SimpleQueue[bytes]] = {}

    def record(self, message: bytes) -> None:
        with self.log_lock:
            self.log.append(message)

    def send_to_all(self, line: bytes) -> None:
        with self.peers_lock:
            for outbox in self.peers.values():
                outbox.put(line)

    def broadcast(self, message: bytes) -> None:
        self.record(message)
        self.send_to_all(b"msg %d %s\n" % (self.me, message))

    def serve_master(self, connection: socket.socket) -> None:
        for line in read_lines(connection):
            command, _, message = line.partition(b" ")
            if command == b"broadcast":
                self.broadcast(message)
            elif command == b"get":
                with self.log_lock:
                    messages = b",".join(self.log)
                connection.sendall(b"messages %s\n" % messages)
            elif command == b"alive":
                with self.peers_lock:
                    ids = sorted([self.me, *self.peers])
                connection.sendall(b"alive %s\n" % b",".join(b"%d" % peer for peer in ids))
            elif command == b"crash":
                os._exit(0)

    def serve_peer(self, connection: socket.socket) -> None:
        outbox: SimpleQueue[bytes] = SimpleQueue()
        outbox.put(self.ping)
        writer = spawn(write_lines, connection, outbox)
        lines = read_lines(connection)
        if greeting := next(lines, None):
            peer = int(greeting.split()[1])
            with self.peers_lock:
                self.peers[peer] = outbox
            for line in lines:
                if line.startswith(b"msg "):
                    self.record(line.split(b" ", 2)[2])
            with self.peers_lock:
                # A restarted peer may already have a new connection.
                if self.peers.get(peer) is outbox:
                    del self.peers[peer]
        outbox.put(b"")
        writer.join()
        connection.close()

    def dial(self) -> None:
        readers: dict[int, Thread] = {}
        while True:
            for peer in range(self.me):
                if peer in readers and readers[peer].is_alive():
                    continue
                connection = socket.socket()
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if connection.connect_ex((HOST, PEER_PORT + peer)) == 0:
                    readers[peer] = spawn(self.serve_peer, connection)
                else:
                    connection.close()
            time.sleep(DIAL_SECONDS)


def spawn(work: Callable[..., None], *arguments: object) -> Thread:
    thread = Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def listen(port: int, serve: Callable[[socket.socket], None]) -> None:
    listener = socket.create_server((HOST, port))
    while True:
        connection, _ = listener.accept()
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        spawn(serve, connection)


def read_lines(connection: socket.socket) -> Iterator[bytes]:
    """Drops a last line that a crash has cut off."""
    with suppress(OSError), connection.makefile("rb", 1 << 16) as stream:
        for line in stream:
            if line.endswith(b"\n"):
                yield line[:-1]


def write_lines(connection: socket.socket, outbox: SimpleQueue[bytes]) -> None:
    """Stops at an empty item."""
    with suppress(OSError), connection.makefile("wb") as stream:
        while line := outbox.get():
            stream.write(line)
            if outbox.empty():
                stream.flush()


def main() -> None:
    me, _, port = map(int, sys.argv[1:])
    server = Server(me)
    spawn(listen, PEER_PORT + me, server.serve_peer)
    spawn(listen, port, server.serve_master)
    spawn(server.dial)
    while True:
        time.sleep(PING_SECONDS)
        server.send_to_all(server.ping)


if __name__ == "__main__":
    main()
