"""TCP connections on 127.0.0.1 that carry lines of text.

Lines arrive whole and in order, however TCP splits or merges them. If a connection closes, the lines that
were sent last may be lost. Each connection has one thread that reads and one that writes, so a slow or frozen
peer blocks nothing else. Handlers run in the event loop.
"""

from __future__ import annotations

import contextlib
import os
import queue
import socket
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import NoReturn, Protocol

import loop

REDIAL_SECONDS = 0.1
FLUSH_SECONDS = 0.5
UNSENT_BYTES_MAX = 16 << 20


class Handler(Protocol):
    """For each connection: `on_open`, then `on_line` for each line without its newline, then `on_close`."""

    def on_open(self, connection: Connection) -> None: ...
    def on_line(self, connection: Connection, line: str) -> None: ...
    def on_close(self, connection: Connection) -> None: ...


def listen(port: int, handler: Handler) -> None:
    """Accepts connections on the port."""
    # create_server sets SO_REUSEADDR. Without it, the port of a crashed server can stay "in use" for a minute.
    listener = socket.create_server(("127.0.0.1", port))

    def accept() -> None:
        while True:
            try:
                _spawn(partial(Connection(listener.accept()[0])._read, handler))
            except OSError:
                time.sleep(REDIAL_SECONDS)

    _spawn(accept)


def dial(port: int, handler: Handler) -> None:
    """Connects to the port in the background, and tries again whenever that fails or the connection closes."""

    def redial() -> None:
        while True:
            with contextlib.suppress(OSError):
                Connection(socket.create_connection(("127.0.0.1", port)))._read(handler)
            time.sleep(REDIAL_SECONDS)

    _spawn(redial)


def crash() -> NoReturn:
    """Exits once the lines that were already sent have left the process, or after FLUSH_SECONDS."""
    deadline = time.monotonic() + FLUSH_SECONDS
    while any(connection._unsent_bytes() for connection in _open) and time.monotonic() < deadline:
        time.sleep(0.001)
    os._exit(1)


class Connection:
    def __init__(self, sock: socket.socket) -> None:
        # Without TCP_NODELAY, the kernel delays small messages to send several as one.
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = sock
        self._outbox: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        self._queued_bytes = self._written_bytes = 0

    def send(self, line: str) -> None:
        """Queues a line and returns at once. Closes the connection if the other end is too far behind."""
        if "\n" in line:
            raise ValueError(f"a line must not contain a newline: {line!r}")
        if self._unsent_bytes() > UNSENT_BYTES_MAX:
            self.close()
        elif self in _open:
            data = f"{line}\n".encode()
            self._queued_bytes += len(data)
            self._outbox.put(data)

    def close(self) -> None:
        """Discards unsent lines. The handler may still get lines that have arrived, and then `on_close`."""
        if self in _open:
            _open.remove(self)
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    def _unsent_bytes(self) -> int:
        return self._queued_bytes - self._written_bytes

    def _read(self, handler: Handler) -> None:
        _spawn(self._write)
        loop.post(partial(self._opened, handler))
        # One `recv` may return half a line or forty lines. The file object buffers them and yields lines.
        with contextlib.suppress(OSError), self._socket.makefile("rb") as stream:
            for data in stream:
                if data.endswith(b"\n"):  # Otherwise the connection has closed in the middle of a line.
                    loop.post(partial(handler.on_line, self, data[:-1].decode("utf-8", "replace")))
        loop.post(partial(self._closed, handler))

    def _write(self) -> None:
        with self._socket:
            while data := self._outbox.get():
                # The reader reports a broken connection, after the lines that arrived before it broke.
                with contextlib.suppress(OSError):
                    self._socket.sendall(data)
                self._written_bytes += len(data)

    def _opened(self, handler: Handler) -> None:
        _open.add(self)
        handler.on_open(self)

    def _closed(self, handler: Handler) -> None:
        _open.discard(self)
        self._outbox.put(b"")  # ends the writer
        handler.on_close(self)


class Master:
    """The connection to the master. `on_command` gets each line that the master sends."""

    def __init__(self, port: int, on_command: Callable[[str], None]) -> None:
        self._on_command = on_command
        self._connection: Connection | None = None
        self._waiting: list[str] = []
        listen(port, self)

    def send(self, line: str) -> None:
        """Sends a line to the master, now or as soon as it connects."""
        if self._connection is None:
            self._waiting.append(line)
        else:
            self._connection.send(line)

    def on_open(self, connection: Connection) -> None:
        self._connection = connection
        for line in self._waiting:
            connection.send(line)
        self._waiting.clear()

    def on_line(self, connection: Connection, line: str) -> None:
        self.on_open(connection)  # With several masters, the one that asked last gets the answers.
        self._on_command(line)

    def on_close(self, connection: Connection) -> None:
        if connection is self._connection:
            self._connection = None


_open: set[Connection] = set()


def _spawn(work: Callable[[], None]) -> None:
    threading.Thread(target=work, daemon=True).start()
