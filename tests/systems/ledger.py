#!/usr/bin/env python3
"""Counts the engine's work for a few small jobs, and compares it with `ledger.json`.

Counts repeat exactly, so a change of 3 % fails until its commit updates the file with --write. Other versions of the
programs under test, or another kind of machine, give other runs. Only a large rise fails there.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import bench

sys.path.insert(0, str(bench.ROOT / "master"))

from ovid_master.system.costs import Costs

FILE = Path(__file__).with_suffix(".json")
BUSY = Path(__file__).with_name("busy")
TRIES = Path(__file__).with_name("tries")
CHANGE_MAX = 0.03
# Under other conditions. A small count may also rise by the second number.
RISE_ELSEWHERE_MAX, SLACK_ELSEWHERE = 0.25, 200
SYSTEM_PATH = "/usr/bin:/bin"
VERSIONS = (
    "python3 --version",
    "python3 -m pytest --version",
    "go version",
    "javac -version",
    "ldd --version",
)
Counts = dict[str, int]


def grade(language: str, ovid: str, folder: Path) -> list[str]:
    solution = bench.solution(folder, "raft", language)
    return [ovid, "grade", str(solution), "--lab=raft", "-k", "generated/seed-1", "--search=1"]


def etcd(ovid: str, folder: Path) -> list[str]:
    shutil.copy(bench.EXAMPLE / "system.toml", folder)
    shutil.copy(bench.EXAMPLE / "client.py", folder)
    program = shutil.which("etcd")
    if program is None:
        raise SystemExit("etcd is not on the PATH; .ci/tools puts it into target/ci-bin")
    (folder.parent / "bin").mkdir()
    shutil.copy(program, folder.parent / "bin")
    return [ovid, "test", "--seed=1", "--crash-points=0", "--time-limit=10"]


def busy(name: str, ovid: str, folder: Path) -> list[str]:
    for file in (f"{name}.toml", "suite.py"):
        shutil.copy(BUSY / file, folder)
    return [ovid, "test", f"{name}.toml", "--seed=1"]


# Only a suite with inherited surroundings is searched for the goroutines that it leaves behind.
GO_SUITE = 'surroundings = "inherited"\n[test]\nsuite = "go test -run Before"\n'


def go_suite(ovid: str, folder: Path) -> list[str]:
    for file in ("go.mod", "stock_test.go"):
        shutil.copy(TRIES / file, folder)
    (folder / "system.toml").write_text(GO_SUITE)
    return [ovid, "test", "--seeds=3", "--date=2027-01-01"]


JOBS: dict[str, Callable[[str, Path], list[str]]] = {
    **{f"raft in {language}": partial(grade, language) for language in ("python", "go", "java")},
    "etcd": etcd,
    "shell script": partial(busy, "shell"),
    "pytest": partial(busy, "pytest"),
    "go suite": go_suite,
}


def count(job: str, ovid: str) -> Counts:
    """Runs a job in surroundings that do not depend on the caller's."""
    with tempfile.TemporaryDirectory(dir="/tmp") as home:
        (folder := Path(home, "job")).mkdir()
        words = [*JOBS[job](ovid, folder), "--jobs=1", "--costs"]
        variables = {"PATH": f"{home}/bin:{SYSTEM_PATH}", "HOME": home, "OVID_SAVED_FAILURES": "off"}
        done = subprocess.run(words, cwd=folder, env=variables, capture_output=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"{job} has failed:\n{(done.stdout + done.stderr).decode(errors='replace')}")
    return counts_of(done.stderr)


def counts_of(output: bytes) -> Counts:
    """The rows of `--costs` that depend on neither the real clock nor the names of calls."""
    costs = Costs()
    costs.take_from(output)
    stops, tracer = costs.groups["stops, by cause"], costs.groups["calls of the tracer"]
    del stops["interruptions by the real clock"]
    work = costs.groups["work"]
    work -= Counter({"round trips of the master": work.pop("round trips forced by the real clock", 0)})
    return {
        **dict(sorted(work.items())),
        **{f"stops: {cause}": number for cause, number in sorted(stops.items())},
        "calls of the tracer": sum(tracer.values()),
    }


def conditions() -> list[str]:
    """What the counts depend on, besides ovid."""
    variables = {"PATH": SYSTEM_PATH}
    outputs = (
        subprocess.check_output(it.split(), env=variables, stderr=subprocess.STDOUT) for it in VERSIONS
    )
    processor = Path("/proc/cpuinfo").read_text()
    vendor = re.findall(r"^vendor_id\s*: (.*)", processor, re.MULTILINE)[:1]
    features = [name for name in ("avx512f", "cpuid_fault") if name in processor.split()]
    kernel = ".".join(platform.release().split(".")[:2])
    machine = " ".join([f"Linux {kernel}", platform.machine(), *vendor, *features])
    return [machine, *(output.decode().splitlines()[0] for output in outputs)]


def changes(recorded: Counts, counted: Counts, is_elsewhere: bool = False) -> Iterator[tuple[str, int, int]]:
    """The counts that have changed too much. A fall counts too, or it would hide the next rise."""
    for name in dict.fromkeys([*recorded, *counted]):
        before, now = recorded.get(name, 0), counted.get(name, 0)
        if is_elsewhere:
            if now > before * (1 + RISE_ELSEWHERE_MAX) + SLACK_ELSEWHERE:
                yield name, before, now
        elif now != before and abs(now - before) >= before * CHANGE_MAX:
            yield name, before, now


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=os.path.abspath, help="any build with the tester")
    parser.add_argument("-k", dest="pattern", default="", help="only the jobs that match this pattern")
    parser.add_argument("--write", metavar="REASON", help="record the counts, and why they have changed")
    options = parser.parse_args()
    ledger, here = json.loads(FILE.read_text()), conditions()
    jobs = [job for job in JOBS if re.search(options.pattern, job)]
    if not jobs:
        parser.error(f"-k matches none of these jobs: {', '.join(JOBS)}")
    if options.write is not None and not options.write.strip():
        parser.error("--write needs a reason")
    has_changed = False
    for job in jobs:
        entry, counted = ledger["jobs"].get(job, {"counts": {}, "conditions": []}), count(job, options.ovid)
        if is_elsewhere := entry["conditions"] != here:
            others = "; ".join(line for line in here if line not in entry["conditions"])
            print(
                f"{job}: only a rise of {RISE_ELSEWHERE_MAX:.0%} fails, since these conditions differ: {others}"
            )
        changed = list(changes(entry["counts"], counted, is_elsewhere))
        print(f"{job}: {'changed' if changed else 'as recorded'}", flush=True)
        for name, before, now in changed:
            print(f"  {name}: {before:,} -> {now:,}")
        has_changed |= bool(changed)
        # A job within the limit keeps its entry, so that small rises add up.
        if options.write and (changed or is_elsewhere):
            ledger["jobs"][job] = {"reason": options.write, "conditions": here, "counts": counted}
    if options.write:
        FILE.write_text(json.dumps(ledger, indent=2) + "\n")
    elif has_changed:
        print(
            f"If this is intended, commit the result of: tests/systems/ledger.py {options.ovid} --write REASON"
        )
    return int(has_changed and not options.write)


if __name__ == "__main__":
    sys.exit(main())
