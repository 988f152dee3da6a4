"""Sockets in the network of a traced host. crates/tester/stepper/src/host/network.rs describes the address plan."""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ovid_master.system.listeners import Endpoint

Address = tuple[str, int]
V4, V6, ANY_V4, ANY = "127.0.0.1", "::1", "0.0.0.0", "::"
SLOTS_MAX = 254
# Servers take their ports from below 61000, so starting there avoids most collisions.
PORTS = [*range(61000, 65536), *range(32768, 61000)]
RESERVATION_ATTEMPTS = 100
KINDS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


class SteeredNetwork:
    """The loopback network of one host."""

    def __init__(self, port: int, folder: str) -> None:
        self.port, self.folder = port, folder
        self._slots = [V4, V6]
        self._ports = itertools.cycle(PORTS)

    def socket(self, kind: int) -> SteeredSocket:
        """A new socket, which takes IPv4 and IPv6 addresses."""
        return SteeredSocket(self, socket.socket(socket.AF_INET, kind).detach())

    def bind(self, sock: SteeredSocket, address: Address) -> None:
        """Binds a socket as a server's `bind` would. The address `::` includes IPv4."""
        ip, port = address
        slot = self._slot(V4 if ip in (ANY_V4, ANY) else ip)
        for each in [port] if port else itertools.islice(self._ports, len(PORTS)):
            try:
                socket.socket.bind(sock, self._encode(slot, each))
                break
            except OSError as error:
                if port or error.errno != errno.EADDRINUSE:
                    raise
        else:
            raise OSError(errno.EADDRINUSE, "all ports are in use")
        marker = self._marker(sock, each)
        if (port or ip != V4) and (ip != V6 or _read_link(marker) == ANY):
            Path(marker).unlink(missing_ok=True)
        if ip in (ANY_V4, ANY):
            with contextlib.suppress(FileExistsError):
                os.symlink(ip, marker)

    def destination(self, sock: SteeredSocket, address: Address) -> Address:
        """The real address of the socket that receives what is sent to `address`."""
        ip, port = address
        wildcard = None if ip == V4 else _read_link(self._marker(sock, port))
        is_covered = wildcard == ANY or (wildcard == ANY_V4 and ":" not in ip)
        return self._encode(self._slot(V4 if is_covered else ip), port)

    def decode(self, real: Address) -> Address:
        """The address that a real one stands for. That of an unbound socket or a stranger has port 0."""
        numbers = socket.inet_aton(real[0])[1:] if real[1] == self.port else b""
        ip = self._address(numbers[0]) if numbers and numbers[0] else None
        return (ip, int.from_bytes(numbers[1:], "big")) if ip else (V4, 0)

    def _encode(self, slot: int, port: int) -> Address:
        return f"127.{slot}.{port >> 8}.{port & 255}", self.port

    def _marker(self, sock: SteeredSocket, port: int) -> str:
        return f"{self.folder}/{'tcp' if sock.type == socket.SOCK_STREAM else 'udp'}-{port}"

    def _slot(self, ip: str) -> int:
        for slot in range(1, SLOTS_MAX + 1):
            if slot > len(self._slots):
                with contextlib.suppress(FileExistsError):
                    os.symlink(ip, f"{self.folder}/slot-{slot}")
            if self._address(slot) == ip:
                return slot
        raise OSError(errno.EADDRNOTAVAIL, f"a host can use at most {SLOTS_MAX} addresses")

    def _address(self, slot: int) -> str | None:
        while len(self._slots) < slot:
            ip = _read_link(f"{self.folder}/slot-{len(self._slots) + 1}")
            if ip is None:
                return None
            self._slots.append(ip)
        return self._slots[slot - 1]


class SteeredSocket(socket.socket):
    """A socket that takes and returns the addresses of its host. It has the methods that the relay and master use."""

    def __init__(self, network: SteeredNetwork, descriptor: int) -> None:
        super().__init__(fileno=descriptor)
        self.network = network

    def bind(self, address: Any) -> None:  # noqa: ANN401 - as in the base class
        self.network.bind(self, address)

    def connect(self, address: Any) -> None:  # noqa: ANN401
        super().connect(self._dial(address))

    def connect_ex(self, address: Any) -> int:  # noqa: ANN401
        return super().connect_ex(self._dial(address))

    def accept(self) -> tuple[SteeredSocket, Address]:
        sock, source = super().accept()
        return SteeredSocket(self.network, sock.detach()), self.network.decode(source)

    def getsockname(self) -> Address:
        return self.network.decode(super().getsockname())

    def getpeername(self) -> Address:
        return self.network.decode(super().getpeername())

    def sendto(self, data: bytes, address: Address) -> int:  # type: ignore[override]
        return super().sendto(data, self.network.destination(self, address))

    def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, Address]:
        data, source = super().recvfrom(size, flags)
        return data, self.network.decode(source)

    def _dial(self, address: Address) -> Address:
        if not self.getsockname()[1]:
            self.bind((V6 if ":" in address[0] else V4, 0))
        return self.network.destination(self, address)


class PortLog:
    """Follows the log in which a host's supervisor announces the ports that the server opens."""

    def __init__(self, network: SteeredNetwork) -> None:
        self._log = os.open(f"{network.folder}/log", os.O_RDONLY | os.O_CREAT, 0o600)
        self._unread = b""
        self._processes: set[str] = set()
        # By the link that /proc shows for a socket: the endpoint, and the last place of that link.
        self._open: dict[str, tuple[Endpoint, str]] = {}

    def scan(self) -> set[Endpoint]:
        """The ports that are open now."""
        while data := os.read(self._log, 1 << 16):
            *lines, self._unread = (self._unread + data).split(b"\n")
            for kind, *fields in (line.decode().split() for line in lines):
                if kind == "process":
                    self._processes.add(fields[0])
                    continue
                address, port, process, number, inode = fields
                endpoint = Endpoint(KINDS[kind], address, int(port))
                self._open[f"socket:[{inode}]"] = endpoint, f"/proc/{process}/fd/{number}"
        moved = [link for link, (_, place) in self._open.items() if _read_link(place) != link]
        if moved:
            places = {_read_link(place): place for place in self._descriptors()}
            for link in moved:
                endpoint, _ = self._open.pop(link)
                if link in places:
                    self._open[link] = endpoint, places[link]
        return {endpoint for endpoint, _ in self._open.values()}

    def _descriptors(self) -> Iterator[str]:
        for process in list(self._processes):
            if not os.path.exists(f"/proc/{process}"):
                self._processes.remove(process)
            with contextlib.suppress(OSError):
                # The first thread may have exited, and then it has no descriptors.
                for thread in os.listdir(f"/proc/{process}/task"):
                    folder = f"/proc/{process}/task/{thread}/fd"
                    if numbers := os.listdir(folder):
                        yield from (f"{folder}/{number}" for number in numbers)
                        break


def reserve_port() -> list[socket.socket]:
    """A TCP and a UDP socket that hold a port which nothing uses on any address, not even in TIME_WAIT."""
    for attempt in reversed(range(RESERVATION_ATTEMPTS)):
        held = [socket.socket(type=kind) for kind in KINDS.values()]
        try:
            with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
                tcp.bind((ANY_V4, 0))
                port = tcp.getsockname()[1]
                udp.bind((ANY_V4, port))
            for sock in held:
                sock.bind((V4, port))
        except OSError as error:
            for sock in held:
                sock.close()
            if error.errno != errno.EADDRINUSE or not attempt:
                raise
        else:
            break
    return held


def _read_link(path: str) -> str | None:
    try:
        return os.readlink(path)
    except OSError:
        return None
