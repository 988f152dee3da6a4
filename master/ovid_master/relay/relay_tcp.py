"""Relays TCP connections between servers.

Both ends see what they would see on a direct connection: half-close, resets and back-pressure are passed on, and data
that was written before a close or a crash arrives first.
"""

from __future__ import annotations

import contextlib
import errno
import select
import socket
import struct
from collections import deque
from collections.abc import Callable

from ovid_master.relay.links import Link
from ovid_master.relay.relay_loop import Address, Loop, Namespace, unmapped
from ovid_master.system import clock
from ovid_master.system.listeners import EPHEMERAL_PORT_MIN

READ_BYTES = 1 << 18
QUEUE_BYTES_MAX = 1 << 20
HANGUP = 0x2000 | 0x10 | 0x8  # EPOLLRDHUP, EPOLLHUP, EPOLLERR; `select` lacks the names on other systems
# A listener with a full backlog drops the SYN, and the kernel would only retry after a second.
REDIAL_SECONDS = 0.02
# With more connections waiting for one port, the rest stays in the mirror's backlog.
DIALS_MAX = 256


class Direction:
    """The data on its way from one end of a connection to the other."""

    def __init__(self, link: Link) -> None:
        self.link = link
        self.queue: deque[tuple[float, bytes]] = deque()
        self.ends_with_half = False  # whether the last entry of the queue is the second piece of a write
        self.queued_bytes = 0
        self.may_read = True
        self.has_hung_up = False
        # When the receiver may learn that the sender has closed; None while the sender has not.
        self.end_due: float | None = None
        self.is_reset = False
        self.is_done = False

    def discard(self) -> None:
        """Loses the queued data."""
        self.queue.clear()
        self.queued_bytes = 0


class Stream:
    """A connection that a server has dialled, and its continuation to the real listener."""

    def __init__(
        self, loop: Loop, near: socket.socket, links: tuple[Link, Link], on_read: Callable[[int], None]
    ) -> None:
        """`on_read(sender)` is called before anything that a server has sent is passed on."""
        self.forward, self.backward = Direction(links[0]), Direction(links[1])
        self.target = unmapped(near.getsockname())
        self.dial_due = clock.now() + links[0].delay_seconds
        self.is_closed = False
        self.on_close: Callable[[Stream], object] = lambda stream: None
        self._loop, self._near, self._on_read = loop, near, on_read
        self._far: socket.socket | None = None
        self._dialing: socket.socket | None = None
        self._id = next(loop.ids)
        self._timer_due: float | None = None
        self._record("open", links[0], "port", self.target[1])
        near.setblocking(False)
        near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        loop.watch(near, lambda events: self._on_events(self.forward, events))

    def dial(self, namespace: Namespace, source: Address) -> bool:
        """Connects to the real listener. False means that it has to be tried again after REDIAL_SECONDS."""
        if self._dialing is not None and not _is_connected(self._dialing):
            self._dialing.close()
            self._dialing = None
        if self._dialing is None:
            self._dialing = namespace.socket(self.target[0], socket.SOCK_STREAM)
            _bind_like(self._dialing, source)
            error = self._dialing.connect_ex(self.target)
            error = self._dialing.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) or error
            if error not in (0, errno.EINPROGRESS):
                self.abort("refused")
                return True
            if not _is_connected(self._dialing):
                return False
        self._far, self._dialing = self._dialing, None
        self._far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._loop.watch(self._far, lambda events: self._on_events(self.backward, events))
        self.pump()
        return True

    def pump(self) -> None:
        """Moves all data that can move now."""
        now = clock.now()
        for direction, source, sink in (
            (self.forward, self._near, self._far),
            (self.backward, self._far, self._near),
        ):
            if direction.may_read and source is not None and not self.is_closed:
                self._read(direction, source, now)
            if sink is not None and not self.is_closed and not direction.link.is_cut:
                self._write(direction, sink, now)
        if self.forward.is_done and self.backward.is_done and not self.is_closed:
            self._close("closed")

    def lose_held_data(self) -> None:
        """One end has crashed: what a partition holds back never arrives."""
        for direction in (self.forward, self.backward):
            direction.may_read = direction.has_hung_up = True
        self.pump()
        for direction in (self.forward, self.backward):
            if direction.link.is_cut:
                direction.discard()
                direction.end_due, direction.is_reset = 0.0, True

    def interrupt_write(self, server: int) -> None:
        """If the server's last write is split and has not arrived whole, the server dies in the middle of it."""
        self.pump()
        for direction in (self.forward, self.backward):
            if direction.link.sender == server and direction.queue and direction.ends_with_half:
                direction.queued_bytes -= len(direction.queue.pop()[1])
                direction.ends_with_half = False

    def abort(self, why: str) -> None:
        """Resets both ends."""
        for sock in (self._near, self._far):
            if sock is not None:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._close(why)

    def _on_events(self, direction: Direction, events: int) -> None:
        # Each read of a receiver reports that there is room, which only matters to data that waits.
        if self.is_closed or (events == select.EPOLLOUT and not (self.forward.queue or self.backward.queue)):
            return
        direction.may_read |= bool(events & (select.EPOLLIN | HANGUP))
        direction.has_hung_up |= bool(events & HANGUP)
        if events & select.EPOLLERR and direction.end_due is not None:
            # It had closed completely and has rejected later data. The writer's next write must fail.
            direction.is_reset, direction.is_done = True, False
        self.pump()

    def _read(self, direction: Direction, source: socket.socket, now: float) -> None:
        while direction.may_read and direction.end_due is None and direction.queued_bytes < QUEUE_BYTES_MAX:
            try:
                data = source.recv(READ_BYTES)
            except BlockingIOError:
                direction.may_read = False
                return
            except OSError:
                data, direction.is_reset = b"", True
            self._on_read(direction.link.sender)
            if not data:
                direction.end_due = now + direction.link.delay_seconds
                return
            self._record("write", direction.link, "data", data)
            pieces = direction.link.schedule(data, now)
            direction.queue.extend(pieces)
            direction.ends_with_half = len(pieces) > 1
            direction.queued_bytes += len(data)
            # After a short read the buffer is empty, and more data raises a new event.
            direction.may_read = len(data) == READ_BYTES or direction.has_hung_up

    def _write(self, direction: Direction, sink: socket.socket, now: float) -> None:
        queue = direction.queue
        while queue and queue[0][0] <= now:
            due, data = queue.popleft()
            parts = [data]
            while direction.link.is_merged and queue and queue[0][0] <= due:
                parts.append(queue.popleft()[1])
            data = b"".join(parts)
            try:
                sent = sink.send(data)
            except BlockingIOError:
                sent = 0
            except OSError:
                # The receiver is gone. The opposite direction delivers what it has sent, and then the reset.
                opposite = self.backward if direction is self.forward else self.forward
                opposite.may_read = opposite.has_hung_up = opposite.is_reset = True
                opposite.is_done = False
                direction.discard()
                self._pump_at(now)
                return
            direction.queued_bytes -= sent
            direction.link.delivered_bytes += sent
            if sent:
                self._record("deliver", direction.link, "size", sent)
            if sent < len(data):
                queue.appendleft((due, data[sent:]))
                return
        may_read = direction.may_read and (direction is self.forward or self._far is not None)
        if direction.end_due is None and may_read and direction.queued_bytes < QUEUE_BYTES_MAX:
            self._pump_at(now)
        elif queue:
            self._pump_at(queue[0][0])
        elif direction.end_due is not None and not direction.is_done:
            self._finish(direction, sink, direction.end_due, now)

    def _finish(self, direction: Direction, sink: socket.socket, due: float, now: float) -> None:
        if due > now:
            self._pump_at(due)
        elif direction.is_reset:
            self.abort("reset")
        else:
            direction.is_done = True
            with contextlib.suppress(OSError):  # The receiver has closed, too.
                sink.shutdown(socket.SHUT_WR)

    def _pump_at(self, due: float) -> None:
        if self._timer_due is None or due < self._timer_due:
            self._timer_due = due
            self._loop.call_at(due, lambda: self._on_timer(due))

    def _on_timer(self, due: float) -> None:
        if due == self._timer_due:
            self._timer_due = None
            self.pump()

    def _close(self, why: str) -> None:
        self.is_closed = True
        for sock in (self._near, self._far, self._dialing):
            if sock is not None:
                self._loop.close(sock)
        if self._loop.capture is not None:
            self._loop.capture.write_bulk("close", link=self._id, why=why)
        self.on_close(self)

    def _record(self, event: str, link: Link, name: str, value: int | bytes) -> None:
        if self._loop.capture is not None:
            self._loop.capture.write_traffic(event, self._id, (link.sender, link.receiver), name, value)


class Dialer:
    """Connects the streams from one server to one port of another, in the order in which they were dialled."""

    def __init__(
        self, loop: Loop, link: Link, receiver: Namespace, adopt: Callable[[socket.socket, Link], Stream]
    ) -> None:
        self._loop, self._link, self._receiver, self._adopt = loop, link, receiver, adopt
        self._mirrors: dict[socket.socket, None] = {}  # those that may have a backlog
        self._waiting: deque[tuple[Stream, Address]] = deque()
        self._has_timer = False

    def accept(self, mirror: socket.socket) -> None:
        """The mirror has new connections."""
        self._mirrors[mirror] = None
        self._take_backlog()
        self.dial()

    def dial(self) -> None:
        """Connects as many waiting streams as the link and the listener allow now."""
        while self._waiting and not self._link.is_cut and not self._has_timer:
            stream, source = self._waiting[0]
            now = clock.now()
            if not stream.is_closed and stream.dial_due > now:
                self._dial_at(stream.dial_due)
            elif stream.is_closed or stream.dial(self._receiver, source):
                self._waiting.popleft()
            else:
                self._dial_at(now + REDIAL_SECONDS)
        if self._mirrors and not self._waiting and not self._has_timer:
            self._dial_at(clock.now())  # Other sockets get their turn first.

    def _take_backlog(self) -> None:
        while self._mirrors and len(self._waiting) < DIALS_MAX:
            mirror = next(iter(self._mirrors))
            try:
                near, source = mirror.accept()
            except OSError:  # drained, or closed in the meantime
                del self._mirrors[mirror]
            else:
                self._waiting.append((self._adopt(near, self._link), unmapped(source)))

    def _dial_at(self, due: float) -> None:
        self._has_timer = True
        self._loop.call_at(due, self._on_timer)

    def _on_timer(self) -> None:
        self._has_timer = False
        self._take_backlog()
        self.dial()


def _is_connected(sock: socket.socket) -> bool:
    try:
        return bool(sock.getpeername() != sock.getsockname())
    except OSError:
        return False


def _bind_like(sock: socket.socket, source: Address) -> None:
    """Keeps a source address or port that the dialling server chose itself, since its peer may identify it by that."""
    address, port = source
    if port < EPHEMERAL_PORT_MIN or address not in ("127.0.0.1", "::1"):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        with contextlib.suppress(OSError):
            sock.bind((address, port if port < EPHEMERAL_PORT_MIN else 0))
