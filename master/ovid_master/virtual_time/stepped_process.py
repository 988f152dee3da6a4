"""A server in virtual time. `ovid host` runs it step by step; crates/stepper/src/remote.rs has the protocol."""

from __future__ import annotations

import contextlib
import math
import os
import select
from collections.abc import Callable
from dataclasses import dataclass

from ovid_master.system.hosts import Host
from ovid_master.system.process import Launcher
from ovid_master.system.traced_host import TracedProcess


class Unsupported(Exception):
    """A server did something that virtual time cannot continue from."""

    def __init__(self, server: int, text: str) -> None:
        super().__init__(text)
        self.server = server


@dataclass(frozen=True)
class Stepper:
    """How to run one server."""

    seed: int
    has_power_loss: bool
    is_interactive: bool = False  # whether it talks through standard input and output


class SteppedProcess(TracedProcess):
    """A traced server that runs only during `step`."""

    is_stepped = True

    def __init__(
        self, stepper: Stepper, launcher: Launcher, host: Host, server_id: int, number: int, words: list[str]
    ) -> None:
        # The virtual microsecond at which the server needs its next step.
        self.due_us = 0.0
        self.digest = ""
        self.may_have_changed_ports = self.is_congested = self.is_using_disk = self.has_printed = False
        self.has_sent_datagrams = False
        # Whether the first process has exited, and what to call after that step.
        self.has_exited = False
        self.on_exit: Callable[[], None] = lambda: None
        # What the server did that virtual time does not cover, each with `refused` or `leak`.
        self.notices: list[tuple[str, str]] = []
        self._stepper = stepper
        self._texts: list[str] = []
        super().__init__(launcher, host, server_id, number, words)

    def _options(self) -> list[str]:
        return [
            *super()._options(),
            f"--seed={self._stepper.seed}",
            *["--power-loss"] * self._stepper.has_power_loss,
            *["--interactive"] * self._stepper.is_interactive,
        ]

    def step(self, now_us: int) -> int:
        """Runs the server until it waits. Returns the time on its clock."""
        self.is_congested = self.is_using_disk = self.has_printed = False
        try:
            self._control.sendall(b"%d\n" % (now_us * 1000))
            reply = self._reply("step")
        except OSError:
            reply = None
        if reply is None:
            raise Unsupported(self.server, "its stepper was killed")
        now_ns, deadline, self.digest = reply.split()
        self.has_ended = deadline == "end"
        self.due_us = -(-int(deadline) // 1000) if deadline.isdigit() else math.inf
        if self._status is not None and not self.has_exited:
            self.has_exited = True
            self.on_exit()
        return -(-int(now_ns) // 1000)

    def ask(self, request: str) -> list[str]:
        """The reply to any other request; empty if the server has ended."""
        self._texts = []
        if not self.has_ended:
            with contextlib.suppress(OSError):
                self._control.sendall(os.fsencode(f"{request}\n"))
                self._reply("done")
        return self._texts

    def _receive(self, flags: int) -> bytes:
        if self.error_pipe >= 0:  # The stepper cannot reply while that pipe is full.
            poll = select.poll()
            for descriptor in (self.error_pipe, self._control):
                poll.register(descriptor, select.POLLIN)
            while self._control.fileno() not in dict(poll.poll()):
                self.drain_errors()
        return super()._receive(flags)

    def _take(self, kind: str, text: str) -> None:
        if kind == "ports":
            self.may_have_changed_ports = True
        elif kind == "congested":
            self.is_congested = True
        elif kind == "disk":
            self.is_using_disk = True
        elif kind == "datagrams":
            self.has_sent_datagrams = True
        elif kind == "printed":
            self.has_printed = True
        elif kind in ("refused", "leak"):
            self.notices.append((kind, text))
        elif kind == "text":
            self._texts.append(text)
        elif kind == "failed":
            raise Unsupported(self.server, text)
        else:
            super()._take(kind, text)

    def _catch_up(self) -> None:
        """Nothing happens between steps."""

    def kill(self) -> None:
        """Returns when the server's sockets are closed and its unsynced writes are gone."""
        if self.killed:
            return
        self.may_have_changed_ports = True
        super().kill()
        if self._popen.returncode and self._stepper.has_power_loss:
            self.notices.append(("refused", "left unsynced writes that could not be discarded"))
