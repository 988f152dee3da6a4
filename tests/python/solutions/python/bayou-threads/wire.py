"""Blocking TCP connections that carry lines, with a thread for each incoming one."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import closing, suppress
from threading import Thread
from typing import Any

Message = dict[str, Any]
HOST = "127.0.0.1"
PEER_PORT = 20000


class Connection:
    def __init__(self, stream: socket.socket) -> None:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = stream
        self.reader = stream.makefile("rb")

    def send(self, line: str) -> None:
        self.stream.sendall(line.encode() + b"\n")

    def receive(self) -> str:
        line = self.reader.readline()
        if not line.endswith(b"\n"):
            raise ConnectionError("the other end has closed the connection")
        return line[:-1].decode()

    def close(self) -> None:
        self.reader.close()
        self.stream.close()


def spawn(work: Callable[..., None], *arguments: object) -> None:
    Thread(target=work, args=arguments, daemon=True).start()


def connect(server: int, timeout: float | None = None) -> Connection:
    return Connection(socket.create_connection((HOST, PEER_PORT + server), timeout))


def listen(port: int, handle: Callable[[Connection, str], None]) -> None:
    """Binds the port and returns. Each connection's thread passes its lines to `handle`."""
    listener = socket.create_server((HOST, port))

    def accept() -> None:
        while True:
            spawn(serve, Connection(listener.accept()[0]))

    def serve(connection: Connection) -> None:
        with closing(connection), suppress(ConnectionError):
            while True:
                handle(connection, connection.receive())

    spawn(accept)
