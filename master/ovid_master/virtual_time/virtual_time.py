"""The clock of `--virtual-time`. Waiting on it lets the engine run the servers.

The master takes no virtual time, which keeps options such as `--trace` from changing a run.
"""

from __future__ import annotations

import select
import selectors
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ovid_master.system.clock import Clock, Events
from ovid_master.system.hosts import Host
from ovid_master.system.process import ERR, OUT, Launcher
from ovid_master.trace import capture, report
from ovid_master.trace.report import Report
from ovid_master.virtual_time.engine import Engine, Lent, Unsupported, text_of
from ovid_master.virtual_time.stepped_process import SteppedProcess
from ovid_master.virtual_time.virtual_host import FIRST_NUMBER, VirtualHost

# The servers' calendar starts here too.
EPOCH_NS = 1_704_067_200 * 10**9
# The steps that a run may take for each second of its time limit. Only servers that poll need more.
STEPS_PER_SECOND = 2000
# What a link may carry, unless the lab states a limit.
MESSAGES_PER_SECOND = 250.0
SECOND_US = 1_000_000
US_MAX = 1 << 52


class Stopped(Exception):
    """The run was debugged, and ends without an outcome."""


class Flood(Exception):
    """A server does not stop sending."""

    def __init__(self, server: int, text: str) -> None:
        super().__init__(text)
        self.server = server


@dataclass(frozen=True)
class Activity:
    """What a server has done in one step."""

    server: int
    receivers: list[int]
    shape: int  # a hash of the messages' words and rough lengths
    is_using_disk: bool


class VirtualTime(Clock):
    """The clock of a run."""

    is_virtual = True
    resolution_seconds = 0.5 / SECOND_US

    def __init__(
        self,
        seed: int,
        has_power_loss: bool,
        messages_per_second: float | None = None,
        limit_seconds: float = 120,
        lent: Lent | None = None,
        key: str = "",
    ) -> None:
        """Runs with the same `key` are likely to start in the same way, which a `lent` engine makes use of."""
        self.seed, self._has_power_loss = seed, has_power_loss
        steps = int(min(limit_seconds * STEPS_PER_SECOND, US_MAX))
        self.engine = Engine(self._take, lent)
        self.engine.tell("begin", key=key, seed=seed % 2**64, steps_max=steps)
        self.engine.tell(
            "rate", per_second=MESSAGES_PER_SECOND if messages_per_second is None else messages_per_second
        )
        # Sees each step that sends or uses the disk. By returning True it ends the current `select`.
        self.watcher: Callable[[Activity], bool] | None = None
        # Called once, when the engine has stopped. The run continues unless it raises an exception.
        self.on_stop: Callable[[], None] | None = None
        # Whether the servers' system calls go to a file in the folder of the trace. Set it before `attach`.
        self.logs_calls = False
        self.has_line_log = False
        self.is_preempted = False
        self.is_hold_awaited = False
        # The server whose step has ended a wait of the quorum schedule, and its number of steps in that wait.
        self.quorum_step: tuple[int, int] | None = None
        # Whether a power loss takes all that it can.
        self.is_loss_total = False
        self._is_interrupted = False
        self._failure: Exception | None = None
        self._processes: dict[int, SteppedProcess] = {}
        self._out: Report | None = None

    def attach(self, program: int, out: Report) -> None:
        """Sets the descriptor of ovid, and where notices and the traffic go."""
        self.engine.program, self._out = program, out
        if out.capture:
            self.engine.tell("record", path=text_of(out.capture.folder.absolute() / capture.FILE))
            if self.logs_calls:
                self.engine.tell("log_calls", folder=text_of(out.capture.folder.absolute()))

    def start(
        self, launcher: Launcher, host: Host, server: int, number: int, words: list[str]
    ) -> SteppedProcess:
        """Starts a server for the `number`-th time."""
        assert isinstance(host, VirtualHost)
        self._processes[server] = SteppedProcess(
            launcher, host, number, words, self._has_power_loss, self.is_loss_total
        )
        return self._processes[server]

    def save(self) -> None:
        """Lets later runs continue from here."""
        self.engine.tell("save")

    def begin_line_log(self, renewals: list[float]) -> None:
        """Lists the lines of code that the servers run, and lists them anew from each of these times on."""
        self.has_line_log = True
        self.engine.tell("begin_line_log", renewals_us=[round(each * SECOND_US) for each in renewals])

    def set_paused(self, server: int, is_paused: bool) -> None:
        """A paused server gets no steps."""
        self.engine.tell("pause", host=server, is_paused=is_paused)

    def preempt(self, longest_ms: int, seed: int, holds_max: int | None = None) -> None:
        """From now on, holds the servers' threads between their system calls."""
        self.is_preempted = True
        self.engine.tell("preempt", longest_us=longest_ms * 1000, seed=seed, holds_max=holds_max)

    def await_hold(self, server: int, is_awaited: bool) -> None:
        """Sets `is_hold_awaited` until one of the server's threads is held, unless none can be."""
        self.is_hold_awaited = bool(self.engine.ask("await_hold", host=server, is_awaited=is_awaited))

    def now(self) -> float:
        return self.engine.now_us / SECOND_US

    def unix_ns(self) -> int:
        return EPOCH_NS + self.engine.now_us * 1000

    def fingerprint(self) -> str:
        return self.engine.hash

    def sleep(self, seconds: float) -> None:
        self._run(seconds, None)

    def selector(self) -> selectors.BaseSelector:
        """This kind only keeps a table, so it accepts virtual sockets."""
        return selectors.SelectSelector()

    def select(self, selector: selectors.BaseSelector, limit_seconds: float) -> Events:
        if limit_seconds <= 0 and not self.engine.has_news and self._failure is None:
            return []
        keys = selector.get_map()
        real = [number for number in keys if isinstance(number, int) and number < FIRST_NUMBER]
        ready = map(keys.get, self._run(limit_seconds, real))
        self.engine.has_news = False
        return [(key, key.events) for key in ready if key is not None]

    def _run(self, seconds: float, real: list[int] | None) -> list[int]:
        """Unless `real` is None, returns when one of these real descriptors or a connection is ready."""
        is_listening = real is not None
        end_us = self.engine.now_us + max(round(min(seconds * SECOND_US, US_MAX)), int(seconds > 0))
        self._is_interrupted = False
        while True:
            result = self.engine.ask(
                "run", until_us=end_us, is_watching=self.watcher is not None, is_listening=is_listening
            )
            failure, self._failure = self._failure, None
            if failure is not None:
                raise failure
            if result is None:
                raise self.engine.take_failure() or Unsupported(None, "ovid itself has exited")
            if result == "stopped":
                on_stop, self.on_stop = self.on_stop, None
                if on_stop is not None:
                    on_stop()
                continue
            if result or self.engine.now_us >= end_us or (is_listening and self._is_interrupted):
                return [FIRST_NUMBER + number for number in result]
            if real and (ready := select.select(real, [], [], 0)[0]):
                return ready

    def _take(self, event: dict[str, Any]) -> None:
        assert self._out is not None
        server, name, text = event["host"], event["event"], event.get("text", "")
        process = self._processes[server]
        if name in (OUT, ERR):
            process.take_output(name, event["data"].encode("latin-1"))
        elif name == "activity" and self.watcher is not None:
            activity = Activity(server, event["receivers"], event["shape"], event["is_using_disk"])
            self._is_interrupted |= self.watcher(activity)
        elif name == "quorum_step":
            self.quorum_step, self._is_interrupted = (server, event["steps"]), True
        elif name == "held":
            self.is_hold_awaited, self._is_interrupted = False, True
        elif name == report.POWER_LOSS:
            self._out.event(name, server=server, has_taken=event["has_taken"], has_spared=event["has_spared"])
        elif name == "exited":
            process.exit_code = event["code"]
        elif name == "ended":
            process.has_ended = True
        elif name == "refused":
            self._out.problem(report.REFUSED_CALL, text, server)
        elif name in ("leak", "slowed", report.UNPREEMPTED):
            self._out.event(name, server=server, text=text)
            self._out.note(text, server)
        elif name == "ignored":
            if text.startswith("calls breakpoint()"):
                self._out.event(report.BREAKPOINT, server=server, text=text)
            self._out.note(text, server)
        elif name in ("flood", "failed"):
            process.has_ended |= name == "failed"
            self._failure = self._failure or (Flood if name == "flood" else Unsupported)(server, text)
