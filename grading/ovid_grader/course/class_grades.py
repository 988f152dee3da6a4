"""Computes a student's grade from the stored outcomes, the current points, the late penalty and an adjustment."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_records import Outcome, Record
from ovid_grader.judge.checks import NOT_RUN, count_gaps
from ovid_grader.lab.cases import Case
from ovid_grader.report.reports import number

GRADED, BUILD_FAILED, UNDECIDED = "graded", "build failed", "undecided"
NO_SUBMISSION, UNUSABLE, NOT_GRADED = "no submission", "unusable", "not graded"


@dataclass(frozen=True)
class Held:
    """The published score of a student whom a command for others must leave alone."""

    score: float | None
    why: str  # what will change it


@dataclass
class Grade:
    """One row of the gradebook. Its tests give a score only if the build failed or every test has a verdict."""

    entry: Entry
    total: float  # the points of all tests
    status: str
    cause: str = ""  # for every status but GRADED
    raw_score: float | None = None
    outcomes: dict[str, Outcome] = field(default_factory=dict)
    graded_at: float = 0.0  # identifies the record
    # If the verdicts are not from this run's setup: their version of ovid, and for the teacher what else differs.
    version: str = ""
    other_setup: str = ""
    failed_regrade: str = ""  # why the latest record gives no score, so that an earlier one counts
    warnings: list[str] = field(default_factory=list)  # from comparing it with other grades
    held: Held | None = None

    @property
    def earned(self) -> float | None:
        """The score after the late penalty."""
        if self.raw_score is None:
            return None
        # Deductions can make a score negative, which a penalty must not raise.
        return round(self.raw_score - max(0.0, self.raw_score) * self.entry.penalty_percent / 100, 6)

    @property
    def score(self) -> float | None:
        """The final score, out of `total`."""
        if self.held:
            return self.held.score
        adjustment = self.entry.adjustment
        score = adjustment.applied(self.earned, self.total) if adjustment else self.earned
        return None if score is None else round(score, 9)

    @property
    def is_set_by_hand(self) -> bool:
        """Whether the score does not depend on the tests."""
        return self.entry.adjustment is not None and not self.entry.adjustment.sign

    @property
    def origin(self) -> str:
        """Where the verdicts come from; empty if from this run's setup."""
        return " with ".join(
            filter(None, [self.version or "a run" * bool(self.other_setup), self.other_setup])
        )

    @property
    def is_open(self) -> bool:
        """Whether the student submitted something and still has no final score that can be imported."""
        is_unfinished = self.status in (UNUSABLE, NOT_GRADED, UNDECIDED) or bool(self.failed_regrade)
        return (is_unfinished and not self.is_set_by_hand) or self.entry.is_unmatched or self.held is not None

    def problem(self) -> str:
        """The status with its cause."""
        return ": ".join(filter(None, [self.status, *self.cause.split("\n")[:1]]))

    def concerns(self) -> list[str]:
        """Why the teacher should look at this student, one line each."""
        if self.held:
            return [
                f"the score is outdated, and the next command for the whole class changes it: {self.held.why}"
            ]
        if self.is_set_by_hand:
            return self.warnings + self.entry.warnings
        found = [self.problem()] * (self.status != GRADED)
        if self.status == GRADED and not any(outcome.is_correct for outcome in self.outcomes.values()):
            found.append("no test passed")
        if self.entry.adjustment and self.score is None:
            found.append("the adjustment has no score to change; one without a sign sets the score")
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
        return found + self.warnings + self.entry.warnings


def grade_of(
    entry: Entry,
    record: Record | None,
    cases: list[Case],
    outcome_of: Callable[[Record, Case], Outcome | None] = Record.outcome_of,
) -> Grade:
    """The grade that a record supports, whichever version and options made it."""
    total = sum(case.points for case in cases)
    if entry.attempt is None:
        return Grade(entry, total, NO_SUBMISSION)
    if entry.unusable:
        return Grade(entry, total, UNUSABLE, entry.unusable)
    if record is None:
        return Grade(entry, total, NOT_GRADED, "no results yet")
    if record.submission_hash != entry.submission_hash:
        return Grade(entry, total, NOT_GRADED, "the stored results are for a different upload")
    if record.build_failure:
        return Grade(entry, total, BUILD_FAILED, record.build_failure, 0.0, graded_at=record.graded_at)
    outcomes = {case.name: outcome for case in cases if (outcome := outcome_of(record, case))}
    grade = Grade(entry, total, GRADED, outcomes=outcomes, graded_at=record.graded_at)
    if len(outcomes) < len(cases):
        cause = f"{len(cases) - len(outcomes)} of {len(cases)} tests have no verdict"
        grade.status, grade.cause = NOT_GRADED, f"{cause} ({record.problem})" if record.problem else cause
    elif withheld := [case for case in cases if outcomes[case.name].verdict == NOT_RUN]:
        key, points = entry.student.key, number(sum(case.points for case in withheld))
        grade.status = UNDECIDED
        grade.cause = f"{points} points need your decision, --unsearched {key}=pass or {key}=fail"
    else:
        grade.raw_score = sum(outcomes[case.name].score(case) for case in cases)
    return grade
