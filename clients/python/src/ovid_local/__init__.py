"""Checks which user of this machine listens at a port, before a client sends it a password.

It is internal to `ovid_chat` and `ovid_herd`. The rules are those of ovid's own commands, in
crates/services/server/src/reactor/owner/servers.rs.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import re
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, Union

USER_VARIABLE = "OVID_SERVER_USER"

_Ip = Union[ipaddress.IPv4Address, ipaddress.IPv6Address]
_End = tuple[_Ip, int]
_ROOT, _FIRST_PERSON, _NOBODY = 0, 1000, 65_534
# The ids that systemd gives to services with `DynamicUser=`.
_DYNAMIC_USERS = range(61_184, 65_520)
_LISTEN = "0A"
# A reader can miss a row while other sockets come and go.
_READINGS_MAX = 3


class UntrustedUser(PermissionError):
    """The port belongs to a user who is not trusted."""


class _Row(NamedTuple):
    local: _End
    remote: _End
    state: str
    user: int
    is_open: bool


def check_server(transport: asyncio.BaseTransport) -> None:
    """Closes a new connection and raises `UntrustedUser` if it leads to a local user who is not trusted. Raises another
    `OSError` if the server has already ended it."""
    if sys.platform == "linux":
        try:
            _check(transport.get_extra_info("socket"))
        except OSError:
            transport.close()
            raise


def _check(connection: socket.socket) -> None:
    host, port = connection.getpeername()[:2]
    user = _user_of_server(_end(connection.getsockname()), _end((host, port)))
    # A server that has reset the connection is in no table, but what it has sent can still be read.
    connection.getpeername()
    if user is not None and not _is_trusted(user):
        name = _name_of(user)
        remedy = f"if you trust that user's server, set {USER_VARIABLE}={name}"
        raise UntrustedUser(f"port {port} of {host} belongs to user {name}; {remedy}")


def _user_of_server(own: _End, peer: _End) -> int | None:
    """None if the server is not on this machine, or behind a forwarding rule that only root can set up."""
    if peer[0] != own[0] and not _is_local(peer[0]):
        return None
    is_listed = False
    for _ in range(_READINGS_MAX):
        rows = list(_rows(peer[1]))
        accepted = [row for row in rows if (row.local, row.remote) == (peer, own)]
        listeners = [row for row in rows if row.state == _LISTEN and _covers(row.local[0], peer[0])]
        listeners.sort(key=lambda row: (row.local[0].is_unspecified, row.local[0].version))
        # The kernel's word on a connection counts only while a process has it.
        if found := [row for row in accepted if row.is_open] or listeners:
            return found[0].user
        is_listed |= bool(accepted)
    if is_listed:
        raise ConnectionResetError("the server closed the connection")
    return None


def _is_trusted(user: int) -> bool:
    named = {name.strip() for name in os.environ.get(USER_VARIABLE, "").split(",")}
    if named & {str(user), _name_of(user)}:
        return True
    # In a user namespace, all users without an id there appear as `nobody`.
    overflow = int(_read("/proc/sys/kernel/overflowuid") or _NOBODY)
    if user == overflow and _read("/proc/self/uid_map").split() != ["0", "0", "4294967295"]:
        return False
    setting = re.search(r"^\s*UID_MIN\s+(\d+)", _read("/etc/login.defs"), re.MULTILINE)
    first_person = min(int(setting[1]), _FIRST_PERSON) if setting else _FIRST_PERSON
    is_invoker = os.geteuid() == _ROOT and os.environ.get("SUDO_UID") == str(user)
    return user in (_ROOT, os.geteuid()) or is_invoker or user < first_person or user in _DYNAMIC_USERS


def _name_of(user: int) -> str:
    accounts = (line.split(":") for line in _read("/etc/passwd").splitlines())
    return next((fields[0] for fields in accounts if fields[2:3] == [str(user)]), str(user))


def _rows(port: int) -> Iterator[_Row]:
    """The sockets with this local port; see proc_net(5)."""
    for line in (_read("/proc/net/tcp") + _read("/proc/net/tcp6")).splitlines():
        words = line.split()
        if words[1].endswith(f":{port:04X}"):
            yield _Row(_parse(words[1]), _parse(words[2]), words[3], int(words[7]), words[9] != "0")


def _parse(text: str) -> _End:
    """The kernel prints an IP address as words of 32 bits in its own byte order."""
    address, port = text.split(":")
    words = (int(address[start : start + 8], 16) for start in range(0, len(address), 8))
    return _end((b"".join(word.to_bytes(4, sys.byteorder) for word in words), int(port, 16)))


def _end(address: tuple[Any, ...]) -> _End:
    ip = ipaddress.ip_address(address[0].partition("%")[0] if isinstance(address[0], str) else address[0])
    return getattr(ip, "ipv4_mapped", None) or ip, address[1]


def _covers(bound: _Ip, ip: _Ip) -> bool:
    return bound == ip or (bound.is_unspecified and bound.version >= ip.version)


def _is_local(ip: _Ip) -> bool:
    family = socket.AF_INET if ip.version == 4 else socket.AF_INET6
    with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.bind((str(ip), 0))
        return True
    return ip.is_loopback


def _read(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""
