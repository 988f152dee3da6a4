"""Judges a test by the JSON report of `ovid test`.

A test passes only if every planned seed is valid and reports that this test has passed. A run that virtual time may
have spoiled is undecided. A test that shares the runs of its suite needs only its own passes in them.
"""

from __future__ import annotations

import hashlib
import os
import re
from dataclasses import dataclass, replace
from typing import Any

from ovid_grader.judge import replay, verdict
from ovid_grader.judge.findings import INTERNAL, INVALID, Blame, Finding, notes
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab.suite_listing import without_parameters
from ovid_grader.lab.system_lab import SystemCase, SystemLab
from ovid_grader.sandbox import logs
from ovid_grader.sandbox.order import Finished, Limits, Outcome
from ovid_master.system import trace_files
from ovid_master.system.text import printable

LINES_MAX = 30
# A terminal's colour codes, which the report may have escaped.
COLOUR = re.compile(r"(?:\x1b|\\u\{1b\})\[[0-9;]*m")
VALID, VIOLATED = 0, 1  # exit statuses
TOO_SLOW = "the run used up its time, because the programs compute a lot"


@dataclass(frozen=True)
class Run:
    """One call of `ovid test`."""

    finished: Finished
    limits: Limits
    report: dict[str, Any]  # or only the key `error`
    folder: str  # with the trace and the logs


def judge(case: SystemCase, run: Run, lab: SystemLab) -> Attempt:
    """The attempt in virtual time."""
    report = run.report
    if run.finished.outcome.limit == "time":
        findings = notes(*map(_shown, filter(None, [report.get("last_position")])))
        findings += verdict.logs(Outcome(logs=_excerpts(run.folder)))
        seconds = sum(seed["virtual_seconds"] for seed in report.get("seeds", []))
        return Attempt(False, seconds, findings, undecided=_too_slow(run), may_differ_on_linux=True)
    if "stopped" in report and not verdict.stopped(run.finished.outcome, run.limits):
        return Attempt.stopped(report["stopped"])
    if (failed := _without_results(run, lab)) is not None:
        return failed
    attempt = _of_report(Attempt(False, 0.0, [], case=replace(case, one_run=_shown_run(report))), case, run)
    attempt.add_breakpoint(report["shown"] and report["shown"]["run"].get("breakpoint"))
    return attempt


def judge_on_linux(case: SystemCase, run: Run, lab: SystemLab) -> Attempt:
    """The attempt in real time."""
    report, seconds = run.report, run.finished.seconds
    output = notes(_quoted("the last lines of the suite:", report["output"])) if report.get("output") else []
    if run.finished.outcome.limit == "time":
        return Attempt(False, seconds, output, undecided=_too_slow(run))
    if (failed := _without_results(run, lab)) is not None:
        return failed
    if not report["is_plain_suite"]:
        return Attempt.unavailable("this test has faults or further commands, which need virtual time")
    failed_tests = [test for test in _own(case, report) if test["outcome"] == "failed"]
    texts = [_failure(test) for test in failed_tests[:1]]
    texts = texts or list(
        filter(None, [None if case.is_together else report["failure"], _lack(case, report)])
    )
    if case.test is None and all(test["outcome"] != "passed" for test in report["tests"]):
        texts = texts or ["the suite has not reported that a test passed"]
    findings = [Finding(INVALID, _shown(text), Blame.SUBMISSION) for text in texts]
    attempt = Attempt(not texts, seconds, findings, came="\n".join(each.text for each in findings))
    attempt.credit = 0.0 if attempt.correct else _credit(case, report)
    return attempt


def never_passes(case: SystemCase, run: Run) -> bool:
    """Whether all seeds have run, and none shows a pass or a violation."""
    seeds = run.report.get("seeds", [])
    is_whole = len(seeds) == case.seeds and verdict.stopped(run.finished.outcome, run.limits) is None
    return is_whole and not any(_has_passed(case, seed) or seed.get("has_violation") for seed in seeds)


def _too_slow(run: Run) -> str:
    return f"{TOO_SLOW} (--limit {run.limits.seconds:g})"


def _without_results(run: Run, lab: SystemLab) -> Attempt | None:
    """The attempt, if the sandbox has ended the run or `ovid test` has failed."""
    outcome, report = run.finished.outcome, run.report
    if cause := verdict.stopped(outcome, run.limits):
        return Attempt(False, run.finished.seconds, [cause], cause, interrupted=outcome.interrupted)
    if "error" not in report:
        return None
    said = _shown(report["error"])
    # `ovid test` compiles `go test` and `cargo test` itself, and a service may lack its program.
    if (lab.is_shared and report.get("build_failed")) or (lab.images.compose and report.get("start_failed")):
        return Attempt(False, run.finished.seconds, [Finding(INVALID, said, Blame.SUBMISSION)])
    return Attempt(
        False, run.finished.seconds, [Finding(INTERNAL, f"`ovid test` failed:\n{said}", Blame.LAB)]
    )


def _shown_run(report: dict[str, Any]) -> tuple[str, ...]:
    """The flags that select the run whose page the report has."""
    if not report["shown"]:
        return ()
    seed = report["shown"]["seed"]
    flags: list[str] = next((each.get("flags", []) for each in report["seeds"] if each["seed"] == seed), [])
    return f"--seed={seed}", *flags


def _of_report(attempt: Attempt, case: SystemCase, run: Run) -> Attempt:
    report, status = run.report, run.finished.outcome.status
    seeds, shown = report["seeds"], report["shown"] or {}
    attempt.seconds = sum(seed["virtual_seconds"] for seed in seeds)
    fingerprint = hashlib.sha256(" ".join(seed["hash"] for seed in seeds).encode()).hexdigest()[:16]
    leak = next((printable(leak) for seed in seeds for leak in seed.get("leaks", [])), None)
    attempt.virtual = replay.Replay(attempt.seconds, fingerprint, leak=leak)
    passes = [_has_passed(case, seed) for seed in seeds]
    if (status == VALID or case.is_together) and all(passes) and len(seeds) == case.seeds:
        return replace(attempt, correct=True)
    has_violation = any(seed.get("has_violation") for seed in seeds)
    # A test that passes in one seed fails by its schedule in another.
    attempt.may_differ_on_linux = not has_violation and not any(passes)
    lack = next(filter(None, (_lack(case, seed) for seed in seeds)), None)
    failed = [test for seed in seeds for test in _own(case, seed) if test["outcome"] == "failed"]
    # The findings would not say why.
    is_skipped = lack is not None and all(seed.get("gap") and _own(case, seed) for seed in seeds)
    texts = filter(None, [lack]) if is_skipped else shown.get("findings") or filter(None, [lack])
    is_violated, refusal = status == VIOLATED, None
    if case.is_together and not has_violation:
        # The findings of the run may be about other tests.
        texts = [_failure(failed[0])] if failed else [*filter(None, [lack]), *shown.get("findings", [])]
        refusal = failed[0].get("refusal") if failed else None
        is_violated = not refusal and lack is not None and (is_violated or bool(failed))
    texts = [_shown(text) for text in texts]
    if not is_violated and (why := refusal or _obstacle(case, report, lack)):
        # If all seeds have passed, they lack something that Linux cannot give either.
        attempt.may_differ_on_linux = not has_violation and not (passes and all(passes))
        return replace(attempt, findings=notes(*texts), undecided=_shown(why))
    attempt.findings = [Finding(INVALID, text, Blame.SUBMISSION) for text in texts]
    attempt.credit = 0.0 if has_violation else min((_credit(case, seed) for seed in seeds), default=0.0)
    if shown.get("faults"):
        attempt.findings += notes(_shown("\n  ".join(["faults:", *shown["faults"]])))
    # The finding about a failed test quotes the suite's output.
    printed = {
        name: text
        for name, text in _excerpts(run.folder).items()
        if not (failed and name.startswith("test-"))
    }
    attempt.findings += verdict.logs(Outcome(logs=printed))
    # As in `ovid test`, a failure counts even if it does not repeat.
    return replace(attempt, came="\n".join(texts), is_unsafe=True)


def _own(case: SystemCase, seed: dict[str, Any]) -> list[dict[str, Any]]:
    """The results of a test. pytest reports one for each set of parameters."""
    tests: list[dict[str, Any]] = seed.get("tests", [])
    exact = [test for test in tests if test["name"] == case.test]
    # In a shared run, `name[2]` may be another test with the same description.
    if exact and case.is_together:
        return exact
    return [it for it in tests if case.test in (None, it["name"], without_parameters(it["name"]))]


def _has_passed(case: SystemCase, seed: dict[str, Any]) -> bool:
    is_sound = (
        not seed.get("has_violation") if case.is_together else seed["valid"] == "valid" or seed.get("gap")
    )
    return bool(is_sound) and _lack(case, seed) is None


def _lack(case: SystemCase, seed: dict[str, Any]) -> str | None:
    """Why one seed is no evidence that the test has passed."""
    if case.test is None:
        return None
    own = _own(case, seed)
    outcomes = {test["outcome"] for test in own}
    if outcomes == {"skipped"}:
        return _quoted(f"{case.test} was skipped", own[0]["message"])
    if "passed" not in outcomes or "failed" in outcomes:
        return f"the suite has not reported that {case.test} passed"
    share = _share(own[0])
    return None if share in (None, 1) else f"{case.test} has given only {share:.0%} of its points"


def _share(test: dict[str, Any]) -> float | None:
    """The part of its points that a test of `gradescope-utils` has given, if it has set a score."""
    grading = test.get("grading", {})
    score, weight = grading.get("score"), grading.get("weight")
    return min(1.0, max(0.0, float(score / weight))) if score is not None and weight else None


def _credit(case: SystemCase, seed: dict[str, Any]) -> float:
    """As on Gradescope, a score counts even if the test fails afterwards."""
    own = _own(case, seed) if case.test is not None else []
    if not own or own[0]["outcome"] == "skipped":
        return 0.0
    share = _share(own[0])
    return float(seed.get("valid") == "valid" and _lack(case, seed) is None) if share is None else share


def _failure(test: dict[str, Any]) -> str:
    return _quoted(f"The test {test['name']} has failed.", test["message"])


def _quoted(heading: str, text: str) -> str:
    return _shown("\n    | ".join([heading, *text.splitlines()]))


def _obstacle(case: SystemCase, report: dict[str, Any], lack: str | None) -> str | None:
    """Why a run without a verdict may not be the submission's fault. A server that does not start is."""
    run = report["shown"]["run"] if report["shown"] else {}
    if why := run.get("abandoned") or run.get("refused"):
        return str(why)
    if lack is None and len(report["seeds"]) < case.seeds and case.is_together:
        return "nothing failed, but not all seeds have run"
    if lack is None and all(seed["valid"] == "valid" or seed.get("gap") for seed in report["seeds"]):
        gaps = [f"- {gap}" for gap in report["gaps"]]
        return "\n".join(["nothing failed, but the run has tested too little", *gaps])
    return None


def _excerpts(results: str) -> dict[str, str]:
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
