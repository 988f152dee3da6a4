#!/usr/bin/env python3
"""Measures the longest turn of three gossip voters with a million keys, for each kind of request.

It exits with 1 if a turn takes 0.1 CPU seconds or there is an election.
"""

from __future__ import annotations

import argparse
import base64
import contextlib
import http.client
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HOSTS = ("127.0.83.1", "127.0.83.2", "127.0.83.3")
HTTP, DNS = 8500, 8600
TURN_SECONDS_MAX = 0.1
TIMEOUT_SECONDS = 120
# A change is written to the rows, and a turn leaves the metric's window, within this time.
SETTLE_SECONDS = 3.5
VALUE = base64.b64encode(b"x" * 99).decode()
# With one service each, they nearly reach the limit of 4 MiB.
NODES = 18_000


class Voters:
    def __init__(self, ovid: Path, folder: Path) -> None:
        self.ovid, self.folder = ovid, folder
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.environment = {**os.environ, "OVID_GOSSIP_KEY": base64.b64encode(os.urandom(32)).decode()}
        self.is_bounded = True

    def start(self, host: str) -> None:
        words = f"gossip serve --voters 3 --name n{host[-1]} --data {host} --bind {host}".split()
        words += [f"--http={host}:{HTTP}", f"--dns={host}:{DNS}", *(f"--join={other}" for other in HOSTS)]
        with (self.folder / f"{host}.log").open("a") as log:
            self.processes[host] = subprocess.Popen(
                [self.ovid, *words],
                cwd=self.folder,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def kill(self, host: str) -> None:
        process = self.processes.pop(host)
        process.kill()
        process.wait()

    @contextlib.contextmanager
    def row(self, name: str) -> Iterator[None]:
        elections, done = metric("ovid_log_elections_total"), threading.Event()
        with ThreadPoolExecutor(1) as pool:
            watched = pool.submit(longest_turn, done)
            try:
                began = time.monotonic()
                yield
                seconds = time.monotonic() - began
                until(is_healthy)
                time.sleep(SETTLE_SECONDS)
            finally:
                done.set()
        turn, elections = watched.result(), metric("ovid_log_elections_total") - elections
        self.is_bounded &= turn < TURN_SECONDS_MAX and elections == 0
        print(f"| {name} | {turn:.3f} | {elections:.0f} | {seconds:.1f} |", flush=True)


def ask(method: str, path: str, body: object = None, host: str = HOSTS[0]) -> bytes:
    with contextlib.closing(http.client.HTTPConnection(host, HTTP, TIMEOUT_SECONDS)) as link:
        link.request(
            method, path, None if body is None else json.dumps(body), {"content-type": "application/json"}
        )
        response = link.getresponse()
        if response.status != 200:
            raise OSError(f"{method} {path} gave {response.status}: {response.read(500)!r}")
        return response.read()


def expect(body: bytes, text: bytes, count: int) -> None:
    if body.count(text) != count:
        raise RuntimeError(f"expected {text!r} {count} times, found it {body.count(text)} times")


def metric(name: str) -> float:
    """The highest value among the running voters."""
    values: list[str] = []
    for host in HOSTS:
        with contextlib.suppress(ConnectionError):
            values += re.findall(
                f"^{re.escape(name)} (.*)", ask("GET", "/metrics", host=host).decode(), re.MULTILINE
            )
    return max(map(float, values))


def longest_turn(done: threading.Event) -> float:
    longest = 0.0
    while not done.wait(0.5):
        longest = max(longest, metric('ovid_longest_turn_seconds{clock="cpu",window="2s"}'))
    return longest


def is_healthy() -> bool:
    servers = json.loads(ask("GET", "/v1/operator/autopilot/health"))["Servers"]
    is_current = sum(server["Healthy"] for server in servers) == len(HOSTS)
    return is_current and all(ask("GET", "/v1/session/info/none", host=host) for host in HOSTS)


def until(condition: Callable[[], bool]) -> None:
    end, cause = time.monotonic() + TIMEOUT_SECONDS, None
    while time.monotonic() < end:
        try:
            if condition():
                return
        except OSError as error:
            cause = error
        time.sleep(0.2)
    raise TimeoutError("the voters are not ready") from cause


def restore(keys: int, nodes: int = 0) -> None:
    """Sends the requests of `ovid gossip kv restore`, with parts near the limit of 1 MB."""
    node = {
        "address": "127.0.0.1",
        "meta": {},
        "services": {"web": {"name": "web", "port": 80}},
        "checks": {},
    }
    parts = max(keys // 5000, nodes // 2000) + 1
    for part in range(parts):
        contents = {
            "keys": [{"key": f"app/{it}", "value": VALUE} for it in range(keys)[part * 5000 :][:5000]],
            "nodes": {f"node{it}": node for it in range(part, nodes, parts)},
        }
        ask("POST", f"/api/restore?id=1&part={part}", contents)
    ask("POST", f"/api/restore?id=1&parts={parts}")


def operation(verb: str, key: str, **fields: str) -> object:
    return {"KV": {"Verb": verb, "Key": key, **fields}}


def measure_reads(voters: Voters, keys: int) -> None:
    for name, path in (
        ("backup", "/api/backup"),
        ("recursive get, as in an export", "/v1/kv/?recurse"),
        ("list all names, with `?pretty`", "/v1/kv/?keys&pretty"),
    ):
        with voters.row(name):
            expect(ask("GET", path), b'"app/', keys)
    with voters.row("transaction that reads all keys"):
        expect(ask("PUT", "/v1/txn", [operation("get-tree", "")]), b'"app/', keys)
    with voters.row("a put wakes 500 watches of the top folder"), contextlib.ExitStack() as stack:
        result = json.loads(ask("PUT", "/v1/txn", [operation("set", "app/0")]))["Results"][0]["KV"]
        links = [http.client.HTTPConnection(HOSTS[0], HTTP, TIMEOUT_SECONDS) for _ in range(500)]
        for link in links:
            stack.callback(link.close)
            link.request("GET", f"/v1/kv/?keys&separator=/&index={result['ModifyIndex']}")
        ask("PUT", "/v1/kv/app/0", "changed")
        for link in links:
            expect(link.getresponse().read(), b'["app/"]', 1)


def measure_keys(voters: Voters, keys: int) -> None:
    with voters.row("restore, with snapshots and compaction"):
        restore(keys)
    measure_reads(voters, keys)
    follower = next(host for host in HOSTS[1:] if host.encode() not in ask("GET", "/v1/status/leader"))
    for name, is_wiped in (("a follower restarts", False), ("an empty follower catches up", True)):
        with voters.row(name):
            voters.kill(follower)
            if is_wiped:
                shutil.rmtree(voters.folder / follower)
            time.sleep(1)
            voters.start(follower)
            until(is_healthy)
    session = json.loads(ask("PUT", "/v1/session/create", {"LockDelay": "1s", "Checks": []}))["ID"]
    with voters.row(f"lock {keys // 10:,} keys in full transactions, as in an import"):
        for first in range(0, keys // 10, 128):
            names = (f"app/{it}" for it in range(first, first + 128))
            ask("PUT", "/v1/txn", [operation("lock", name, Value=VALUE, Session=session) for name in names])
    with voters.row("their session and its lock delay end"):
        ask("PUT", f"/v1/session/destroy/{session}")
        time.sleep(2)
    with voters.row("restore over the full store"):
        restore(keys)
    with voters.row("recursive delete of all keys"):
        ask("DELETE", "/v1/kv/app/?recurse")
        expect(ask("GET", "/v1/kv/?keys"), b"app", 0)


def measure_catalog(voters: Voters, _keys: int) -> None:
    with voters.row(f"restore {NODES:,} external nodes with one service"):
        restore(0, NODES)
    with voters.row("register one more node"):
        ask("PUT", "/v1/catalog/register", {"Node": "more", "Address": "127.0.0.1"})
    with voters.row("list the nodes and the instances, with a filter"):
        for path in ("catalog/nodes", "health/service/web?filter=Service.Port==80&pretty"):
            expect(ask("GET", f"/v1/{path}"), b'"node', NODES)
    with voters.row("list the service names, with a filter"):
        expect(ask("GET", "/v1/catalog/services?filter=ServicePort==80"), b"web", 1)
    with voters.row("the page's state, `/api/services` and Prometheus targets"):
        for path in ("/ui/state", "/api/services", "/sd/prometheus"):
            ask("GET", path)
    with voters.row("50 DNS queries at once for that service"), socket.socket(type=socket.SOCK_DGRAM) as link:
        link.settimeout(TIMEOUT_SECONDS)
        for _ in range(50):
            link.sendto(b"\0\1\1\0\0\1\0\0\0\0\0\0\3web\7service\4ovid\0\0\1\0\1", (HOSTS[0], DNS))
        for _ in range(50):
            expect(link.recv(4096), socket.inet_aton("127.0.0.1"), 1)
    with voters.row("create and list 9,999 sessions"), ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda _: ask("PUT", "/v1/session/create", {"Checks": []}), range(9999)))
        expect(ask("GET", "/v1/session/list"), b'"ID"', 9999)


def main() -> int:
    parts = {"keys": measure_keys, "catalog": measure_catalog}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=Path, help="a release build")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        voters = Voters(options.ovid.resolve(), Path(folder))
        try:
            for host in HOSTS:
                voters.start(host)
            until(is_healthy)
            print("| request | longest turn, CPU s | elections | elapsed, s |\n|---|---|---|---|", flush=True)
            for part in options.parts:
                parts[part](voters, options.keys)
        finally:
            for host in list(voters.processes):
                voters.kill(host)
    return 0 if voters.is_bounded else 1


if __name__ == "__main__":
    sys.exit(main())
