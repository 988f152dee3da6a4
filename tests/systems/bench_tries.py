"""Measures the work that ovid need not repeat, for `bench_costs.py`: tries of one test, and builds for a class."""

from __future__ import annotations

import itertools
import json
import os
import shutil
import statistics
import subprocess
from functools import cache
from pathlib import Path

from bench_busy import USER, new_bench

FILES = Path(__file__).with_name("tries")
# Each suite has one flaky test, unless FIXED is set.
SUITES = {"pytest": "python3 -m pytest -q -p no:cacheprovider", "Go": "./suite.test -test.v"}
SEEDS = 10
SEARCH = "test --jobs 1 --date 2027-01-01"
# A Go without its default compiler has cgo switched off.
RACE_BUILD = "CGO_ENABLED=1 CC=gcc go test -race -c -vet=off -o add.test"
RACE_LAB = {
    "lab/build": f"#!/bin/sh\n{RACE_BUILD}\n",
    "lab/go.mod": "module add\n",
    "lab/add_test.go": 'package add\nimport "testing"\nfunc TestAdd(t *testing.T) { if Add(1) != 2 { t.Fail() } }\n',
    "lab/lab.json": json.dumps(
        {"sources": ["add.go"], "files": ["go.mod", "add_test.go"], "tests": ["TestAdd"]}
    ),
    "lab/system.toml": '[test]\nsuite = "./add.test -test.v"\n',
    "first/add.go": "package add\nfunc Add(a int) int { return a + 1 }\n",
    "second/add.go": "package add\nfunc Add(a int) int { return 1 + a }\n",
}


@cache
def compiled(scratch: Path, package: Path) -> Path:
    """A copy of a Go package's own files, with its tests as `suite.test`."""
    folder = Path(shutil.copytree(package, scratch / f"compiled-{package.name}"))
    subprocess.run(["go", "test", "-c", "-vet=off", "-o", folder / "suite.test"], cwd=package, check=True)
    return folder


def seed_of_passing(files: Path, command: str, seeds: int, ovid: str) -> float:
    with new_bench(files=files) as bench:
        bench.run(f"FIXED=1 {ovid} {SEARCH} --seeds {seeds} -- {command}")
        return bench.cpu_seconds() / seeds


def explain(files: Path, command: str, ovid: str) -> tuple[float, float]:
    """The CPU time of finding, explaining and saving the flake, and the median of one try with another hold."""
    with new_bench(files=files) as bench:
        process = bench.start(f"RUST_LOG=ovid_search=debug {ovid} {SEARCH} --seeds {SEEDS} -- {command}")
        assert process.stdout is not None
        lines, ends = [], []
        for line in process.stdout:
            lines.append(line)
            if "search: experiment" in line and "point=Some" in line:
                ends.append(bench.cpu_seconds())
        text = "".join(lines)
        if process.wait() != 1 or "Cause: a race" not in text or "Saved as" not in text:
            raise SystemExit(f"the flake of `{command}` was not explained and saved:\n{text}")
        return bench.cpu_seconds(), statistics.median(end - start for start, end in itertools.pairwise(ends))


def second_build(scratch: Path, ovid: str | None) -> float:
    """Of a lab that builds with Go's race detector. Without `ovid`, only the build runs, on Linux."""
    files = scratch / "race"
    for name, text in RACE_LAB.items():
        (files / name).parent.mkdir(parents=True, exist_ok=True)
        (files / name).write_text(text)
    for path in files.rglob("*"):
        path.chmod(0o755)
    with new_bench(files=files) as bench:
        bench.call(_hand_over)
        for upload in ("first", "second"):
            before = bench.cpu_seconds()
            own = (
                f"{ovid} grade {upload} --lab lab --runs none"
                if ovid
                else f"cp {upload}/* lab; cd lab; ./build"
            )
            bench.run(f"export XDG_CACHE_HOME=$PWD/cache; {own}")
        return bench.cpu_seconds() - before


def _hand_over(folder: Path) -> None:
    for path in folder.rglob("*"):
        os.chown(path, USER, USER)
