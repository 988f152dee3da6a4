#!/usr/bin/env python3
"""Prints the seconds from a save to the first verdict of `ovid grade --watch`, beside those of a new command.

The machine must be idle. docs/results/grading.md has the results.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from bench import ROOT
from figures import Figure


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=os.path.abspath, help="a release build")
    ovid = parser.parse_args().ovid
    print("| median (range) | after a save | baseline | ratio of the medians |\n|---|---|---|---|")
    for name, source in PROGRAMS.items():
        with tempfile.TemporaryDirectory() as parent:
            folder = Path(parent, "mine")
            init = [ovid, "lab", "init", str(folder), "--lab=chatroom", "--language=python"]
            subprocess.run(init, check=True, capture_output=True)
            if source:
                shutil.copy(source, folder / "main.py")
            saves = list(after_saves(ovid, folder))
            commands = [after_a_command(ovid, folder) for _ in range(ROUNDS)]
        print(Figure(f"{name}, s", saves, "`ovid grade`", commands).row(), flush=True)


def after_saves(ovid: str, folder: Path) -> Iterator[float]:
    """Each save cancels a round that is still running."""
    with grading(ovid, folder, "--watch") as lines:
        wait_for(VERDICT, lines)
        for number in range(ROUNDS):
            time.sleep(0.5 + number / 4)
            began = time.monotonic()
            with (folder / "main.py").open("a") as file:
                file.write("# saved\n")
            wait_for("after a change of", lines)
            wait_for(VERDICT, lines)
            yield time.monotonic() - began


def after_a_command(ovid: str, folder: Path) -> float:
    began = time.monotonic()
    with grading(ovid, folder) as lines:
        wait_for(VERDICT, lines)
        return time.monotonic() - began


@contextmanager
def grading(ovid: str, folder: Path, *flags: str) -> Iterator[Iterable[str]]:
    with subprocess.Popen(
        [ovid, "grade", *flags], cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        assert process.stdout is not None
        try:
            yield process.stdout
        finally:
            process.terminate()
            process.stdout.read()


def wait_for(pattern: str, lines: Iterable[str]) -> None:
    if not any(re.search(pattern, line) for line in lines):
        raise SystemExit(f"the grader has ended without a line that matches {pattern!r}")


PROGRAMS = {
    "the starter, which fails": None,
    "a correct solution": ROOT / "examples/submissions/correct/server.py",
}
VERDICT = r"^\S+ (correct|wrong)\b"
ROUNDS = 9

if __name__ == "__main__":
    main()
