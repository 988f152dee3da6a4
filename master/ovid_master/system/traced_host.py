"""A host that needs no namespaces. `ovid host` traces the server, and rewrites its paths and socket addresses.

crates/tester/stepper/src/host.rs describes the mechanism, and host/supervisor.rs there the protocol.
"""

from __future__ import annotations

import contextlib
import functools
import os
import socket
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from ovid_master.system import own_program, process, steering
from ovid_master.system.hosts import Host
from ovid_master.system.mounts import Files
from ovid_master.system.process import Launcher, ServerProcess
from ovid_master.system.steering import SteeredNetwork

# How long a supervisor may take to kill its server, or to answer.
KILL_SECONDS = 30.0


class Unavailable(Exception):
    """This machine cannot trace a server, or cannot provide virtual time."""


class TracedHost(Host):
    """A server with its own network, and with `files` its own view of the file system."""

    def __init__(self, program: int, directory: Path, files: Files | None, folder: Path | None) -> None:
        """`program` is a descriptor of ovid. `folder` is for the network; without it the host has the machine's."""
        super().__init__(files.folder if files else directory)
        self.program, self._files = program, files
        self._ruleset = files.ruleset() if files else None
        self._sockets: list[socket.socket] = []
        self.network: SteeredNetwork | None = None
        self.running: TracedProcess | None = None
        if files:
            self.environment, self.traces = files.environment, files.traces
        # At exit, LeakSanitizer traces its own process. That fails under a tracer, and the process with it.
        self.environment = {**self.environment, "LSAN_OPTIONS": "detect_leaks=0"}
        if folder:
            folder.mkdir(parents=True)
            self._sockets = steering.reserve_port()
            self.network = SteeredNetwork(self._sockets[0].getsockname()[1], str(folder))

    def socket(self) -> socket.socket:
        assert self.network is not None
        return self.network.socket(socket.SOCK_STREAM)

    def command(
        self, words: list[str], options: list[str], outputs: list[int]
    ) -> tuple[list[str], list[int]]:
        """The arguments with which `program` runs a command here, and the descriptors that it must inherit."""
        command, descriptors = ["ovid", "host", *options], [self.program]
        if self.network:
            command += ["--port", str(self.network.port), "--network", self.network.folder]
        if self._files:
            command += ["--temporary", str(self._files.temporary)]
            command += ["--name", self._files.host_name] if self._files.host_name else []
            for shown, real, is_writable in self._files.mounts.values():
                command += ["--mount", shown, real, "rw" if is_writable else "ro"]
            words = self._files.shown_command(words)
        if self._ruleset:
            for descriptor in outputs:
                self._ruleset.allow_output(descriptor)
            command += ["--landlock", str(self._ruleset.descriptor)]
            descriptors.append(self._ruleset.descriptor)
        return [*command, "--", *words], descriptors

    def become(self, words: list[str]) -> None:
        """Replaces this process with a command on this host."""
        command, descriptors = self.command(words, [], [1, 2])
        for descriptor in [*descriptors, *(sock.fileno() for sock in self._sockets)]:
            os.set_inheritable(descriptor, True)
        os.chdir(self.directory)
        os.execve(f"/proc/self/fd/{self.program}", command, {**os.environ, **self.environment})

    def spawn(
        self, launcher: Launcher, words: list[str], options: list[str], streams: tuple[int, int, int]
    ) -> subprocess.Popen[bytes]:
        """Starts a command on this host, with the options of `ovid host`."""
        command, descriptors = self.command(words, options, [each for each in streams[1:] if each >= 0])
        try:
            return subprocess.Popen(
                command,
                executable=f"/proc/self/fd/{self.program}",
                pass_fds=descriptors,
                cwd=self.directory,
                env=replace(launcher, variables=self.environment).environment(),
                stdin=streams[0],
                stdout=streams[1],
                stderr=streams[2],
                preexec_fn=process.child_setup(),  # noqa: PLW1509 - no other thread runs while a server is started
            )
        except OSError as error:
            raise Unavailable(f"the program ovid does not start: {error.strerror}") from error

    def close(self) -> None:
        for sock in self._sockets:
            sock.close()
        if self._ruleset:
            self._ruleset.close()


class TracedProcess(ServerProcess):
    """The process is the supervisor. All that is reported describes the server inside it."""

    def __init__(self, launcher: Launcher, host: Host, server_id: int, number: int, words: list[str]) -> None:
        assert isinstance(host, TracedHost)
        self.server, self.host = server_id, host
        self.has_ended = False
        self._status: int | None = None
        self._unread = b""
        super().__init__(launcher, host, server_id, number, words)
        host.running = self

    def _start(self, launcher: Launcher, words: list[str], out: int, err: int) -> subprocess.Popen[bytes]:
        self._control, theirs = socket.socketpair()
        with theirs:
            popen = self.host.spawn(launcher, words, ["--controlled"], (theirs.fileno(), out, err))
        try:
            if self._reply("started") is None:
                raise Unavailable(own_program.TOO_OLD + self.last_errors())
        except BaseException:
            popen.kill()
            popen.wait()
            raise
        return popen

    def set_paused(self, is_paused: bool) -> None:
        """Freezes or resumes all processes of the server."""
        with contextlib.suppress(OSError):  # It has ended.
            self._control.sendall(b"pause\n" if is_paused else b"resume\n")
            self._reply("done")

    def _reply(self, last: str, flags: int = 0) -> str | None:
        """Takes lines up to one of the kind `last`, and returns its text; None if the supervisor has exited."""
        while True:
            while b"\n" in self._unread:
                line, _, self._unread = self._unread.partition(b"\n")
                kind, _, text = line.decode().partition(" ")
                if kind == last:
                    return text
                self._take(kind, text)
            try:
                data = self._control.recv(1 << 16, flags)
            except ConnectionError:
                data = b""
            if not data:
                self.has_ended = True
                return None
            self._unread += data

    def _take(self, kind: str, text: str) -> None:
        if kind == "status":
            self._status = int(text)
        elif kind == "unavailable":
            raise Unavailable(text)
        else:
            raise ValueError(text)

    def _catch_up(self) -> None:
        if not self.has_ended:
            with contextlib.suppress(BlockingIOError):
                self._reply("", socket.MSG_DONTWAIT)

    def is_running(self) -> bool:
        self._catch_up()
        return not self.has_ended

    def _exit_code(self) -> int | None:
        return -9 if not self.is_running() and self._status is None else self._status

    def kill(self) -> None:
        """Returns when all processes of the server are gone."""
        if self.killed:
            return
        self._catch_up()
        self._control.close()
        self.has_ended = True
        try:
            process.wait(self._popen, KILL_SECONDS)
            self.killed = True
        except subprocess.TimeoutExpired:
            super().kill()


@functools.cache
def open_program() -> int:
    """A descriptor of the program ovid, which may be hidden from the servers."""
    if own_program.DESCRIPTOR_VARIABLE in os.environ:
        return int(os.environ.pop(own_program.DESCRIPTOR_VARIABLE))
    if sys.platform != "linux":
        raise Unavailable("this is not Linux")
    program = own_program.find_any()
    if program is None:
        raise Unavailable(own_program.NOT_FOUND)
    return os.open(program, os.O_PATH)
