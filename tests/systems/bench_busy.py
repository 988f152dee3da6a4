"""Measures the CPU time of busy programs in virtual time, and of the same work on Linux, for `bench_costs.py`.

Each file in `busy/` is a row. Both sides count the test's command and the server's work for it, but not the
server's start: in virtual time, that is the cost of a seed that continues from a snapshot of the start.

It needs root for a control group, whose CPU time leaves out other jobs on the machine. The programs run as an
ordinary user.
"""

from __future__ import annotations

import contextlib
import itertools
import multiprocessing
import os
import re
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import tomllib

ROWS = Path(__file__).with_name("busy")
USER = 65534
ADDRESS = "127.0.10.1"
FURTHER_SEEDS = 1


class Bench:
    """A copy of the rows' files, and a control group for the commands that run there."""

    def __init__(self, folder: Path, group: Path, wrapper: Sequence[str]) -> None:
        self._folder, self._group, self._wrapper = folder, group, wrapper

    def start(self, command: str) -> subprocess.Popen[str]:
        enter = f'echo $$ >{self._group}/cgroup.procs && exec "$@"'
        user = ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]
        return subprocess.Popen(
            ["sh", "-c", enter, "sh", *self._wrapper, *user, "sh", "-c", command],
            cwd=self._folder,
            env={"PATH": os.environ["PATH"], "LANG": "C.UTF-8", "PYTHONDONTWRITEBYTECODE": "1"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, command: str) -> None:
        process = self.start(command)
        output, _ = process.communicate()
        if process.returncode != 0:
            raise SystemExit(f"`{command}` has failed:\n{output}")

    def call(self, function: Callable[[Path], object]) -> None:
        """Calls a function with the folder, in a child of this process that is in the control group."""

        def body() -> None:
            (self._group / "cgroup.procs").write_text("0")
            function(self._folder)

        child = multiprocessing.get_context("fork").Process(target=body)
        child.start()
        child.join()
        if child.exitcode != 0:
            raise SystemExit(f"{function} has failed")

    def cpu_seconds(self) -> float:
        return int((self._group / "cpu.stat").read_text().split()[1]) / 1e6


@contextlib.contextmanager
def new_bench(wrapper: Sequence[str] = (), files: Path = ROWS) -> Iterator[Bench]:
    """The wrapper starts each command, and still runs as root."""
    root = re.findall(r"^\S+ (\S+) cgroup2 ", Path("/proc/mounts").read_text(), re.MULTILINE)[0]
    with tempfile.TemporaryDirectory() as folder:
        group = Path(root, f"ovid-bench-{Path(folder).name}")
        shutil.copytree(files, folder, dirs_exist_ok=True)
        os.chown(folder, USER, USER)
        group.mkdir()
        try:
            yield Bench(Path(folder), group, wrapper)
        finally:
            (group / "cgroup.kill").write_text("1")
            while "populated 1" in (group / "cgroup.events").read_text():
                time.sleep(0.01)
            group.rmdir()


def on_linux(row: Path) -> float:
    system = tomllib.loads(re.sub(r"\{address}|\bn1\b", ADDRESS, row.read_text()))
    with new_bench() as bench:
        if server := system.get("servers"):
            bench.run(server.get("setup", "true"))
            bench.start(f"{server['run']} >log 2>&1")
            bench.run(f"for _ in $(seq 300); do {server['ready']} && exit; sleep 0.2; done; cat log; false")
        bench.run(system.get("setup", "true"))
        before = bench.cpu_seconds()
        bench.run(system["test"]["once"])
        return bench.cpu_seconds() - before


def in_virtual_time(row: Path, flags: str, ovid: str) -> float:
    with new_bench() as bench:
        return further_seed(bench, ovid, f"{row.name} {flags}")


def further_seed(bench: Bench, ovid: str, file: str, count: int = FURTHER_SEEDS) -> float:
    process = bench.start(f"{ovid} test --jobs 1 --seeds {2 + count} {file}")
    assert process.stdout is not None
    lines, ends = [], []
    for line in process.stdout:
        lines.append(line)
        if line.startswith("seed "):
            ends.append(bench.cpu_seconds())
    if process.wait() != 0 or len(ends) != 2 + count:
        raise SystemExit(f"{file} has failed:\n{''.join(lines)}")
    costs = [end - before for before, end in itertools.pairwise(ends)]
    # With a server, only the second seed shares a start. In 0.6.0 all did, but the second also saved it.
    return min(costs[0], statistics.mean(costs[1:]))
