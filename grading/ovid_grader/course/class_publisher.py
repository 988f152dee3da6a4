"""Publishes the grades of a class: first in the ledger, and then in the gradebook and the pages."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ovid_grader.course import class_grades, class_runtimes
from ovid_grader.course.class_audit import Audit
from ovid_grader.course.class_entries import Entry, with_rivals
from ovid_grader.course.class_grades import NOT_GRADED, Grade, Held
from ovid_grader.course.class_history import Command
from ovid_grader.course.class_ledger import Standing
from ovid_grader.course.class_results import Published
from ovid_grader.intake.class_export import Export


@dataclass
class Publisher:
    """The publications of one command."""

    audit: Audit
    export: Export
    entries: list[Entry]
    # By the student's key, the old and the new standing. A regrade of some students or tests leaves the rest alone.
    may_change: Callable[[str, Standing, Standing], bool]
    record_command: Callable[
        [], list[Command]
    ]  # adds it to the history if it changes anything, and returns that
    writes: bool  # a dry run and a shard do not
    is_undo: bool = False

    def publish(self, waiting: set[str]) -> tuple[list[Grade], Published | None]:
        """The students in `waiting` are about to be graded. They get no entry for having no score meanwhile."""
        ledger, results = self.audit.ledger, self.audit.results
        grades = []
        for entry in self.entries:
            grade = class_grades.counting(
                [self.audit.verdicts.grade(each, results.cases) for each in with_rivals([entry])]
            )
            self._enter(grade, entry.student.key in waiting)
            # A held score keeps the page that explains it, unless it has just come back.
            if self.writes and (self.is_undo or not grade.held or not results.has_feedback(grade)):
                results.write_feedback(grade, ledger.history(entry.student.key))
            for outcome in grade.outcomes.values():
                outcome.trace = ""  # All traces of a class would not fit in memory.
            grades.append(grade)
        class_runtimes.mark(grades)
        for change in self.audit.departures({student.key for student in self.export.students}):
            ledger.add(change)
        if not self.writes:
            return grades, None
        commands = self.record_command()
        ledger.save(results.files)
        return grades, results.write_class(grades, self.export, ledger.changes, commands)

    def _enter(self, grade: Grade, is_waiting: bool) -> None:
        change, key = self.audit.change(grade), grade.entry.student.key
        standing = self.audit.ledger.standing(key)
        has_other_score = change and change.old_score != change.standing.score
        if change and standing and has_other_score and not self.may_change(key, standing, change.standing):
            why = ": ".join(filter(None, [change.scores(), "; ".join(change.causes)]))
            grade.held = Held(self.audit.results.unscaled(standing.score), why)
        elif change and not (is_waiting and grade.status == NOT_GRADED and grade.score is None):
            self.audit.ledger.add(change)
            standing = change.standing
        if standing and standing.adjustment and standing.adjusted_upload_hash != grade.entry.upload_hash:
            grade.warnings.append(
                f"the upload has changed since {standing.adjustment}. That still counts: confirm it with another "
                f"--adjust and reason, or end it with --unset adjust={key}"
            )
