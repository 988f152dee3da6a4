"""Deprecated: the master no longer uses this module. It stays because labs of release 0.2.0 could import it."""

from __future__ import annotations

import contextlib
import socket
import struct


class Barrier:
    """Waits for UDP datagrams whose delivery a busy kernel has deferred.

    All loopback packets of one CPU pass through one queue, so a datagram sent on that CPU arrives after them.
    """

    def __init__(self) -> None:
        # Waiting has a cost, which most runs can avoid because they have no UDP sockets.
        self.is_needed = False
        self._sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._sock.bind(("127.0.0.1", 0))
        self._sock.connect(self._sock.getsockname())
        # A datagram can be dropped when that queue is full.
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 1, 0))

    def wait(self) -> None:
        """Returns when the packets sent so far have arrived."""
        if not self.is_needed:
            return
        self._sock.send(b"")
        with contextlib.suppress(BlockingIOError):
            self._sock.recv(1)
