"""Compares each student's grade with the ledger, and explains the difference."""

from __future__ import annotations

import getpass
import os
from dataclasses import dataclass, replace
from datetime import datetime

from ovid_grader.course import class_changes
from ovid_grader.course.class_grades import GRADED, NO_SUBMISSION, Grade
from ovid_grader.course.class_ledger import LEFT, Change, Ledger, Standing
from ovid_grader.course.class_records import Record, hash_values
from ovid_grader.course.class_results import Results
from ovid_grader.course.class_verdicts import Verdicts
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
        )

    def change(self, grade: Grade) -> Change | None:
        """The entry from the student's latest standing to this grade, if they differ."""
        student = grade.entry.student
        old, new = self.ledger.standing(student.key), self.standing(grade)
        if old == new:
            return None
        change = stamped(student.key, student.name, old, new)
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
            stamped(last.student, last.name, last.standing, Standing(None, self.results.maximum, LEFT))
            for last in self.ledger.latest()
            if last.student not in keys and last.standing.status != LEFT
        ]

    def record(self, key: str, standing: Standing) -> Record | None:
        """The record behind a standing."""
        records = self.verdicts.records.history(key) if standing.graded_at else ()
        return next((record for record in records if record.graded_at == standing.graded_at), None)


def stamped(key: str, name: str, old: Standing | None, new: Standing, at: float | None = None) -> Change:
    """An entry without a cause. Without a time, it is this user's, and made now."""
    time = (datetime.now() if at is None else datetime.fromtimestamp(at)).astimezone()
    by = _user() if at is None else ""
    score, status = (old.score, old.status) if old else (None, "")
    return Change(time.isoformat(timespec="seconds"), by, key, name, score, status, new)


def _user() -> str:
    try:
        return os.environ.get("SUDO_USER") or getpass.getuser()
    except (KeyError, OSError):  # A container's user may have no name.
        return f"user {os.getuid()}"


def _of_upload(old: Standing, new: Standing) -> list[str]:
    if old.is_override != new.is_override:
        return ["the teacher's copy replaces the upload" if new.is_override else "the upload counts again"]
    if old.upload_hash == new.upload_hash or (old.status != NO_SUBMISSION and not old.upload_hash):
        return []
    if not new.upload_hash:
        return ["the upload is no longer in the export"]
    return ["the teacher's copy has changed" if new.is_override else "a new upload"]


def _causes(old: Standing, new: Standing) -> list[str]:
    """The differences in the rules. They name no test, since some are hidden."""
    causes = []
    if old.penalty_percent != new.penalty_percent:
        was = f" instead of {old.penalty_percent:g} %" * bool(old.status)
        deadline = f"due {new.due}" if new.due else "no deadline"
        causes.append(f"a late penalty of {new.penalty_percent:g} %{was} ({deadline})")
    if old.total != new.total:
        causes.append(f"the tests are worth {number(new.total)} points instead of {number(old.total)}")
    elif old.tests_hash not in ("", new.tests_hash):
        causes.append("the tests or their points have changed")
    if old.maximum != new.maximum and (old.maximum, new.maximum) != (old.total, new.total):
        causes.append(f"the gradebook's maximum is {number(new.maximum)} instead of {number(old.maximum)}")
    if old.adjustment != new.adjustment:
        causes.append(new.adjustment or "the teacher has removed the adjustment")
    return causes
