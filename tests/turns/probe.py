"""Starts servers, and measures how long their event loops are held up."""

from __future__ import annotations

import contextlib
import http.client
import json
import multiprocessing
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path

HOST = "127.0.0.1"
TIMEOUT_SECONDS = 300
TURN_MS_MAX = 100


@dataclass
class Server:
    process: subprocess.Popen[bytes]
    # A port on which the event loop answers every line at once.
    port: int

    def cpu_ms(self) -> float:
        """The CPU time of the main thread, which runs the loop."""
        return int(Path(f"/proc/{self.process.pid}/schedstat").read_text().split()[0]) / 1e6

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@dataclass
class Bench:
    ovid: Path
    folder: Path
    scale: float
    cleanup: contextlib.ExitStack
    is_bounded: bool = True

    def scaled(self, count: int) -> int:
        return max(2, int(count * self.scale))

    def run(self, *words: str) -> None:
        subprocess.run([self.ovid, *words], cwd=self.folder, check=True, stdout=subprocess.DEVNULL)

    def start(self, port: int, *words: str) -> Server:
        with (self.folder / "servers.log").open("a") as log:
            process = subprocess.Popen(
                [self.ovid, *words], cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        server = Server(process, port)
        self.cleanup.callback(server.kill)
        until(lambda: is_open(port) or process.poll() is not None)
        if process.returncode is not None:
            raise RuntimeError(f"a server has exited: {(self.folder / 'servers.log').read_text()[-1000:]}")
        return server

    def configure(self, **agents: object) -> None:
        (self.folder / "grid.json").write_text(json.dumps(agents))

    def box(self, port: int) -> Server:
        return self.start(port + 10000, "grid", "run", "grid.json", f"{HOST}:{port}")

    def connect(self, port: int) -> socket.socket:
        return self.cleanup.enter_context(socket.create_connection((HOST, port), TIMEOUT_SECONDS))

    @contextlib.contextmanager
    def row(self, name: str, server: Server, settle: float = 0.1) -> Iterator[None]:
        """Prints the most CPU time that the loop spent while a probe waited, up to `settle` seconds after."""
        here, there = multiprocessing.Pipe()
        prober = multiprocessing.get_context("fork").Process(target=probe, args=(server, there), daemon=True)
        prober.start()
        there.close()
        here.recv()
        before = server.cpu_ms()
        yield
        time.sleep(settle)
        here.send(None)
        longest = here.recv()
        prober.join()
        self.is_bounded &= longest < TURN_MS_MAX
        print(f"| {name} | {longest:.0f} | {server.cpu_ms() - before:.0f} |", flush=True)


def probe(server: Server, parent: Connection) -> None:
    """A probe may wait for more than one turn, so the result errs on the high side."""
    with socket.create_connection((HOST, server.port), TIMEOUT_SECONDS) as link, link.makefile("rb") as lines:
        longest = 0.0
        parent.send(None)
        while not parent.poll(0.003):
            before = server.cpu_ms()
            link.sendall(b"PING probe\n")
            if not lines.readline():
                raise ConnectionError("the server has closed the probe's connection")
            longest = max(longest, server.cpu_ms() - before)
        parent.send(longest)


def is_open(port: int) -> bool:
    with socket.socket() as link:
        return link.connect_ex((HOST, port)) == 0


def until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError("a server is not ready")
        time.sleep(0.02)


def read_until(link: socket.socket, text: bytes) -> None:
    seen = b""
    while text not in seen:
        if not (more := link.recv(1 << 20)):
            raise ConnectionError(f"the connection has ended after {seen[-200:]!r}")
        seen = seen[-200:] + more


def irc(link: socket.socket, *lines: str) -> None:
    """Sends commands, and waits for their replies."""
    link.sendall("".join(f"{line}\r\n" for line in (*lines, "PING all-done")).encode())
    read_until(link, b"all-done")


class Web:
    """An HTTP client."""

    def __init__(self, port: int) -> None:
        until(lambda: is_open(port))
        self._port = port
        self._headers = {"content-type": "application/json"}

    def request(self, method: str, path: str, body: bytes = b"") -> tuple[int, bytes]:
        with contextlib.closing(http.client.HTTPConnection(HOST, self._port, TIMEOUT_SECONDS)) as link:
            link.request(method, f"/v1/{path}", body, self._headers)
            response = link.getresponse()
            return response.status, response.read()

    def ok(self, method: str, path: str, body: bytes = b"") -> bytes:
        status, text = self.request(method, path, body)
        if status >= 300:
            raise RuntimeError(f"{method} {path} gave {status}: {text!r}")
        return text

    def log_in(self, **fields: str) -> None:
        token = json.loads(self.ok("POST", "session", json.dumps(fields).encode()))["token"]
        self._headers["authorization"] = f"Bearer {token}"


def load(port: int, requests: list[tuple[str, str]], connections: int) -> None:
    """Sends HTTP requests, each a method with a path and a body, whose responses are short."""
    with contextlib.ExitStack() as stack:
        address = (HOST, port)
        links = [stack.enter_context(socket.create_connection(address)) for _ in range(connections)]
        for first in range(0, len(requests), connections):
            batch = list(zip(links, requests[first : first + connections]))
            for link, (target, body) in batch:
                head = f"{target} HTTP/1.1\r\nhost: {HOST}:{port}\r\ncontent-length: {len(body)}\r\n\r\n"
                link.sendall((head + body).encode())
            for link, (target, _) in batch:
                if not (response := link.recv(4096)).startswith(b"HTTP/1.1 200"):
                    raise RuntimeError(f"{target} gave {response!r}")
