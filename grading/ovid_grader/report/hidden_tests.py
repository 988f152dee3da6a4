"""Keeps the tests that are not `visible` out of what students read. Their verdicts and points remain."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from ovid_grader.judge.findings import for_students, notes
from ovid_grader.judge.run import CORRECT, Result
from ovid_grader.lab.cases import Case

EXPLANATION = "the details of this test are hidden"


def aliases(cases: Iterable[Case]) -> dict[str, str]:
    """Maps the name of each hidden test to the name under which students see it."""
    names = [case.name for case in cases if case.is_hidden]
    return {name: f"hidden test {number}" for number, name in enumerate(names, 1)}


def redact(result: Result, names: dict[str, str]) -> Result:
    """The result as a student may see it. `names` comes from `aliases`."""
    case = result.case
    if case.name not in names:
        return result
    # Built from scratch, so that a field that is added to Result later is hidden by default. No text can be kept:
    # a server can copy the script into its answers and its standard error.
    return Result(
        Case(names[case.name], "", "", "", case.points, case.visibility),
        result.verdict,
        result.seconds,
        findings=[] if result.verdict == CORRECT else notes(EXPLANATION),
        runs=result.runs,
        wrong_runs=result.wrong_runs,
        seconds_max=result.seconds_max,
        checks=replace(result.checks, cause="", seed=None, hash=""),
        credit=result.credit,
        extra=result.extra,
    )


def without_operator(result: Result) -> Result:
    """The result without the findings that only the grader's operator may read."""
    return replace(result, findings=for_students(result.findings))


def redact_all(results: list[Result]) -> list[Result]:
    """All results as a student may see them. Hidden tests come last, since a position hints at a name."""
    names = aliases(result.case for result in results)
    return [redact(result, names) for result in sorted(results, key=lambda result: result.case.is_hidden)]
