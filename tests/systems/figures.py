#!/usr/bin/env python3
"""Measures the README's figures again, each beside the system that the README compares it with.

It needs an idle Linux machine. docs/results/README.md says how to install the other systems.
The exit status is 1 if a figure was not measured.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import bench


class NotMeasured(Exception):
    """A program is missing, or a benchmark gave no usable samples."""


@dataclass(frozen=True)
class Figure:
    name: str
    samples: Sequence[float]
    baseline: str = ""
    baseline_samples: Sequence[float] = ()

    def row(self) -> str:
        cells = [self.name, spread(self.samples), "", ""]
        if self.baseline:
            cells[2] = f"{self.baseline}: {spread(self.baseline_samples)}"
            cells[3] = f"{median(self.samples) / median(self.baseline_samples):.2f}"
        return f"| {' | '.join(cells)} |"


def grading(options: argparse.Namespace) -> Iterator[Figure]:
    start = time.monotonic()
    cpu_seconds = bench.cost(partial(bench.grade, "chatroom", options.ovid))
    yield Figure("grading a chat room submission with 2 jobs, s", [time.monotonic() - start])
    yield Figure("grading a chat room submission, CPU s", [cpu_seconds])


def log(options: argparse.Namespace) -> Iterator[Figure]:
    flags = "--peer etcd,nats --in-flight 1,256 --spread 0 --seconds 2 --failovers 0 --freezes 0 --records 0"
    peers = [f"--peer-bin=etcd={program(options.etcd)}", f"--peer-bin=nats={program('nats-server')}"]
    samples = benchmark(options, "log", *flags.split(), *peers)

    def rates(system: str) -> list[float]:
        return [it["figures"]["256 in flight: records/s"][0] for it in samples if it["system"] == system]

    for system, title in ("etcd", "etcd"), ("nats", "JetStream"):
        yield Figure("log: writes per second, 256 in flight", rates("rows"), title, rates(system))


def keys(options: argparse.Namespace) -> Iterator[Figure]:
    samples = benchmark(options, "keys", "--seconds=2", f"--consul={program('consul')}")
    ours, consul = ([it for it in samples if it["system"] == system] for system in ("gossip", "consul"))
    for index, field in enumerate(("per_second", "per_second", "resident_mib")):
        yield Figure(f"keys: {ours[index]['measure']}", ours[index][field], "Consul", consul[index][field])


def gossip(options: argparse.Namespace) -> Iterator[Figure]:
    flags = ["--members=30", "--seconds=30", "--peer=serf", f"--peer-bin={program(options.serf)}"]
    seconds = {it["program"]: it["detected_s"] for it in benchmark(options, "gossip", *flags)}
    yield Figure("gossip: crash detection with 30 members, s", seconds["ovid"], "Serf", seconds["serf"])


def seed(options: argparse.Namespace) -> Iterator[Figure]:
    program("etcd")
    virtual, real = [], []
    for _ in range(3):
        virtual.append(
            bench.cost(partial(bench.seeds, options.ovid, bench.EXAMPLE, 10, [bench.NO_FAULTS])) / 10
        )
        real.append(bench.cost(partial(bench.etcd_in_real_time, options.ovid)))
    yield Figure("a seed of etcd, CPU s", virtual, "real time", real)


def benchmark(options: argparse.Namespace, name: str, *flags: str) -> list[dict[str, Any]]:
    """Runs `ovid bench`, which shows its progress and its full table, and returns the samples."""
    report = options.out / f"{name}.json"
    report.unlink(missing_ok=True)
    subprocess.run([options.ovid, "bench", name, *flags, "--json", report], stdout=sys.stderr, check=True)
    return list(json.loads(report.read_text())["samples"])


def program(name: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise NotMeasured(f"{name} was not found; docs/results/README.md lists the programs")
    return os.path.abspath(path)


def spread(samples: Sequence[float]) -> str:
    if not samples or not all(0 < it < math.inf for it in samples):
        raise NotMeasured(f"the benchmark gave the samples {samples}")
    form = ",.0f" if median(samples) >= 20 else ".2f"
    extremes = f" ({min(samples):{form}}..{max(samples):{form}})" if len(samples) > 1 else ""
    return f"{median(samples):{form}}{extremes}"


def explain(error: Exception) -> str:
    if isinstance(error, subprocess.CalledProcessError):
        output = ((error.stdout or b"") + (error.stderr or b"")).decode(errors="replace")
        return f"`{shlex.join(map(str, error.cmd))}` exited with status {error.returncode}\n{output}".strip()
    if isinstance(error, LookupError):
        return f"the benchmark's report lacks a figure: {error}"
    return str(error)


def busy_cores() -> float:
    """The load of other programs. The load average would include the previous benchmark."""
    before = bench.cpu_seconds()
    time.sleep(1)
    return bench.cpu_seconds() - before


def main() -> int:
    parts = {part.__name__: part for part in (grading, seed, log, keys, gossip)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=os.path.abspath, help="a release build")
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts), help="the parts to measure")
    parser.add_argument("--etcd", default="etcd", help="the etcd for `log`; `seed` uses the one on PATH")
    parser.add_argument("--serf", default="serf", help="the Serf program")
    parser.add_argument(
        "--out", type=Path, default=bench.ROOT / "target/figures", help="for the JSON reports"
    )
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    rows, missing, loads = [], [], []
    start = time.monotonic()
    for number, name in enumerate(options.only, 1):
        loads.append(busy_cores())
        print(
            f"== {number} of {len(options.only)}: {name} ({time.monotonic() - start:.0f} s)", file=sys.stderr
        )
        try:
            rows += [figure.row() for figure in parts[name](options)]
        except (NotMeasured, OSError, LookupError, subprocess.CalledProcessError) as error:
            missing.append(f"NOT MEASURED: {name}: {explain(error)}")
            print(missing[-1], file=sys.stderr)
    loads.append(busy_cores())
    print("| median (range) | ovid | baseline | ratio of the medians |", "|---|---|---|---|", *rows, sep="\n")
    print(f"\nBusy cores between the parts, of {os.cpu_count()}: {', '.join(f'{it:.2f}' for it in loads)}.")
    if max(loads) > 0.2:
        print("The machine was not idle. The CPU seconds include the other programs.")
    for line in missing:
        print(line)
    return 1 if missing else 0


if __name__ == "__main__":
    sys.exit(main())
