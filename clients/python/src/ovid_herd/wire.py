"""HTTP/1.1 with asyncio: requests with JSON, and streams of server-sent events.

This module knows nothing of sessions and never repeats a request. If an answer does not arrive, `Interrupted`
says whether the server may have carried out the request."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import io
import json
import os
import ssl
import time
import urllib.parse
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import Any, NamedTuple, TypeVar, Union

from ovid_herd.errors import Invalid, Unreachable, Untrusted
from ovid_local import UntrustedUser, check_server

T = TypeVar("T")

Tls = Union[ssl.SSLContext, str, "os.PathLike[str]", None]
"""Which servers are trusted: as a context says, or those of an authority whose certificate is in this file
(PEM)."""

# The server closes unused connections after a while. A request on such a connection would be lost.
_REUSE_SECONDS = 5.0
_CLOSE_SECONDS_MAX = 1.0


class Interrupted(Exception):
    """The answer did not arrive."""

    def __init__(self, text: str, sent: bool) -> None:
        super().__init__(text)
        self.sent = sent
        """Whether the server may have carried out the request."""


class Answer(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    data: Any
    """The JSON of the body; None if there is none."""

    @property
    def error(self) -> str:
        """Why the request failed."""
        text = self.data.get("error") if isinstance(self.data, dict) else None
        return text if isinstance(text, str) else f"the server returned HTTP status {self.status}"

    @property
    def retry_after(self) -> float | None:
        """After so many seconds the request can be sent again."""
        text = self.headers.get("retry-after", "")
        return float(text) if text.isascii() and text.isdigit() else None


class ServerEvent(NamedTuple):
    id: str | None
    name: str
    data: str


class Server:
    """The address of a server, and the connection to it that can be used again."""

    def __init__(self, address: str, tls: Tls) -> None:
        url = urllib.parse.urlsplit(address if "://" in address else f"//{address}", scheme="http")
        try:
            host, port = url.hostname, url.port
        except ValueError:
            host, port = None, None
        if not host or url.scheme not in ("http", "https"):
            raise ValueError(f"invalid address {address!r}: expected host:port or https://host:port")
        encrypted = url.scheme == "https" or tls is not None
        self._tls = _context_of(tls) if encrypted else None
        self._host, self._port = host, port or (443 if encrypted else 80)
        shown = f"[{host}]" if ":" in host else host
        self._name = f"{shown}:{self._port}"
        self._path = url.path.rstrip("/")
        self._free: Connection | None = None
        self._free_since = 0.0
        self._open: set[Connection] = set()

    def __str__(self) -> str:
        return f"{'http' if self._tls is None else 'https'}://{self._name}{self._path}"

    async def ask(
        self, method: str, path: str, token: str = "", body: object = None, *, once: bool = False
    ) -> Answer:
        """Sends a request. With `once`, it takes a new connection, on which requests are lost less often. Raises
        `Interrupted` and `Unreachable`."""
        connection = (None if once else self._take_free()) or await self._connect()
        try:
            with self._interruptions():
                answer = await connection.ask(self._head(method, path, token), body)
            if answer.headers.get("connection", "").lower() != "close" and self._free is None:
                self._free, self._free_since = connection, time.monotonic()
        finally:
            if connection is not self._free:
                self._drop(connection)
        return answer

    async def listen(self, path: str, token: str, after: str) -> Answer | Events:
        """The events behind the one with this id, or the answer if it is an error. Raises as `ask`."""
        head = self._head("GET", path, token, f"Accept: text/event-stream\r\nLast-Event-ID: {after}\r\n")
        connection = await self._connect()
        events = None
        try:
            with self._interruptions():
                status, headers = await connection.send(head, None)
                if status != 200:
                    return await connection.answer(status, headers)
            events = Events(self, connection, connection.body(status, headers))
            return events
        finally:
            if events is None:
                self._drop(connection)

    async def close(self) -> None:
        """Closes all connections. Requests and streams on them are interrupted."""
        self._free = None
        ending = [asyncio.ensure_future(connection.end()) for connection in self._open]
        if ending:
            await asyncio.wait(ending, timeout=_CLOSE_SECONDS_MAX)

    def _head(self, method: str, path: str, token: str, more: str = "") -> str:
        login = f"Authorization: Bearer {token}\r\n" if token else ""
        return f"{method} {self._path}{path} HTTP/1.1\r\nHost: {self._name}\r\n{login}{more}"

    def _take_free(self) -> Connection | None:
        connection, self._free = self._free, None
        if connection and (connection.has_ended or time.monotonic() - self._free_since > _REUSE_SECONDS):
            self._drop(connection)
            return None
        return connection

    @contextlib.contextmanager
    def _interruptions(self) -> Iterator[None]:
        """Reports every kind of a broken connection as `Interrupted`."""
        try:
            yield
        except Unreachable:
            raise
        except (OSError, EOFError, asyncio.LimitOverrunError, http.client.HTTPException) as error:
            raise Interrupted(f"the connection to {self} was lost: {_text_of(error)}", sent=True) from None

    async def _connect(self) -> Connection:
        try:
            reader, writer = await asyncio.open_connection(self._host, self._port, ssl=self._tls)
            if self._tls is None:
                check_server(writer.transport)
        except UntrustedUser as error:
            raise Untrusted(str(error)) from None
        except ssl.SSLCertVerificationError as error:
            text = f"the certificate of {self} is not trusted: {error.verify_message}"
            raise Untrusted(text) from None
        except (OSError, UnicodeError) as error:
            hint = "; check that the server uses TLS" if isinstance(error, ssl.SSLError) else ""
            text = f"cannot connect to {self}: {_text_of(error)}{hint}"
            raise Interrupted(text, sent=False) from None
        connection = Connection(reader, writer, str(self))
        self._open.add(connection)
        return connection

    def _drop(self, connection: Connection) -> None:
        self._open.discard(connection)
        connection.close()


class Connection:
    """A connection with one request at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, server: str) -> None:
        self._reader, self._writer, self._server = reader, writer, server

    @property
    def has_ended(self) -> bool:
        return self._reader.at_eof() or self._writer.is_closing()

    def close(self) -> None:
        self._writer.close()

    async def end(self) -> None:
        """Closes the connection, and waits until that is done."""
        self.close()
        with contextlib.suppress(OSError):
            await self._writer.wait_closed()

    async def ask(self, head: str, body: object) -> Answer:
        return await self.answer(*await self.send(head, body))

    async def answer(self, status: int, headers: http.client.HTTPMessage) -> Answer:
        """The whole answer that begins so."""
        data = b"".join([part async for part in self.body(status, headers)])
        if not headers.get("content-type", "").startswith("application/json"):
            return Answer(status, headers, None)
        try:
            return Answer(status, headers, json.loads(data))
        except ValueError:
            raise Unreachable(f"{self._server} returned invalid JSON") from None

    async def send(self, head: str, body: object) -> tuple[int, http.client.HTTPMessage]:
        """Sends a request. Returns the status and the headers of the answer."""
        data = b"" if body is None else json.dumps(body).encode()
        kind = "" if body is None else "Content-Type: application/json\r\n"
        self._writer.write(f"{head}{kind}Content-Length: {len(data)}\r\n\r\n".encode() + data)
        await self._writer.drain()
        try:
            answer = await self._reader.readuntil(b"\r\n\r\n")
        except asyncio.IncompleteReadError as error:
            if not error.partial or error.partial.startswith(b"HTTP/"):
                raise
            answer = error.partial
        first, _, rest = answer.partition(b"\r\n")
        version, _, status = first.partition(b" ")
        if not version.startswith(b"HTTP/1.") or not status[:3].isdigit():
            raise Unreachable(
                f"{self._server} did not respond with HTTP; check the port and whether it requires TLS"
            )
        return int(status[:3]), http.client.parse_headers(io.BytesIO(rest))

    async def body(self, status: int, headers: http.client.HTTPMessage) -> AsyncIterator[bytes]:
        """The body of the answer, as it arrives."""
        if status == 204:
            return
        if headers.get("transfer-encoding", "").lower() == "chunked":
            while size := _size_of(await self._reader.readuntil(b"\r\n")):
                yield (await self._reader.readexactly(size + 2))[:-2]
            while await self._reader.readuntil(b"\r\n") != b"\r\n":
                pass
        elif "content-length" in headers:
            yield await self._reader.readexactly(int(headers["content-length"]))
        else:
            while part := await self._reader.read(1 << 16):
                yield part
            self._writer.close()


class Events:
    """Reads server-sent events. The last one is dropped if it is not complete."""

    def __init__(self, server: Server, connection: Connection, parts: AsyncIterator[bytes]) -> None:
        self._server, self._connection, self._parts = server, connection, parts
        self._rest = b""
        self._fields: dict[str, list[str]] = {}

    async def read(self) -> list[ServerEvent]:
        """Waits for events. Returns an empty list if there is only a part of one so far. Raises `Interrupted`."""
        with self._server._interruptions():
            async for part in self._parts:
                return list(self._cut(part))
            raise EOFError("the server closed the event stream")

    def close(self) -> None:
        self._server._drop(self._connection)

    def _cut(self, part: bytes) -> Iterator[ServerEvent]:
        *lines, self._rest = (self._rest + part).split(b"\n")
        for line in (line.rstrip(b"\r").decode(errors="replace") for line in lines):
            if line:
                # A comment has no name.
                name, _, value = line.partition(":")
                self._fields.setdefault(name, []).append(value[1:] if value.startswith(" ") else value)
                continue
            fields, self._fields = self._fields, {}
            if "data" in fields:
                id = fields["id"][-1] if "id" in fields else None
                yield ServerEvent(id, fields.get("event", ["message"])[-1], "\n".join(fields["data"]))


async def within(seconds: float, request: Coroutine[Any, Any, T]) -> T:
    """Waits for so many seconds, and then raises `Interrupted`.

    `asyncio.wait_for` can ignore before Python 3.12 that it is cancelled. An iterator would then wait forever."""
    task = asyncio.ensure_future(request)
    try:
        await asyncio.wait([task], timeout=max(0.0, seconds))
        if task.done():
            return task.result()
    finally:
        if not task.done():
            task.cancel()
            await asyncio.wait([task])
        if not task.cancelled():
            # Otherwise asyncio reports an error that nobody has seen.
            task.exception()
    raise Interrupted(f"the server has sent nothing for {seconds:.3g} s", sent=True)


def quoted(text: str) -> str:
    """A name as a part of a path. Raises `Invalid` if it has half of a character."""
    try:
        return urllib.parse.quote(text, safe="")
    except UnicodeEncodeError:
        raise Invalid(f"{text!r} contains a character that cannot be encoded as UTF-8") from None


def _size_of(line: bytes) -> int:
    try:
        return int(line.partition(b";")[0], 16)
    except ValueError:
        raise http.client.HTTPException("invalid chunk size in the response") from None


def _text_of(error: BaseException) -> str:
    return (getattr(error, "strerror", None) or str(error) or type(error).__name__).rstrip(".")


def _context_of(tls: Tls) -> ssl.SSLContext:
    if isinstance(tls, ssl.SSLContext):
        return tls
    try:
        return ssl.create_default_context(cafile=None if tls is None else os.fspath(tls))
    except OSError as error:
        raise ValueError(f"cannot load the CA file {tls}: {_text_of(error)}") from None
