"""Remembers for `--failed` which tests of a submission have failed, until each of them passes."""

from __future__ import annotations

import json
import os
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

from ovid_grader.judge.run import CORRECT, WRONG, Result
from ovid_grader.lab.cases import Case
from ovid_grader.report.report_files import write_whole


class FailedTests:
    """A file in the folder of all runs, which maps the names of tests to the seeds with which they failed.

    It is only a cache: without a readable one, `--failed` runs all tests.
    """

    def __init__(self, runs: str, lab: str, submission: str) -> None:
        key = sha256(os.fsencode(f"{lab}\0{os.path.realpath(submission)}")).hexdigest()[:16]
        self._path = Path(runs, f".failed-{key}.json")

    def among(self, cases: list[Case], keeps_seeds: bool) -> list[Case]:
        """The failed ones of these tests."""
        seeds = self._read()
        failed = [case for case in cases if case.name in seeds]
        return [replace(case, seed=seeds[case.name]) for case in failed] if keeps_seeds else failed

    def update(self, results: list[Result]) -> None:
        """A test that did not run keeps its entry. Like the rest of the folder, the file names no hidden test."""
        before = self._read()
        seeds = dict(before)
        for result in results:
            if result.verdict == CORRECT:
                seeds.pop(result.case.name, None)
            elif result.verdict == WRONG and not result.case.is_hidden:
                seeds[result.case.name] = result.checks.seed
        if seeds != before:
            write_whole(str(self._path), json.dumps(seeds).encode(), is_last=False)

    def _read(self) -> dict[str, int | None]:
        try:
            seeds = json.loads(self._path.read_bytes())
        except (OSError, ValueError):
            return {}
        is_valid = isinstance(seeds, dict) and all(
            each is None or isinstance(each, int) for each in seeds.values()
        )
        return seeds if is_valid else {}
