"""The machine that one server appears to run on: its own folder, and on Linux its own namespaces.

Namespaces belong to threads. Each host has a thread that lives in its namespaces and starts the server, so the server
remains a child of the master. `traced_host` has the host for machines without namespaces, and for virtual time.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from typing import TypeVar

from ovid_master.system import linux

T = TypeVar("T")
TRACE_VARIABLE = "OVID_TRACE_DIR"
# The temporary folders, each with the name of the server's own folder that replaces it.
TEMPORARY = {"/dev/shm": "shm", "/var/tmp": "tmp", "/tmp": "tmp"}
NEIGHBOURS_MAX = 500
# Without overlays, larger files are shared with the submission instead of copied: they are programs, not state.
COPY_BYTES_MAX = 1 << 18
# Programs use their process id as a name or a random seed, so each host counts from another number.
PID_STEP, PID_MAX = 400, 30_000


class Host:
    """A server that shares everything with the master."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.environment: dict[str, str] = {}
        # Where the server's own traces end up, if that is not the master's folder.
        self.traces: Path | None = None

    def call(self, function: Callable[[], T]) -> T:
        """Calls `function` on this host: the processes and sockets that it creates belong there."""
        return function()

    def socket(self) -> socket.socket:
        """A new TCP socket in this host's network."""
        return self.call(socket.socket)

    def close(self) -> None:
        """Releases the host. Its server has been killed and reaped."""


class FolderHost(Host):
    """A server with its own copy of the submission and its own TMPDIR. Nothing keeps it from leaving them."""

    def __init__(self, submission: Path, home: Path) -> None:
        super().__init__(home / "place" / submission.name)
        copy_submission(submission, self.directory, home, os.link)
        with contextlib.suppress(OSError):  # Relative paths to the submission's neighbours keep working.
            for neighbour in sorted(submission.parent.iterdir())[:NEIGHBOURS_MAX]:
                if neighbour != submission:
                    (self.directory.parent / neighbour.name).symlink_to(neighbour)
        (home / "tmp").mkdir()
        self.environment = {"TMPDIR": str(home / "tmp")}


class NetworkHost(Host):
    """A server with its own network, which has only a loopback interface."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._thread = ThreadPoolExecutor(1)
        self.network = self.call(_new_network)
        # Processes in the namespace that are not the server's.
        self.helpers = {os.getpid()}

    def call(self, function: Callable[[], T]) -> T:
        return self._thread.submit(function).result()

    def send_signal(self, number: int) -> None:
        """Signals all processes of the server, including those that have left its process group."""
        namespace = os.fstat(self.network)
        done = set(self.helpers)
        is_complete = False
        while not is_complete:  # A process may fork while the list is being read.
            is_complete = True
            for pid in {int(name) for name in os.listdir("/proc") if name.isdigit()} - done:
                with contextlib.suppress(OSError):
                    if os.path.samestat(os.stat(f"/proc/{pid}/ns/net"), namespace):
                        os.kill(pid, number)
                        done.add(pid)
                        is_complete = False

    def close(self) -> None:
        self._thread.shutdown()
        os.close(self.network)


class SeparateHost(NetworkHost):
    """A server with its own network, processes and IPC. It can write only to its own folder, /tmp and /dev/shm."""

    def __init__(self, submission: Path, home: Path, number: int) -> None:
        super().__init__(submission)
        self._first_pid = (number + 1) * PID_STEP % PID_MAX
        self._home = home
        self.environment, self.traces = private_environment(home)
        self._init = self.call(self._enter)
        self.helpers.add(self._init.pid)

    def close(self) -> None:
        self._init.kill()
        self._init.communicate()
        super().close()

    def _enter(self) -> subprocess.Popen[bytes]:
        linux.unshare(linux.CLONE_NEWNS | linux.CLONE_NEWIPC | linux.CLONE_NEWPID)
        linux.mount("none", "/", "", linux.MS_REC | linux.MS_PRIVATE)
        self._mount()
        # Process 1 only has to reap orphans and to exit with the master, which holds its standard input.
        return subprocess.Popen(
            [shutil.which("cat") or "/bin/cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            start_new_session=True,
            preexec_fn=lambda: _become_init(self._first_pid),  # noqa: PLW1509 - the other threads hold no lock
        )

    def _mount(self) -> None:
        home = self._home
        for name in ("files", "work", "folder", "tmp", "shm"):
            (home / name).mkdir(parents=True)
        self._overlay()
        # These paths are about to be covered; afterwards only their descriptors lead to them.
        carried = {path: os.open(path, os.O_PATH) for path in needed_in_tmp(self.directory, home.parent)}
        own = {name: os.open(home / name, os.O_PATH) for name in ("folder", "tmp", "shm")}
        linux.make_everything_read_only()
        linux.mount("ovid", str(home.parent), "tmpfs", linux.MS_RDONLY, "size=4k")
        for path, name in TEMPORARY.items():
            if os.path.isdir(path) and not os.path.islink(path):
                _bind_writable(own[name], path)
        for place, descriptor in carried.items():
            if os.path.isdir(descriptor):  # type: ignore[arg-type,unused-ignore]
                place.mkdir(exist_ok=True)
            else:
                place.touch()
            linux.mount(f"/proc/self/fd/{descriptor}", str(place), "", linux.MS_BIND | linux.MS_REC)
        with contextlib.suppress(OSError):  # The grader's HOME is below /tmp.
            Path(os.environ.get("HOME", "/")).mkdir(exist_ok=True)
        self.directory.mkdir(parents=True, exist_ok=True)
        _bind_writable(own["folder"], str(self.directory))
        for descriptor in (*carried.values(), *own.values()):
            os.close(descriptor)

    def _overlay(self) -> None:
        """Makes `folder` a private view of the submission: an overlay, or else a copy."""
        home = self._home
        # Descriptors avoid quoting: mount options cannot hold every file name.
        layers = [os.open(path, os.O_PATH) for path in (self.directory, home / "files", home / "work")]
        options = "lowerdir=/proc/self/fd/{},upperdir=/proc/self/fd/{},workdir=/proc/self/fd/{}".format(
            *layers
        )
        try:
            for extra in (",userxattr", ""):
                with contextlib.suppress(OSError):
                    linux.mount("overlay", str(home / "folder"), "overlay", 0, options + extra)
                    return
            copy_submission(self.directory, home / "folder", home, _bind_file)
        finally:
            for descriptor in layers:
                os.close(descriptor)


def private_environment(home: Path) -> tuple[dict[str, str], Path | None]:
    """The variables for a server whose /tmp is in `home`, and the real folder of its traces."""
    variables = {"TMPDIR": "/tmp", "OVID_RUN_DIR": "/tmp/.ovid-run", "XDG_CACHE_HOME": "/tmp/.cache"}
    if TRACE_VARIABLE not in os.environ:
        return variables, None
    return {**variables, TRACE_VARIABLE: "/tmp/.ovid-trace"}, home / "tmp" / ".ovid-trace"


def gain_privileges() -> None:
    """Lets this single-threaded process create namespaces, if necessary from a new user namespace."""
    if not linux.has_capability(linux.CAP_SYS_ADMIN):
        linux.enter_user_namespace()


def _new_network() -> int:
    linux.unshare(linux.CLONE_NEWNET)
    linux.raise_loopback()
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def _become_init(first_pid: int) -> None:
    linux.mount("proc", "/proc", "proc", linux.MS_NOSUID | linux.MS_NODEV | linux.MS_NOEXEC)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with contextlib.suppress(OSError):  # Not every kernel has it.
        Path("/proc/sys/kernel/ns_last_pid").write_text(str(first_pid))


def _bind_file(source: str, goal: str) -> None:
    Path(goal).touch()
    linux.mount(source, goal, "", linux.MS_BIND)


def _bind_writable(descriptor: int, path: str) -> None:
    linux.mount(f"/proc/self/fd/{descriptor}", path, "", linux.MS_BIND | linux.MS_REC)
    # A user namespace may not clear the flags that the mount had outside of it.
    kept = os.statvfs(path).f_flag & (linux.MS_NOSUID | linux.MS_NODEV | linux.MS_NOEXEC)
    linux.mount("none", path, "", linux.MS_REMOUNT | linux.MS_BIND | kept)


@cache
def needed_in_tmp(submission: Path, homes: Path) -> set[Path]:
    """The entries of temporary folders that hold the submission, a mount or a path from the environment."""
    private = ("HOME", "TMPDIR", "OVID_RUN_DIR", TRACE_VARIABLE)
    values = [value for name, value in os.environ.items() if name not in private]
    paths = [str(submission), sys.prefix, *(part for value in values for part in value.split(os.pathsep))]
    paths += linux.mount_points()
    paths += [os.path.realpath(path) for path in paths if path.startswith(tuple(TEMPORARY))]
    inside = map(Path, {path for path in paths if path.startswith(tuple(TEMPORARY))})
    tops = {top for path in inside for top in (path, *path.parents) if str(top.parent) in TEMPORARY}
    excluded = {homes, Path(os.environ.get("HOME", "/"))}
    return {top for top in tops - excluded if top.exists()}


def copy_submission(submission: Path, target: Path, home: Path, share: Callable[[str, str], None]) -> None:
    """Copies a submission for the host in `home`. Large files are passed to `share` first."""

    def copy_or_share(source: str, goal: str) -> None:
        with contextlib.suppress(OSError):
            if os.stat(source).st_size > COPY_BYTES_MAX:
                share(source, goal)
                return
        shutil.copy2(source, goal)

    def ignore(folder: str, names: list[str]) -> list[str]:
        """The folders of the hosts may be inside the submission."""
        return [name for name in names if Path(folder, name) == home.parent]

    shutil.copytree(submission, target, True, ignore, copy_or_share, dirs_exist_ok=True)
