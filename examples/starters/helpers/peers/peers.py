"""Messages between the processes of a lab, addressed by id. A message is one line of text.

Process `id` listens on port 20000 + id and dials every smaller id, so each pair shares one connection.
A peer is *up* while that connection is open. The guarantees are:

- Sending never blocks. A message to a peer that is not up is dropped.
- While a peer stays up, messages arrive whole, once and in order.
- When a peer goes down, the last messages in either direction may be lost. They are not sent again.
- A peer that exits is reported down after its last message. A reset connection is reported down too.
- A peer that starts, restarts or becomes reachable is up within 0.1 s plus one round trip.
- A paused or partitioned peer stays up, and its messages arrive late. Only a timeout can detect that.
- A message to your own id arrives like any other, after the current event has been handled.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Protocol

import loop
import net

BASE_PORT = 20000


class PeerHandler(Protocol):
    def on_message(self, sender: int, message: str) -> None: ...
    def on_peer_up(self, peer: int) -> None: ...
    def on_peer_down(self, peer: int) -> None: ...


class Peers:
    def __init__(self, own_id: int, handler: PeerHandler) -> None:
        self._own_id = own_id
        self._handler = handler
        self._connections: dict[int, net.Connection] = {}
        self._ids: dict[net.Connection, int | None] = {}  # None until the other end has said hello
        net.listen(BASE_PORT + own_id, self)
        for peer in range(own_id):
            net.dial(BASE_PORT + peer, self)

    def send(self, to: int, message: str) -> None:
        if to == self._own_id:
            loop.post(partial(self._handler.on_message, to, message))
        elif to in self._connections:
            self._connections[to].send(message)

    def up(self) -> list[int]:
        """The peers that are up, in ascending order, without this process."""
        return sorted(self._connections)

    def on_open(self, connection: net.Connection) -> None:
        self._ids[connection] = None
        connection.send(f"hello {self._own_id}")

    def on_line(self, connection: net.Connection, line: str) -> None:
        if connection not in self._ids:
            return  # A newer connection has replaced this one.
        if (peer := self._ids[connection]) is not None:
            self._handler.on_message(peer, line)
        elif hello := re.fullmatch(r"hello (\d+)", line):
            peer = int(hello[1])
            if peer in self._connections:  # The peer has reconnected before its old connection closed.
                self.on_close(self._connections[peer])
            self._ids[connection] = peer
            self._connections[peer] = connection
            self._handler.on_peer_up(peer)
        else:
            self.on_close(connection)

    def on_close(self, connection: net.Connection) -> None:
        connection.close()
        if (peer := self._ids.pop(connection, None)) is not None:
            del self._connections[peer]
            self._handler.on_peer_down(peer)
