"""Computes a student's grade from the outcomes, the current points, marks, the late penalty and an adjustment."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from ovid_grader.course import late_policy
from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_records import Outcome, Record
from ovid_grader.judge.checks import NOT_RUN, count_gaps
from ovid_grader.lab.cases import Case
from ovid_grader.report.reports import number

GRADED, BUILD_FAILED, UNDECIDED = "graded", "build failed", "undecided"
NO_SUBMISSION, UNUSABLE, NOT_GRADED = "no submission", "unusable", "not graded"
UNMARKED = "unmarked"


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
    others_graded_at: tuple[float, ...] = ()  # identify the records of the attempts that do not count

    @property
    def before_penalty(self) -> float | None:
        """What the tests and the marks give."""
        if self.raw_score is None or self.status == UNMARKED:
            return None
        marks = sum(mark.points or 0.0 for mark in self.entry.marks)
        # A deduction takes no score below 0, as with an adjustment.
        return max(min(self.raw_score, 0.0), self.raw_score + self.entry.scale.in_points(marks, self.total))

    @property
    def whole(self) -> float:
        """The highest score, with the marks."""
        return self.entry.scale.whole(self.total)

    @property
    def earned(self) -> float | None:
        """The score after the late penalty."""
        score = self.before_penalty
        return None if score is None else self.entry.late.applied(score, self.whole)

    @property
    def score(self) -> float | None:
        """The final score, out of `whole`."""
        if self.held:
            return self.held.score
        adjustment = self.entry.adjustment
        score = adjustment.applied(self.earned, self.whole) if adjustment else self.earned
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
        is_unfinished = self.status in (UNUSABLE, NOT_GRADED, UNDECIDED, UNMARKED) or bool(
            self.failed_regrade
        )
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
        if self.status == NO_SUBMISSION and any(mark.points for mark in self.entry.marks):
            found.append("the marks count only with an upload; --adjust sets a score")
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


def counting(grades: list[Grade]) -> Grade:
    """The student's grade, given that of each attempt that may count. It has a score only if all of them have one."""
    usable = [grade for grade in grades if grade.status != UNUSABLE] or grades
    chosen = next((grade for grade in usable if grade.earned is None), None)
    if chosen is None:
        chosen = usable[late_policy.best([(grade.earned or 0.0, grade.entry.late) for grade in usable])]
    others = [grade for grade in grades if grade is not chosen]
    warnings = [
        f"{grade.entry.attempt.label} cannot count, because it is {grade.problem()}"
        for grade in others
        if grade.entry.attempt and grade.status == UNUSABLE
    ]
    times = tuple(grade.graded_at for grade in others if grade.graded_at)
    chosen = replace(chosen, others_graded_at=times, warnings=chosen.warnings + warnings)
    missing = [mark.item for mark in chosen.entry.marks if mark.maximum is not None and mark.points is None]
    if missing and chosen.raw_score is not None:
        return replace(chosen, status=UNMARKED, cause=f"--marks has no points for {', '.join(missing)}")
    return chosen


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
