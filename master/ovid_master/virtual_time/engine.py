"""The process `ovid engine`. crates/tester/engine/src/remote/messages.rs describes its requests."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO, Any, NamedTuple

from ovid_master import VERSION
from ovid_master.system import console, groups, linux, own_program, process
from ovid_master.system.costs import Costs
from ovid_master.system.traced_host import KILL_SECONDS, Unavailable

# A server notices these only when time passes.
QUIET_REQUESTS = ("command", "send", "receive", "links", "reset", "park", "unpark", "pause")
ENCODER, DECODER = json.JSONEncoder(ensure_ascii=False, check_circular=False), json.JSONDecoder()


class Unsupported(Exception):
    """A server did something that virtual time cannot continue from."""

    def __init__(self, server: int | None, text: str) -> None:
        super().__init__(text)
        self.server = server


class Lent(NamedTuple):
    """An engine that outlives this master, and continues a run from the snapshots of earlier ones."""

    pid: int
    requests: int  # descriptors
    replies: int

    @staticmethod
    def from_text(text: str) -> Lent:
        """The value of the master's `--engine`."""
        return Lent(*map(int, text.split(",")))


class Engine:
    """Unless it is lent, it starts with the first request that needs a reply."""

    def __init__(self, on_event: Callable[[dict[str, Any]], None], lent: Lent | None = None) -> None:
        """`on_event` gets each event, while `now_us` is the event's time."""
        self.program = -1  # a descriptor of ovid
        self.console: list[int] = []  # the descriptors of console.py
        self.now_us, self.hash = 0, "0" * 12
        self.is_closed = False
        self.costs: Costs | None = None  # If it is set, `close` adds the engine's work.
        # Whether a request may have made a connection ready since the clock last reported them.
        self.has_news = True
        self._failure: Unsupported | None = None
        self.lent, self._on_event = lent, on_event
        self._pipes: tuple[IO[bytes], IO[bytes]] | None = None
        self._requests: list[object] = []
        self._popen: subprocess.Popen[bytes] | None = None
        self._record: groups.Record | None = None

    def tell(self, request: str, /, **fields: object) -> None:
        """Sends a request together with the next one that needs a reply."""
        self.has_news |= request not in QUIET_REQUESTS
        self._requests.append({request: fields} if fields else request)

    def ask(self, request: str, /, **fields: object) -> Any:  # noqa: ANN401 - JSON
        """The result of a request, or None if the engine has been closed."""
        self.tell(request, **fields)
        requests, self._requests = self._requests, []
        if self.is_closed:
            return None
        if self._pipes is None:
            self._pipes = self._start()
            self._check_version()
        reply = self._exchange(ENCODER.encode(requests).encode() + b"\n")
        for event in reply["events"]:
            self.now_us = event["at_us"]
            self._on_event(event)
        self.now_us, self.hash = reply["now_us"], reply["hash"]
        return reply["result"]

    def ask_quietly(self, request: str, /, **fields: object) -> Any:  # noqa: ANN401 - JSON
        """For cleaning up, which must go on if the engine fails. `take_failure` then has the reason."""
        try:
            return self.ask(request, **fields)
        except Unsupported as failure:
            self._failure = failure
            return None

    def take_failure(self) -> Unsupported | None:
        """A failure of the engine that has not been raised yet."""
        failure, self._failure = self._failure, None
        return failure

    def kill(self) -> None:
        """Ends a request that waits for a person. A signal's handler may call this."""
        if self._popen is not None:
            self._popen.kill()

    def close(self) -> None:
        """Returns when all servers are gone."""
        if self.lent:
            self._requests = []
            self.ask_quietly("end")
        costs, self.costs = self.costs, None
        if costs and self._pipes:
            self._requests = []
            costs.take_from(f"{self.ask_quietly('costs')}\n".encode())
        popen, self._popen, self.is_closed = self._popen, None, True
        for pipe in self._pipes or ():
            with contextlib.suppress(OSError):
                pipe.close()
        if popen is not None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(popen, KILL_SECONDS)
            popen.kill()
            popen.wait()
            groups.forget(self._record)
            self._errors.close()

    def _check_version(self) -> None:
        """The requests change between versions, and so do the runs that they give."""
        popen = self._popen
        try:
            version = self._exchange(b'["version"]\n')["result"]
        except Unsupported as failure:
            if popen is None:
                raise
            # An engine that predates this request ends when it gets it.
            if popen.returncode > 0 and _is_ovid(self.program):
                raise Unavailable(f"{own_program.OTHER_VERSION}, but an earlier one") from None
            _, newline, quoted = str(failure).partition("\n")
            raise Unavailable(own_program.TOO_OLD + newline + quoted) from None
        if version != VERSION:
            self.close()
            raise Unavailable(f"{own_program.OTHER_VERSION}, but {version}")

    def _exchange(self, line: bytes) -> Any:  # noqa: ANN401 - JSON
        assert self._pipes is not None
        requests, replies = self._pipes
        with contextlib.suppress(OSError, ValueError):
            requests.write(line)
            requests.flush()
            return DECODER.raw_decode(replies.readline().decode())[0]
        if self.lent:
            self.is_closed = True
            raise Unsupported(None, "ovid itself has exited")
        self._errors.seek(0)
        lines = self._errors.read().decode(errors="replace").splitlines()[-process.TAIL_LINES :]
        quoted = "".join(f"\n    | {line}" for line in lines)
        self.close()
        raise Unsupported(None, f"ovid itself {'has failed' if quoted else 'was killed'}{quoted}")

    def _start(self) -> tuple[IO[bytes], IO[bytes]]:
        _stay_on_this_cpu([self.lent.pid] if self.lent else [])
        if self.lent:
            return os.fdopen(self.lent.requests, "wb"), os.fdopen(self.lent.replies, "rb")
        # Under the grader, the master may have no temporary folder that it can write to.
        self._errors = os.fdopen(linux.memfd_create("engine-errors"), "w+b")
        try:
            popen = self._popen = spawn(self.program, [], self._errors, self.console)
        except OSError as error:
            self.is_closed = True
            raise Unavailable(f"the program ovid does not start: {error.strerror}") from error
        self._record = groups.record(groups.SERVER, popen.pid, "ovid engine")
        assert popen.stdin is not None and popen.stdout is not None
        return popen.stdin, popen.stdout


def spawn(
    program: int, options: list[str], errors: IO[bytes] | None, person: Sequence[int] = ()
) -> subprocess.Popen[bytes]:
    """Starts an engine. `program` is a descriptor of ovid, and `person` are those of console.py."""
    return subprocess.Popen(
        ["ovid", "engine", *options],
        executable=f"/proc/self/fd/{program}",
        pass_fds=[program, *person],
        env={**os.environ, **console.variables(list(person))},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=errors,
        preexec_fn=process.child_setup(),  # noqa: PLW1509 - no other thread runs in virtual time
    )


def text_of(value: str | bytes | Path) -> str:
    """The form in which a request carries bytes, a path or an argument."""
    return os.fsencode(value).decode("latin-1")


def _is_ovid(program: int) -> bool:
    """Whether the program behind a descriptor is any version of ovid."""
    with contextlib.suppress(OSError, subprocess.SubprocessError):
        return subprocess.check_output(
            ["ovid", "--version"],
            executable=f"/proc/self/fd/{program}",
            pass_fds=[program],
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            timeout=KILL_SECONDS,
        ).startswith(b"ovid")
    return False


def _stay_on_this_cpu(others: list[int]) -> None:
    """Taking turns is several times faster on one CPU. New processes inherit it, and the `others` follow."""
    with contextlib.suppress(OSError):
        # The CPU is field 39, and the fields after the name start with the third.
        cpu = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[36]
        for pid in (0, *others):
            os.sched_setaffinity(pid, {int(cpu)})
