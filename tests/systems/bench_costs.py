#!/usr/bin/env python3
"""Prints the CPU seconds of programs that spin, of a seed, of busy programs and of grades, beside their goals.

Each row has a baseline, which is Linux or the plain grade in Python, and the same figure for another ovid. It needs
root, and an idle machine for the row of etcd. docs/results/costs.md has the results and the programs to install.
"""

from __future__ import annotations

import argparse
import math
import os
import re
import shlex
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import bench
import bench_busy
from bench_busy import new_bench

SOLUTIONS = bench.ROOT / "tests" / "python" / "solutions"
WAITING = {
    "`import numpy`": ("python3 -c 'import numpy'", "2 times"),
    "2,000 short loops of OpenMP": ("./openmp", "3 s"),
    "a second of `select` with a writable socket": ("python3 writable.py", "1 time"),
    "a second of Go's `select` with `default`": ("./default", "1 time"),
    "`timeit`'s calibration": ("python3 -c 'import timeit; timeit.Timer().autorange()'", "3 s"),
}
# A run that has not ended by then counts as infinite.
WAITING_SECONDS_MAX = 15
TRUE_COUNT = 200
# The figures of the baseline, of this ovid and of the other one.
Figures = list[float]


def on_linux(files: Path, command: str, count: int = 1) -> float:
    with new_bench(files=files) as it:
        it.run(f"for _ in $(seq {count}); do {command} || exit; done")
        return it.cpu_seconds() / count


def first_seed(files: Path, command: str, ovid: str) -> float:
    with new_bench(files=files) as it:
        process = it.start(f"exec {ovid} test --jobs 1 --seeds 2 -- {command}")
        assert process.stdout is not None
        timer = threading.Timer(WAITING_SECONDS_MAX, process.kill)
        timer.start()
        lines = []
        for line in process.stdout:
            lines.append(line)
            if line.startswith("seed 1 shows no violation"):
                timer.cancel()
                return it.cpu_seconds()
        timer.cancel()
        if process.wait() >= 0:
            raise SystemExit(f"`{command}` has failed:\n{''.join(lines)}")
        return math.inf


def seed_of_true(files: Path, ovid: str) -> float:
    with new_bench(files=files) as it:
        return bench_busy.further_seed(it, ovid, "true.toml", TRUE_COUNT)


def seed_of_etcd(ovid: str) -> float:
    return bench.seeds(ovid, bench.EXAMPLE, 10) / 10


def submission(folder: Path, lab: str, language: str) -> Path:
    """A correct solution, built by the starter's script."""
    if language == "python":
        return bench.ROOT / "labs" / lab / ("solution" if lab == "raft" else "reference")
    folder /= f"{language}-{lab}"
    handout = [sys.executable, str(bench.ROOT / "grading/handout.py"), "--lab", lab, "--language", language]
    subprocess.run([*handout, folder], check=True, capture_output=True)
    source = SOLUTIONS / language / lab
    shutil.copytree(source if source.exists() else f"{source}-starter", folder, dirs_exist_ok=True)
    subprocess.run([folder / "build"], check=True)
    (folder / "build").unlink()
    return folder


def grade(files: Path, flags: str, ovid: str) -> float:
    with new_bench(files=files) as it, tempfile.TemporaryDirectory() as cache:
        os.chown(cache, bench_busy.USER, bench_busy.USER)
        it.run(f"XDG_CACHE_HOME={cache} {ovid} grade . --jobs 1 {flags}")
        return it.cpu_seconds()


class Table:
    def __init__(self, options: argparse.Namespace, scratch: Path) -> None:
        self._options, self._scratch = options, scratch
        self._builds: list[str] = [options.ovid] + [options.old] * bool(options.old)

    def rows(self) -> Iterator[str]:
        files = Path(shutil.copytree(Path(__file__).with_name("waiting"), self._scratch / "waiting"))
        subprocess.run(["./build"], cwd=files, check=True)
        for name, (command, goal) in WAITING.items():
            yield from self._row(
                name, goal, partial(on_linux, files, command), partial(first_seed, files, command)
            )
        true = partial(on_linux, files, "/bin/true", TRUE_COUNT)
        yield from self._row("a seed of `/bin/true`", "0.005 s", true, partial(seed_of_true, files))
        real = partial(bench.cost, partial(bench.etcd_in_real_time, self._options.ovid))
        yield from self._row("a seed of the etcd example", "1.1 times", real, seed_of_etcd)
        yield from self._busy_rows()
        for lab in ("raft", "chatroom"):
            yield from self._grade_rows(lab)

    def _is_wanted(self, name: str) -> bool:
        return re.search(self._options.only, name) is not None

    def _measure(self, linux: Callable[[], float], virtual: Callable[[str], float]) -> Figures:
        rounds = [[linux(), *map(virtual, self._builds)] for _ in range(self._options.rounds)]
        return [statistics.median(column) for column in zip(*rounds)]

    def _row(
        self, name: str, goal: str, linux: Callable[[], float], virtual: Callable[[str], float]
    ) -> Iterator[str]:
        if self._is_wanted(name):
            baseline, *figures = self._measure(linux, virtual)
            yield line(name, f"{baseline:.3g}", [cell(it, baseline) for it in figures], goal)

    def _busy_rows(self) -> Iterator[str]:
        ratios = []
        for row in sorted(bench_busy.ROWS.glob("*.toml")):
            if self._is_wanted(name := f"busy: {row.stem}"):
                virtual = partial(bench_busy.in_virtual_time, row)
                baseline, *figures = self._measure(partial(bench_busy.on_linux, row), virtual)
                ratios.append([it / baseline for it in figures])
                yield line(name, f"{baseline:.3g}", [cell(it, baseline) for it in figures], "3 times")
        if ratios:
            means = [f"({statistics.geometric_mean(column):.2f})" for column in zip(*ratios)]
            yield line("busy: geometric mean", "", means, "1.5 times")

    def _grade_rows(self, lab: str) -> Iterator[str]:
        """The builds grade at the same time, and only once. Each is compared with its own grade in Python."""
        modes = [("python", "--power-loss", "1.25 times")] * (lab == "raft")
        modes += [(language, "", "1.5 times") for language in ("go", "java", "rust")]
        wanted = [mode for mode in modes if self._is_wanted(f"grade: {lab} in {mode[0]} {mode[1]}")]
        baselines: Figures = []
        for language, flag, goal in [("python", "", "")] * bool(wanted) + wanted:
            flags = f"--lab {lab} {flag} -k {shlex.quote(self._options.tests)}"
            with ThreadPoolExecutor() as pool:
                work = partial(grade, submission(self._scratch, lab, language), flags)
                figures = list(pool.map(work, self._builds))
            baselines = baselines or figures
            yield line(
                f"grade: {lab} in {language} {flag}".strip(), "", list(map(cell, figures, baselines)), goal
            )


def cell(seconds: float, baseline: float) -> str:
    return (
        f"{seconds:.3g} ({seconds / baseline:.2f})" if seconds < math.inf else f"over {WAITING_SECONDS_MAX}"
    )


def line(name: str, linux: str, cells: list[str], goal: str) -> str:
    new, old = [*cells, ""][:2]
    return f"| {name} | {linux} | {old} | {new} | {goal} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=os.path.abspath, help="a release build that any user can run")
    parser.add_argument("--old", type=os.path.abspath, help="another one, to measure beside it")
    parser.add_argument("--rounds", type=int, default=3, help="how often all modes take turns")
    parser.add_argument("--only", default="", help="measure only the rows that match this pattern")
    parser.add_argument("--tests", default="generated/seed-1", help="the tests of a grade, or '' for all")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("run this as root")
    print("| CPU seconds (ratio) | Linux | the other ovid | this ovid | goal |\n|---|---|---|---|---|")
    with tempfile.TemporaryDirectory() as scratch:
        for row in Table(options, Path(scratch)).rows():
            print(row, flush=True)


if __name__ == "__main__":
    main()
