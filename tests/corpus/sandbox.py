"""Runs foreign code as an ordinary user, in namespaces that end with it, and measures its CPU time."""

from __future__ import annotations

import contextlib
import os
import select
import shlex
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

NOBODY = 65534
# The shell stays as the first process, which reaps orphans. `$0` becomes /tmp.
SCRIPT = f"""
mount --bind "$0" /tmp
{{network}}
echo "$PWD"
setsid setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups --no-new-privs "$@"
exit $?
"""


@dataclass(frozen=True)
class Limits:
    cpu_s: float
    # A run that sleeps for ever uses no CPU time.
    real_s: float


@dataclass(frozen=True)
class Run:
    # None if the run was cut off.
    status: int | None
    cpu_s: float
    # Each line with the prefix that was asked for, and the CPU time until then.
    marks: list[tuple[str, float]]


@dataclass(frozen=True)
class Sandbox:
    folder: Path
    env: dict[str, str]
    # Holds the private /tmp.
    scratch: Path
    # Otherwise there is only loopback.
    has_network: bool = False

    def run(self, command: list[str], log: Path, limits: Limits, mark: bytes | None = None) -> Run:
        # The run ends with us, and a signal to our process group cannot make it look like a failure.
        enter = ["setpriv", "--pdeathsig", "KILL", "unshare", "--pid", "--kill-child", "--mount-proc"]
        if not self.has_network:
            enter.append("--net")
        script = SCRIPT.format(network="" if self.has_network else "ip link set lo up")
        with tempfile.TemporaryDirectory(dir=self.scratch) as tmp, log.open("wb", buffering=0) as output:
            os.chmod(tmp, 0o1777)
            output.write(f"$ {shlex.join(command)}\n".encode())
            with subprocess.Popen(
                [*enter, "sh", "-ec", script, tmp, *command],
                cwd=self.folder,
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                process_group=0,
            ) as process:
                try:
                    return _watch(process, output, limits, mark)
                finally:
                    process.kill()


def _watch(process: subprocess.Popen[bytes], output: BinaryIO, limits: Limits, mark: bytes | None) -> Run:
    assert process.stdout is not None
    pipe = process.stdout.fileno()
    began = checked = time.monotonic()
    marks = []
    # The script's first line shows that the namespace has its own /proc.
    output.write(os.read(pipe, 1))
    line = b""
    while True:
        if select.select([pipe], [], [], 1)[0]:
            data = os.read(pipe, 1 << 16)
            if not data:
                break
            output.write(data)
            *lines, line = (line + data).split(b"\n")
            for text in lines:
                if mark is not None and text.startswith(mark):
                    marks.append((text.decode(errors="replace"), _cpu_so_far(process.pid)))
        if time.monotonic() >= checked + 1:
            checked, cpu_s = time.monotonic(), _cpu_so_far(process.pid)
            if cpu_s > limits.cpu_s or checked > began + limits.real_s:
                return Run(None, cpu_s, marks)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    total_s = usage.ru_utime + usage.ru_stime
    # A mark that is read after the end finds no processes.
    return Run(process.returncode, total_s, [(text, cpu_s or total_s) for text, cpu_s in marks])


def _cpu_so_far(pid: int) -> float:
    """Of all processes in the namespace, and of the children that they have reaped."""
    ticks = 0
    with contextlib.suppress(OSError):
        for name in filter(str.isdigit, os.listdir(f"/proc/{pid}/root/proc")):
            with contextlib.suppress(OSError):
                fields = Path(f"/proc/{pid}/root/proc/{name}/stat").read_bytes().rpartition(b")")[2].split()
                ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")
