"""Starts supervisors by forking one interpreter that has already loaded the sandbox's and the master's code.

Starting Python and importing both costs more CPU time than most tests do. The server never reads an order, so a
sandbox inherits nothing about another one. For each request it forks a keeper, which forks the supervisor and reaps it
only after killing its process group, so that the group's id cannot have been reused by then.

`ForkServer` and `Child` run in the grader; `serve` runs in `jail.py`.
"""

from __future__ import annotations

import contextlib
import gc
import os
import signal
import socket
import subprocess
import sys
import threading
import traceback
import weakref
from collections.abc import Callable
from typing import NoReturn

from ovid_grader.sandbox import environment

JAIL = os.path.join(os.path.dirname(os.path.realpath(__file__)), "jail.py")
# The pipes of one request, in the order in which they are sent. The keeper holds the last two.
PIPES = ("stdin", "stdout", "stderr", "requests", "record", "outcome", "kill", "reaped")
WRITTEN_BY_GRADER = ("stdin", "requests", "kill")
# These follow the pipes if a person debugs the run.
CONSOLE = ("input", "output", "listener", "tcp_table", "tcp6_table")
# The supervisor gets these as arguments.
PASSED = ("requests", "record", "outcome", *CONSOLE)
EXIT_SECONDS = 5.0


class Child:
    """The grader's ends of the pipes to one supervisor."""

    def __init__(self, pipes: dict[str, int]) -> None:
        self.pipes = pipes

    def write(self, data: bytes, pipe: str = "stdin") -> None:
        """Writes to the supervisor, unless it has exited."""
        with contextlib.suppress(OSError):
            while data:
                data = data[os.write(self.pipes[pipe], data) :]

    def close(self) -> None:
        """Kills the supervisor, and with it its sandbox, and waits until it has been reaped."""
        try:
            with contextlib.suppress(OSError):
                os.write(self.pipes["kill"], b"k")
            os.read(self.pipes["reaped"], 1)
        finally:
            for descriptor in self.pipes.values():
                os.close(descriptor)


class ForkServer:
    """The server of one interpreter. It starts on demand, and exits with this object or with this process."""

    def __init__(self, python: str) -> None:
        self._python = python
        self._lock = threading.Lock()
        self._control: socket.socket | None = None
        self._stop: Callable[[], object] = lambda: None

    def fork(self, console: list[int]) -> Child:
        """A new supervisor, which waits for its order. Any thread may call this."""
        ours: dict[str, int] = {}
        theirs: list[int] = []
        try:
            for name in PIPES:
                reader, writer = os.pipe()
                ours[name], other = (writer, reader) if name in WRITTEN_BY_GRADER else (reader, writer)
                theirs.append(other)
            with self._lock:
                self._send([*theirs, *console])
        except BaseException:
            theirs += ours.values()
            raise
        finally:
            for descriptor in theirs:
                os.close(descriptor)
        return Child(ours)

    def close(self) -> None:
        """Waits for the server's end. A later `fork` starts another one."""
        with self._lock:
            self._stop()
            self._control = None

    def _send(self, descriptors: list[int]) -> None:
        if self._control is not None:
            with contextlib.suppress(ConnectionError):  # A server that was killed is replaced.
                _request(self._control, descriptors)
                return
        self._control = self._start()
        _request(self._control, descriptors)

    def _start(self) -> socket.socket:
        ours, theirs = socket.socketpair()
        with theirs:
            process = subprocess.Popen(
                [self._python, "-I", "-S", "-X", "utf8", JAIL],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                # Without this descriptor, Python would give no master a `sys.stderr`.
                stderr=None if sys.__stderr__ else subprocess.DEVNULL,
                start_new_session=True,
                cwd="/",
                env=environment.for_python(),
            )
        self._stop = weakref.finalize(self, _stop, ours, process)
        return ours


def _request(control: socket.socket, descriptors: list[int]) -> None:
    """Waits for the acknowledgement, since the kernel limits the descriptors that a user has in transit."""
    socket.send_fds(control, [b"f"], descriptors)
    if not control.recv(1):
        raise ConnectionResetError("the process that starts sandboxes has exited")


def _stop(control: socket.socket, process: subprocess.Popen[bytes]) -> None:
    control.close()
    try:
        process.wait(EXIT_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def serve(supervise: Callable[..., None]) -> None:
    """Serves the requests on standard input until it ends. A supervisor runs `supervise`."""
    gc.freeze()  # A collection in a child would otherwise copy every page that holds an object.
    while pipes := _receive():
        _reap(os.WNOHANG)
        _fork(_keep, pipes, supervise)
        for descriptor in pipes.values():
            os.close(descriptor)
    _reap(0)


def _receive() -> dict[str, int]:
    """The pipes of the next request; empty when the grader is gone."""
    control = socket.socket(fileno=0)
    try:
        data, descriptors, _, _ = socket.recv_fds(control, 1, len(PIPES + CONSOLE))
        control.sendall(data)
    except ConnectionError:
        return {}
    finally:
        control.detach()  # Descriptor 0 is something else in the children.
    return dict(zip(PIPES + CONSOLE, descriptors))


def _reap(options: int) -> None:
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, options)[0]:
            pass


def _fork(function: Callable[..., None], *arguments: object) -> int:
    """The id of a child that runs `function`; 0 if the system refuses to fork."""
    try:
        return os.fork() or _exit_after(function, *arguments)
    except OSError:
        traceback.print_exc()
        return 0


def _exit_after(function: Callable[..., None], *arguments: object) -> NoReturn:
    try:
        function(*arguments)
    except BaseException:  # A child must never continue as a second server.
        traceback.print_exc()
        sys.stderr.flush()
    finally:
        os._exit(0)


def _keep(pipes: dict[str, int], supervise: Callable[..., None]) -> None:
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(pipes[name], number)
        os.close(pipes[name])
    pid = _fork(_become_supervisor, pipes, supervise)
    for descriptor in (0, 1, 2, *_passed(pipes)):
        os.close(descriptor)
    # If the grader has died instead, the supervisor notices that by itself.
    if pid and os.read(pipes["kill"], 1):
        for kill in (os.kill, os.killpg):  # It may not have its own group yet.
            with contextlib.suppress(OSError):
                kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def _become_supervisor(pipes: dict[str, int], supervise: Callable[..., None]) -> None:
    os.setsid()
    for name in ("kill", "reaped"):
        os.close(pipes[name])
    for descriptor in _passed(pipes):
        os.set_inheritable(descriptor, False)
    supervise(*_passed(pipes))


def _passed(pipes: dict[str, int]) -> list[int]:
    return [pipes[name] for name in PASSED if name in pipes]
