"""Grades one of a lab's own submissions in a grader of its own, for the checks of the lab."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from typing import Any

from ovid_grader import GRADER
from ovid_grader.judge.findings import ENDED_EARLY, REAL_TIME
from ovid_grader.judge.run import NOT_RUN, WRONG
from ovid_master.system.text import printable


@dataclass(frozen=True)
class Verdict:
    """What the grader has said about one test."""

    word: str
    remark: str = ""  # in virtual time, it has the run's hash
    promises: tuple[str, ...] = ()
    trouble: str = ""  # why the test did not run
    early_ends: tuple[str, ...] = ()  # of the search's scripts
    fallbacks: tuple[str, ...] = ()  # why a run in real time has replaced that in virtual time


def grade(options: list[str], submission: str | None, tests: list[str]) -> dict[str, Verdict]:
    """The verdict of each of the tests. Without a submission, the grader builds its own servers in place."""
    with tempfile.TemporaryDirectory(prefix="ovid-check-") as folder:
        report = os.path.join(folder, "report.json")
        words = [sys.executable, GRADER, *options, "--report", f"json={report}"]
        words += ["--failures", folder, "--shrink-seconds", "0", *(f"-k={test}" for test in tests)]
        words += ["--submission", submission] if submission else []
        done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        try:
            with open(report, encoding="utf-8") as file:
                results = {result["name"]: result for result in json.load(file)["tests"]}
        except (OSError, ValueError, KeyError):
            results = {}
    return {test: _verdict(test, results.get(test), done.stdout + done.stderr) for test in tests}


def until_wrong(options: list[str], submission: str, tests: list[str]) -> dict[str, Verdict]:
    """Grades the tests in this order, up to the first that is wrong."""
    verdicts = grade([*options, "--fail-fast"], submission, tests)
    has_stopped = bool(wrong_tests(verdicts))
    return {test: each for test, each in verdicts.items() if not (has_stopped and each.word == NOT_RUN)}


def wrong_tests(verdicts: dict[str, Verdict]) -> list[str]:
    """The tests that failed."""
    return [test for test, verdict in verdicts.items() if verdict.word == WRONG]


def trouble(verdicts: dict[str, Verdict]) -> str:
    """Why a test has no verdict; empty if all have one."""
    return next((verdict.trouble for verdict in verdicts.values() if verdict.trouble), "")


def _verdict(test: str, result: dict[str, Any] | None, printed: str) -> Verdict:
    if result is None or result["verdict"] == NOT_RUN:
        said = ((result and result["explanation"]) or printed).strip().splitlines() or ["no reason given"]
        return Verdict(NOT_RUN, trouble=f"{test} did not run: {printable(said[-1])}")
    promises = tuple(each["promise"] for each in result["findings"] if each["promise"])
    early_ends = tuple(each["text"] for each in result["findings"] if each["kind"] == ENDED_EARLY)
    fallbacks = tuple(each["text"] for each in result["findings"] if each["kind"] == REAL_TIME)
    return Verdict(result["verdict"], result["remark"], promises, early_ends=early_ends, fallbacks=fallbacks)
