#!/usr/bin/env python3
"""Grades known wrong solutions with the test that catches each, and checks whether the cause names the faulty code.

The faulty lines are those that a bug's patch changes. Without a patch, they are the lines that read `mistake`, or the
whole of an example, which overrides only what it gets wrong. docs/results/blind.md has the results.
"""

from __future__ import annotations

import argparse
import contextlib
import difflib
import io
import json
import os
import re
import resource
import statistics
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import bugs

from ovid_grader.commands import lab_check
from ovid_grader.commands.main import Grading
from ovid_grader.judge import sources
from ovid_grader.judge.cause import Cause
from ovid_grader.judge.script_run import ScriptTester
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab import patches
from ovid_master.system.costs import TIME

# Both were chosen by their names, before any cause was seen. The causes were then tuned on the first.
SAMPLES = {
    "first": [
        "labs/bayou/never-reconnects",
        "labs/chain/acks-at-once",
        "labs/chatroom/decodes-each-read",
        "labs/commit/first-back-wins",
        "labs/paxos/counts-late-p2b",
        "labs/raft/applies-duplicates",
        "labs/raft/forgets-its-vote",
        "solutions/go/commit-threads/catch-up-merges-playlists",
        "solutions/java/chatroom-threads/race-log-view-joined-unlocked",
        "solutions/python/chatroom-threads/lock-order",
    ],
    "second": [
        "labs/chatroom/stale-sequence-numbers",
        "labs/paxos/forgets-votes",
        "labs/raft/compares-only-last-terms",
        "solutions/go/chatroom-threads/full-outbox-drops",
        "solutions/java/chain-threads/repair-triggers-crash-point",
        "solutions/python/bayou-threads/read-of-deletion-forgotten",
    ],
}
# Precedes the JSON of a grade's outcome on the standard output.
OUTCOME = "outcome: "


def faulty_lines(bug: bugs.WrongSolution, original: Path) -> Iterator[tuple[str, list[str], int]]:
    """Each with its file's name and lines. `original` is the submission from before `prepare`."""
    base: Path | None
    if patches.find(str(original)):
        patch = patches.read(str(original))
        base, files = patch.base, {name: (data or b"").decode() for name, data in patch.files.items()}
    else:
        base = original if getattr(bug, "patch", None) else None
        paths = (path for path in bug.submission.iterdir() if path.suffix in (".py", ".go", ".java"))
        files = {path.name: path.read_text() for path in paths}
    for name, text in files.items():
        lines = text.split("\n")
        if base is None:
            flagged = [number for number, line in enumerate(lines, 1) if "mistake" in line]
            yield from ((name, lines, number) for number in flagged or range(1, len(lines) + 1))
        elif (base / name).exists():
            changes = difflib.SequenceMatcher(None, (base / name).read_text().split("\n"), lines, False)
            for kind, *_, begin, end in changes.get_opcodes():
                # The line before a deletion stands for it.
                numbers = range(begin + 1, end + 1) or [begin]
                yield from ((name, lines, number) for number in numbers if kind != "equal")


def functions(lines: Iterator[tuple[str, list[str], int]]) -> set[str]:
    """The function of each line with its file, or else the line itself."""
    return {
        f"{Path(name).name}:{sources.function_at(text, number) or number}" for name, text, number in lines
    }


def grade(words: list[str]) -> None:
    """Runs the grader in this process, and prints its first cause with the CPU seconds before it and for it."""
    found: list[Any] = []
    find_cause = ScriptTester.find_cause

    def measured(tester: ScriptTester, failed: Attempt, shrinking_runs: int) -> Cause | None:
        def seconds() -> float:
            assert tester.submission.costs is not None
            own = resource.getrusage(resource.RUSAGE_SELF).ru_utime
            return sum(tester.submission.costs.groups[TIME].values()) / 1000 + own - began

        before = seconds()
        cause = find_cause(tester, failed, shrinking_runs)
        found.append([cause.text() if cause else "", before, seconds() - before])
        return cause

    began = resource.getrusage(resource.RUSAGE_SELF).ru_utime
    with (
        mock.patch.object(ScriptTester, "find_cause", measured),
        contextlib.redirect_stdout(io.StringIO()) as said,
    ):
        Grading([*words, "--jobs=1", "--costs"]).main()
    print(said.getvalue(), OUTCOME + json.dumps(found[0] if found else ["", 1, 0]), sep="\n")


def measure(bug: bugs.WrongSolution, is_verbose: bool) -> tuple[bool, float]:
    """Prints the bug's row. Returns whether the cause names its function, and the cause's relative cost."""
    line = lab_check.CAUGHT_BY.search(bug.description)
    tests = [*(lab_check.NAME.findall(line[1]) if line else []), *bugs.known_hints().get(bug.name, [])]
    original = bug.submission
    with bugs.folder_of(bug) as folder:
        bug.prepare(folder)
        faulty = functions(faulty_lines(bug, original))
        words = ["--lab", bug.lab, str(bug.submission), "--failures", str(folder / "failures"), "--fail-fast"]
        words += [f"--runs={folder}/runs", *(f"-k={test.partition('#')[0]}" for test in tests[:1])]
        said = subprocess.run(
            [sys.executable, __file__, "--grade", *words], capture_output=True, text=True, check=True
        )
    output, _, outcome = said.stdout.rpartition(OUTCOME)
    text, before, seconds = json.loads(outcome)
    named = set(map(":".join, re.findall(r"([\w.]+):[\d,]+ in (?:[\w$()*]+\.)*(\w+)", text)))
    is_named = bool(faulty & named)
    print(
        f"{'named ' if is_named else 'missed'}  {', '.join(sorted(faulty))} among {len(named)} functions; "
        f"{seconds:.1f} CPU s after {before:.1f}  {bug.name}",
        *[output] * is_verbose,
        sep="\n",
        flush=True,
    )
    return is_named, seconds / before


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", help="the program to grade with")
    parser.add_argument(
        "names", nargs="+", help="`first`, `second`, or bugs as tests/bugs.py --list names them"
    )
    parser.add_argument(
        "--at-least", type=int, default=0, metavar="N", help="fail if fewer causes name their bug"
    )
    parser.add_argument("--verbose", action="store_true", help="also print what the grader says")
    options = parser.parse_args()
    os.environ["OVID_BIN"] = os.path.abspath(options.ovid)
    known = {bug.name: bug for bug in bugs.known_bugs() if isinstance(bug, bugs.WrongSolution)}
    names = [name for each in options.names for name in SAMPLES.get(each, [each])]
    for name in set(names) - set(known):
        parser.error(f"{name} is no wrong solution")
    rows = [measure(known[name], options.verbose) for name in names]
    count, cost = sum(row[0] for row in rows), statistics.median(row[1] for row in rows)
    print(
        f"{count} of {len(rows)} name the faulty function; the median costs {cost:.2f} times the runs before"
    )
    sys.exit(count < options.at_least)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--grade"]:
        grade(sys.argv[2:])
    else:
        main()
