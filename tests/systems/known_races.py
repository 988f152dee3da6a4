#!/usr/bin/env python3
"""Two samples of races, with their faulty lines. tests/bugs.py checks that each cause names one.

As a program, prints the causes of one sample, and what each has cost.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from findings import ROOT, Failure, run

ENGINE = ROOT / "crates/tester/engine/tests/programs/races"
OWN = Path(__file__).resolve().with_name("races")
KAFKA = ROOT / "tests/python/solutions/go/glomers-5a-threads"
GO_MODULE = "printf 'module races\\ngo 1.18\\n' >go.mod"
BUILDS = {
    "counter.c": ("cc -g -pthread counter.c", "./a.out"),
    "schedules.c": ("cc -g -pthread schedules.c", "./a.out"),
    "counter.go": ("go build counter.go", "./counter"),
    "counter.py": ("true", "python3 counter.py"),
    "Counter.java": ("javac Counter.java", "java -Xshare:off -XX:+UseSerialGC -cp . Counter"),
}


@dataclass(frozen=True)
class Race:
    sample: int
    source: Path  # a file, or a folder with a main.go
    build: str
    words: list[str]  # of the search, where SEEDS stands for the flags that choose its seeds
    faulty: str  # a pattern for its faulty lines
    function: str  # the one that has them

    def prepare(self, folder: Path) -> None:
        if self.source.is_dir():
            shutil.copytree(self.source, folder, dirs_exist_ok=True)
        else:
            shutil.copy(self.source, folder)
        status, output = run("sh", "-c", self.build, folder=folder)
        if status != 0:
            raise Failure(f"`{self.build}` failed:\n{output}")

    def command(self, ovid: str, first_seed: int) -> list[str]:
        count = "--test-count" if "maelstrom" in self.words else "--seeds"
        flags = [f"--seed={first_seed}", f"{count}={SEEDS}", "--jobs=1"]
        words = [part for word in self.words for part in (flags if word == "SEEDS" else [word])]
        return ["env", "OVID_SAVED_FAILURES=off", ovid, *words]

    def grade(self, folder: Path, output: str) -> str | None:
        """Says what the cause in the output names: a faulty "line", or only its "function"."""
        name = "main.go" if self.source.is_dir() else self.source.name
        lines = enumerate((folder / name).read_text().splitlines(), 1)
        numbers = [str(number) for number, line in lines if re.search(self.faulty, line)]
        if not numbers:
            raise Failure(f"no line of {name} matches `{self.faulty}`")
        if re.search(rf"{re.escape(name)}:({'|'.join(numbers)})\b", cause_in(output)):
            return "line"
        return "function" if re.search(rf" in \S*\b{self.function}\b", cause_in(output)) else None


def cause_in(output: str) -> str:
    found = re.search(r"(?m)^Cause: .*(\n  .*)*", output)
    return found[0].partition("\n  The nearest run")[0] if found else ""


def suite(*words: str) -> list[str]:
    return ["test", "SEEDS", "--fail-fast", "--", *words]


def counting(sample: int, file: str, way: str, faulty: str, function: str) -> Race:
    """One of the engine's programs, which print 200 unless their race has happened."""
    build, program = BUILDS[file]
    script = f"timeout 5 {program} {way} | grep -x 200"
    return Race(sample, ENGINE / file, build, suite("sh", "-c", script), faulty, function)


def kafka(sample: int, bug: str, faulty: str, function: str) -> Race:
    flags = "-w kafka --bin node --node-count 1 --concurrency 2n --rate 1000 --time-limit 1 --virtual-time"
    build = f"patch -sp1 -i wrong/{bug}.patch && ./build"
    return Race(sample, KAFKA, build, ["maelstrom", "test", *flags.split(), "SEEDS"], faulty, function)


SEEDS = 300
RACES = {
    "c-increment": counting(1, "counter.c", "racy", "RACE", "increment"),
    "c-deadlock": counting(1, "counter.c", "deadlock", "DEADLOCK", "increment"),
    "c-crowd": counting(1, "schedules.c", "crowd", r"CROWD|street > town", "move"),
    "c-standstill": counting(1, "schedules.c", "standstill", r"steps - before", "sample"),
    "go-append": counting(1, "counter.go", "racy", "RACE", "increment"),
    "go-wakeup": Race(1, OWN / "tank_test.go", GO_MODULE, suite("go", "test"), "RACE", "pump"),
    "python-increment": counting(1, "counter.py", "racy", "RACE", "work"),
    "python-deadlock": counting(1, "counter.py", "deadlock", "DEADLOCK", "work"),
    "java-list": counting(1, "Counter.java", "racy", "RACE", "work"),
    "node-worker": Race(1, OWN / "receipt.js", "true", suite("node", "receipt.js"), "RACE", "look"),
    "kafka-check-then-act": kafka(1, "check-then-act", r"t := n\.topics\[|n\.topics\[key\] = t", "topic"),
    "kafka-lock-released-early": kafka(1, "lock-released-early", r"offset := len|return offset", "add"),
    "c-alternation": counting(2, "schedules.c", "alternation", "compare_and_swap", "alternate"),
    "go-deadlock": counting(2, "counter.go", "deadlock", "DEADLOCK", "increment"),
    "go-total": Race(2, OWN / "total_test.go", GO_MODULE, suite("go", "test"), "RACE", "add"),
    "java-deadlock": counting(2, "Counter.java", "deadlock", "DEADLOCK", "work"),
    "kafka-missing-lock": kafka(2, "missing-lock", r"append\(t\.messages|return len\(t\.messages", "add"),
    "kafka-lock-order": kafka(2, "lock-order", r"^\t\t\tt\.lock\.Lock", "handle"),
}
# The first needs four switches, and the second leaves its run without a verdict.
UNEXPLAINED = {"c-alternation", "kafka-lock-order"}


def measure(ovid: str, race: Race, folder: Path) -> tuple[str, list[float]]:
    """Returns the output, and the CPU seconds before and during the experiments on holds."""
    variables = {**os.environ, "RUST_LOG": "ovid_search=debug"}
    output, marks = [], {}
    with subprocess.Popen(
        race.command(ovid, 1),
        cwd=folder,
        env=variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as search:
        assert search.stdout is not None
        for line in search.stdout:
            mark = re.search(r"search: holds (begin|end)", line)
            if mark:
                ticks = Path(f"/proc/{search.pid}/stat").read_text().rpartition(") ")[2].split()[11:15]
                marks[mark[1]] = sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
            output.append(line)
    return "".join(output), [marks.get("begin", 0), marks.get("end", 0) - marks.get("begin", 0)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid")
    parser.add_argument("--sample", type=int, choices=[1, 2], default=1)
    parser.add_argument("-k", default="", metavar="TEXT", help="only races with TEXT in their name")
    options = parser.parse_args()
    for name, race in RACES.items():
        if race.sample == options.sample and options.k in name:
            with tempfile.TemporaryDirectory() as folder:
                race.prepare(Path(folder))
                output, (before, cost) = measure(os.path.abspath(options.ovid), race, Path(folder))
                print(
                    f"{name}: names {race.grade(Path(folder), output)}; {cost:.1f} CPU s after {before:.1f}"
                )
                print(cause_in(output), *re.findall(r"It needs .*", output), sep="\n", flush=True)


if __name__ == "__main__":
    main()
