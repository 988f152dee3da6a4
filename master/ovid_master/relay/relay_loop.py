"""What the parts of the relay share: the event loop, and sockets in the servers' networks."""

from __future__ import annotations

import heapq
import itertools
import os
import select
import socket
from collections.abc import Callable

from ovid_master.system import clock, linux
from ovid_master.system.listeners import Endpoint, Listeners
from ovid_master.system.steering import PortLog, SteeredNetwork
from ovid_master.trace.capture import Capture

Address = tuple[str, int]


class Loop:
    """Edge-triggered socket events and timers."""

    def __init__(self, capture: Capture | None) -> None:
        self.capture = capture
        self.turn = 0
        self.ids = itertools.count(1)
        self._epoll = select.epoll()
        self._handlers: dict[int, Callable[[int], None]] = {}
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()

    def watch(self, sock: socket.socket, handler: Callable[[int], None]) -> None:
        """Calls `handler` with the epoll events whenever the state of the socket changes."""
        self._handlers[sock.fileno()] = handler
        self._epoll.register(sock, select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET)

    def close(self, sock: socket.socket) -> None:
        """Closes a socket, which also removes it from epoll."""
        self._handlers.pop(sock.fileno(), None)
        sock.close()

    def call_at(self, due: float, callback: Callable[[], None]) -> None:
        """Calls `callback` once, not before the monotonic time `due`."""
        heapq.heappush(self._timers, (due, next(self._order), callback))

    def run_once(self, may_wait: bool = True) -> None:
        """Handles the pending events and the timers that are due."""
        timeout = 0.0
        if may_wait:
            timeout = max(0.0, self._timers[0][0] - clock.now()) if self._timers else -1
        self.turn += 1
        if ready := self._epoll.poll(timeout):
            # A handler may close a socket whose descriptor is then reused, so handlers are looked up first.
            calls = [(self._handlers[fd], events) for fd, events in ready]
            for handler, events in calls:
                handler(events)
        now = clock.now()
        while self._timers and self._timers[0][0] <= now:
            heapq.heappop(self._timers)[2]()


class Namespace:
    """The network of one server, as the relay sees it."""

    def __init__(self, server: int) -> None:
        self.server = server
        # The inodes of the relay's own listening sockets here.
        self.own_inodes: set[int] = set()

    def endpoints(self) -> set[Endpoint]:
        """The ports that the server has open now."""
        raise NotImplementedError

    def socket(self, address: str, kind: int) -> socket.socket:
        """A new non-blocking socket in this network, of the family of `address`."""
        raise NotImplementedError


class SteeredNamespace(Namespace):
    """The network of a traced host."""

    def __init__(self, server: int, network: SteeredNetwork) -> None:
        super().__init__(server)
        self._network, self._log = network, PortLog(network)

    def endpoints(self) -> set[Endpoint]:
        return self._log.scan()

    def socket(self, address: str, kind: int) -> socket.socket:
        sock = self._network.socket(kind)
        sock.setblocking(False)
        return sock


class KernelNamespace(Namespace):
    """A network namespace."""

    def __init__(self, server: int, descriptor: int) -> None:
        super().__init__(server)
        self._descriptor = descriptor
        linux.enter_network(descriptor)
        self._listeners = Listeners()

    def endpoints(self) -> set[Endpoint]:
        return {each for inode, each in self._listeners.scan().items() if inode not in self.own_inodes}

    def socket(self, address: str, kind: int) -> socket.socket:
        linux.enter_network(self._descriptor)
        return socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind | os.O_NONBLOCK)


def unmapped(address: Address) -> Address:
    """A socket address, with an IPv4-mapped IPv6 address in its IPv4 form."""
    return address[0].removeprefix("::ffff:"), address[1]
