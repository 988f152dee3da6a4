#!/usr/bin/env python3
"""Prints the verdict and the hash of many runs, one per line, so that `diff` shows whether a change altered any.

Run it before and after the change, on one machine and with the same --tools and --servers: a hash depends on the
PATH and on the programs under test, but not on the path of the checkout. `tests/systems/findings.py` and `.ci/tools`
install the tools. A search ends at its first failure, so a system with a bug may have fewer seeds. Standard error has
the CPU time of each part. The exit status is 1 if a part could not run.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import findings

TIMEOUT_S = 900
# Short runs keep the whole within a few minutes.
SEEDS = "--seeds=3 --crash-points=0 --shrink-limit=0 --time-limit=4"
# Shrinking must end by itself, because its limit counts real seconds.
SEARCH = f"--seeds=20 --crash-points=4 --shrink-limit={TIMEOUT_S} --time-limit=4 --saved-failures=on"
SEARCHED = ("beanstalkd/lost.toml", "unqlite/system.toml")
# The servers of these systems are ovid's own.
OWN_SERVERS = re.compile(r"tests/systems/[^/]+\.toml")
SKIPPED = {
    r"examples/systems/bank/|tests/systems/busy/pgbench": "PostgreSQL needs a user of its own",
    r"examples/systems/testcontainers/": "it needs an image of Redis",
    r"tests/systems/busy/jvm": "bench_costs.py compiles its server",
    r"tests/systems/compose/": "debian_images.py builds its images",
    r"tests/systems/servers/": "the script `run` beside it installs its server",
    r"tests/systems/zookeeper/": "it needs Debian's zookeeper",
}
WORKLOADS = {
    "broadcast": "--nemesis=partition --latency=20 --loss=0.05",
    "g-counter": "--nemesis=partition,pause",
    "kafka": "--nemesis=partition --latency=10",
    "txn-rw-register": "--nemesis=partition,kill --consistency-models=read-committed",
}
# The test of each lab. The others have generated ones.
LAB_TESTS = {"glomers": "3c", "shards": "3-crash/sender"}
SUITE = """import threading, time, unittest
class Counter(unittest.TestCase):
    def test_sleep(self):
        time.sleep(1)
    def test_race(self):
        order = []
        threads = [threading.Thread(target=lambda n=n: (time.sleep(0.01), order.append(n))) for n in range(3)]
        [thread.start() for thread in threads], [thread.join() for thread in threads]
        self.assertEqual(order, [0, 1, 2])
"""
COMPOSE = "name: shop\nservices:\n  web: {image: app, ports: ['8080:80']}\n  db: {image: app}\n"
COMPOSE_SYSTEM = """compose = "compose.yaml"
images = ["images.tar"]
[test]
once = '''docker compose restart db && ovid-control kill web && ovid-control start web &&
  docker compose exec -T web agent db id'''
"""


@dataclass(frozen=True)
class Bench:
    """The programs to run, and an empty folder for one part."""

    ovid: Path
    checkout: Path
    tools: Path
    servers: Path
    folder: Path

    def run(self, command: list[object], first_in_path: list[Path]) -> str:
        """Runs a command in a fixed environment, and returns the last line of its output."""
        path = [*first_in_path, self.tools / "ci-bin", self.tools / "ci-python/bin", "/usr/bin", "/bin"]
        variables = {
            "PATH": ":".join(map(str, path)),
            "HOME": str(self.folder),
            "OVID_BIN": str(self.ovid),
            "OVID_SAVED_FAILURES": "off",
            "DOCKER_HOST": f"unix://{self.folder}/absent.sock",
            "PYTHONPYCACHEPREFIX": str(self.folder.parent / "bytecode"),
        }
        done = subprocess.run(
            list(map(str, command)),
            cwd=self.folder,
            env=variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            timeout=TIMEOUT_S,
            check=False,
        )
        return (done.stdout + done.stderr).strip().rpartition("\n")[2].replace(str(self.folder), ".")

    def copy(self, name: str) -> Path:
        """Copies the folder of a system file without the results of earlier runs. Returns the file's copy."""
        ignored = shutil.ignore_patterns("store", "ovid-regressions", "__pycache__", "images.tar")
        shutil.copytree((self.checkout / name).parent, self.folder / "system", ignore=ignored)
        return self.folder / "system" / Path(name).name

    def path_of(self, name: str) -> list[Path]:
        """The folders with the pinned programs of a system."""
        if name.removeprefix("examples/systems/") in findings.FINDINGS:
            return [self.tools / "findings" / path for path in findings.PROGRAMS]
        return [self.servers.parent] if OWN_SERVERS.fullmatch(name) else []

    def test(self, words: list[object], first_in_path: list[Path]) -> Iterator[str]:
        """The runs of one `ovid test`."""
        report = self.folder / "report.json"
        report.unlink(missing_ok=True)
        flags = ["--jobs=1", f"--store={self.folder}/store", f"--json={report}"]
        said = self.run([self.ovid, "test", *flags, *words], first_in_path)
        if not (result := read(report)):
            yield f"NOT RUN: {said}"
            return
        for seed in result["seeds"]:
            points = f" after {count} crash points" if (count := seed["crash_points_tried"]) else ""
            yield f"seed {seed['seed']} {seed['valid']} {seed['hash']}{points}"
        for saved in result.get("saved", []):
            yield f"saved failure {saved['valid']} after {saved['runs']} runs"
        if shown := result["shown"]:
            selection = re.search(r"--(seed|attempt) .*(?= --hash)", shown["replay"])
            repeats = "" if shown["repeatable"] is not False else ", which does not repeat"
            yield f"shown {shown['hash']} {selection[0] if selection else ''}{repeats}"


def system(name: str, bench: Bench) -> Iterator[str]:
    if why := next((why for pattern, why in SKIPPED.items() if re.match(pattern, name)), None):
        yield f"skipped: {why}"
    else:
        # The benchmarks have no faults and much work, so they get only the first seed.
        share = ["--shard=1/3"] if name.startswith("tests/systems/busy/") else []
        yield from bench.test([bench.copy(name), *SEEDS.split(), *share], bench.path_of(name))


def search(name: str, bench: Bench) -> Iterator[str]:
    """Finds, shrinks and saves a failure, and then runs it and two runs around it."""
    file, path = bench.copy(name), bench.path_of(name)
    yield from bench.test([file, *SEARCH.split()], path)
    for saved in sorted(file.parent.glob("ovid-regressions/**/*.toml")):
        for flags in [], ["--attempt=1"], ["--attempt=2"]:
            lines = bench.test([file, f"--saved={saved}", *flags], path)
            yield from (" ".join(["--saved", *flags, line]) for line in lines)


def crash_points(bench: Bench) -> Iterator[str]:
    """The report of a search has no hashes of its crash points, so two of them also run by themselves."""
    file = bench.copy("tests/systems/disk/sqlite.toml")
    yield from bench.test([file, "--seeds=3", "--crash-points=3", "--time-limit=2"], [])
    for point_ns in 300_000_000, 1_100_000_000:
        lines = bench.test([file, "--seed=3", f"--crash-point={point_ns}", "--time-limit=2"], [])
        yield from (f"--crash-point={point_ns} {line}" for line in lines)


def long_runs(bench: Bench) -> Iterator[str]:
    """Runs with enough faults that some are aimed at rare steps."""
    file = bench.copy("examples/systems/register/system.toml")
    yield from bench.test([file, "--seeds=4", "--crash-points=0", "--time-limit=15"], [])


def suite(bench: Bench) -> Iterator[str]:
    (bench.folder / "test_counter.py").write_text(SUITE)
    yield from bench.test(["--seeds=3", "--shrink-limit=0", "--", "python3", "-m", "unittest"], [])


def compose(bench: Bench) -> Iterator[str]:
    sys.path.insert(0, str(findings.ROOT / "tests/python"))
    from compose_support import image  # type: ignore[import-not-found]
    from images import save  # type: ignore[import-not-found]

    project = bench.folder / "shop"
    project.mkdir()
    save(project / "images.tar", image())
    (project / "compose.yaml").write_text(COMPOSE)
    (project / "system.toml").write_text(COMPOSE_SYSTEM)
    yield from bench.test([project / "system.toml", "--seeds=3", "--shrink-limit=0"], [])


def workload(name: str, bench: Bench) -> Iterator[str]:
    node = shutil.copy(bench.checkout / "labs/glomers/solution/node", bench.folder)
    flags = f"--virtual-time --node-count=3 --rate=10 --time-limit=6 --nemesis-interval=1 {WORKLOADS[name]}"
    for seed in 1, 2:
        command = [bench.ovid, "maelstrom", "test", "-w", name, "--bin", f"./{Path(node).name}"]
        own = [f"--seed={seed}", "--no-trace", "--shrink-limit=0", "--for-grader", bench.folder]
        said = bench.run([*command, *shlex.split(flags), *own], [])
        try:
            result = json.loads(said)
            yield f"seed {seed} {result['results']['valid']} {result['replay']['hash']}"
        except ValueError:
            yield f"NOT RUN: {said}"


def lab(name: str, bench: Bench) -> Iterator[str]:
    home, report = bench.checkout / "labs" / name, bench.folder / "report.json"
    solution = home / "reference" if (home / "reference").is_dir() else home / "solution"
    command = ["python3", bench.checkout / "grading/grading.py", "--lab", name, solution, "--runs=none"]
    flags = ["-k", LAB_TESTS.get(name, "generated/seed-1"), "--search=1", "--jobs=1", "--shrink-seconds=0"]
    said = bench.run([*command, *flags, f"--report=json={report}"], [])
    if not (result := read(report)):
        yield f"NOT RUN: {said}"
        return
    for test in result["tests"]:
        yield f"{test['name']} {test['verdict']} ({test['remark']})"


def read(report: Path) -> Any:
    return json.loads(report.read_text() or "null") if report.exists() else None


def parts(checkout: Path) -> Iterator[tuple[str, Callable[[Bench], Iterator[str]]]]:
    for folder in "examples/systems", "tests/systems":
        for file in sorted((checkout / folder).rglob("*.toml")):
            if {"store", "ovid-regressions"}.isdisjoint((name := file.relative_to(checkout)).parts):
                yield str(name), partial(system, str(name))
    for test in SEARCHED:
        yield f"search/{test}", partial(search, f"examples/systems/{test}")
    yield from {"search/crash-points": crash_points, "search/long-runs": long_runs}.items()
    yield from {"suite": suite, "compose": compose}.items()
    for title in WORKLOADS:
        yield f"maelstrom/{title}", partial(workload, title)
    for home in sorted((checkout / "labs").glob("[a-z]*/")):
        yield f"labs/{home.name}", partial(lab, home.name)


def cpu_seconds() -> float:
    return sum(os.times()[:4])


def main() -> int:
    def absolute(path: str) -> Path:
        return Path(os.path.abspath(path))

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=absolute, metavar="PROGRAM")
    option = partial(parser.add_argument, type=absolute, metavar="DIR")
    option("--checkout", default=findings.ROOT, help="has the systems, the labs and the grader")
    option("--tools", default=findings.ROOT / "target", help="the target folder with the installed tools")
    option("--servers", metavar="FILE", help="a full build named ovid, whose services are tested")
    parser.add_argument(
        "-k", default="", metavar="PATTERN", help="run the parts whose names match this regex"
    )
    options = parser.parse_args()
    chosen = [(name, part) for name, part in parts(options.checkout) if re.search(options.k, name)]
    if not chosen:
        parser.error(f"no part matches {options.k!r}")
    is_complete, servers = True, options.servers or options.ovid
    with tempfile.TemporaryDirectory(prefix="ovid-hashes-") as scratch:
        for name, part in chosen:
            start = cpu_seconds()
            with tempfile.TemporaryDirectory(dir=scratch) as folder:
                for line in part(Bench(options.ovid, options.checkout, options.tools, servers, Path(folder))):
                    is_complete &= "NOT RUN" not in line
                    print(f"{name}: {line}", flush=True)
            print(f"{cpu_seconds() - start:5.1f} CPU s  {name}", file=sys.stderr)
    print(f"{cpu_seconds():5.1f} CPU s  in all", file=sys.stderr)
    return 0 if is_complete else 1


if __name__ == "__main__":
    sys.exit(main())
