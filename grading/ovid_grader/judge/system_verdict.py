"""Judges a test by the JSON report of `ovid test`.

A test passes only if every planned seed is valid and reports that this test has passed. A run that virtual time may
have spoiled is undecided, because these labs cannot fall back to real time.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

from ovid_grader.judge import replay, verdict
from ovid_grader.judge.findings import INTERNAL, INVALID, Blame, Finding, notes
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab.system_lab import SystemCase, SystemLab
from ovid_grader.sandbox import logs
from ovid_grader.sandbox.order import Finished, Limits, Outcome
from ovid_grader.sandbox.system_results import REPORT
from ovid_master.system import trace_files
from ovid_master.system.text import printable

LINES_MAX = 30
# A terminal's colour codes, which the report may have escaped.
COLOUR = re.compile(r"(?:\x1b|\\u\{1b\})\[[0-9;]*m")
VALID, VIOLATED = 0, 1  # exit statuses


def judge(case: SystemCase, finished: Finished, results: Path, limits: Limits, lab: SystemLab) -> Attempt:
    """The attempt whose report and logs are in `results`."""
    outcome = finished.outcome
    cause = verdict.stopped(outcome, limits)
    attempt = Attempt(False, finished.seconds, [], cause, interrupted=outcome.interrupted)
    if outcome.limit == "time":
        return replace(attempt, undecided=f"{replay.TOO_SLOW} (--limit {limits.seconds:g})")
    if cause is not None:
        return replace(attempt, findings=[cause])
    try:
        report = json.loads((results / REPORT).read_bytes())
    except (OSError, ValueError):
        report = {"error": finished.stderr.decode(errors="replace")}
    if "stopped" in report:
        return Attempt.stopped(report["stopped"])
    if "error" in report:
        said = _shown(report["error"])
        # `ovid test` compiles `go test` and `cargo test` itself, and a service may lack its program.
        if (lab.is_shared and report.get("build_failed")) or (
            lab.images.compose and report.get("start_failed")
        ):
            return replace(attempt, findings=[Finding(INVALID, said, Blame.SUBMISSION)])
        return replace(attempt, findings=[Finding(INTERNAL, f"`ovid test` failed:\n{said}", Blame.LAB)])
    attempt.case = replace(case, one_run=_shown_run(report))
    attempt = _of_report(attempt, case, report, outcome.status, results)
    attempt.add_breakpoint(report["shown"] and report["shown"]["run"].get("breakpoint"))
    return attempt


def _shown_run(report: dict[str, Any]) -> tuple[str, ...]:
    """The flags that select the run whose page the report has."""
    if not report["shown"]:
        return ()
    seed = report["shown"]["seed"]
    flags: list[str] = next((each.get("flags", []) for each in report["seeds"] if each["seed"] == seed), [])
    return f"--seed={seed}", *flags


def _of_report(
    attempt: Attempt, case: SystemCase, report: dict[str, Any], status: int | None, results: Path
) -> Attempt:
    seeds, shown = report["seeds"], report["shown"] or {}
    attempt.seconds = sum(seed["virtual_seconds"] for seed in seeds)
    fingerprint = hashlib.sha256(" ".join(seed["hash"] for seed in seeds).encode()).hexdigest()[:16]
    leak = next((printable(leak) for seed in seeds for leak in seed.get("leaks", [])), None)
    attempt.virtual = replay.Replay(attempt.seconds, fingerprint, leak=leak)
    lack = next(filter(None, (_lack(case, seed) for seed in seeds)), None)
    if status == VALID and lack is None and len(seeds) == case.seeds:
        return replace(attempt, correct=True)
    texts = [_shown(text) for text in shown.get("findings") or filter(None, [lack])]
    if status != VIOLATED and (why := _obstacle(report, lack)):
        return replace(attempt, findings=notes(*texts), undecided=_shown(why))
    attempt.findings = [Finding(INVALID, text, Blame.SUBMISSION) for text in texts]
    if shown.get("faults"):
        attempt.findings += notes(_shown("\n  ".join(["faults:", *shown["faults"]])))
    # The finding about a failed test quotes the suite's output.
    is_quoted = any(test["outcome"] == "failed" for seed in seeds for test in seed.get("tests", []))
    printed = {
        name: text
        for name, text in _excerpts(results).items()
        if not (is_quoted and name.startswith("test-"))
    }
    attempt.findings += verdict.logs(Outcome(logs=printed))
    # As in `ovid test`, a failure counts even if it does not repeat.
    return replace(attempt, came="\n".join(texts), is_unsafe=True)


def _lack(case: SystemCase, seed: dict[str, Any]) -> str | None:
    """Why one seed is no evidence that the test has passed."""
    if case.test is None:
        return None
    # pytest reports a test once for each set of parameters.
    own = [it for it in seed.get("tests", []) if case.test in (it["name"], it["name"].partition("[")[0])]
    outcomes = {test["outcome"] for test in own}
    if "passed" in outcomes and "failed" not in outcomes:
        return None
    return f"the suite has not reported that {case.test} passed"


def _obstacle(report: dict[str, Any], lack: str | None) -> str | None:
    """Why a run without a verdict may not be the submission's fault. A server that does not start is."""
    run = report["shown"]["run"] if report["shown"] else {}
    if why := run.get("abandoned") or run.get("refused"):
        return str(why)
    if lack is None and all(seed["valid"] is True or seed.get("gap") for seed in report["seeds"]):
        gaps = [f"- {gap}" for gap in report["gaps"]]
        return "\n".join(["nothing failed, but the run has tested too little", *gaps])
    return None


def _excerpts(results: Path) -> dict[str, str]:
    folder = os.open(results, os.O_RDONLY | os.O_DIRECTORY)
    try:
        return {
            name: logs.excerpt(descriptor, size)
            for name, descriptor, size in logs.outputs(folder)
            if name.endswith(trace_files.OUTPUTS) and name != trace_files.CALL_LOG
        }
    finally:
        os.close(folder)


def _shown(text: str) -> str:
    lines = [printable(line) for line in COLOUR.sub("", text).splitlines() if line.strip()]
    if len(lines) > LINES_MAX:
        lines[1 : 1 - LINES_MAX] = [f"  [{len(lines) - LINES_MAX} more lines]"]
    return "\n".join(lines)
