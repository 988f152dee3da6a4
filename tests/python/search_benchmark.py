#!/usr/bin/env python3
"""Measures how often the search's scripts expose a submission's bug, and what they cost.

It runs the master directly, without the grader's sandbox. A submission is a built folder or a lab's patch.
"""

import argparse
import itertools
import json
import os
import resource
import subprocess
import sys
import tempfile
from pathlib import Path

from grading_support import CHECKOUT

sys.path.insert(0, str(CHECKOUT / "grading"))
from ovid_grader.lab import lab_folder, patches, search_scripts
from ovid_grader.lab.history import History
from ovid_grader.lab.ranges import Dice
from ovid_master.script import faults, labs

# The scripts of one grade.
TURNS = 20


def cpu_seconds():
    return sum(sum(resource.getrusage(who)[:2]) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))


def scripts(options, model):
    """The numbers and the lines of the scripts. Strategies differ only in those with `disrupt`."""
    latest = options.first
    for number in itertools.count(options.first):
        lines = search_scripts.script(model, labs.find(options.lab), Dice.of(str(number), number % TURNS))
        if len(options.strategies) == 1 or any(line.startswith(faults.DISRUPT) for line in lines):
            latest = number
            yield number, lines
        elif number - latest > 10 * TURNS:
            sys.exit(f"the scripts of {options.lab} have no `disrupt`, so its strategies cannot differ")


def failure(name, model, submission, strategy, number, lines, folder):
    """What a script finds, if anything."""
    script = "".join(
        f"{line} {strategy}\n" if line.startswith(faults.DISRUPT) else f"{line}\n" for line in lines
    )
    record = folder / "record"
    command = [
        sys.executable,
        CHECKOUT / "master/master.py",
        "--lab",
        name,
        "--directory",
        submission,
        "--history",
    ]
    command += ["--virtual-time", f"--seed={number}", "--pace=lab", "--limit=600", f"--record={record}"]
    subprocess.run(command, input=script.encode(), capture_output=True, check=False)
    events = [json.loads(line) for line in record.read_text().splitlines()]
    if violation := model.check(History.from_record(events)):
        return f"{violation.promise}: {violation.text}"
    return next(
        (each["text"] for each in events if each.get("kind") in ("flood", "internal", "unsupported")), None
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("lab")
    parser.add_argument("submissions", nargs="+")
    parser.add_argument("--strategies", nargs="+", choices=faults.STRATEGIES, default=[faults.RARE])
    parser.add_argument("--scripts", type=int, default=20)
    parser.add_argument("--first", type=int, default=0, help="the number of the first script")
    parser.add_argument("--enough", type=int, help="stop after so many failures of one submission")
    options = parser.parse_args()
    model = lab_folder.find(options.lab).model
    for path in options.submissions:
        for strategy in options.strategies:
            with tempfile.TemporaryDirectory() as temporary:
                folder, submission, found, began = Path(temporary), Path(path).resolve(), {}, cpu_seconds()
                if patches.find(path):
                    patches.read(path).write(submission := folder / "submission")
                count = 0
                for number, lines in itertools.islice(scripts(options, model), options.scripts):
                    count += 1
                    if text := failure(options.lab, model, submission, strategy, number, lines, folder):
                        found[number] = text
                    if len(found) == options.enough:
                        break
            print(
                f"{os.path.basename(path)}, {strategy}: {len(found)} of {count} scripts fail, "
                f"{cpu_seconds() - began:.1f} CPU s",
                *(f"\n    {each}: {text[:160]}" for each, text in list(found.items())[:2]),
                flush=True,
            )


if __name__ == "__main__":
    main()
