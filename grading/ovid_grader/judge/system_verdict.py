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

from ovid_grader.judge import replay, system_scores, verdict
from ovid_grader.judge.findings import INTERNAL, INVALID, KILLED, Audience, Blame, Finding, notes
from ovid_grader.judge.system_scores import Score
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
    is_reported: bool = True  # whether `ovid test` has written a report, if only of an error

    def has_printed(self) -> bool:
        """Whether any command of the test has any output."""
        return bool(self.report.get("output")) or any(_excerpts(self.folder).values())


def judge(case: SystemCase, run: Run, lab: SystemLab) -> Attempt:
    """The attempt in virtual time."""
    report = run.report
    if run.finished.outcome.limit == "time":
        findings = notes(*map(_shown, filter(None, [report.get("last_position")])))
        findings = _about_run(findings + verdict.logs(Outcome(logs=_excerpts(run.folder))), case, lab)
        seconds = sum(seed["virtual_seconds"] for seed in report.get("seeds", []))
        return Attempt(False, seconds, findings, undecided=_too_slow(run), may_differ_on_linux=True)
    if "stopped" in report and not verdict.stopped(run.finished.outcome, run.limits):
        return Attempt.stopped(report["stopped"])
    if (failed := _without_results(run, lab)) is not None:
        return failed
    attempt = Attempt(False, 0.0, [], case=replace(case, one_run=_shown_run(report)))
    attempt = _of_report(attempt, case, run, lab)
    attempt.add_breakpoint(report["shown"] and report["shown"]["run"].get("breakpoint"))
    return attempt


def judge_on_linux(case: SystemCase, run: Run, lab: SystemLab) -> Attempt:
    """The attempt in real time."""
    report, seconds = run.report, run.finished.seconds
    output = notes(_quoted("the last lines of the suite:", report["output"])) if report.get("output") else []
    if run.finished.outcome.limit == "time":
        return Attempt(False, seconds, _about_run(output, case, lab), undecided=_too_slow(run))
    if (status := run.finished.outcome.status or 0) < 0 and not verdict.stopped(
        run.finished.outcome, run.limits
    ):
        text = f"ovid was killed by signal {-status}: the submission kills processes that it did not start"
        return Attempt(False, seconds, [Finding(KILLED, text, Blame.SUBMISSION)])
    if (failed := _without_results(run, lab)) is not None:
        return failed
    if not report["is_plain_suite"]:
        return Attempt.unavailable("this test has faults or further commands, which need virtual time")
    failed_tests = _failed(case, report)
    texts = [_failure(case, test) for test in failed_tests[:1]]
    texts = texts or list(
        filter(None, [None if case.is_together else report["failure"], _lack(case, report)])
    )
    if case.test is None and all(test["outcome"] != "passed" for test in report["tests"]):
        texts = texts or ["the suite has not reported that a test passed"]
    texts = texts if failed_tests else [_shown(text) for text in texts]
    findings = [Finding(INVALID, text, Blame.SUBMISSION) for text in texts] or _remarks(case, report)
    if texts and case.is_together and not failed_tests:
        findings += _about_run(output, case, lab)
    attempt = Attempt(not texts, seconds, findings, came="\n".join(texts))
    attempt.credit, attempt.extra = _score(case, [report], attempt.correct)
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
    # A mistake in the lab has a report. A usage error and a crash leave none.
    blame = Blame.LAB if run.is_reported else Blame.ENVIRONMENT
    return Attempt(False, run.finished.seconds, [Finding(INTERNAL, f"`ovid test` failed:\n{said}", blame)])


def _shown_run(report: dict[str, Any]) -> tuple[str, ...]:
    """The flags that select the run whose page the report has."""
    if not report["shown"]:
        return ()
    seed = report["shown"]["seed"]
    flags: list[str] = next((each.get("flags", []) for each in report["seeds"] if each["seed"] == seed), [])
    return f"--seed={seed}", *report["shown"].get("flags", flags)


def _of_report(attempt: Attempt, case: SystemCase, run: Run, lab: SystemLab) -> Attempt:
    report, status = run.report, run.finished.outcome.status
    seeds, shown = report["seeds"], report["shown"] or {}
    attempt.seconds = sum(seed["virtual_seconds"] for seed in seeds)
    fingerprint = hashlib.sha256(" ".join(seed["hash"] for seed in seeds).encode()).hexdigest()[:16]
    leak = next((printable(leak) for seed in seeds for leak in seed.get("leaks", [])), None)
    attempt.virtual = replay.Replay(attempt.seconds, fingerprint, leak=leak)
    passes = [_has_passed(case, seed) for seed in seeds]
    if (status == VALID or case.is_together) and all(passes) and len(seeds) == case.seeds:
        attempt.credit, attempt.extra = _score(case, seeds, is_correct=True)
        return replace(attempt, correct=True, findings=_remarks(case, seeds[0]))
    has_violation = any(seed.get("has_violation") for seed in seeds)
    # A test that passes in one seed fails by its schedule in another.
    attempt.may_differ_on_linux = not has_violation and not any(passes)
    lack = next(filter(None, (_lack(case, seed) for seed in seeds)), None)
    failed = [test for seed in seeds for test in _failed(case, seed)]
    # The findings would not say why.
    is_skipped = lack is not None and all(seed.get("gap") and _own(case, seed) for seed in seeds)
    of_run = [] if is_skipped else [_shown(text) for text in shown.get("findings", [])]
    of_test = [_shown(lack)] if lack and (case.is_together or not of_run) else []
    is_violated, refusal = status == VIOLATED, None
    if case.is_together and not has_violation:
        if failed:
            # The findings of the run may be about other tests.
            of_test, of_run, refusal = [_failure(case, failed[0])], [], failed[0].get("refusal")
        is_violated = not refusal and lack is not None and (is_violated or bool(failed))
    if not is_violated and (why := refusal or _obstacle(case, report, lack)):
        # If all seeds have passed, they lack something that Linux cannot give either.
        attempt.may_differ_on_linux = not has_violation and not (passes and all(passes))
        findings = notes(*of_test) + _about_run(notes(*of_run), case, lab)
        return replace(attempt, findings=findings, undecided=_shown(why))
    attempt.credit, attempt.extra = Score() if has_violation else _score(case, seeds, is_correct=False)
    others = [Finding(INVALID, text, Blame.SUBMISSION) for text in of_run]
    if shown.get("faults"):
        others += notes(_shown("\n  ".join(["faults:", *shown["faults"]])))
    # The finding about a failed test quotes the suite's output.
    printed = {
        name: text
        for name, text in _excerpts(run.folder).items()
        if not (failed and name.startswith("test-"))
    }
    attempt.findings = [Finding(INVALID, text, Blame.SUBMISSION) for text in of_test]
    attempt.findings += _about_run(others + verdict.logs(Outcome(logs=printed)), case, lab)
    came = of_test if lab.shares_run_with_secrets(case) else of_test + of_run
    # As in `ovid test`, a failure counts even if it does not repeat.
    return replace(attempt, came="\n".join(came), is_unsafe=True)


def _about_run(findings: list[Finding], case: SystemCase, lab: SystemLab) -> list[Finding]:
    """Findings that may concern other tests of the same run."""
    is_secret = lab.shares_run_with_secrets(case)
    return [replace(each, audience=Audience.OPERATOR) if is_secret else each for each in findings]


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
    return system_scores.shortfall(case, own[0])


def _failed(case: SystemCase, seed: dict[str, Any]) -> list[dict[str, Any]]:
    """The results of a test that explain why it has not passed."""
    return [
        test
        for test in _own(case, seed)
        if test["outcome"] == "failed" or (system_scores.is_mark(test) and case.test and _lack(case, seed))
    ]


def _score(case: SystemCase, seeds: list[dict[str, Any]], is_correct: bool) -> Score:
    """The lowest of all seeds. As on Gradescope, a score counts even if the test fails afterwards."""
    scores = []
    for seed in seeds if case.test is not None else []:
        own = [test for test in _own(case, seed)[:1] if test["outcome"] != "skipped"]
        score = system_scores.of_test(case, own[0]) if own else Score()
        has_passed = is_correct or (seed.get("valid") == "valid" and _lack(case, seed) is None)
        scores.append(Score(float(has_passed)) if score is None else score)
    lowest = min(scores, default=Score())
    # The verdict says as much, so reports need not mention the credit.
    return lowest._replace(credit=0.0) if is_correct and lowest.credit == 1 else lowest


def _remarks(case: SystemCase, seed: dict[str, Any]) -> list[Finding]:
    """What an autograder says about a test that has passed."""
    own = _own(case, seed) if case.test is not None else []
    return notes(*(_message(test) for test in own if system_scores.is_mark(test) and test["message"]))


def _failure(case: SystemCase, test: dict[str, Any]) -> str:
    heading = f"The test {test['name']} has failed."
    if system_scores.is_mark(test):
        return _message(test) or printable(system_scores.shortfall(case, test) or heading)
    return _quoted(heading, test["message"])


def _message(test: dict[str, Any]) -> str:
    """An autograder has written it for the student, so it is not shortened."""
    return "\n".join(map(printable, COLOUR.sub("", test["message"]).expandtabs().splitlines()))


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
