"""Three servers of each service, whose programs can be exchanged, and the clients that use them."""

from __future__ import annotations

import abc
import base64
import json
import random
import signal
import socket
import subprocess
import urllib.request
from pathlib import Path

import ovid_chat

NODES = range(3)
# What a client gets from a server that is down or still starting.
UNAVAILABLE = (OSError, subprocess.SubprocessError, ovid_chat.ChatError)


class Cluster(abc.ABC):
    """Each server has its own loopback address, so the ports are free."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        network = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
        self.hosts = [f"{network}.{node + 1}" for node in NODES]
        self.programs: dict[int, Path] = {}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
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
    """One user for each server writes to the user `reader`."""

    def configure(self) -> None:
        nodes = [
            {"id": node + 1, "host": host, "internalPort": 4000, "clientPort": 4200}
            for node, host in enumerate(self.hosts)
        ]
        (self.folder / "nodes.conf").write_text(json.dumps({"groupTag": "chat", "nodes": nodes}))
        self.writers: dict[int, ovid_chat.Client] = {}

    def arguments(self, node: int) -> str:
        return f"chat serve --nodes nodes.conf --id {node + 1}"

    def client(self, node: int, user: str, password: str = "sesame") -> ovid_chat.Client:
        return ovid_chat.Client(user, password, [f"{self.hosts[node]}:4200"], timeout=30)

    def write(self, node: int, item: str) -> None:
        if node not in self.writers:
            for user in ["reader", f"user{node}"]:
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


class Herd(Cluster):
    """An item is a message in a group that all nodes follow."""

    def arguments(self, node: int) -> str:
        host, join = self.hosts[node], f"--join {self.hosts[0]}" if node else ""
        addresses = f"--listen {host} --http {host}:8080 --irc none"
        return f"herd --nick user{node} --data data{node} --follow tea {addresses} {join}"

    def run(self, node: int, verb: str, *words: str) -> str:
        # After the text of `say`, --http would be a part of that text.
        command = [str(self.programs[node]), "herd", verb, "--http", f"{self.hosts[node]}:8080", *words]
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout

    def write(self, node: int, item: str) -> None:
        self.run(node, "say", "tea", item)

    def read(self, node: int, wanted: list[str]) -> list[str]:
        return [line.split()[-1] for line in self.run(node, "log", "tea", "--last", "100000").splitlines()]
