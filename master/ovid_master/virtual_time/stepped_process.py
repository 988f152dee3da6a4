"""A server in virtual time. The engine runs it, and reports its output and its exit as events."""

from __future__ import annotations

import contextlib
import os
from dataclasses import replace

from ovid_master.system import hosts
from ovid_master.system.process import ERR, OUT, TAIL_BYTES, Launcher, ServerProcess
from ovid_master.system.traced_host import Unavailable
from ovid_master.virtual_time.engine import Unsupported, text_of
from ovid_master.virtual_time.virtual_host import VirtualHost

# These differ from run to run, or make ovid's own servers do extra work when the run is traced.
UNSTABLE_VARIABLES = ("OVID_NAMESPACE", "OVID_RUN", hosts.TRACE_VARIABLE)


class SteppedProcess(ServerProcess):
    """It has no process of its own that the master could signal or wait for."""

    def __init__(
        self,
        launcher: Launcher,
        host: VirtualHost,
        number: int,
        arguments: list[str],
        has_power_loss: bool,
        is_loss_total: bool = False,
    ) -> None:
        self._prepare()
        self.server, self._engine, self._launcher = host.server, host.engine, launcher
        self.has_ended = False
        self.exit_code: int | None = None
        launcher = replace(
            launcher, directory=host.directory, variables=host.environment, left_out=UNSTABLE_VARIABLES
        )
        words, files = [*launcher.command(launcher.process), *arguments], host.files
        mounts = files.mounts.values() if files else []
        program = {
            "words": list(map(text_of, files.shown_command(words) if files else words)),
            "folder": text_of(host.directory),
            "environment": [list(map(text_of, pair)) for pair in launcher.environment().items()],
            "mounts": [
                {"shown": text_of(shown), "real": text_of(real), "is_writable": is_writable}
                for shown, real, is_writable in mounts
            ],
            "name": files.host_name if files else None,
            "temporary": text_of(files.temporary) if files else None,
            "power_loss": has_power_loss,
            "total_loss": is_loss_total,
        }
        if failure := self._engine.ask("start", host=self.server, program=program):
            kind, text = failure["kind"], failure["text"]
            if kind == "failed":
                raise Unsupported(self.server, text)
            raise (Unavailable if kind == "unavailable" else ValueError)(text)
        # The files that get the output, by stream.
        self._files: dict[str, int] = {}
        if launcher.output_directory is not None or launcher.debug:
            out, err, _ = self._outputs(replace(launcher, is_traced=False), self.server, number)
            self._files = {OUT: out, ERR: err}

    def take_output(self, stream: str, data: bytes) -> None:
        """Handles output as if it had gone to the files or the pipe of a real process."""
        if self._files:
            with contextlib.suppress(OSError):  # The server would have lost it too.
                os.write(self._files[stream], data)
            if self._launcher.is_traced and self._launcher.output_directory is not None:
                self.on_output(stream, data)
        elif stream == ERR or self._launcher.is_traced:
            self._tail = (self._tail + data)[-TAIL_BYTES:]
            self._note_refusals(data)
            self.on_output(ERR, data)

    def waits(self) -> list[str]:
        return [] if self.has_ended else self._engine.ask("waits", host=self.server) or []

    def is_running(self) -> bool:
        return not self.has_ended

    def _exit_code(self) -> int | None:
        return -9 if self.has_ended and self.exit_code is None else self.exit_code

    def kill(self) -> None:
        """Returns when the server's sockets are closed and its unsynced writes are gone."""
        is_running, self.killed, self.has_ended = not self.has_ended, True, True
        if is_running:
            self._engine.ask_quietly("kill", host=self.server)

    def reap(self, limit_seconds: float = 0) -> None:
        self.is_reaped = True
        for descriptor in set(self._files.values()) - {2}:
            os.close(descriptor)
        self._files = {}
