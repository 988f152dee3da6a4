"""A sandbox in which the master runs one script after the other, with the same engine.

The engine keeps snapshots, so a script continues from the last moment that it has in common with an earlier one.
`Session` runs in the grader, and `serve` in the sandbox. A request is a line of JSON. A reply is a line of JSON with
the master's exit status, the sanitizers' reports, and the names and sizes of its outputs, whose contents follow.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from ovid_grader.sandbox import sanitizers
from ovid_grader.sandbox.census import size_of
from ovid_grader.sandbox.forkserver import Child
from ovid_grader.sandbox.order import HOSTS_FOLDER, Finished, Order, Outcome
from ovid_master.system import linux, trace_files

STREAMS = ("stdout", "stderr", "record")
# The record has each command and each answer twice, so it may exceed the limit on output.
RECORD_FACTOR = 2
FILE_ENDINGS = (*trace_files.TRACES, trace_files.CAPTURE, *trace_files.OUTPUTS)


class Session:
    """The grader's side. Only one thread may use it at a time."""

    def __init__(self, child: Child, bytes_max: int) -> None:
        self._child, self._bytes_max = child, bytes_max

    def run(
        self, arguments: list[str], script: str, seconds: float, traces_to: str | None
    ) -> Finished | None:
        """Runs the master. After None, the session is of no further use."""
        began_at = time.monotonic()
        self._child.write(json.dumps([arguments, script]).encode() + b"\n", "requests")
        received = bytearray()
        if not self._read(received, lambda: b"\n" in received, began_at + seconds):
            return None
        place = received.index(b"\n") + 1
        status, reports, sizes = json.loads(received[:place])
        if not self._read(received, lambda: len(received) >= place + sum(sizes.values()), began_at + seconds):
            return None
        outputs = {}
        for name, size in sizes.items():
            outputs[name], place = bytes(received[place : place + size]), place + size
            if traces_to is not None and name.endswith(FILE_ENDINGS):
                Path(traces_to, os.path.basename(name)).write_bytes(outputs[name])
        stdout, stderr, record = (outputs[name] for name in STREAMS)
        return Finished(
            Outcome(status, sanitizers=reports), stdout, stderr, record, time.monotonic() - began_at
        )

    def _read(self, received: bytearray, is_enough: Callable[[], bool], ends_at: float) -> bool:
        poll, replies = select.poll(), self._child.pipes["record"]
        poll.register(replies, select.POLLIN)
        while not is_enough():
            is_ready = poll.poll(max(0.0, ends_at - time.monotonic()) * 1000)
            data = os.read(replies, 1 << 20) if is_ready else b""
            if not data or len(received) > 2 * self._bytes_max:
                return False
            received += data
        return True


def serve(order: Order, become_master: Callable[[Order], NoReturn]) -> None:
    """Serves requests until they end, or until a run comes near a limit of the sandbox."""
    from ovid_master.virtual_time import engine  # The order may name a copy of the master.

    limits, temporary = order.limits, Path(os.path.realpath(order.environment["TMPDIR"]))
    hosts = temporary / HOSTS_FOLDER
    options = [f"--store={hosts / 'saved'}", f"--store-bytes={order.snapshot_bytes}"]
    popen = engine.spawn(order.stepper_descriptor, options, None)
    assert popen.stdin is not None and popen.stdout is not None
    lent = f"--engine={popen.pid},{popen.stdin.fileno()},{popen.stdout.fileno()}"
    with os.fdopen(order.requests_descriptor, "rb") as requests:
        for arguments, script in map(json.loads, requests):
            status, outputs = _run(replace(order, arguments=[*arguments, lent], script=script), become_master)
            # The supervisor only samples these, and the next run deletes what this one has written.
            printed = len(outputs["stdout"]) + len(outputs["stderr"]) + size_of(order.output)
            is_loud = max(printed, len(outputs["record"]) / RECORD_FACTOR) > limits.output_bytes
            if is_loud or size_of(str(hosts)) > limits.disk_bytes // 2 or popen.poll() is not None:
                return
            folder = os.open(order.output, os.O_RDONLY | os.O_DIRECTORY)
            reports = sanitizers.scan(folder)
            os.close(folder)
            for path in [*(temporary / trace_files.FOLDER).glob("*"), *Path(order.output).glob("*")]:
                if "--trace" in arguments and path.name.endswith(FILE_ENDINGS):
                    outputs[path.name] = path.read_bytes()
                path.unlink()
            sizes = {name: len(data) for name, data in outputs.items()}
            with open(order.record_descriptor, "wb", closefd=False) as replies:
                replies.writelines([json.dumps([status, reports, sizes]).encode(), b"\n", *outputs.values()])


def _run(order: Order, become_master: Callable[[Order], NoReturn]) -> tuple[int, dict[str, bytes]]:
    """The exit status of a new master, and its streams up to the limit."""
    with contextlib.ExitStack() as stack:
        stdin, *streams = (stack.enter_context(open(linux.memfd_create("master"), "w+b")) for _ in range(4))
        stdin.write(order.script.encode("utf-8", "surrogateescape"))
        stdin.seek(0)
        if (pid := os.fork()) == 0:
            for number, file in enumerate((stdin, *streams[:2])):
                os.dup2(file.fileno(), number)
            become_master(replace(order, record_descriptor=streams[2].fileno()))
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        bytes_max = RECORD_FACTOR * order.limits.output_bytes + 1
        sizes = (min(os.fstat(file.fileno()).st_size, bytes_max) for file in streams)
        return status, {
            name: os.pread(file.fileno(), size, 0) for name, file, size in zip(STREAMS, streams, sizes)
        }
