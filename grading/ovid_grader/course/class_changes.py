"""Compares two records of a student."""

from __future__ import annotations

from collections import Counter

from ovid_grader.course.class_records import Outcome, Record, Setup
from ovid_grader.judge.checks import NOT_RUN, Check
from ovid_grader.lab.cases import Case
from ovid_grader.report.reports import number

NO_TEST = "no longer a test"


def verdicts(old: Record, new: Record, cases: list[Case], are_same_tests: bool) -> dict[str, list[str]]:
    """The old and the new verdict of each test for which they differ."""
    pairs = {case.name: [_verdict(old, case.name), _verdict(new, case.name)] for case in cases}
    if not are_same_tests:
        pairs |= {name: [_verdict(old, name), NO_TEST] for name in old.outcomes if name not in pairs}
    return {name: pair for name, pair in pairs.items() if pair[0] != pair[1]}


def differences(old: Record, new: Record, tests: list[str]) -> list[str]:
    """How two gradings of these tests of one upload differed. Empty if nothing that a record knows of did."""
    found = []
    for name in tests:
        if name in old.outcomes and name in new.outcomes:
            found += _of_outcomes(old.outcomes[name], new.outcomes[name])
        else:
            found += setup_differences(old.setup, new.setup)
            found += ["the set of tests"] * (not old.build_failure and not new.build_failure)
    return list(dict.fromkeys(found))


def setup_differences(old: Setup, new: Setup) -> list[str]:
    """Why two setups are not equal."""
    known = old.facts().keys() & new.facts().keys()
    known -= {"ovid"} if old.code == new.code else set()
    before, after = (
        {name: text for name, text in each.facts().items() if name in known} for each in (old, new)
    )
    # Format 1 does not say what its hash is made of.
    return _differing(before, after) or ["it has another setup"] * (old != new)


def count(reasons: list[list[str]]) -> list[str]:
    """One line for each reason that some submissions have."""
    counts = Counter(text for each in reasons for text in each)
    return [f"{text} ({count} submission{'s' * (count > 1)})" for text, count in counts.most_common()]


def changed_runs(old: Record, new: Record) -> list[str]:
    """The tests that have a hash in both records, but not the same one."""
    pairs = {
        name: (old.outcomes[name].checks, new.outcomes[name].checks)
        for name in old.outcomes.keys() & new.outcomes
    }
    return sorted(
        name for name, (one, other) in pairs.items() if one and other and "" != one.hash != other.hash != ""
    )


def _of_outcomes(old: Outcome, new: Outcome) -> list[str]:
    found = setup_differences(old.setup, new.setup)
    if old.test_hash != new.test_hash:
        found.append("the test")
    if old.checks is None or new.checks is None:
        return found
    clocks = [
        {"the clock": "virtual time" if Check.VIRTUAL_TIME in checks.finished else "real time"}
        for checks in (old.checks, new.checks)
    ]
    found += _differing(*clocks) + _differing(old.conditions, new.conditions)
    if old.checks.hash and new.checks.hash and old.checks.hash != new.checks.hash:
        found.append("the run's hash")
    if new.checks.is_withheld and new.verdict != NOT_RUN:
        found.append("the teacher's decision")
    return found


def _differing(old: dict[str, str], new: dict[str, str]) -> list[str]:
    return [
        f"{name} was {old.get(name) or 'none'}, and is now {new.get(name) or 'none'}"
        for name in {**old, **new}
        if old.get(name) != new.get(name)
    ]


def _verdict(record: Record, name: str) -> str:
    if record.build_failure:
        return "build failed"
    if (outcome := record.outcomes.get(name)) is None:
        return NOT_RUN
    if outcome.extra:
        return f"{outcome.verdict}, with {number(outcome.extra)} points"
    is_partial = outcome.credit > 1 if outcome.is_correct else outcome.credit != 0
    return outcome.verdict + f", with {outcome.credit * 100:g} % of its points" * is_partial
