"""A host in the engine, and the master's connections to it."""

from __future__ import annotations

import errno
import os
import socket
from pathlib import Path
from typing import cast

from ovid_master.system.hosts import Host
from ovid_master.system.mounts import Files
from ovid_master.virtual_time.engine import Engine, text_of

# The numbers of connections start here, above those of real descriptors.
FIRST_NUMBER = 1 << 30


class VirtualHost(Host):
    """A server with its own network, and with `files` its own view of the file system."""

    def __init__(self, engine: Engine, server: int, directory: Path, files: Files | None) -> None:
        super().__init__(files.folder if files else directory)
        self.engine, self.server, self.files = engine, server, files
        if files:
            self.environment, self.traces = files.environment, files.traces

    def socket(self) -> socket.socket:
        return cast("socket.socket", VirtualSocket(self.engine, self.server))


class VirtualSocket:
    """The methods of a TCP socket that the master uses. It never blocks, and only the virtual clock can select it."""

    def __init__(self, engine: Engine, server: int) -> None:
        self._engine, self._server = engine, server
        self._number: int | None = None
        self._peer = ("", 0)

    def connect(self, address: tuple[str, int]) -> None:
        self._number, self._peer = self._engine.ask("connect", host=self._server, port=address[1]), address
        if self._number is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))

    def send(self, data: bytes) -> int:
        return int(self._transfer("send", data=text_of(bytes(data))))

    def recv(self, size: int) -> bytes:
        return str(self._transfer("receive", capacity=size)).encode("latin-1")

    def close(self) -> None:
        if self._number is not None:
            self._engine.tell("close", connection=self._number)
            self._number = None

    def fileno(self) -> int:
        return -1 if self._number is None else FIRST_NUMBER + self._number

    def getsockname(self) -> tuple[str, int]:
        """The master has no use for its own port."""
        return self._peer[0], 0

    def getpeername(self) -> tuple[str, int]:
        return self._peer

    def settimeout(self, *_: object) -> None:
        """No option affects this socket."""

    setblocking = setsockopt = settimeout

    def _transfer(self, request: str, **fields: object) -> int | str:
        result = (
            None if self._number is None else self._engine.ask(request, connection=self._number, **fields)
        )
        if result is None or (isinstance(result, int) and result < 0):
            number = errno.EBADF if result is None else -result
            raise OSError(number, os.strerror(number))
        return cast("int | str", result)
