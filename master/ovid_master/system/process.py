"""One started server as a process group: its start, its end, and what it printed."""

from __future__ import annotations

import contextlib
import errno
import os
import select
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

from ovid_master.system import clock, groups
from ovid_master.system.hosts import Host

STOPALL_SECONDS = 5.0
REAP_SECONDS = 2.0
POLL_SECONDS = 0.002
HEAD_BYTES = 512
# In real time nobody can answer pdb, which would end the server.
NO_BREAKPOINTS = {"PYTHONBREAKPOINT": "0"}
TAIL_BYTES = 8192
TAIL_LINES = 5
FOLLOWED_BYTES = 1 << 16
OUT, ERR = "out", "err"
# By these words a server says on standard error what it cannot answer: a broadcast has no answer.
REFUSAL = b"broadcast refused"


@dataclass(frozen=True)
class Launcher:
    """How servers are started and stopped."""

    directory: Path
    process: str = "./process"
    stopall: str = "./stopall"
    output_directory: Path | None = None
    debug: bool = False
    variables: dict[str, str] = field(default_factory=dict)
    left_out: tuple[str, ...] = ()  # variables that servers do not get
    is_traced: bool = False  # whether standard output is followed even without `output_directory`

    def command(self, text: str) -> list[str]:
        """The words of a command; the first is looked up in the directory unless it is absolute."""
        words = shlex.split(text)
        if not words:
            raise ValueError("the command is empty")
        there = self.directory / words[0]
        if "/" in words[0] or (there.is_file() and os.access(there, os.X_OK)):
            words[0] = str(there)
        return words

    def environment(self) -> dict[str, str]:
        """Ours, and the mark by which groups.py knows what this checkout started."""
        directory = str(groups.run_directory())
        variables = {
            # Otherwise a crash would lose the last lines that a Python server has printed.
            "PYTHONUNBUFFERED": "1",
            **({} if clock.current.is_virtual else NO_BREAKPOINTS),
            **os.environ,
            "OVID_RUN": directory,
            "OVID_RUN_DIR": directory,
            # Spares a `process` that records itself the one thing that a shell cannot read by itself.
            "OVID_NAMESPACE": groups.namespace_id(),
            **self.variables,
        }
        return {name: value for name, value in variables.items() if name not in self.left_out}


Launch = Callable[[Launcher, list[str], int, int], "subprocess.Popen[bytes]"]


class ServerProcess:
    """The process group of one started server.

    Its leader is not reaped before the group has been killed: as long as it waits to be reaped its number
    cannot be given to a stranger, so the kill always meets the right group, even when the leader ended long
    ago.
    """

    def __init__(
        self, launcher: Launcher, host: Host, server_id: int, start_number: int, arguments: list[str]
    ) -> None:
        launcher = replace(launcher, directory=host.directory, variables=host.environment)
        self._prepare()
        words = [*launcher.command(launcher.process), *arguments]
        out, err, opened = self._outputs(launcher, server_id, start_number)
        try:
            self._popen = host.call(lambda: self._start(launcher, words, out, err))
        except BaseException:
            self._close_outputs()
            raise
        finally:
            for descriptor in opened:
                os.close(descriptor)
        self.pgid = self._popen.pid
        self._record = groups.record(groups.SERVER, self.pgid, " ".join(words))

    def _prepare(self) -> None:
        # Gets what the server prints, with the stream: OUT or ERR. A pipe has both, as ERR.
        self.on_output: Callable[[str, bytes], None] = lambda stream, data: None
        self._followed: dict[str, int] = {}  # the files with the output, by stream
        self._error_path: Path | None = None
        self._tail = b""
        self._unended = b""
        self._refusals: list[str] = []
        self.error_pipe = -1
        self.killed = False
        self.is_reaped = False

    def _start(self, launcher: Launcher, words: list[str], out: int, err: int) -> subprocess.Popen[bytes]:
        return _launch(launcher, words, out, err)

    def _outputs(self, launcher: Launcher, server_id: int, start_number: int) -> tuple[int, int, list[int]]:
        """Standard output and error for the server, and the descriptors to close once it has them."""
        if launcher.output_directory is not None:
            base = launcher.output_directory / f"server-{server_id}-{start_number}"
            paths = {stream: base.with_name(f"{base.name}.{stream}") for stream in (OUT, ERR)}
            self._error_path = paths[ERR]
            flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND
            opened = [os.open(path, flags, 0o644) for path in paths.values()]
            if launcher.is_traced:
                self._followed = {stream: os.open(path, os.O_RDONLY) for stream, path in paths.items()}
            return opened[0], opened[1], opened
        if launcher.debug:
            return 2, 2, []  # Standard output is for answers.
        self.error_pipe, writer = os.pipe()
        os.set_blocking(self.error_pipe, False)
        return writer if launcher.is_traced else subprocess.DEVNULL, writer, [writer]

    def drain_errors(self) -> bool:
        """Keeps the end of what the server wrote on standard error; False at the end of it."""
        try:
            for _ in range(16):
                data = os.read(self.error_pipe, 1 << 16)
                if not data:
                    return False
                self._tail = (self._tail + data)[-TAIL_BYTES:]
                self._note_refusals(data)
                self.on_output(ERR, data)
        except BlockingIOError:
            pass
        except OSError:
            return False
        return True

    def follow_errors(self) -> None:
        """Passes the new output to `on_output`."""
        if self.error_pipe >= 0:
            self.drain_errors()
        for stream, descriptor in self._followed.items():
            for _ in range(16):
                if not (data := os.read(descriptor, FOLLOWED_BYTES)):
                    break
                self.on_output(stream, data)

    def _note_refusals(self, data: bytes) -> None:
        *lines, rest = (self._unended + data).split(b"\n")
        self._unended = rest[-TAIL_BYTES:]
        self._refusals += [line.decode("utf-8", "replace") for line in lines if REFUSAL in line]

    def take_refusals(self) -> list[str]:
        """What the server has said of broadcasts that it refused, since this was last called."""
        refusals, self._refusals = self._refusals, []
        return refusals

    def last_errors(self) -> str:
        """The last lines of the server's standard error, for a message; empty when there are none."""
        if self.error_pipe >= 0:
            self.drain_errors()
        elif self._error_path is not None:
            try:
                with self._error_path.open("rb") as file:
                    file.seek(max(0, os.fstat(file.fileno()).st_size - TAIL_BYTES))
                    self._tail = file.read(TAIL_BYTES)
            except OSError:
                pass
        lines = self._tail.decode("utf-8", "replace").strip().splitlines()[-TAIL_LINES:]
        return "".join(f"\n    | {line}" for line in lines)

    def status(self) -> str | None:
        """How the leader ended, in words; None while it runs."""
        code = self._exit_code()
        if code is None:
            return None
        if code >= 0:
            return f"exit status {code}"
        try:
            return f"killed by {signal.Signals(-code).name}"
        except ValueError:
            return f"killed by signal {-code}"

    def waits(self) -> list[str]:
        """What each thread waits for. Only virtual time knows."""
        return []

    def failed(self) -> bool:
        """Whether the leader ended in another way than a `process` that leaves its server in the background."""
        return self._exit_code() not in (None, 0)

    def is_running(self) -> bool:
        """Whether anything of the group runs."""
        if self._exit_code() is None:
            return True
        return bool(groups.members_of_group(self.pgid))

    def _exit_code(self) -> int | None:
        if self._popen.returncode is not None or not hasattr(os, "waitid"):
            return self._popen.poll()
        try:
            ended = os.waitid(os.P_PID, self.pgid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            return self._popen.poll()
        if ended is None:
            return None
        return ended.si_status if ended.si_code == os.CLD_EXITED else -ended.si_status

    def kill(self) -> None:
        """Kills the whole group; returns before it has ended."""
        if not self.killed:
            self.killed = True
            with contextlib.suppress(OSError):  # All of it may have ended.
                os.killpg(self.pgid, signal.SIGKILL)

    def reap(self, limit_seconds: float = REAP_SECONDS) -> None:
        """Waits for the killed leader, and forgets the group."""
        try:
            self._popen.wait(limit_seconds)
        except subprocess.TimeoutExpired:
            return  # Stuck in the kernel; its record stays.
        self.is_reaped = True
        groups.forget(self._record)
        self._close_outputs()

    def _close_outputs(self) -> None:
        while self._followed:
            os.close(self._followed.popitem()[1])
        if self.error_pipe >= 0:
            os.close(self.error_pipe)
            self.error_pipe = -1


def wait(popen: subprocess.Popen[bytes], limit_seconds: float) -> None:
    """Like `popen.wait`, but without its polling where Linux can announce the exit."""
    with contextlib.suppress(AttributeError, OSError):
        descriptor = os.pidfd_open(popen.pid)
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        limit_seconds *= bool(poll.poll(limit_seconds * 1000))
        os.close(descriptor)
    popen.wait(limit_seconds)


def run_stopall(launcher: Launcher, launch: Launch | None = None) -> str | None:
    """Calls the submission's stopall, bounded in time; what went wrong with it, if anything."""
    sink = 2 if launcher.debug else subprocess.DEVNULL
    try:
        stopall = (launch or _launch)(launcher, launcher.command(launcher.stopall), sink, sink)
    except (OSError, ValueError) as error:
        return f"cannot run {launcher.stopall}: {getattr(error, 'strerror', None) or error}"
    deadline = time.monotonic() + STOPALL_SECONDS
    while stopall.poll() is None and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
    if stopall.returncode is not None:
        return None
    os.killpg(stopall.pid, signal.SIGKILL)
    stopall.wait()
    return f"{launcher.stopall} did not exit within {STOPALL_SECONDS:g} s and was killed"


def _launch(launcher: Launcher, words: list[str], out: int, err: int) -> subprocess.Popen[bytes]:
    """Starts a program of the submission where it expects to be, in a process group of its own."""
    try:
        return _spawn(launcher, words, out, err)
    except OSError as error:
        script = shutil.which(words[0])
        if error.errno != errno.ENOEXEC or script is None or _is_binary(script):
            raise
    # Without a `#!` it is a shell's script, as for every shell.
    return _spawn(launcher, ["/bin/sh", script, *words[1:]], out, err)


def _is_binary(path: str) -> bool:
    """Whether it is a program, if only for another machine: a shell would carry out what it takes for words."""
    with open(path, "rb") as file:
        return b"\0" in file.read(HEAD_BYTES)


def _spawn(launcher: Launcher, words: list[str], out: int, err: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        words,
        cwd=launcher.directory,
        env=launcher.environment(),
        stdin=subprocess.DEVNULL,
        stdout=out,
        stderr=err,
        preexec_fn=child_setup(),  # noqa: PLW1509 - no other thread runs while a server is started
    )


def child_setup() -> Callable[[], None]:
    """What a child does before it becomes the command: a group of its own, and on Linux no life after the master.

    The master's death can only be announced to the child itself: what it starts is covered by its group
    alone.
    """
    master = os.getpid()
    announce = _death_announcer()

    def setup() -> None:
        # A session and not only a group: Linux shares the processors between sessions, so that servers which keep them
        # busy leave new ones their part.
        os.setsid()
        if announce is not None:
            announce()
            # In a process namespace the parent is invisible, and the namespace itself ends with the master.
            if os.getppid() not in (master, 0):
                os._exit(1)

    return setup


def _death_announcer() -> Callable[[], object] | None:
    if not sys.platform.startswith("linux"):
        return None
    try:
        import ctypes

        prctl = ctypes.CDLL(None, use_errno=True).prctl
    except (ImportError, OSError, AttributeError):
        return None
    set_parent_death_signal = 1
    return lambda: prctl(set_parent_death_signal, int(signal.SIGKILL), 0, 0, 0)
