"""Finds out, by trying, how this machine can isolate servers."""

from __future__ import annotations

import json
import os
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from ovid_master.run.network import ALL, Network, Tracing
from ovid_master.run.relay_control import RelayError
from ovid_master.system import clock, traced_host
from ovid_master.system.mounts import Surroundings
from ovid_master.system.process import Launcher
from ovid_master.trace.report import Report
from ovid_master.virtual_time.virtual_time import VirtualTime

NAMESPACES, PTRACE, VIRTUAL_TIME = "namespaces", "ptrace", "virtual time"
TRIAL_SECONDS = 60.0
SERVER = (
    "import _socket; s = _socket.socket(); s.bind(('127.0.0.1', 3000)); s.listen(); open('/tmp/trial', 'w');"
    "assert s.getsockname() == ('127.0.0.1', 3000)"
)


def of_namespaces(level: str = ALL) -> str:
    """Why servers cannot have namespaces at this level; empty if they can."""

    def trial(folder: Path) -> None:
        network = Network(folder, Report(None), level)
        try:
            network.host_for_start(0, 0)
        finally:
            network.close()

    return _in_child(trial)


def of_tracing(program: int, is_virtual: bool = False) -> str:
    """Why ovid cannot trace a server here; empty if it can."""

    def trial(folder: Path) -> None:
        virtual = VirtualTime(1, False) if is_virtual else None
        clock.current = virtual or clock.current
        needed = [sys.prefix, sys.base_prefix, os.path.dirname(os.path.realpath(sys.executable))]
        needed += filter(os.path.isabs, os.environ.get("LD_LIBRARY_PATH", "").split(os.pathsep))
        prefixes = {path: path for path in needed if os.path.isdir(path)}
        tracing = Tracing(program, Surroundings(str(folder), [], prefixes))
        network = Network(folder, Report(None), ALL, virtual=virtual, tracing=tracing)
        try:
            _serve(network, Launcher(folder, os.path.realpath(sys.executable)))
        finally:
            network.close()

    return _in_child(trial)


def _serve(network: Network, launcher: Launcher) -> None:
    server = network.start(launcher, network.host_for_start(0, 0), 0, 1, ["-IS", "-c", SERVER])
    try:
        ends_at = time.monotonic() + TRIAL_SECONDS
        while server.is_running() and time.monotonic() < ends_at:
            clock.current.sleep(0.002)
        if server.status() is None or server.failed():
            raise OSError(f"a trial server failed ({server.status() or 'no progress'}){server.last_errors()}")
    finally:
        server.kill()
        server.reap()


def _in_child(trial: Callable[[Path], None]) -> str:
    if sys.platform != "linux":
        return "this is not Linux"
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
            with tempfile.TemporaryDirectory(prefix="ovid-probe-") as folder:
                trial(Path(folder).resolve())
        except Exception as error:
            os.write(
                writer,
                (
                    str(error.__cause__ if isinstance(error, RelayError) and error.__cause__ else error)
                    or type(error).__name__
                ).encode(),
            )
        finally:
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        reason = pipe.read().decode()
    os.waitpid(pid, 0)
    return reason


def run(kind: str) -> None:
    """Prints the result of a trial as JSON. The grader calls this in a sandbox."""
    print(
        json.dumps(
            of_namespaces() if kind == NAMESPACES else of_tracing(traced_host.open_program(), kind != PTRACE)
        )
    )
