"""The scores that a suite gives itself: with `gradescope-utils`, in a `results.json`, or as printed marks.

A script may report other tests for an upload than for the solution. `settle` maps its results onto the lab's tests, so
that their scores add up to the script's own total.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from ovid_grader.lab.suite_listing import OVERALL, without_parameters
from ovid_grader.lab.system_lab import SystemCase

Test = dict[str, Any]  # as in the JSON report of `ovid test`
# Sums of decimal fractions are not exact.
DIGITS = 6


class Score(NamedTuple):
    """The arguments of `Case.score`."""

    credit: float = 0.0
    extra: float = 0.0


def of_test(case: SystemCase, test: Test) -> Score | None:
    """None unless the test has set a score."""
    score, maximum = test.get("grading", {}).get("score"), _maximum(case, test)
    if score is None:
        return None
    return Score(credit=score / maximum) if maximum > 0 else Score(extra=score)


def shortfall(case: SystemCase, test: Test) -> str | None:
    """Says so if the test has set a score below its maximum."""
    score, maximum = test.get("grading", {}).get("score"), _maximum(case, test)
    return (
        None
        if score is None or score >= maximum
        else f"{case.test} has given {score:g} of {maximum:g} points"
    )


def is_mark(test: Test) -> bool:
    """Whether a script has given the test a score."""
    return bool(test.get("grading", {}).get("is_mark"))


def settle(tests: list[Test], cases: list[SystemCase]) -> list[Test]:
    """The results of one run, for a lab with these tests."""
    reported = {case.test for case in cases if case.needs_reporter}
    tests = [test for test in tests if not _is_forged(test, reported)]
    overall = next((test for test in tests if test["name"] == OVERALL), None)
    tests = [_without_secret(test, cases) for test in tests if test is not overall]
    if overall is None:
        return _without_surplus(tests, {case.test for case in cases})
    message = overall["message"] if _is_visible(overall) else ""
    named = {test["name"] for test in tests}
    missing = [
        {
            "name": case.test,
            "outcome": "failed",
            "message": f"The results lack this test.\n{message}".strip(),
            "grading": {"is_mark": True},
        }
        for case in cases
        if case.is_mark and case.test not in (OVERALL, *named)
    ]
    return [*tests, *missing, _rest(overall, tests, cases)]


def _is_forged(test: Test, reported: set[str | None]) -> bool:
    """Whether points would come from printed text, although the lab's runner gives this test to ovid's reporter."""
    if test.get("grading", {}).get("has_reporter") or (test["outcome"] == "failed" and not is_mark(test)):
        return False
    return test["name"] in reported or without_parameters(test["name"]) in reported


def _rest(overall: Test, tests: list[Test], cases: list[SystemCase]) -> Test:
    """The part of the script's total that the lab's other tests do not explain, with the tests that it lacks."""
    listed = {case.test for case in cases}
    marks = [test for test in tests if is_mark(test)]
    counted = sum(test["grading"]["score"] for test in marks if test["name"] in listed)
    is_secret = not _is_visible(overall) and not any(it.test == OVERALL and it.is_hidden for it in cases)
    lines = [overall["message"]] * (not is_secret)
    for test in marks:
        if test["name"] not in listed and _is_visible(test):
            lines += [f"{test['name']}: {test['grading']['score']:g} points", test["message"]]
    return {
        "name": OVERALL,
        "outcome": "passed",
        "message": "\n".join(filter(None, lines)),
        "grading": {"is_mark": True, "score": round(overall["grading"]["score"] - counted, DIGITS)},
    }


def _without_surplus(tests: list[Test], listed: set[str | None]) -> list[Test]:
    """If a name occurs more often than in the lab, an upload may have printed it. The worst candidate counts."""
    groups: dict[str, list[Test]] = {}
    for test in tests:
        groups.setdefault(test.get("grading", {}).get("repeats") or test["name"], []).append(test)
    settled = []
    for group in groups.values():
        surplus = sum(test["name"] not in listed for test in group)
        if surplus == len(group):
            settled += group
        for place, test in enumerate(group[: len(group) - surplus]):
            worst = min(group[place : place + surplus + 1], key=_rank)
            settled.append({**worst, "name": test["name"]})
    return settled


def _without_secret(test: Test, cases: list[SystemCase]) -> Test:
    """An autograder may hide a test from one upload that it shows to the solution."""
    is_shown = not _is_visible(test) and any(it.test == test["name"] and not it.is_hidden for it in cases)
    return {**test, "message": ""} if is_shown and is_mark(test) else test


def _maximum(case: SystemCase, test: Test) -> float:
    candidates = (case.maximum, test.get("grading", {}).get("weight"), case.points)
    return max(0.0, next(float(each) for each in candidates if each is not None))


def _rank(test: Test) -> tuple[bool, float]:
    return test["outcome"] == "passed", test.get("grading", {}).get("score") or 0.0


def _is_visible(test: Test) -> bool:
    return test.get("grading", {}).get("visibility") in (None, "visible")
