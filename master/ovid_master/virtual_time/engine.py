"""The process `ovid engine`. crates/engine/src/remote.rs describes its requests."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ovid_master.system import groups, own_program, process
from ovid_master.system.traced_host import KILL_SECONDS, Unavailable


class Unsupported(Exception):
    """A server did something that virtual time cannot continue from."""

    def __init__(self, server: int | None, text: str) -> None:
        super().__init__(text)
        self.server = server


class Engine:
    """It starts with the first request that needs a reply."""

    def __init__(self, options: list[str], on_event: Callable[[int, str, Any], None]) -> None:
        """`on_event` gets the server, the name and the value of each event, while `now_us` is the event's time."""
        self.program = -1  # a descriptor of ovid
        self.now_us, self.hash = 0, "0" * 12
        self.is_closed = False
        self._failure: Unsupported | None = None
        self._options, self._on_event = options, on_event
        self._requests: list[list[object]] = []
        self._popen: subprocess.Popen[bytes] | None = None
        self._record: groups.Record | None = None

    def tell(self, *request: object) -> None:
        """Sends a request together with the next one that needs a reply."""
        self._requests.append(list(request))

    def ask(self, *request: object) -> Any:  # noqa: ANN401 - JSON
        """The result of a request, or None if the engine has been closed."""
        requests, self._requests = [*self._requests, request], []
        if self.is_closed:
            return None
        reply = self._exchange(json.dumps(requests, ensure_ascii=False).encode() + b"\n")
        for self.now_us, server, name, value in reply["events"]:
            self._on_event(server, name, value)
        self.now_us, self.hash = reply["now_us"], reply["hash"]
        return reply["result"]

    def ask_quietly(self, *request: object) -> Any:  # noqa: ANN401 - JSON
        """For cleaning up, which must go on if the engine fails. `take_failure` then has the reason."""
        try:
            return self.ask(*request)
        except Unsupported as failure:
            self._failure = failure
            return None

    def take_failure(self) -> Unsupported | None:
        """A failure of the engine that has not been raised yet."""
        failure, self._failure = self._failure, None
        return failure

    def close(self) -> None:
        """Returns when all servers are gone."""
        popen, self._popen, self.is_closed = self._popen, None, True
        if popen is not None:
            assert popen.stdin is not None and popen.stdout is not None
            with contextlib.suppress(OSError), popen.stdout:
                popen.stdin.close()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(popen, KILL_SECONDS)
            popen.kill()
            popen.wait()
            groups.forget(self._record)
            self._errors.close()

    def _exchange(self, line: bytes) -> Any:  # noqa: ANN401 - JSON
        is_new = self._popen is None
        popen = self._popen = self._popen or self._start()
        assert popen.stdin is not None and popen.stdout is not None
        with contextlib.suppress(OSError, ValueError):
            popen.stdin.write(line)
            popen.stdin.flush()
            return json.loads(popen.stdout.readline())
        self._errors.seek(0)
        lines = self._errors.read().decode(errors="replace").splitlines()[-process.TAIL_LINES :]
        quoted = "".join(f"\n    | {line}" for line in lines)
        self.close()
        if is_new:
            raise Unavailable(own_program.TOO_OLD + quoted)
        raise Unsupported(None, f"the engine {'has failed' if quoted else 'was killed'}{quoted}")

    def _start(self) -> subprocess.Popen[bytes]:
        _stay_on_this_cpu()
        # Under the grader, the master may have no temporary folder that it can write to.
        self._errors = os.fdopen(os.memfd_create("engine-errors"), "w+b")
        try:
            popen = subprocess.Popen(
                ["ovid", "engine", *self._options],
                executable=f"/proc/self/fd/{self.program}",
                pass_fds=[self.program],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=self._errors,
                preexec_fn=process.child_setup(),  # noqa: PLW1509 - no other thread runs in virtual time
            )
        except OSError as error:
            self.is_closed = True
            raise Unavailable(f"the program ovid does not start: {error.strerror}") from error
        self._record = groups.record(groups.SERVER, popen.pid, "ovid engine")
        return popen


def text_of(value: str | bytes | Path) -> str:
    """The form in which a request carries bytes, a path or an argument."""
    return os.fsencode(value).decode("latin-1")


def _stay_on_this_cpu() -> None:
    """Taking turns is several times faster on one CPU. The engine and the servers inherit it."""
    with contextlib.suppress(OSError):
        # The CPU is field 39, and the fields after the name start with the third.
        cpu = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[36]
        os.sched_setaffinity(0, {int(cpu)})
