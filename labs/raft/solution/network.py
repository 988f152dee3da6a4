"""Messages between servers, as JSON in UDP datagrams. Raft tolerates their loss, repetition and reordering."""

from __future__ import annotations

import contextlib
import json
import socket
from collections.abc import Iterator
from typing import Any

Message = dict[str, Any]

HOST = "127.0.0.1"
BASE_PORT = 20000
DATAGRAM_BYTES_MAX = 1 << 16


class Network:
    """One server's access to the others. No method blocks."""

    def __init__(self, me: int) -> None:
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((HOST, BASE_PORT + me))
        self._socket.setblocking(False)

    def sockets(self) -> list[socket.socket]:
        """The sockets that become readable when a message arrives."""
        return [self._socket]

    def send(self, peer: int, message: Message) -> None:
        with contextlib.suppress(OSError):
            self._socket.sendto(json.dumps(message).encode(), (HOST, BASE_PORT + peer))

    def receive(self) -> Iterator[Message]:
        """The messages that have arrived."""
        with contextlib.suppress(BlockingIOError):
            while True:
                yield json.loads(self._socket.recv(DATAGRAM_BYTES_MAX))
