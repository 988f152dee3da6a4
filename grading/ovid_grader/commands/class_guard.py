"""Stops a command that would change published scores for a reason that the teacher has not given.

That happens if the results folder has no settings, as one of ovid 0.6.0, and the command lacks some that it was graded
with; or if another version of ovid counts the stored verdicts differently. Both show before any test runs: the stored
verdicts no longer give the published scores.
"""

from __future__ import annotations

import argparse
from dataclasses import dataclass, replace

from ovid_grader.commands import class_setup
from ovid_grader.course import class_audit, earlier_results
from ovid_grader.course.class_audit import Audit
from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_grades import NOT_GRADED, Grade, grade_of
from ovid_grader.course.class_ledger import Standing
from ovid_grader.course.class_listing import shortened
from ovid_grader.course.class_records import Record
from ovid_grader.course.earlier_results import ROUNDING, EarlierResults
from ovid_grader.intake.students import Student
from ovid_grader.lab.cases import UsageError
from ovid_grader.report.reports import number


@dataclass
class Guard:
    """The check of one command."""

    options: argparse.Namespace
    audit: Audit
    entries: list[Entry]
    derives_tests: bool  # whether ovid makes the tests from the lab, so that an upgrade can change them

    def check(self, students: list[Student], has_settings: bool) -> None:
        """Raises UsageError, or else gives a folder without a ledger the first entries, from its gradebook."""
        ledger, earlier = self.audit.ledger, EarlierResults()
        if not ledger.changes:
            earlier = earlier_results.read(self.audit.results, students)
            self._begin_ledger(earlier, students)
        if self.options.accept_changes:
            return
        scored = [
            (entry, standing)
            for entry in self.entries
            if (standing := ledger.standing(entry.student.key)) and standing.score is not None
        ]
        if not has_settings:
            self._check_settings(scored, earlier)
        if not self.options.regrade:
            self._check_version([pair for pair in scored if pair[1].code != self.audit.verdicts.setup.code])

    def _begin_ledger(self, earlier: EarlierResults, students: list[Student]) -> None:
        standings = dict(earlier.standings)
        for entry in self.entries:
            old = standings.get(key := entry.student.key)
            if old and (record := self.audit.verdicts.last_complete(key)):
                grade = self._regraded(replace(entry, adjustment=None), record)
                new = replace(self.audit.standing(grade), code="")
                if not _is_near(old, new.score) or old.total != new.total:
                    new = replace(old, upload_hash=record.submission_hash, graded_at=record.graded_at)
                    new = replace(new, is_override=entry.is_override, penalty_percent=_penalty(old, grade))
                standings[key] = new
        by_key = {student.key: student for student in students}
        for entry in self.entries:
            if entry.student.key in standings:
                for change in earlier_results.regrades(self.audit.verdicts.records, entry.student):
                    self.audit.ledger.add(change)
        for key, standing in standings.items():
            first = class_audit.stamped(
                by_key.get(key, Student(key, key)), standing, standing, standing.graded_at or None
            )
            self.audit.ledger.add(replace(first, causes=["taken from the gradebook"]))

    def _regraded(self, entry: Entry, record: Record | None) -> Grade:
        """The grade from a record's verdicts, even if the upload or a test has changed since."""
        if record and entry.attempt:
            hashed = record.submission_hash
            entry = replace(entry, submission_hash=hashed, upload_hash=hashed, unusable="")
        return grade_of(entry, record, self.audit.results.cases, lambda it, case: it.outcomes.get(case.name))

    def _check_settings(self, scored: list[tuple[Entry, Standing]], earlier: EarlierResults) -> None:
        options, lines = self.options, []
        if earlier.had_roster and options.roster is None:
            lines.append("it was graded with --roster")
        had_deadline = earlier.had_deadline or any(standing.penalty_percent for _, standing in scored)
        if had_deadline and options.deadline is None:
            lines.append("it has late penalties or extensions, from --deadline and --late-penalty")
        own = class_setup.flags(self.audit.verdicts.setup.options or "")
        usual = class_setup.usual_flags(self.audit.verdicts.records) or {}
        missing = [words for flag, words in usual.items() if flag not in own]
        if missing and scored and not options.keep_verdicts:
            lines.append(f"its verdicts are from {' '.join(missing)}")
        lines += shortened([line for pair in scored if (line := self._difference(*pair))])
        if lines:
            raise _stop(
                f"{options.out} has scores, but no settings, and this command does not reproduce them",
                lines,
                "Run the class's whole command once, with its -k, roster, groups, deadline, penalty, extensions and "
                "other options; the folder then keeps them. "
                + "This version may also find other tests in the lab than the one that made the scores. "
                * self.derives_tests
                + "If these changes are what you want, add --accept-changes.",
            )

    def _difference(self, entry: Entry, old: Standing) -> str:
        assert old.score is not None
        grade = self._regraded(entry, self.audit.record(entry.student.key, old))
        score = self.audit.results.scaled(grade.earned)
        key = entry.student.key
        if old.total != grade.total and old.maximum == old.total:
            return f"the score of {key} would be out of {number(grade.total)} instead of {number(old.total)}"
        if _is_near(old, score) or _is_near(old, self.audit.results.scaled(grade.score)):
            return ""
        has_rules = self.options.deadline is not None and self.options.late_penalty is not None
        is_same_scale = (old.total, old.maximum) == (grade.total, self.audit.results.maximum)
        # A forgotten extension would lower the score. The time of a replaced upload is unknown.
        is_extended = entry.extension is not None and entry.penalty_percent < old.penalty_percent
        is_explained = is_extended or entry.upload_hash != old.upload_hash
        if has_rules and is_same_scale and score is not None and is_explained:
            return ""
        new = grade.problem() if score is None else number(score)
        return f"{key} would go from {number(old.score)} to {new}"

    def _check_version(self, scored: list[tuple[Entry, Standing]]) -> None:
        verdicts, cases, lines = self.audit.verdicts, self.audit.results.cases, []
        for entry, old in scored:
            record = self.audit.record(entry.student.key, old)
            if record is None or record.submission_hash != entry.submission_hash:
                continue
            grade, key = self._regraded(entry, record), entry.student.key
            if old.tests_hash and (grade.raw_score, grade.total) != (old.raw_score, old.total):
                new = grade.problem() if grade.raw_score is None else number(grade.raw_score)
                lines.append(
                    f"the tests gave {key} {number(old.raw_score or 0)} of {number(old.total)} points, "
                    f"and would give {new} of {number(grade.total)}"
                )
            elif (
                self.derives_tests
                and record.outcomes
                and verdicts.grade_of(entry, record, cases).status == NOT_GRADED
            ):
                lines.append(f"{key} was graded with other tests")
            elif verdicts.has_other_lab(record.setup) and not self.options.keep_verdicts:
                lines.append(f"{key} was graded with another description or model of the lab")
        if lines:
            raise _stop(
                f"another version of ovid made the scores in {self.options.out}, and the lab differs from then",
                shortened(lines),
                "If you have edited the lab yourself, add --accept-changes. Otherwise, --regrade --dry-run shows "
                "the scores of this version, and --regrade accepts them.",
            )


def _stop(problem: str, lines: list[str], remedy: str) -> UsageError:
    return UsageError(
        "\n".join([f"nothing was changed, because {problem}:", *(f"    {it}" for it in lines), remedy])
    )


def _is_near(old: Standing, score: float | None) -> bool:
    """An earlier gradebook was rounded before it was scaled here."""
    tolerance = ROUNDING * (1 + (old.maximum / old.total if old.total and not old.tests_hash else 0))
    return score is not None and old.score is not None and abs(score - old.score) <= tolerance


def _penalty(old: Standing, grade: Grade) -> float:
    """The gradebooks for Canvas and Blackboard have only the final score."""
    if old.raw_score is not None or not grade.raw_score or not old.maximum or old.total != grade.total:
        return old.penalty_percent
    return max(0.0, round(100 - 100 * (old.score or 0) * old.total / old.maximum / grade.raw_score))
