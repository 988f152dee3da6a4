"""Compares each student's grade with the ledger, and explains the difference."""

from __future__ import annotations

from dataclasses import dataclass, replace

from ovid_grader.course import class_changes, class_history, manual_marks
from ovid_grader.course.class_grades import GRADED, NO_SUBMISSION, Grade
from ovid_grader.course.class_ledger import BY_TEACHER, LEFT, Change, Ledger, Standing
from ovid_grader.course.class_records import Record, hash_values
from ovid_grader.course.class_results import Results
from ovid_grader.course.class_verdicts import Verdicts
from ovid_grader.intake.students import Student
from ovid_grader.report.reports import number


@dataclass(frozen=True)
class Audit:
    """Makes the entries for the ledger, but does not add them."""

    ledger: Ledger
    verdicts: Verdicts
    results: Results

    def standing(self, grade: Grade) -> Standing:
        """The standing that the grade gives."""
        entry, old = grade.entry, self.ledger.standing(grade.entry.student.key)
        adjustment = entry.adjustment.describe() if entry.adjustment else ""
        adjusted = old.adjusted_upload_hash if old and old.adjustment == adjustment else entry.upload_hash
        return Standing(
            score=self.results.scaled(grade.score),
            maximum=self.results.maximum,
            status=grade.status,
            total=grade.total,
            raw_score=grade.raw_score,
            tests_hash=hash_values([(case.name, case.points) for case in self.results.cases])[:16],
            upload_hash=entry.upload_hash,
            is_override=entry.is_override,
            penalty_percent=entry.penalty_percent,
            due=f"{entry.due:%Y-%m-%d %H:%M}" if entry.due else "",
            adjustment=adjustment,
            adjusted_upload_hash=adjusted if adjustment else "",
            graded_at=grade.graded_at,
            code=self.verdicts.setup.code,
            late_days=entry.late.late_days,
            is_penalty_of_maximum=entry.late.is_of_maximum,
            marks=manual_marks.describe(entry.marks),
            reserved=self.results.scale.reserved,
            attempt=entry.attempt.label if entry.attempt else "",
            last_attempt=entry.student.attempts[-1].label if entry.student.attempts else "",
            takes_best=entry.takes_best,
            others_graded_at=grade.others_graded_at,
        )

    def change(self, grade: Grade) -> Change | None:
        """The entry from the student's latest standing to this grade, if they differ."""
        student = grade.entry.student
        old, new = self.ledger.standing(student.key), self.standing(grade)
        if old == new:
            return None
        change = stamped(student, old, new)
        if old is None or old.status == LEFT:
            return replace(change, causes=_causes(Standing(None, new.maximum, "", new.total), new))
        causes = _of_upload(old, new) + _causes(old, new)
        before, after = self.record(student.key, old), self.record(student.key, new)
        if before and after and old.graded_at != new.graded_at:
            is_same_upload = before.submission_hash == after.submission_hash
            are_same_tests = old.tests_hash == new.tests_hash
            tests = class_changes.verdicts(before, after, self.results.cases, are_same_tests)
            details = class_changes.differences(before, after, list(tests)) if is_same_upload else []
            causes += ["the upload was graded again"] * is_same_upload
            change = replace(change, tests=tests if new.raw_score is not None else {}, details=details)
        elif old.raw_score is None and new.raw_score is not None:
            causes += [] if causes else ["the upload was graded"]
        if new.status not in (GRADED, NO_SUBMISSION, old.status):
            change = replace(change, details=[*change.details, grade.problem()])
        if not causes and old.score != new.score:
            causes = [
                "another version of ovid has computed the score"
                if old.code != new.code
                else "a test has changed"
            ]
        return replace(change, causes=causes)

    def departures(self, keys: set[str]) -> list[Change]:
        """The entries of the students who are no longer among these."""
        return [
            stamped(
                Student(last.student, last.name), last.standing, Standing(None, self.results.maximum, LEFT)
            )
            for last in self.ledger.latest()
            if last.student not in keys and last.standing.status != LEFT
        ]

    def record(self, key: str, standing: Standing) -> Record | None:
        """The record behind a standing."""
        return self.verdicts.records.graded_at(key, standing.graded_at)


def stamped(student: Student, old: Standing | None, new: Standing, at: float | None = None) -> Change:
    """An entry without a cause. Without a time, it is this user's, and made now."""
    score, status = (old.score, old.status) if old else (None, "")
    ids = {column: value for column, value in student.ids.items() if value}
    return Change(*class_history.stamp(at), student.key, student.name, score, status, new, ids=ids)


def _of_upload(old: Standing, new: Standing) -> list[str]:
    if old.is_override != new.is_override:
        return ["the teacher's copy replaces the upload" if new.is_override else "the upload counts again"]
    if old.upload_hash == new.upload_hash or (old.status != NO_SUBMISSION and not old.upload_hash):
        return []
    if not new.upload_hash:
        return ["the upload is no longer in the export"]
    if new.is_override:
        return ["the teacher's copy has changed"]
    if new.attempt != old.attempt and (
        new.attempt != new.last_attempt or old.last_attempt == new.last_attempt
    ):
        return [f"{new.attempt} counts"]
    return ["a new upload"]


def _causes(old: Standing, new: Standing) -> list[str]:
    """The differences in the rules. They name no test, since some are hidden."""
    causes = []
    if old.penalty_percent != new.penalty_percent:
        was = f" instead of {old.penalty_percent:g} %" * bool(old.status)
        deadline = f"due {new.due}" if new.due else "no deadline"
        causes.append(f"a late penalty of {new.penalty_percent:g} %{was} ({deadline})")
    elif old.is_penalty_of_maximum != new.is_penalty_of_maximum:
        causes.append(
            f"the late penalty is a share of the {'maximum' if new.is_penalty_of_maximum else 'score'}"
        )
    if old.late_days != new.late_days:
        causes.append(f"late days spent: {new.late_days}")
    if old.marks != new.marks:
        causes.append(BY_TEACHER + (f"given marks: {new.marks}" if new.marks else "removed the marks"))
    if old.reserved != new.reserved:
        causes.append(f"the teacher's marks are worth {number(new.reserved)} points")
    if old.total != new.total:
        causes.append(f"the tests are worth {number(new.total)} points instead of {number(old.total)}")
    elif old.tests_hash not in ("", new.tests_hash):
        causes.append("the tests or their points have changed")
    if old.maximum != new.maximum and (old.maximum, new.maximum) != (old.total, new.total):
        causes.append(f"the gradebook's maximum is {number(new.maximum)} instead of {number(old.maximum)}")
    if old.adjustment != new.adjustment:
        causes.append(new.adjustment or "the teacher has removed the adjustment")
    return causes
