"""Three servers of each service, whose programs can be exchanged, and the clients that use them."""

from __future__ import annotations

import abc
import base64
import contextlib
import functools
import json
import random
import signal
import socket
import subprocess
import urllib.request
from pathlib import Path
from typing import Callable

import ovid_chat

NODES = range(3)
# What a client gets from a server that is down or still starting.
UNAVAILABLE = (OSError, subprocess.SubprocessError, ovid_chat.ChatError)
# Calls a function until it reports no problem.
WaitUntil = Callable[[Callable[[], "str | None"]], None]


class Cluster(abc.ABC):
    """Each server has its own loopback address, so the ports are free."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        network = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
        self.hosts = [f"{network}.{node + 1}" for node in NODES]
        self.programs: dict[int, Path] = {}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.is_populated = False
        self.configure()

    def configure(self) -> None:  # noqa: B027 (not every service has a file)
        """Writes the configuration."""

    @abc.abstractmethod
    def arguments(self, node: int) -> str:
        """The command line of a server, without the program."""

    @abc.abstractmethod
    def write(self, node: int, item: str) -> None:
        """Stores `item` through a server. Raises one of UNAVAILABLE unless the server acknowledges it."""

    @abc.abstractmethod
    def read(self, node: int, wanted: list[str]) -> list[str]:
        """The items that a server has. It may leave out those that are not `wanted`."""

    def populate(self, wait_until: WaitUntil) -> None:  # noqa: B027 (most services have only items)
        """Creates the state other than items that must survive, and sets `is_populated`."""

    def use(self) -> None:  # noqa: B027
        """Writes to the state from `populate`."""

    def state(self, node: int) -> tuple[object, object]:
        """What a server has of the state from `populate` and `use`, and what it should have."""
        raise NotImplementedError

    def difference(self, node: int) -> str | None:
        found, expected = self.state(node) if self.is_populated else (None, None)
        return None if found == expected else f"server {node} has\n{found}\ninstead of\n{expected}"

    def start(self, node: int, program: Path) -> None:
        self.programs[node] = program
        with (self.folder / f"{node}.log").open("a") as log:
            print(f"== {program}", file=log, flush=True)
            command = [str(program), *self.arguments(node).split()]
            self.processes[node] = subprocess.Popen(
                command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def stop(self, node: int, how: signal.Signals) -> None:
        self.check()
        process = self.processes.pop(node)
        process.send_signal(how)
        status = process.wait(60)
        assert status == 0 or how == signal.SIGKILL, f"server {node} stopped with status {status}"

    def check(self) -> None:
        for node, process in self.processes.items():
            assert process.poll() is None, f"server {node} exited with status {process.returncode}"

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def ask(self, node: int, agent: str, lines: list[str]) -> list[str]:
        """Sends commands to an agent through the control port, and returns the replies."""
        with socket.create_connection((self.hosts[node], 14000), 30) as conn, conn.makefile("rw") as session:
            replies = []
            for line in [f"attach {agent}", *lines]:
                print(line, file=session, flush=True)
                replies.append(session.readline().strip())
                if not replies[-1] or replies[-1].startswith(("error", "unknown")):
                    raise OSError(f"{line}: {replies[-1]}")
            return replies[1:]


class Store(Cluster):
    """Each box has a replica and a client that uses only this replica. The log is compacted so early that a
    server that was down may need a snapshot from the other version."""

    def configure(self) -> None:
        log = {"members": [f"store-{node}" for node in NODES], "compact_bytes": 4096, "keep_after_ms": 50}
        self.write_grid(log)

    def write_grid(self, log: object) -> None:
        grid: dict[str, object] = {}
        for node, host in enumerate(self.hosts):
            on, routes = f"{host}:4000", {"kvs": {f"store-{node}": 1}}
            grid[f"store-{node}"] = {"type": "kvs", "box": on, "attrs": {"log": log}}
            grid[f"client-{node}"] = {"type": "client", "box": on, "routes": routes}
        (self.folder / "grid.json").write_text(json.dumps(grid))

    def arguments(self, node: int) -> str:
        return f"grid run grid.json {self.hosts[node]}:4000"

    def write(self, node: int, item: str) -> None:
        assert self.ask(node, f"client-{node}", [f"put {item} {item}"]) == ["ok"]

    def read(self, node: int, wanted: list[str]) -> list[str]:
        replies = self.ask(node, f"client-{node}", [f"get {item}" for item in wanted])
        return [reply.removeprefix("value ") for reply in replies if reply != "nothing"]


class LocalStores(Store):
    """Three unrelated stores with unreplicated logs."""

    def configure(self) -> None:
        self.write_grid("local")

    def read(self, node: int, wanted: list[str]) -> list[str]:
        return [
            item
            for owner in NODES
            for item in Store.read(self, owner, [item for item in wanted if item.startswith(f"n{owner}-")])
        ]


class Chat(Cluster):
    """One user for each server writes to the user `reader`.

    The file has no `accounts`, so the old version registers all users, with passwords that are too short for
    a new account.
    """

    def configure(self) -> None:
        nodes = [
            {"id": node + 1, "host": host, "internalPort": 4000, "clientPort": 4200}
            for node, host in enumerate(self.hosts)
        ]
        (self.folder / "nodes.conf").write_text(json.dumps({"groupTag": "chat", "nodes": nodes}))
        self.writers: dict[int, ovid_chat.Client] = {}
        self.changers_password = "sesame"

    def arguments(self, node: int) -> str:
        return f"chat serve --nodes nodes.conf --id {node + 1}"

    def client(self, node: int, user: str, password: str = "sesame") -> ovid_chat.Client:
        return ovid_chat.Client(user, password, [f"{self.hosts[node]}:4200"], timeout=30)

    def write(self, node: int, item: str) -> None:
        if node not in self.writers:
            for user in ["reader", "changer", f"user{node}"]:
                with self.client(node, user) as client:
                    client.register(exist_ok=True)
            self.writers[node] = self.client(node, f"user{node}").__enter__()
        self.writers[node].log_in()
        self.writers[node].send("reader", item)

    def read(self, node: int, wanted: list[str]) -> list[str]:
        items: list[str] = []
        with self.client(node, "reader") as reader:
            reader.log_in()
            for writer in NODES:
                page = reader.history(f"user{writer}")
                items += [message.text for message in page.messages]
                while page.before is not None:
                    page = reader.history(f"user{writer}", before=page.before)
                    items += [message.text for message in page.messages]
            if reader.server != (self.hosts[node], 4200):
                raise OSError(f"the client has moved to {reader.server}")
        return items

    def populate(self, wait_until: WaitUntil) -> None:
        """Creates a group with a read mark and a removed member, a new password and a deleted account."""
        for user in ["ann", "ben", "eve", "gone"]:
            with self.client(0, user) as client:
                client.register()
        with self.client(0, "gone") as gone:
            gone.unregister("sesame")
        with self.client(0, "ann") as ann, self.client(0, "ben") as ben:
            ann.create_group("tea")
            ann.add_to_group("tea", "ben")
            ann.add_to_group("tea", "eve")
            self.said = ["first", "second"]
            for text in self.said:
                ann.send("tea", text, group=True)
            ann.remove_from_group("tea", "eve")
            ben.acknowledge(ben.history("tea", group=True).messages[0])
            wait_until(lambda: None if ben.conversations()[0].read == 1 else "ben has no read mark")
            ann.change_password("changed")
        self.is_populated = True

    def use(self) -> None:
        self.said.append(f"later{len(self.said)}")
        with self.client(len(self.said) % len(NODES), "ann", "changed") as ann:
            ann.send("tea", self.said[-1], group=True)

    def state(self, node: int) -> tuple[object, object]:
        def logs_in(user: str, password: str) -> bool:
            with self.client(node, user, password) as client, contextlib.suppress(ovid_chat.WrongPassword):
                client.log_in()
                return True
            return False

        logins = [logs_in("ann", "changed"), logs_in("ann", "sesame"), logs_in("gone", "sesame")]
        with self.client(node, "ben") as ben, self.client(node, "eve") as eve:
            groups = [(it.name, it.members, it.read) for it in [*ben.conversations(), *eve.conversations()]]
            texts = [message.text for message in ben.history("tea", group=True).messages]
        return (logins, groups, texts), ([True, False, False], [("tea", ("ann", "ben"), 1)], self.said)

    def close(self) -> None:
        for writer in self.writers.values():
            writer.__exit__(OSError)
        super().close()


class Federation(Cluster):
    """Three chats of one server each. A user of each writes to `reader`, whose home is the first."""

    def configure(self) -> None:
        for node, host in enumerate(self.hosts):
            file = {
                "groupTag": f"chat{node}",
                "secret": "for clients",
                "clusterSecret": "for servers",
                "clusters": {f"chat{it}": [f"{self.hosts[it]}:4200"] for it in NODES if it != node},
                "nodes": [{"id": 1, "host": host, "internalPort": 4000, "clientPort": 4200}],
            }
            (self.folder / f"{node}.conf").write_text(json.dumps(file))
        self.writers: dict[int, ovid_chat.Client] = {}

    def arguments(self, node: int) -> str:
        return f"chat serve --nodes {node}.conf --id 1"

    def client(self, node: int, user: str) -> ovid_chat.Client:
        return ovid_chat.Client(user, "sesame", [f"{self.hosts[node]}:4200"], timeout=30)

    def write(self, node: int, item: str) -> None:
        if node not in self.writers:
            for home, user in [(0, "reader"), (node, f"user{node}")]:
                with self.client(home, user) as client:
                    client.register(exist_ok=True)
            self.writers[node] = self.client(node, f"user{node}").__enter__()
        self.writers[node].log_in()
        self.writers[node].send("reader", item)

    def read(self, node: int, wanted: list[str]) -> list[str]:
        """Acknowledges nothing, so that every cluster fetches all messages."""
        items: list[str] = []
        with self.client(node, "reader") as reader:
            for message in reader.messages(timeout=10, acknowledge=False):
                items.append(message.text)
                if set(wanted) <= set(items):
                    break
        return items

    def close(self) -> None:
        for writer in self.writers.values():
            writer.__exit__(OSError)
        super().close()


class Gossip(Cluster):
    """An item is a service in the catalog."""

    def arguments(self, node: int) -> str:
        host, key = self.hosts[node], base64.b64encode(bytes(range(32))).decode()
        join = f"--join {self.hosts[0]}" if node else ""
        addresses = f"--bind {host} --http {host}:8500 --dns {host}:8600"
        return f"gossip serve --name host{node} --data data{node} --key {key} {addresses} {join}"

    def request(self, node: int, method: str, path: str, body: object = None) -> bytes:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.hosts[node]}:8500/v1/{path}", data, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as reply:
            return bytes(reply.read())

    def write(self, node: int, item: str) -> None:
        self.request(node, "PUT", "agent/service/register", {"Name": item, "Check": {"TTL": "1h"}})

    def read(self, node: int, wanted: list[str]) -> list[str]:
        return list(json.loads(self.request(node, "GET", "catalog/services")))


class Keys(Gossip):
    """An item is a key in the store of three voters. A session on each host holds a lock."""

    def configure(self) -> None:
        self.sessions: list[str] = []
        self.old: Path | None = None

    def arguments(self, node: int) -> str:
        return f"{super().arguments(node)} --voters 3"

    def write(self, node: int, item: str) -> None:
        self.request(node, "PUT", f"kv/items/{item}", item)

    def read(self, node: int, wanted: list[str]) -> list[str]:
        return [key.split("/")[1] for key in json.loads(self.request(node, "GET", "kv/items/?keys"))]

    def populate(self, wait_until: WaitUntil) -> None:
        def lock(node: int) -> str | None:
            if len(self.sessions) == node:
                # A leader of 0.2.0 would end a session with the default check 2 s after its host stops.
                created = self.request(node, "PUT", "session/create", {"TTL": "1h", "Checks": []})
                self.sessions.append(json.loads(created)["ID"])
            reply = self.request(node, "PUT", f"kv/locks/{node}?acquire={self.sessions[node]}")
            return None if json.loads(reply) else f"server {node} cannot take its lock"

        for node in NODES:
            wait_until(functools.partial(lock, node))
        self.is_populated = True

    def state(self, node: int) -> tuple[object, object]:
        locks = json.loads(self.request(node, "GET", "kv/locks/?recurse"))
        return [lock.get("Session") for lock in locks], self.sessions

    def start(self, node: int, program: Path) -> None:
        self.old = self.old or program
        super().start(node, program)

    def stop(self, node: int, how: signal.Signals) -> None:
        """Kills a voter of 0.2.0, because on SIGTERM it would leave the cluster and end its sessions."""
        super().stop(node, signal.SIGKILL if self.programs[node] == self.old else how)
