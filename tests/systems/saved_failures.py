#!/usr/bin/env python3
"""Measures how often a saved failure survives an edit that leaves its bug, and whether it passes after the fix.

The controls are the failure's own replay command, and as many fresh seeds as the saved failure may take runs.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
# The name of a file, a regular expression, and its replacement.
Edit = tuple[str, str, str]
SYSTEM = """faults = {faults}
time-limit = 4
fault-interval = 1
[servers]
count = {count}
run = "python3 -S {name}.py serve {{id}}"
[test]
once = "python3 -S {name}.py drive"
"""
BEANSTALKD = """faults = ["kill"]
time-limit = 4
fault-interval = 1
[servers]
setup = "mkdir log"
run = "./beanstalkd -b log -f0 -s 16384 -z 1000"
[test]
build = "make -s CFLAGS=-w"
setup = "./jobs.py put"
once = "./jobs.py churn --allow-damage"
"""


@dataclass
class Bug:
    system: str
    edits: dict[str, Edit]
    fix: Edit


def in_python(name: str, faults: list[str], names: str, wrong: tuple[str, str], fix: tuple[str, str]) -> Bug:
    """All these programs get the same edits. `names` matches what their faulty code is called."""
    file, site = f"{name}.py", r"( +).*# BUG\n"
    edits = {
        "a print": (file, site, r'\1print("here")\n\g<0>'),
        "a message before": (file, site, r'\1wire.report("begun")\n\g<0>'),
        "a message after": (file, site, r'\g<0>\1wire.report("done")\n'),
        "a synced write": (file, site, r'\1wire.append("audit", "begun")\n\g<0>'),
        "new names": (file, names, r"new\g<0>"),
        "another format": ("wire.py", r"map\(str, words\)", 'map(str, [*words, "version two"])'),
        "more requests": ("wire.py", r"( +)yield turn", r'\1call(1, "ping", 0)\n\g<0>'),
        "another pace": ("wire.py", "PAUSE = 0.02", "PAUSE = 0.027"),
        "another load": (file, r"PERIOD = \d+", r"\g<0> * 7 // 4"),
        "a wrong fix": (file, *wrong),
    }
    count = 3 if "partition" in faults else 1
    return Bug(SYSTEM.format(name=name, faults=faults, count=count), edits, (file, *fix))


MOVE = r"filermjob\(w->head, j\);"
AUDIT = '{ int a = open("audit", O_WRONLY|O_CREAT|O_APPEND, 0600); write(a, "move", 4); fsync(a); close(a); }'
BUGS = {
    "window": in_python(
        "window",
        ["kill"],
        "transfer|checking|savings",
        wrong=(r"(.*# BUG\n)(.*\n)", r"\2\1"),
        fix=(r"    wire.serve", r'    wire.append("savings", -total)\n    total = 0\n\g<0>'),
    ),
    "power": in_python(
        "power",
        ["power-loss"],
        "revoke|grants",
        wrong=(r".*# BUG", r'    wire.os.fsync(wire.os.open(".", 0))\n\g<0>'),
        fix=(", syncs=False", ""),
    ),
    "partition": in_python(
        "partition",
        ["partition"],
        "takeover|hand_over",
        wrong=(r"(wire.call.*)  # BUG", r"\1 or \1"),
        fix=("return reply is None", "return False"),
    ),
    "race": in_python(
        "race",
        [],
        "take|state",
        wrong=(r"state.update", r"with lock:\n        \g<0>"),
        fix=(r'return "ticket", take\(\), 0', r"with lock:\n            \g<0>"),
    ),
    "beanstalkd": Bug(
        BEANSTALKD,
        {
            "a print": ("walg.c", MOVE, r'twarnx("moving"); \g<0>'),
            "a synced write": ("walg.c", MOVE, AUDIT + r"\g<0>"),
            "new names": ("walg.c", r"binlog\.", "ledger."),
            "later compaction": ("walg.c", "r>=2", "r>=5"),
            "larger logs": ("system.toml", "16384", "24000"),
            "fewer syncs": ("system.toml", "-f0", "-f50"),
            "more requests": ("jobs.py", r"( +)time.sleep\(0.02", r'\1call(server, b"use default")\n\g<0>'),
            "another pace": ("jobs.py", r"0\.02", "0.027"),
            "another load": ("jobs.py", "900", "500"),
            "a wrong fix": ("walg.c", MOVE, r"fsync(w->cur->fd); \g<0>"),
        },
        fix=("walg.c", MOVE + r"[^}]*", r"File *old = w->head; fileincref(old); \g<0> filedecref(old);"),
    ),
}


def install(name: str, folder: Path, beanstalkd: Path | None = None) -> None:
    if name == "beanstalkd":
        assert beanstalkd
        shutil.copytree(beanstalkd, folder, dirs_exist_ok=True)
        jobs = Path(shutil.copy(HERE.parents[1] / "examples/systems/beanstalkd/jobs.py", folder))
        jobs.write_text(jobs.read_text().replace("range(40)", "range(12)"))
    else:
        for file in ("wire.py", f"{name}.py"):
            shutil.copy(HERE / "rare" / file, folder)
    (folder / "system.toml").write_text(BUGS[name].system)


@contextmanager
def edited(folder: Path, edit: Edit) -> Iterator[None]:
    name, old, new = edit
    before = (folder / name).read_text()
    after = re.sub(old, new, before)
    assert after != before, edit
    (folder / name).write_text(after)
    try:
        yield
    finally:
        (folder / name).write_text(before)


def measure(options: argparse.Namespace, name: str, first_seed: int, folder: Path) -> None:
    def test(*words: str, mode: str = "off") -> Any:
        command = [options.ovid, "test", *words, f"--saved-failures={mode}", "--jobs=1", "--json=report.json"]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        assert (folder / "report.json").stat().st_size, done.stderr
        return json.loads((folder / "report.json").read_text())

    install(name, folder, options.beanstalkd)
    found = test(f"--seed={first_seed}", "--seeds=1000", mode="on")
    (file,) = (folder / "ovid-regressions").iterdir()
    budget = 1 + int(re.findall(r"attempts = (\d+)", file.read_text())[0])
    print(f"{name}: found after {len(found['seeds'])} seeds, budget {budget} runs", flush=True)
    if options.verbose:
        print(file.read_text())
    replay = shlex.split(found["shown"]["replay"])[2:]
    totals = {"saved": 0, "seed": 0, "fresh": 0}
    for place, (title, edit) in enumerate(BUGS[name].edits.items(), 1):
        with edited(folder, edit):
            (saved,) = test(f"--saved={file}", "--shrink-limit=0")["saved"]
            fails = {"saved": saved["message"].startswith("still fails")}
            if not options.no_controls:
                seeds = [f"--seed={first_seed + 10_000 * place}", f"--seeds={budget}", "--crash-points=0"]
                fails["seed"] = test(*replay)["valid"] == "invalid"
                fails["fresh"] = test(*seeds, "--shrink-limit=0")["valid"] == "invalid"
        totals = {way: totals[way] + fails[way] for way in fails}
        print(f"  {title}: {saved['message']}; {fails}", flush=True)
    with edited(folder, BUGS[name].fix):
        (fixed,) = test(f"--saved={file}", "--shrink-limit=0")["saved"]
    print(f"  of {len(BUGS[name].edits)} edits: {totals}\n  the fix: {fixed['message']}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=os.path.abspath)
    parser.add_argument("--beanstalkd", type=Path, metavar="DIR", help="the source of beanstalkd 1.12")
    parser.add_argument("--only", nargs="+", choices=BUGS, default=list(BUGS))
    parser.add_argument("--seeds", nargs="+", type=int, default=[1], help="where each first search begins")
    parser.add_argument("--no-controls", action="store_true")
    parser.add_argument("--verbose", action="store_true", help="also print the saved files")
    options = parser.parse_args()
    if "beanstalkd" in options.only and not options.beanstalkd:
        parser.error("pass --beanstalkd, or name the other bugs with --only")
    for name in options.only:
        for seed in options.seeds:
            with tempfile.TemporaryDirectory() as folder:
                measure(options, name, seed, Path(folder))


if __name__ == "__main__":
    main()
