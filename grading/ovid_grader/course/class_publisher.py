"""Publishes the grades of a class: first in the ledger, and then in the gradebook and the pages."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ovid_grader.course import class_runtimes
from ovid_grader.course.class_audit import Audit
from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_grades import NOT_GRADED, Grade, Held
from ovid_grader.course.class_ledger import Change
from ovid_grader.course.class_results import Published
from ovid_grader.intake.class_export import Export


@dataclass
class Publisher:
    """The publications of one command."""

    audit: Audit
    export: Export
    entries: list[Entry]
    may_change: Callable[[Grade], bool]  # a command for some students or tests leaves the other scores alone
    writes: bool  # a dry run and a shard do not
    changes: list[Change] = field(default_factory=list)  # that this command has entered

    def publish(self, waiting: set[str]) -> tuple[list[Grade], Published | None]:
        """The students in `waiting` are about to be graded. They get no entry for having no score meanwhile."""
        ledger, results = self.audit.ledger, self.audit.results
        grades = []
        for entry in self.entries:
            grade = self.audit.verdicts.grade(entry, results.cases)
            is_waiting = grade.status == NOT_GRADED and grade.score is None and entry.student.key in waiting
            if not (is_waiting and self.may_change(grade)):
                self._enter(grade)
            if self.writes:
                results.write_feedback(grade, ledger.history(entry.student.key))
            for outcome in grade.outcomes.values():
                outcome.trace = ""  # All traces of a class would not fit in memory.
            grades.append(grade)
        class_runtimes.mark(grades)
        for change in self.audit.departures({student.key for student in self.export.students}):
            self._add(change)
        if not self.writes:
            return grades, None
        ledger.save()
        return grades, results.write_class(grades, self.export, ledger.changes)

    def _enter(self, grade: Grade) -> None:
        change, results = self.audit.change(grade), self.audit.results
        standing = self.audit.ledger.standing(grade.entry.student.key)
        if change and standing and change.old_score != change.standing.score and not self.may_change(grade):
            why = ": ".join(filter(None, [change.scores(), "; ".join(change.causes)]))
            grade.held = Held(results.unscaled(standing.score), why)
        elif change:
            self._add(change)
            standing = change.standing
        if standing and standing.adjustment and standing.adjusted_upload_hash != grade.entry.upload_hash:
            key = grade.entry.student.key
            grade.warnings.append(
                f"the upload has changed since {standing.adjustment}. That still counts: confirm it with another "
                f"--adjust and reason, or end it with --unset adjust={key}"
            )

    def _add(self, change: Change) -> None:
        self.audit.ledger.add(change)
        self.changes.append(change)
