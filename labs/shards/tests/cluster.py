"""The tests' side of the store: its HTTP interface, and the controls of the cluster."""

from __future__ import annotations

import http.client
import itertools
import os
import subprocess
import time
from collections.abc import Callable

ADDRESSES = os.environ["SERVERS"].split(",")
SERVERS = range(len(ADDRESSES))
SHARDS = 8
OK, ACCEPTED, MISDIRECTED = 200, 202, 421
NO_ANSWER = 0
# The assignment's limits.
ANSWER_SECONDS, PROGRESS_SECONDS = 1, 10

Reply = tuple[int, str]  # the status and the body
_USES = itertools.count()


def get(server: int, key: int) -> Reply:
    return _request(server, "GET", f"/keys/{key}")


def append(server: int, key: int, text: str, client: str, number: int) -> Reply:
    return _request(server, "POST", f"/keys/{key}?client={client}&number={number}", text)


def move(server: int, shard: int, to: int) -> Reply:
    return _request(server, "POST", f"/shards/{shard}/move?to={to}")


def control(action: str, *servers: int) -> None:
    """Injects or ends a fault. The host of server 0 is n1."""
    subprocess.run(["ovid-control", action, *(f"n{server + 1}" for server in servers)], check=True)


def start(server: int) -> None:
    """Starts a server that is down, and waits until it answers."""
    control("start", server)
    require(
        within(PROGRESS_SECONDS, lambda: get(server, 0)[0] != NO_ANSWER), f"server {server} does not restart"
    )


def empty_servers() -> None:
    """The grader starts a cluster for each test, but a plain `ovid test` runs all tests on one."""
    if next(_USES) > 0:
        control("kill", *SERVERS)
        control("heal")
        control("wipe", *SERVERS)
        for server in SERVERS:
            start(server)


def isolate(server: int) -> None:
    """Cuts a server off from the other servers, but not from the clients."""
    others = ",".join(f"n{other + 1}" for other in SERVERS if other != server)
    subprocess.run(["ovid-control", "partition", f"n{server + 1}", others], check=True)


def within(seconds: float, condition: Callable[[], bool], pause_seconds: float = 0.2) -> bool:
    """Whether the condition becomes true in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(pause_seconds)
    return True


def arrives(server: int, key: int, seconds: float = PROGRESS_SECONDS) -> bool:
    """Whether a server begins to serve a key in time."""
    return within(seconds, lambda: get(server, key)[0] == OK)


def require(condition: bool, message: str) -> None:
    if not condition:
        raise AssertionError(message)


def expect(reply: Reply, status: int) -> None:
    require(
        reply[0] == status, f"expected status {status}, but got {reply[0] or 'no answer'}: {reply[1][:200]}"
    )


def expect_at(owner: int, key: int, value: str) -> None:
    """Waits until `owner` serves the key. It must have this value, and no other server may serve it."""
    require(arrives(owner, key), f"server {owner} does not serve key {key} within {PROGRESS_SECONDS} s")
    reply = get(owner, key)
    expect(reply, OK)
    require(
        reply[1] == value, f"key {key} is {reply[1][:200]!r} at server {owner}, but must be {value[:200]!r}"
    )
    for other in SERVERS:
        if other != owner:
            status = get(other, key)[0]
            require(
                status == MISDIRECTED,
                f"server {owner} owns key {key}, but server {other} gives {status or 'no answer'} instead of 421",
            )


def _request(server: int, method: str, path: str, body: str = "") -> Reply:
    connection = http.client.HTTPConnection(ADDRESSES[server], timeout=ANSWER_SECONDS)
    try:
        connection.request(method, path, body.encode() or None)
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")
    except (OSError, http.client.HTTPException) as error:
        return NO_ANSWER, str(error)
    finally:
        connection.close()
