#!/usr/bin/env python3
"""Prints the CPU seconds of grades, seeds and programs in virtual time, beside Linux and an earlier release.

It needs root for control groups. docs/results/costs.md has the results and the programs to install. The exit status
is 1 if this ovid is slower than the other one in the geometric mean of a group of rows.
"""

from __future__ import annotations

import argparse
import math
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

import bench
import bench_busy
import bench_tries
from bench_busy import new_bench

WAITING = {
    "`import numpy`": "python3 -c 'import numpy'",
    "2,000 short loops of OpenMP": "./openmp",
    "a second of `select` with a writable socket": "python3 writable.py",
    "a second of Go's `select` with `default`": "./default",
    "`timeit`'s calibration": "python3 -c 'import timeit; timeit.Timer().autorange()'",
}
# A run that has not ended by then counts as infinite.
WAITING_SECONDS_MAX = 15
TRUE_COUNT = 200
ETCD_SEEDS, GO_SUITE_SEEDS = 10, 3
ONE_TEST = "-k generated/seed-1"
# Repeated measurements of one build differ by up to so much.
SLOWDOWN_MAX = 1.1
DEFAULT_ROWS = "^(grades|etcd|holds|busy|suites|tries|flakes|builds|fresh clone):"


@dataclass(frozen=True)
class Row:
    group: str
    name: str
    # The figure for one ovid, or with `is_of_commit` for one commit.
    virtual: Callable[[str], float]
    linux: Callable[[], float] | None = None
    is_of_commit: bool = False


def cost(function: Callable[[Path], object]) -> float:
    with tempfile.TemporaryDirectory() as empty, new_bench(files=Path(empty)) as it:
        it.call(function)
        return it.cpu_seconds()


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


def seed_of_etcd(flags: Sequence[str], ovid: str) -> float:
    return cost(partial(bench.seeds, ovid, bench.EXAMPLE, ETCD_SEEDS, flags)) / ETCD_SEEDS


def further_seed_of_zookeeper(ovid: str) -> float:
    system = Path(__file__).with_name("zookeeper")
    few, many = (cost(partial(bench.seeds, ovid, system, count, [bench.NO_FAULTS])) for count in (2, 6))
    return (many - few) / 4


def with_and_without_holds(virtual: Callable[[str, str], float], ovid: str) -> float:
    return virtual("", ovid) / virtual("--holds=0", ovid)


@cache
def built_solution(scratch: Path, lab: str, language: str) -> Path:
    return bench.solution(scratch, lab, language)


def grade(scratch: Path, lab: str, language: str, flags: str, ovid: str) -> float:
    with new_bench(files=built_solution(scratch, lab, language)) as it, tempfile.TemporaryDirectory() as home:
        os.chown(home, bench_busy.USER, bench_busy.USER)
        it.run(f"XDG_CACHE_HOME={home} {ovid} grade . --jobs 1 --lab {lab} {flags}")
        return it.cpu_seconds()


def first_command(commit: str) -> float:
    """The README's, in a fresh copy of a commit. Downloading the crates is not counted."""
    with tempfile.TemporaryDirectory() as folder:
        archive = subprocess.check_output(["git", "archive", commit], cwd=bench.ROOT)
        subprocess.run(["tar", "-xC", folder], input=archive, check=True)
        subprocess.run(["cargo", "fetch", "--locked", "--quiet"], cwd=folder, check=True)
        # With this folder, the build does not fall back on an installed ovid.
        Path(folder, "target").mkdir()
        with new_bench(files=Path(folder)) as it:
            it.call(grade_own_servers)
            return it.cpu_seconds()


def grade_own_servers(checkout: Path) -> None:
    variables = {name: value for name, value in os.environ.items() if name != "OVID_BIN"}
    # The grader would move the servers to control groups of its own, outside the one that is measured.
    words = [
        "unshare",
        "--mount",
        "sh",
        "-c",
        "umount --lazy --recursive /sys/fs/cgroup && python3 grading/grading.py",
    ]
    subprocess.run(words, cwd=checkout, env=variables, check=True, capture_output=True)


@cache
def waiting_programs(scratch: Path) -> Path:
    files = Path(shutil.copytree(Path(__file__).with_name("waiting"), scratch / "waiting"))
    subprocess.run(["./build"], cwd=files, check=True)
    return files


def rows(ovid: str, scratch: Path, go_suite: Path | None) -> Iterator[Row]:
    yield Row("grades", "the chat room in Python", partial(grade, scratch, "chatroom", "python", ""))
    for language in ("python", "go"):
        name = f"one test of Raft in {language.title()}"
        yield Row("grades", name, partial(grade, scratch, "raft", language, ONE_TEST))
    real = partial(cost, partial(bench.etcd_in_real_time, ovid))
    yield Row("etcd", "a seed", partial(seed_of_etcd, [bench.NO_FAULTS]), real)

    def etcd(flag: str, build: str) -> float:
        return seed_of_etcd([bench.NO_FAULTS, *flag.split()], build)

    yield Row("holds", "a seed of etcd, as a multiple of `--holds 0`", partial(with_and_without_holds, etcd))
    for file in sorted(bench_busy.ROWS.glob("*.toml")):
        virtual = partial(bench_busy.in_virtual_time, file, "")
        yield Row("busy", file.stem, virtual, partial(bench_busy.on_linux, file))
    yield from rows_of_tries(scratch, go_suite)
    yield Row("fresh clone", "`python3 grading/grading.py`", first_command, is_of_commit=True)
    yield from further_rows(scratch)


def rows_of_tries(scratch: Path, go_suite: Path | None) -> Iterator[Row]:
    def passing(package: Path, command: str, seeds: int, ovid: str) -> float:
        return bench_tries.seed_of_passing(bench_tries.compiled(scratch, package), command, seeds, ovid)

    def linux(package: Path, command: str) -> float:
        return on_linux(bench_tries.compiled(scratch, package), f"FIXED=1 {command}")

    def explain(command: str, ovid: str) -> tuple[float, float]:
        return bench_tries.explain(bench_tries.compiled(scratch, own), command, ovid)

    def one_try(command: str, ovid: str) -> float:
        return explain(command, ovid)[1]

    def flake(command: str, ovid: str) -> float:
        return explain(command, ovid)[0] / (seeds * passing(own, command, seeds, ovid))

    own, seeds = bench_tries.FILES, bench_tries.SEEDS
    for name, command in bench_tries.SUITES.items():
        seed = partial(passing, own, command, seeds)
        yield Row("suites", f"one of ten seeds, with {name}", seed, partial(linux, own, command))
        yield Row("tries", f"one more try, with {name}", partial(one_try, command))
        yield Row("flakes", f"a flake with {name}, as a multiple of its seeds", partial(flake, command))
    if go_suite:
        command = bench_tries.SUITES["Go"]
        seed = partial(passing, go_suite, command, GO_SUITE_SEEDS)
        yield Row("suites", f"a seed of {go_suite.name}", seed, partial(linux, go_suite, command))
    build = partial(bench_tries.second_build, scratch)
    yield Row("builds", "the second upload of a lab with `-race`", build, partial(build, None))


def further_rows(scratch: Path) -> Iterator[Row]:
    for lab in ("raft", "chatroom"):
        for language in ("python", "go", "java", "rust"):
            name = f"one test of {lab} in {language.title()}"
            yield Row("languages", name, partial(grade, scratch, lab, language, ONE_TEST))
    for lab in bench.LABS:
        yield Row("labs", lab, partial(grade, scratch, lab, "python", ""))

    def waiting(function: Callable[..., float], *arguments: object) -> float:
        return function(waiting_programs(scratch), *arguments)

    for name, command in WAITING.items():
        yield Row(
            "spinning", name, partial(waiting, first_seed, command), partial(waiting, on_linux, command)
        )
    true = partial(waiting, on_linux, "/bin/true", TRUE_COUNT)
    yield Row("others", "a seed of `/bin/true`", partial(waiting, seed_of_true), true)
    yield Row("others", "a seed of etcd with faults", partial(seed_of_etcd, []))
    paxos = partial(cost, bench.paxos_in_real_time)
    yield Row(
        "others", "a Paxos script", lambda ovid: cost(partial(bench.paxos_in_virtual_time, ovid)), paxos
    )
    yield Row("others", "a further seed of ZooKeeper", further_seed_of_zookeeper)


def measure(row: Row, options: argparse.Namespace) -> list[float | None]:
    """The medians for Linux, the other ovid and this one, which take turns."""
    builds = (options.old_commit, "HEAD") if row.is_of_commit else (options.old, options.ovid)
    modes = [row.linux, *(partial(row.virtual, it) if it else None for it in builds)]
    # A build takes minutes, and its time hardly varies.
    rounds = 1 if row.is_of_commit else options.rounds
    samples = [[mode() if mode else math.nan for mode in modes] for _ in range(rounds)]
    return [statistics.median(column) if mode else None for mode, column in zip(modes, zip(*samples))]


def ratios(linux: float | None, old: float | None, new: float | None) -> list[float | None]:
    return [it / base if it and base else None for it, base in ((old, linux), (new, linux), (new, old))]


def print_line(name: str, numbers: Sequence[float | None]) -> None:
    cells = ("" if it is None else f"{it:.3g}" for it in numbers)
    print(f"| {name} | {' | '.join(cells)} |", flush=True)


def print_group(group: list[Row], options: argparse.Namespace) -> bool:
    """Returns whether this ovid is slower than the other one."""
    table = []
    for row in group:
        figures = measure(row, options)
        table.append(ratios(*figures))
        print_line(f"{row.group}: {row.name}", [*figures, *table[-1]])
    known = ([it for it in column if it] for column in zip(*table))
    means = [statistics.geometric_mean(column) if len(column) == len(table) else None for column in known]
    if len(group) > 1:
        print_line(f"{group[0].group}: geometric mean", [None] * 3 + means)
    return (means[-1] or 0) > SLOWDOWN_MAX


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=os.path.abspath, help="a release build that any user can run")
    parser.add_argument("--old", type=os.path.abspath, help="another one, to measure beside it")
    parser.add_argument(
        "--old-commit", help="the other one's commit, whose fresh clone is compared with HEAD's"
    )
    parser.add_argument(
        "--go-suite", type=Path, help="a Go package whose tests get a row, such as a course's Raft"
    )
    parser.add_argument("--rounds", type=int, default=3, help="how often all modes take turns")
    parser.add_argument(
        "--only", default=DEFAULT_ROWS, help="a pattern for the rows, or '' for all (default: %(default)s)"
    )
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("run this as root")
    with tempfile.TemporaryDirectory() as scratch:
        groups: dict[str, list[Row]] = {}
        for row in rows(options.ovid, Path(scratch), options.go_suite):
            if re.search(options.only, f"{row.group}: {row.name}"):
                groups.setdefault(row.group, []).append(row)
        if not groups:
            parser.error("--only matches no row")
        print("| CPU seconds | Linux | other | this | other / Linux | this / Linux | this / other |")
        print("|---" * 7 + "|")
        slower = [name for name, group in groups.items() if print_group(group, options)]
    if slower:
        print(f"This ovid is slower than the other one in: {', '.join(slower)}", file=sys.stderr)
    return int(bool(slower))


if __name__ == "__main__":
    sys.exit(main())
