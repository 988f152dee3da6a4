"""Runs one grader process for each submission of a class, and turns its report into a record."""

from __future__ import annotations

import base64
import contextlib
import gzip
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import dataclass, field, replace
from typing import Any

from ovid_grader import GRADER
from ovid_grader.course.class_records import Outcome, Record, hash_test
from ovid_grader.judge.checks import Checks
from ovid_grader.judge.findings import PASSED_ON_LINUX, Audience, Blame
from ovid_grader.judge.replay_file import ReplayFile
from ovid_grader.judge.run import CORRECT, NOT_RUN, WRONG
from ovid_grader.judge.traces import Traces
from ovid_grader.lab.cases import Case
from ovid_grader.report.reports import clean
from ovid_grader.sandbox.work_folder import remove_tree

# All compressed traces of one student. The feedback page must fit into an email or an upload form.
TRACE_BYTES_MAX = 8 << 20
PASSED_ON_RERUN = "failed at the ready pace, then passed at the lab's pace"


class Stopped(Exception):
    """The run is ending. A partial report is discarded, because a test may have lost its rerun."""


@dataclass
class Graders:
    """The grader processes of one run."""

    words: list[str]  # the options that all of them get
    work: str
    conditions: dict[str, str]  # that all their verdicts share
    replay: ReplayFile  # with the lab and the options
    _reports: dict[subprocess.Popen[bytes], str] = field(default_factory=dict)
    _lock: threading.Lock = field(default_factory=threading.Lock)
    _is_stopped: bool = False

    def grade(self, submission: str, cases: list[Case], jobs: int, base: Record) -> Record:
        """`base` with the outcomes of these tests added."""
        folder = tempfile.mkdtemp(dir=self.work)
        # The grader hides a report's folder from the submission.
        report, traces = os.path.join(folder, "report.json"), os.path.join(folder, "traces")
        words = [*self.words, f"--submission={submission}", f"--jobs={jobs}", f"--report=json={report}"]
        words += [f"--trace={traces}", f"--failures={folder}", *(f"-k={case.name}" for case in cases)]
        try:
            status, said = self._run(words, report)
            # If a regrade fails, the old verdicts must not pass for its result. They stay in the earlier record.
            names = {case.name for case in cases}
            kept = {name: outcome for name, outcome in base.outcomes.items() if name not in names}
            record = replace(base, graded_at=time.time(), outcomes=kept)
            values = _read(report)
            # Any other status means that the report is missing or unfinished.
            if values is None or status not in (0, 1, 3, *[2] * values["build_failed"]):
                record.problem = f"the grader ended with status {status}: {said}"
            elif not values["build_failed"]:
                self._add_outcomes(record, cases, values, Traces(traces))
            elif any(Blame(finding["blame"]) is Blame.SUBMISSION for finding in values["findings"]):
                record.build_failure = values["message"]
            else:
                record.problem = values["message"].partition("\n")[0]
            return record
        finally:
            remove_tree(folder)

    def tests_done(self) -> int:
        """How many tests the running graders have finished."""
        with self._lock:
            reports = list(self._reports.values())
        return sum(values["correct"] + values["wrong"] for values in map(_read, reports) if values)

    def stop(self) -> None:
        """Ends the running graders, and lets no other start."""
        with self._lock:
            self._is_stopped = True
            for process in self._reports:
                process.terminate()

    def _add_outcomes(
        self, record: Record, cases: list[Case], report: dict[str, Any], traces: Traces
    ) -> None:
        reported = {test["name"]: test for test in report["tests"]}
        room = TRACE_BYTES_MAX - sum(len(outcome.trace) for outcome in record.outcomes.values())
        for case in cases:
            test = reported.get(case.name)
            if test is None:
                record.problem = record.problem or "a test was renamed during the run"
                continue
            checks = Checks.from_json(test["checks"])
            if test["verdict"] == NOT_RUN and not checks.is_withheld:
                record.problem = (
                    record.problem or test["explanation"].partition("\n")[0] or "a test did not run"
                )
                continue
            texts = [
                each["text"] for each in test["findings"] if Audience(each["audience"]) is Audience.STUDENT
            ]
            outcome = Outcome(hash_test(case), test["verdict"], record.setup, test["seconds"])
            outcome.explanation, outcome.flaky = clean("\n".join(texts)), _flakiness(test)
            outcome.checks, outcome.conditions = checks, {**self.conditions, **report["conditions"]}
            outcome.credit, outcome.extra = test.get("credit", 0.0), test.get("extra", 0.0)
            outcome.passed_on_linux = any(each["kind"] == PASSED_ON_LINUX for each in test["findings"])
            if test["failed_run"]:
                outcome.failed_run = replace(
                    self.replay, test=case.name, hash=checks.hash, **test["failed_run"]
                )
            if test["verdict"] == WRONG and not case.is_hidden:
                outcome.trace = _packed(traces.page(case.name), room)
                room -= len(outcome.trace)
            record.outcomes[case.name] = outcome

    def _run(self, words: list[str], report: str) -> tuple[int, str]:
        """The grader's exit status and its last line."""
        with self._lock:
            if self._is_stopped:
                raise Stopped
            # If this process is killed, the grader ends at its next write to the pipe.
            process = subprocess.Popen(
                [sys.executable, GRADER, *words],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
            self._reports[process] = report
        output, _ = process.communicate()
        with self._lock:
            del self._reports[process]
            if self._is_stopped:
                raise Stopped
        return process.returncode, output.decode("utf-8", "replace").strip().rpartition("\n")[2]


def _read(report: str) -> Any:  # noqa: ANN401
    with contextlib.suppress(OSError, ValueError), open(report, encoding="utf-8") as file:
        return json.load(file)
    return None


def _flakiness(test: dict[str, Any]) -> str:
    if 0 < test["wrong_runs"] < test["runs"]:
        return f"failed in {test['wrong_runs']} of {test['runs']} runs"
    return PASSED_ON_RERUN if test["verdict"] == CORRECT and test["wrong_runs"] else ""


def _packed(page: str, bytes_max: int) -> str:
    """A trace page for a record; empty if there is none or it is too large."""
    try:
        with open(page, "rb") as file:
            text = base64.b64encode(gzip.compress(file.read(), 6, mtime=0)).decode()
    except FileNotFoundError:
        return ""
    return text if len(text) <= bytes_max else ""
