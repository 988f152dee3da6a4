"""Computes a student's grade from the stored outcomes, the current points and the late penalty."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ovid_grader.course.class_changes import NEW_UPLOAD
from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_records import Change, Outcome, Record
from ovid_grader.judge.checks import NOT_RUN, count_gaps
from ovid_grader.lab.cases import Case
from ovid_grader.report.reports import number

GRADED, BUILD_FAILED, UNDECIDED = "graded", "build failed", "undecided"
NO_SUBMISSION, UNUSABLE, NOT_GRADED = "no submission", "unusable", "not graded"


@dataclass
class Grade:
    """One row of the gradebook. It has a score only if the build failed or every test has a verdict."""

    entry: Entry
    status: str
    cause: str = ""  # for every status but GRADED
    raw_score: float | None = None
    outcomes: dict[str, Outcome] = field(default_factory=dict)
    changes: list[Change] = field(default_factory=list)
    regraded_because: list[str] = field(default_factory=list)
    # If the verdicts are not from this run's setup: their version of ovid, and for the teacher what else differs.
    version: str = ""
    other_setup: str = ""
    failed_regrade: str = ""  # why the latest record gives no score, so that an earlier one counts
    other_runtimes: list[str] = field(default_factory=list)  # how they differed from those of the class

    @property
    def score(self) -> float | None:
        """The score after the late penalty."""
        if self.raw_score is None:
            return None
        return round(self.raw_score * (1 - self.entry.penalty_percent / 100), 6)

    @property
    def origin(self) -> str:
        """Where the verdicts come from; empty if from this run's setup."""
        return " with ".join(filter(None, [self.version, self.other_setup]))

    @property
    def is_open(self) -> bool:
        """Whether the student submitted something and still has no final score that can be imported."""
        is_unfinished = self.status in (UNUSABLE, NOT_GRADED, UNDECIDED) or bool(self.failed_regrade)
        return is_unfinished or self.entry.is_unmatched

    def concerns(self) -> list[str]:
        """Why the teacher should look at this student, one line each."""
        found = (
            []
            if self.status == GRADED
            else [": ".join(filter(None, [self.status, *self.cause.split("\n")[:1]]))]
        )
        if self.status == GRADED and not any(outcome.is_correct for outcome in self.outcomes.values()):
            found.append("no test passed")
        if self.failed_regrade:
            found.append(
                f"the earlier verdicts count, because the regrade is incomplete: {self.failed_regrade}"
            )
        if incomplete := [each.checks for each in self.outcomes.values() if each.checks and each.gaps]:
            found.append(f"{count_gaps(incomplete)}: {incomplete[0].cause}")
        if names := [name for name, each in self.outcomes.items() if each.passed_on_linux]:
            found.append(
                f"{', '.join(names)} failed in some schedules, but passed once on Linux: "
                "the race may be in the upload or in the test"
            )
        if self.changes and NEW_UPLOAD not in (last := self.changes[-1]).differences:
            is_changed = last.old_score not in (None, last.new_score)
            found += [f"a regrade changed the score {changed_scores(last)}"] * is_changed
        return found + self.other_runtimes + self.entry.warnings


def changed_scores(change: Change) -> str:
    """The old and the new score."""
    old, new = (UNDECIDED if each is None else number(each) for each in (change.old_score, change.new_score))
    return f"from {old} to {new}"


def changed_tests(change: Change) -> list[str]:
    """One line for each test."""
    return [f"{name}: {old} → {new}" for name, (old, new) in change.tests.items()]


def changed_conditions(change: Change) -> str:
    """What differed between the two gradings."""
    return "; ".join(change.differences) or "nothing that the records know of"


def grade_of(
    entry: Entry,
    record: Record | None,
    cases: list[Case],
    outcome_of: Callable[[Record, Case], Outcome | None] = Record.outcome_of,
) -> Grade:
    """The grade that a record supports, whichever version and options made it."""
    if entry.attempt is None:
        return Grade(entry, NO_SUBMISSION)
    if entry.unusable:
        return Grade(entry, UNUSABLE, entry.unusable)
    if record is None:
        return Grade(entry, NOT_GRADED, "no results yet")
    if record.submission_hash != entry.submission_hash:
        return Grade(entry, NOT_GRADED, "the stored results are for a different upload")
    if record.build_failure:
        return Grade(entry, BUILD_FAILED, record.build_failure, 0.0)
    outcomes = {case.name: outcome for case in cases if (outcome := outcome_of(record, case))}
    if len(outcomes) < len(cases):
        cause = f"{len(cases) - len(outcomes)} of {len(cases)} tests have no verdict"
        return Grade(
            entry, NOT_GRADED, f"{cause} ({record.problem})" if record.problem else cause, None, outcomes
        )
    if withheld := [case for case in cases if outcomes[case.name].verdict == NOT_RUN]:
        key, points = entry.student.key, number(sum(case.points for case in withheld))
        cause = f"{points} points need your decision, --unsearched {key}=pass or {key}=fail"
        return Grade(entry, UNDECIDED, cause, None, outcomes)
    points = sum(outcomes[case.name].score(case) for case in cases)
    return Grade(entry, GRADED, "", points, outcomes)
