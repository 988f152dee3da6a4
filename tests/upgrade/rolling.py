"""Upgrades real servers from a released version, as docs/run/upgrading.md describes it.

`.ci/release 'upgrade/*'` builds the releases and runs this. Clients write through every server meanwhile. After
each step, every server must accept new writes and have every acknowledged write exactly once.
"""

from __future__ import annotations

import argparse
import collections
import functools
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Callable

from clusters import NODES, UNAVAILABLE, Chat, Cluster, Federation, Gossip, Keys, LocalStores, Store
from herd import Herd

import ovid_chat

FIRST_RELEASE = "d053322"
# The releases whose chat has feature level 2.
LEVEL_2_RELEASES = ("5c4e4beb", "57b29c28", "86bc1ce9", "fefb6314", "5ceda3e8", "de728d56")
# The releases whose chat has feature level 3, the highest.
LEVEL_3_RELEASES = ("ec0766b9",)
SERVICES = {
    "store": Store,
    "local-stores": LocalStores,
    "chat": Chat,
    "federation": Federation,
    "gossip": Gossip,
    "keys": Keys,
    "herd": Herd,
}
# The services that a release does not have yet. A chat of one server cannot go back to a lower feature level.
MISSING = {
    FIRST_RELEASE: ("gossip", "keys", "herd", "federation"),
    "e5f38d5": ("keys", "federation"),
    **dict.fromkeys(LEVEL_2_RELEASES, ("federation",)),
}
# The services whose old and new servers cannot connect to each other. This Herd has no TLS.
NOT_ROLLING = {"e5f38d5": ("herd",)}
# The number of writes that each running server must acknowledge in a step.
WRITES_PER_STEP = 15
WRITE_INTERVAL_SECONDS = 0.1
TIMEOUT_SECONDS = 180


class Load:
    """One thread for each server, which writes distinct items."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.acknowledged: list[list[str]] = [[] for _ in NODES]
        self.errors: dict[int, Exception] = {}
        self.attempts = [0 for _ in NODES]
        self.threads: list[threading.Thread] = []
        self.stopping = threading.Event()

    def start(self) -> None:
        self.stopping.clear()
        self.threads = [threading.Thread(target=self.write, args=(node,), daemon=True) for node in NODES]
        for thread in self.threads:
            thread.start()

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def write(self, node: int) -> None:
        while not self.stopping.wait(WRITE_INTERVAL_SECONDS):
            self.attempts[node] += 1
            item = f"n{node}-{self.attempts[node]}"
            try:
                self.cluster.write(node, item)
                self.acknowledged[node].append(item)
            except UNAVAILABLE as error:
                self.errors[node] = error

    def wait_until(self, problem: Callable[[], str | None]) -> None:
        """Waits until `problem` finds none."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            self.cluster.check()
            try:
                found = problem()
            except UNAVAILABLE as error:
                found = repr(error)
            if found is None:
                return
            assert time.monotonic() < deadline, found
            time.sleep(0.2)

    def await_writes(self, nodes: Iterable[int]) -> None:
        goals = {node: len(self.acknowledged[node]) + WRITES_PER_STEP for node in nodes}

        def problem() -> str | None:
            slow = [node for node, goal in goals.items() if len(self.acknowledged[node]) < goal]
            return f"the servers {slow} accept no writes: {self.errors}" if slow else None

        self.wait_until(problem)

    def verify(self) -> None:
        """Pauses the writes, and checks the data of every server."""
        self.stop()
        self.await_data(NODES)
        if self.cluster.is_populated:
            self.cluster.use()
            self.await_data(NODES)
        self.start()

    def await_data(self, nodes: Iterable[int]) -> None:
        wanted = [item for items in self.acknowledged for item in items]

        def problem(node: int) -> str | None:
            counts = collections.Counter(self.cluster.read(node, wanted))
            if wrong := {item: counts[item] for item in wanted if counts[item] != 1}:
                return f"server {node} does not have these items exactly once: {wrong}"
            return self.cluster.difference(node)

        for node in nodes:
            self.wait_until(functools.partial(problem, node))


def replace(load: Load, node: int, program: Path, how: signal.Signals) -> None:
    """Exchanges one server's program while the others keep serving."""
    load.cluster.stop(node, how)
    load.await_writes(other for other in NODES if other != node)
    load.cluster.start(node, program)
    load.await_writes(NODES)
    load.verify()


def replace_all(load: Load, program: Path) -> None:
    """Kills all servers at once, so that `program` has only their disks."""
    load.stop()
    for node in list(load.cluster.processes):
        load.cluster.stop(node, signal.SIGKILL)
    for node in NODES:
        load.cluster.start(node, program)
    load.verify()
    load.await_writes(NODES)


def open_alone(load: Load, program: Path) -> None:
    """Runs one server at a time, so that no other server can replace what `program` fails to read."""
    load.stop()
    load.await_data(NODES)
    for node in NODES:
        load.cluster.stop(node, signal.SIGTERM)
    for node in NODES:
        load.cluster.start(node, program)
        load.await_data([node])
        load.cluster.stop(node, signal.SIGKILL)


def check_level(load: Load, level: int) -> None:
    """Checks the feature level on server 0, and that level 0 does not let a chat user change a password."""
    cluster = load.cluster
    if type(cluster) not in (Store, Chat):
        return

    def problem() -> str | None:
        [status] = cluster.ask(0, "chat-1" if isinstance(cluster, Chat) else "store-0", ["log status"])
        return None if f"level={level}" in status.split() else f"expected level {level}: {status}"

    load.wait_until(problem)
    if isinstance(cluster, Chat):
        with cluster.client(0, "changer", cluster.changers_password) as client:
            client.log_in()
            try:
                password = f"password {sum(load.attempts)}"
                client.change_password(password)
                cluster.changers_password = password
                assert level >= 1, "a password was changed while a server would skip the record"
            except ovid_chat.Forbidden as error:
                assert level == 0 and "upgraded" in str(error), error


def final_level(load: Load) -> int:
    """The feature level once all servers are upgraded."""
    return 3 if isinstance(load.cluster, Chat) else 1


def release_level(load: Load, release: str) -> int:
    """The feature level while a server runs the release, which cannot open a log at a higher one."""
    if release == FIRST_RELEASE:
        return 0
    if not isinstance(load.cluster, Chat):
        return 1
    return 3 if release in LEVEL_3_RELEASES else 2 if release in LEVEL_2_RELEASES else 1


def rolling(load: Load, release: str, old: Path, new: Path) -> None:
    level = release_level(load, release)
    replace(load, 0, new, signal.SIGTERM)
    replace(load, 1, new, signal.SIGKILL)
    check_level(load, level)
    if release != FIRST_RELEASE:
        replace(load, 1, old, signal.SIGTERM)
        replace(load, 1, new, signal.SIGTERM)
    replace(load, 2, new, signal.SIGTERM)
    check_level(load, final_level(load))
    replace_all(load, old if level == final_level(load) else new)


def at_once(load: Load, _release: str, _old: Path, new: Path) -> None:
    # Write for long enough that some of the data is in a snapshot.
    for _ in range(2):
        load.await_writes(NODES)
    if isinstance(load.cluster, Herd):
        open_alone(load, new)
    replace_all(load, new)
    check_level(load, final_level(load))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", help="the commit of the old program")
    parser.add_argument("old", type=Path)
    parser.add_argument("new", type=Path)
    parser.add_argument("--service", action="append", choices=SERVICES, help="default: all of the release")
    args = parser.parse_args()
    old, new = args.old.resolve(), args.new.resolve()
    services = [name for name in SERVICES if name not in MISSING.get(args.release, ())]
    for service in args.service or services:
        for plan in (at_once,) if service in NOT_ROLLING.get(args.release, ()) else (at_once, rolling):
            folder = Path(tempfile.mkdtemp(prefix="ovid-upgrade-"))
            print(f"{service} from {args.release}, {plan.__name__}, in {folder}: ", end="", flush=True)
            load = Load(SERVICES[service](folder))
            try:
                for node in NODES:
                    load.cluster.start(node, old)
                load.start()
                load.await_writes(NODES)
                if args.release != FIRST_RELEASE:
                    load.cluster.populate(load.wait_until)
                    load.verify()
                plan(load, args.release, old, new)
                load.verify()
                load.stop()
            finally:
                load.stopping.set()
                load.cluster.close()
            print(f"ok, {sum(map(len, load.acknowledged))} writes")
            shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
