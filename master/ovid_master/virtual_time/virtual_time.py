"""Runs the servers and the relay in virtual time, for `--virtual-time`.

Only one party runs at a time: the master, the relay, or one server for one step. Between turns no packet is in flight,
so the seed and the script decide everything. The master and the relay take no virtual time, which
keeps options such as `--trace` from changing a run. When all parties wait, the clock jumps to the next deadline.
"""

from __future__ import annotations

import contextlib
import hashlib
import math
import os
import random
import selectors
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from ovid_master.relay.wire import Wire
from ovid_master.system import hosts
from ovid_master.system.clock import Clock, Events
from ovid_master.system.hosts import Host
from ovid_master.system.loopback import Barrier
from ovid_master.system.process import Launcher
from ovid_master.system.steering import SteeredNetwork
from ovid_master.system.traced_host import Unavailable
from ovid_master.trace import report
from ovid_master.trace.report import Report
from ovid_master.virtual_time.stepped_process import SteppedProcess, Stepper, Unsupported

if TYPE_CHECKING:
    from ovid_master.relay.relay import Relay

# The servers' calendar starts here too.
EPOCH_NS = 1_704_067_200 * 10**9
# A server notices a packet within this time, so that one step can handle several.
WAKE_US = 500
# After one step in so many, a server stalls for up to STALL_US, as on a busy machine.
STALL_STEPS, STALL_US = 400, 8000
# The steps that a run may take for each second of its time limit. Only servers that poll need more.
STEPS_PER_SECOND = 2000
SECOND_US = 1_000_000
# These differ from run to run, or make ovid's own servers do extra work when the run is traced.
UNSTABLE_VARIABLES = ("OVID_NAMESPACE", "OVID_RUN", hosts.TRACE_VARIABLE)


class Stopped(Exception):
    """The run has reached `stop_at`."""


@dataclass
class Running:
    """A server that has been started and has not been seen to end."""

    process: SteppedProcess
    network: SteeredNetwork
    phase_us: int
    is_paused: bool = False
    stalled_until_us: int = 0
    steps: int = 0

    def due_us(self) -> float:
        """When it gets its next step."""
        due_us = math.inf if self.is_paused else self.process.due_us
        return due_us if due_us > self.stalled_until_us else self.stalled_until_us


@dataclass(frozen=True)
class Activity:
    """What a server has done in one step."""

    server: int
    messages: list[tuple[int, bytes]]  # the receiver and the first bytes of each
    is_using_disk: bool


class VirtualTime(Clock):
    """The clock of a run, and the scheduler of its servers."""

    is_virtual = True
    resolution_seconds = 0.5 / SECOND_US

    def __init__(
        self,
        seed: int,
        has_power_loss: bool,
        messages_per_second: float | None = None,
        limit_seconds: float = 120,
    ) -> None:
        self.seed, self._has_power_loss = seed, has_power_loss
        self.wire = Wire(seed, messages_per_second)
        # Sees each step that sends or uses the disk. By returning True it ends the current `select`.
        self.watcher: Callable[[Activity], bool] | None = None
        # After the last event up to this time, waiting raises Stopped.
        self.stop_at = math.inf
        self._is_interrupted = False
        self._rng = random.Random(f"{seed} stalls")
        self._steps_left = int(limit_seconds * STEPS_PER_SECOND)
        self._now_us = 0
        self._running: dict[int, Running] = {}
        self._started: list[SteppedProcess] = []
        self._relay: Relay | None = None
        self._out: Report | None = None
        _stay_on_this_cpu()
        try:
            self._barrier = Barrier()
        except OSError as error:
            raise Unavailable(f"there is no loopback interface: {error.strerror}") from error

    def attach(self, relay: Relay | None, out: Report) -> None:
        """Sets the relay that runs between steps, and where notices go."""
        self._relay, self._out = relay, out

    def start(
        self,
        launcher: Launcher,
        host: Host,
        server: int,
        number: int,
        words: list[str],
        has_power_loss: bool = False,
        is_interactive: bool = False,
    ) -> SteppedProcess:
        """Starts a server for the `number`-th time."""
        seed = int(hashlib.sha256(f"{self.seed} {server} {number}".encode()).hexdigest()[:16], 16)
        launcher = replace(launcher, left_out=UNSTABLE_VARIABLES)
        stepper = Stepper(seed, self._has_power_loss or has_power_loss, is_interactive)
        process = SteppedProcess(stepper, launcher, host, server, number, words)
        assert process.host.network is not None
        self._started.append(process)
        self._running[server] = Running(process, process.host.network, seed % WAKE_US)
        return process

    def set_paused(self, server: int, is_paused: bool) -> None:
        """A paused server gets no steps."""
        if server in self._running:
            self._running[server].is_paused = is_paused

    def now(self) -> float:
        return self._now_us / SECOND_US

    def unix_ns(self) -> int:
        return EPOCH_NS + self._now_us * 1000

    def fingerprint(self) -> str:
        digests = " ".join(process.digest for process in self._started)
        return hashlib.sha256(digests.encode()).hexdigest()[:12]

    def sleep(self, seconds: float) -> None:
        self.run_until(self._after(seconds), lambda: False)

    def run_until(self, end_us: int, is_done: Callable[[], bool]) -> None:
        """Lets the servers run until that time, or until an event makes `is_done` true."""
        self.settle()
        while not is_done() and self._advance(end_us):
            pass

    def select(self, selector: selectors.BaseSelector, limit_seconds: float) -> Events:
        end_us = self._after(limit_seconds)
        self.settle()
        self._is_interrupted = False
        while True:
            events = selector.select(0)
            if events or self._is_interrupted or not self._advance(end_us):
                return events

    def settle(self) -> None:
        """Lets the relay catch up with what the master has done, and schedules the servers that got packets."""
        for process in self._started:
            self._report_notices(process)
        self._barrier.wait()
        self._run_relay()
        self._wake_receivers()

    def _after(self, seconds: float) -> int:
        return self._now_us + max(round(seconds * SECOND_US), int(seconds > 0))

    def _advance(self, end_us: int) -> bool:
        """Carries out the next event before `end_us`. If there is none, moves the clock there and returns False."""
        first = min(self._running.values(), key=Running.due_us, default=None)
        server_due = first.due_us() if first else math.inf
        relay_due = _first_microsecond(self._relay.next_due()) if self._relay else math.inf
        due_us = min(server_due, relay_due, end_us)
        if due_us > self.stop_at * SECOND_US + 0.5:
            self.stop_at = math.inf
            raise Stopped
        self._now_us = int(max(self._now_us, due_us))
        if self._now_us >= end_us:
            return False
        stepped = first if server_due < relay_due else None
        if stepped is not None:
            self._step(stepped)
        if self._run_relay():
            self._wake_receivers()
        if stepped is not None:
            self._watch(stepped.process)
        return True

    def _watch(self, process: SteppedProcess) -> None:
        sent, self.wire.sent = self.wire.sent, []
        if self.wire.flood is not None:
            raise self.wire.flood
        if self.watcher is not None:
            messages = [(receiver, data) for sender, receiver, data in sent if sender == process.server]
            if messages or process.is_using_disk:
                self._is_interrupted |= self.watcher(
                    Activity(process.server, messages, process.is_using_disk)
                )

    def _step(self, running: Running) -> None:
        process = running.process
        running.steps += 1
        self._steps_left -= 1
        if self._steps_left < 0:
            busiest = max(self._running.values(), key=lambda each: each.steps)
            text = (
                f"it woke up {busiest.steps} times in {self.now():.0f} s, probably because it polls in a loop"
            )
            raise Unsupported(busiest.process.server, text)
        try:
            # The servers share one virtual CPU, so no clock is ever ahead of another.
            self._now_us = max(self._now_us, process.step(self._now_us))
        finally:
            self._report_notices(process)
        if process.has_printed and self._out is not None and self._out.capture:
            process.follow_errors()
        self._barrier.is_needed |= process.has_sent_datagrams
        self._barrier.wait()
        if self._rng.random() * STALL_STEPS < 1:
            running.stalled_until_us = self._now_us + self._rng.randrange(STALL_US)
        running.network.is_touched, running.network.is_congested = False, process.is_congested

    def _report_notices(self, process: SteppedProcess) -> None:
        assert self._out is not None
        for kind, text in process.notices:
            if kind == "refused":
                self._out.problem(report.REFUSED_CALL, text, process.server)
            else:
                self._out.event("leak", server=process.server, text=text)
                self._out.note(text, process.server)
        process.notices.clear()

    def _run_relay(self) -> bool:
        """Runs the relay until it waits. Returns whether it may have sent a packet."""
        if self._relay is None:
            return False
        was_active = False
        for server, running in list(self._running.items()):
            if running.process.may_have_changed_ports:
                running.process.may_have_changed_ports = False
                was_active |= self._relay.rescan(server)
            if running.process.has_ended:
                del self._running[server]
        while self._relay.run_pending():
            was_active = True
            self._barrier.wait()
        return was_active

    def _wake_receivers(self) -> None:
        for running in self._running.values():
            if running.network.is_touched:
                running.network.is_touched = False
                wake_us = self._now_us + 1 + (running.phase_us - self._now_us) % WAKE_US
                running.process.due_us = min(running.process.due_us, wake_us)


def _first_microsecond(seconds: float) -> float:
    """The first time at which `now() >= seconds`, despite rounding."""
    if math.isinf(seconds):
        return seconds
    nearest = round(seconds * SECOND_US)
    return nearest + (nearest / SECOND_US < seconds)


def _stay_on_this_cpu() -> None:
    """Taking turns is several times faster on one CPU, and `Barrier` relies on it. The servers inherit it."""
    with contextlib.suppress(OSError):
        # The CPU is field 39, and the fields after the name start with the third.
        cpu = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[36]
        os.sched_setaffinity(0, {int(cpu)})
