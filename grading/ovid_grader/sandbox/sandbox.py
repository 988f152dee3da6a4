"""The grader's side of one sandbox: starts its supervisor, reads what comes, and is always done in bounded time."""

from __future__ import annotations

import contextlib
import os
import selectors
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace

from ovid_grader.sandbox.forkserver import Child, ForkServer
from ovid_grader.sandbox.lines import Lines
from ovid_grader.sandbox.order import Finished, Order, Outcome
from ovid_master.system.costs import TIME, Costs

# How much longer than its limit a sandbox may take to be set up and to end before its supervisor is ended as well.
GRACE_SECONDS = 30.0
DRAIN_SECONDS = 1.0
# A longer timeout would overflow.
SELECT_SECONDS_MAX = 1e6
BUILDS, TESTS = "builds", "sandboxes"
# The CPU time of all sandboxes of this process.
SPENT = Costs()


@dataclass
class _Stream:
    """One pipe from the sandbox: what is kept of it, and how much there was."""

    bytes_max: int
    data: bytearray = field(default_factory=bytearray)
    total: int = 0

    def take(self, data: bytes) -> None:
        self.total += len(data)
        self.data += data[: max(0, self.bytes_max - len(self.data))]


def add_costs(costs: Costs) -> None:
    """Completes a table that has only the runs inside the sandboxes. All sandboxes must be closed."""
    rows, times = costs.groups[TIME], os.times()
    inside = sum(rows.values())
    for name, milliseconds in SPENT.groups[TIME].items():
        rows[name] += max(0, milliseconds - inside * (name == TESTS))
    children = round(1000 * (times.children_user + times.children_system))
    rows["the grader's helpers"] += max(0, children - sum(rows.values()))
    costs.add_time("grader", time.process_time())


class Sandboxes:
    """Those that run now, so that an interruption can end them all."""

    def __init__(self, purpose: str = "") -> None:
        """`purpose` is the row of `--costs` for all of them."""
        self._purpose = purpose
        self._lock = threading.Lock()
        self._running: set[Child] = set()
        self._servers: dict[str, ForkServer] = {}
        self.stopping = threading.Event()

    def run(self, order: Order, on_line: Callable[[str], None] | None = None) -> Finished:
        """Carry out one order; each line that is printed in the sandbox goes to `on_line` as it comes."""
        started_at = time.monotonic()
        with self.start(order) as child:
            lines = {name: Lines(on_line) for name in ("stdout", "stderr")} if on_line else {}
            return self._attend(child, order, started_at, lines)

    @contextlib.contextmanager
    def start(self, order: Order) -> Iterator[Child]:
        """A supervisor that has got its order. It is killed afterwards."""
        with self._lock:
            server = self._servers.setdefault(order.python, ForkServer(order.python))
        child = server.fork(order.console_descriptors)
        try:
            child.write(order.to_line())
            with self._lock:
                self._running.add(child)
            if self.stopping.is_set():
                child.write(b"i")
            yield child
            if order.is_session:
                # Only the supervisor can end a sandbox that has no namespaces.
                child.write(b"i")
                self._attend(
                    child, replace(order, limits=replace(order.limits, seconds=0)), time.monotonic(), {}
                )
        finally:
            with self._lock:
                self._running.discard(child)
            child.close()

    def stop(self) -> None:
        """End all that run; each still reports what it has."""
        self.stopping.set()
        with self._lock:
            for child in self._running:
                child.write(b"i")

    def close(self) -> None:
        """Ends the fork servers, whose CPU time then counts as that of this process's children."""
        for server in self._servers.values():
            server.close()

    def _attend(self, child: Child, order: Order, started_at: float, lines: dict[str, Lines]) -> Finished:
        output_max = order.limits.output_bytes
        streams = {
            "stdout": _Stream(output_max),
            "stderr": _Stream(min(output_max, 1 << 20)),
            "record": _Stream(4 * output_max),
            "outcome": _Stream(1 << 24),
        }
        selector = selectors.DefaultSelector()
        for name in streams:
            selector.register(child.pipes[name], selectors.EVENT_READ, name)
        ends_at = started_at + order.limits.real_seconds_max + GRACE_SECONDS
        told = False
        while selector.get_map():
            left = ends_at - time.monotonic()
            if left <= 0:
                break
            for key, _ in selector.select(min(left, SELECT_SECONDS_MAX)):
                data = os.read(key.fd, 1 << 16)
                if key.data in lines:
                    lines[key.data].take(data)
                if not data:
                    selector.unregister(key.fd)
                    if key.data == "outcome":
                        # Nothing can come any more but from somebody who got away with a pipe.
                        ends_at = min(ends_at, time.monotonic() + DRAIN_SECONDS)
                    continue
                stream = streams[key.data]
                stream.take(data)
                if stream.total > output_max and key.data in ("stdout", "stderr") and not told:
                    told = True
                    child.write(b"o")
        selector.close()
        outcome = self._outcome(bytes(streams["outcome"].data))
        SPENT.add_time(self._purpose or (BUILDS if order.keep else TESTS), outcome.cpu_seconds)
        return Finished(
            outcome,
            bytes(streams["stdout"].data),
            bytes(streams["stderr"].data),
            bytes(streams["record"].data),
            time.monotonic() - started_at,
        )

    def _outcome(self, line: bytes) -> Outcome:
        if line.endswith(b"\n"):
            return Outcome.from_line(line)
        return Outcome(
            interrupted=self.stopping.is_set(), error="the sandbox's supervisor was killed from outside"
        )
