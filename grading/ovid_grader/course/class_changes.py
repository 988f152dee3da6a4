"""Compares a student's new record with the one that it replaces."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from ovid_grader.course.class_records import Change, Outcome, Record, Setup
from ovid_grader.judge.checks import NOT_RUN, Check
from ovid_grader.lab.cases import Case

NEW_UPLOAD = "the upload"
NO_TEST, RELISTED = "no longer a test", "the tests and their weights are now those that a run reports"


def with_change(
    record: Record, earlier: Record | None, cases: list[Case], former: Sequence[Case] = ()
) -> Record:
    """`record` with the list of the changes so far, and with its own if a verdict differs from `earlier`.

    `former` are the tests, with their points, that the lab had before it learned them from a run.
    """
    if earlier is None:
        return record
    changes = [*earlier.changes, *(each for each in record.changes if each not in earlier.changes)]
    verdicts = {case.name: (_verdict(earlier, case), _verdict(record, case)) for case in cases}
    tests = {name: [old, new] for name, (old, new) in verdicts.items() if old != new}
    is_relisted = bool(former) and earlier.predates_listing()
    old_cases = [*former] if is_relisted else cases
    if is_relisted:
        gone = [case for case in former if case.name in earlier.outcomes and case.name not in verdicts]
        tests |= {case.name: [_verdict(earlier, case), NO_TEST] for case in gone}
    is_comparable = earlier.build_failure or any(case.name in earlier.outcomes for case in old_cases)
    scores = (_score(earlier, old_cases), _score(record, cases))
    if (tests or (is_relisted and scores[0] != scores[1])) and is_comparable and not record.problem:
        reasons = differences(earlier, record, list(tests))
        reasons += [RELISTED] * (is_relisted and NEW_UPLOAD not in reasons)
        changes.append(Change(record.graded_at, *scores, tests, reasons))
    if earlier.submission_hash == record.submission_hash and earlier.setup_hash != record.setup_hash:
        record = replace(record, regraded_because=setup_differences(earlier.setup, record.setup))
    return replace(record, changes=changes)


def differences(old: Record, new: Record, tests: list[str]) -> list[str]:
    """How two gradings of these tests differed. Empty if nothing that a record knows of did."""
    if old.submission_hash != new.submission_hash:
        return [NEW_UPLOAD]
    found = setup_differences(old.setup, new.setup) if old.setup_hash != new.setup_hash else []
    for name in tests:
        if name in old.outcomes and name in new.outcomes:
            found += _of_outcomes(old.outcomes[name], new.outcomes[name])
        elif not (old.build_failure or new.build_failure):
            found.append("the set of tests")
    return list(dict.fromkeys(found))


def setup_differences(old: Setup | None, new: Setup | None) -> list[str]:
    """Why two setups have different hashes."""
    if old is None or new is None:
        return _differing({"ovid": Setup.version_of(old)}, {"ovid": Setup.version_of(new)})
    return _differing(old.facts(), new.facts())


def count(reasons: list[list[str]]) -> list[str]:
    """One line for each reason that some submissions have."""
    counts = Counter(text for each in reasons for text in each)
    return [f"{text} ({number} submission{'s' * (number > 1)})" for text, number in counts.most_common()]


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
    found = ["the test"] * (old.test_hash != new.test_hash)
    if old.checks is None or new.checks is None:
        return found
    clocks = [
        {"the clock": "virtual time" if Check.VIRTUAL_TIME in checks.finished else "real time"}
        for checks in (old.checks, new.checks)
    ]
    found += _differing(*clocks) + _differing(old.conditions, new.conditions)
    found += ["the run's hash"] * ("" != old.checks.hash != new.checks.hash != "")
    return found + ["the teacher's decision"] * (new.checks.is_withheld and new.verdict != NOT_RUN)


def _differing(old: dict[str, str], new: dict[str, str]) -> list[str]:
    return [
        f"{name} was {old.get(name) or 'none'}, and is now {new.get(name) or 'none'}"
        for name in {**old, **new}
        if old.get(name) != new.get(name)
    ]


def _verdict(record: Record, case: Case) -> str:
    if record.build_failure:
        return "build failed"
    if (outcome := record.outcomes.get(case.name)) is None:
        return NOT_RUN
    return outcome.verdict + f", with {outcome.credit * 100:g} % of its points" * bool(outcome.credit)


def _score(record: Record, cases: list[Case]) -> float | None:
    """The points before any late penalty. Tests that the record lacks did not exist when it was made."""
    outcomes = [(case, record.outcomes[case.name]) for case in cases if case.name in record.outcomes]
    if record.build_failure:
        return 0.0
    if any(outcome.verdict == NOT_RUN for _, outcome in outcomes):
        return None
    return sum(outcome.score(case) for case, outcome in outcomes)
