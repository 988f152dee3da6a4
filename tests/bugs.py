#!/usr/bin/env python3
"""Runs every known wrong solution of a lab, and every finding of `ovid test`, and fails if one is missed.

A wrong solution must lose points with 9 of 10 seeds, and a finding must be found from every first seed.
docs/results/grading.md lists where the bugs come from.
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import functools
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
import zlib
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar
from urllib.parse import quote, unquote

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "grading"))
sys.path.insert(0, str(Path(__file__).resolve().with_name("systems")))

import bug_grader
import findings
import known_races
from bench import cpu_seconds
from findings import ROOT, Failure

from ovid_grader import GRADER
from ovid_grader.commands import lab_check
from ovid_grader.commands.options import at_least_one
from ovid_grader.lab import patches
from ovid_grader.report.progress import Progress

SOLUTIONS = ROOT / "tests" / "python" / "solutions"
# The scripts or seeds that have caught each bug before. They decide only what is tried first.
RECORDED = ROOT / "tests" / "bugs.json"
# The same from the runs in this checkout, with a file for each bug.
CAUGHT = ROOT / "target" / "bugs"
MISTAKE = "const mistake = false"
# The other examples test the sandbox.
EXAMPLES = [
    "hangs-at-start",
    "hangs-on-get",
    "keeps-its-log",
    "loses-fifo",
    "misses-a-crash",
    "prints-rubbish",
]


@dataclass
class Bug(ABC):
    """A known mistake in a program."""

    name: str

    @abstractmethod
    def prepare(self, folder: Path) -> None:
        """Installs or builds the program. `folder` is empty, and lasts until the last search."""

    @abstractmethod
    def search(self, seeds: range, hints: list[str]) -> Iterator[str | None]:
        """Yields for each seed what has exposed the bug, if anything has. `hints` are earlier results."""

    def required(self, seeds: int) -> int:
        """How many searches must find it."""
        return seeds


@dataclass
class Finding(Bug):
    """A test in examples/systems."""

    test: str

    def prepare(self, folder: Path) -> None:
        findings.install()
        findings.check_without_faults(os.environ["OVID_BIN"], self.test)

    def search(self, seeds: range, hints: list[str]) -> Iterator[str | None]:
        for seed in seeds:
            first = (seed - 1) * findings.SEEDS + 1
            # Only a release has several seeds. Other seeds may fail by other faults, with other causes.
            if seed == seeds[0] and len(seeds) > 1 and findings.FAULTY_FUNCTIONS[self.test][1]:
                findings.search(os.environ["OVID_BIN"], self.test, 1, checks_cause=True)
            failing = None
            # Only a seed that this search would reach anyway is tried first.
            for known in (int(hint.removeprefix("seed ")) for hint in hints):
                if failing is None and first < known < first + findings.SEEDS:
                    failing = findings.search(os.environ["OVID_BIN"], self.test, known, 2)
            failing = failing or findings.search(os.environ["OVID_BIN"], self.test, first)
            yield None if failing is None else f"seed {failing}"


@dataclass
class KnownRace(Bug):
    """It counts as found only if its cause names a faulty line, or that line's function."""

    race: known_races.Race
    folder: Path = Path()

    def prepare(self, folder: Path) -> None:
        self.folder = folder
        self.race.prepare(folder)

    def search(self, seeds: range, hints: list[str]) -> Iterator[str | None]:
        for seed in seeds:
            command = self.race.command(os.environ["OVID_BIN"], (seed - 1) * known_races.SEEDS + 1)
            named = self.race.grade(self.folder, findings.run(*command, folder=self.folder)[1])
            yield named and f"its {named}"


@dataclass
class WrongSolution(Bug):
    """A submission that the grader takes as it is."""

    lab: str
    submission: Path
    description: str = ""
    # If it is set, only the search's scripts with this command run.
    command: ClassVar[str] = ""

    def prepare(self, folder: Path) -> None:
        tests_of(self.lab)

    def search(self, seeds: range, hints: list[str]) -> Iterator[str | None]:
        line = lab_check.CAUGHT_BY.search(self.description)
        named = lab_check.NAME.findall(line[1]) if line else []
        tests = tests_of(self.lab)
        if named and self.lab == "glomers":
            # Such a node may solve only these challenges, and fail the others without its bug.
            challenges = tuple(test.partition("/")[0] + "/" for test in named)
            tests = [test for test in tests if test.startswith(challenges)]
        misses = len(seeds) - self.required(len(seeds))
        plan = json.dumps(
            {"seeds": list(seeds), "hints": [*hints, *named], "misses": misses, "command": self.command}
        )
        words = [sys.executable, bug_grader.__file__, plan, "--lab", self.lab, str(self.submission)]
        with tempfile.TemporaryDirectory(prefix="ovid-bug-") as folder:
            yield from outcomes([*words, "--failures", folder, *(f"-k={test}" for test in tests)])

    def required(self, seeds: int) -> int:
        return math.ceil(9 * seeds / 10)


@dataclass
class BuiltSolution(WrongSolution):
    """A folder that is built once, outside the sandbox, where the compilers have their caches."""

    patch: Path | None = None
    starter: str | None = None  # the language of the starter code that completes it
    enables_mistake: bool = False

    def prepare(self, folder: Path) -> None:
        super().prepare(folder)
        copy = folder / "submission"
        if self.starter:
            run(
                sys.executable,
                ROOT / "grading/handout.py",
                "--lab",
                self.lab,
                "--language",
                self.starter,
                copy,
            )
        shutil.copytree(
            self.submission, copy, dirs_exist_ok=True, ignore=shutil.ignore_patterns(patches.WRONG)
        )
        run("chmod", "-R", "u+w,a+rX", folder)
        if self.patch:
            run("patch", "-p1", "--force", "--fuzz=0", "--input", self.patch, folder=copy)
        if self.enables_mistake:
            main = copy / "main.go"
            main.write_text(main.read_text().replace(MISTAKE, "const mistake = true"))
        if os.access(copy / "build", os.X_OK):
            run("sh", "-c", "./build", folder=copy)
            (copy / "build").unlink()
        self.submission = copy


def outcomes(command: list[str]) -> Iterator[str | None]:
    """Runs bug_grader.py, and yields each seed's failing script as soon as it is known."""
    said = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as grader:
        assert grader.stdout is not None
        for line in grader.stdout:
            if not line.startswith(bug_grader.OUTCOME):
                said.append(line)
                continue
            failed, trouble = json.loads(line.removeprefix(bug_grader.OUTCOME))
            if trouble and not failed:
                grader.terminate()
                raise Failure(trouble)
            yield failed
    if grader.returncode:
        raise Failure(f"the grader ended early:\n{''.join(said)}")


def run(*command: object, folder: Path = ROOT) -> str:
    status, output = findings.run(*command, folder=folder)
    if status != 0:
        raise Failure(f"`{' '.join(map(str, command))}` failed:\n{output}")
    return output


@functools.cache
def tests_of(lab: str) -> list[str]:
    lines = run(sys.executable, GRADER, "--lab", lab, "--list", folder=Path.cwd()).splitlines()
    return [line.rpartition("  ")[0] for line in lines]


def known_bugs() -> Iterator[Bug]:
    for patch in sorted(ROOT.glob("labs/*/wrong/*.patch")):
        lab = patch.parents[1].name
        yield WrongSolution(f"labs/{lab}/{patch.stem}", lab, patch, patch.read_text())
    for name in EXAMPLES:
        yield WrongSolution(f"examples/{name}", "chatroom", ROOT / "examples/submissions" / name)
    for folder in sorted(filter(Path.is_dir, SOLUTIONS.glob("*/*"))):
        language, words = folder.parent.name, folder.name.split("-")
        name, lab = f"solutions/{language}/{folder.name}", "-".join(words[: 1 + (words[0] == "glomers")])
        is_complete = any((folder / script).exists() for script in ("build", "process", "node"))
        starter = None if is_complete else language
        yield from patched(name, lab, folder, starter)
        if any(MISTAKE in main.read_text() for main in folder.glob("main.go")):
            yield BuiltSolution(f"{name}/mistake", lab, folder, starter=starter, enables_mistake=True)
    for test in findings.FINDINGS:
        yield Finding(f"findings/{test.removesuffix('.toml')}", test)
    for name, race in known_races.RACES.items():
        if name not in known_races.UNEXPLAINED:
            yield KnownRace(f"races/{name}", race)


def patched(name: str, lab: str, folder: Path, starter: str | None = None) -> list[Bug]:
    return [
        BuiltSolution(f"{name}/{patch.stem}", lab, folder, patch.read_text(), patch=patch, starter=starter)
        for patch in sorted(folder.resolve().glob("wrong/*.patch"))
    ]


@contextlib.contextmanager
def folder_of(bug: Bug) -> Iterator[Path]:
    """An empty folder with the same path in every run, because a JVM's run depends on its path."""
    folder = Path(tempfile.gettempdir(), f"ovid-bug-{zlib.crc32(bug.name.encode()):08x}")
    with folder.with_suffix(".lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        try:
            yield folder
        finally:
            shutil.rmtree(folder)


def measure(bug: Bug, seeds: range, hints: list[str], progress: Progress) -> tuple[bool, str, list[str]]:
    """Returns whether the bug is found often enough, the rest of its row, and what has exposed it."""
    caught: Counter[str] = Counter()
    missed = []
    with folder_of(bug) as folder:
        progress.show(f"{bug.name}: preparing")
        bug.prepare(folder)
        began = cpu_seconds()
        progress.show(f"{bug.name}: searching")
        for seed, test in enumerate(bug.search(seeds, hints), seeds.start):
            progress.show(f"{bug.name}: seed {seed} is done")
            if test:
                caught[test] += 1
                hints = [each for each, _ in caught.most_common()] + [it for it in hints if it not in caught]
            else:
                missed.append(str(seed))
    count, seconds = sum(caught.values()), cpu_seconds() - began
    is_found = count >= bug.required(len(seeds))
    row = f"{'found ' if is_found else 'MISSED'} {count:2}/{count + len(missed):<2} {seconds:6.1f} CPU s"
    if caught:
        row += f"  by {', '.join(name for name, _ in caught.most_common())}"
    if missed:
        row += f"  not with --seed {', '.join(missed)}"
    return is_found, row, hints


def known_hints() -> dict[str, list[str]]:
    hints: dict[str, list[str]] = json.loads(RECORDED.read_text())
    return hints | {unquote(path.stem): json.loads(path.read_text()) for path in CAUGHT.glob("*.json")}


def record() -> None:
    hints = known_hints()
    lines = [
        f" {json.dumps(it.name)}: {json.dumps(hints[it.name][:3])}"
        for it in known_bugs()
        if hints.get(it.name)
    ]
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def shard(text: str) -> slice:
    index, count = map(int, text.split("/"))
    if not 1 <= index <= count:
        raise ValueError(text)
    return slice(index - 1, None, count)


def measure_all(bugs: list[Bug], seeds: range) -> bool:
    progress, width, lost = Progress(), max(len(bug.name) for bug in bugs), []
    hints = known_hints()
    CAUGHT.mkdir(parents=True, exist_ok=True)
    for number, bug in enumerate(bugs, 1):
        try:
            is_found, row, hints[bug.name] = measure(bug, seeds, hints.get(bug.name, []), progress)
            draft = CAUGHT / f"{quote(bug.name, safe='')}.draft"
            draft.write_text(json.dumps(hints[bug.name]))
            draft.replace(draft.with_suffix(".json"))
        except (Failure, OSError) as failure:
            is_found, row = False, f"ERROR: {failure}"
        progress.say(f"{number:3}/{len(bugs)}  {bug.name:{width}}  {row}")
        lost += [] if is_found else [bug.name]
    progress.end()
    print(
        f"found {len(bugs) - len(lost)} of {len(bugs)} bugs", *(f"not found: {it}" for it in lost), sep="\n"
    )
    return not lost


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", help="the program to search with")
    parser.add_argument(
        "-k", action="append", metavar="TEXT", help="only bugs with TEXT in their name; repeatable"
    )
    parser.add_argument("--seed", type=at_least_one, default=1, help="the first seed (1)")
    parser.add_argument("--seeds", type=at_least_one, default=1, help="the number of seeds for each bug (1)")
    parser.add_argument(
        "--shard", type=shard, default=slice(None), metavar="K/N", help="only one share of them"
    )
    parser.add_argument(
        "--record", action="store_true", help="only save what has caught them in tests/bugs.json"
    )
    parser.add_argument(
        "--only-with", default="", metavar="COMMAND", help="run only the search's scripts with this command"
    )
    parser.add_argument("--list", action="store_true", help="only print the names")
    parser.add_argument(
        "--submission",
        nargs=2,
        action="append",
        default=[],
        metavar=("LAB", "DIR"),
        help="instead of the known bugs, each DIR/wrong/*.patch, or without any, DIR itself; repeatable. "
        "Its build runs outside the sandbox",
    )
    options = parser.parse_args()
    ovid = shutil.which(options.ovid) or parser.error(f"{options.ovid} is not a program")
    os.environ["OVID_BIN"] = os.path.abspath(ovid)
    WrongSolution.command = options.only_with
    bugs: list[Bug] = []
    for lab, folder in options.submission:
        bugs += patched(folder, lab, Path(folder)) or [BuiltSolution(folder, lab, Path(folder))]
    bugs = bugs or list(known_bugs())
    for text in options.k or []:
        if not any(text in bug.name for bug in bugs):
            parser.error(f"no bug has {text!r} in its name; --list shows the names")
    bugs = [bug for bug in bugs if any(text in bug.name for text in options.k or [""])][options.shard]
    if not bugs:
        parser.error("this share has no bug")
    elif options.record:
        record()
    elif options.list:
        print(*(bug.name for bug in bugs), sep="\n")
    elif not measure_all(bugs, range(options.seed, options.seed + options.seeds)):
        sys.exit(1)


if __name__ == "__main__":
    main()
