"""Returns the scores and the verdicts of a class to what they were before a command.

Nothing is deleted: the earlier standings become new entries of the ledger, and the earlier records the latest ones.
The teacher's own files, such as the lab and the export, stay as they are. Where those give another score by now, the
publisher holds the earlier one, and names the difference.
"""

from __future__ import annotations

from dataclasses import replace

from ovid_grader.course import class_audit
from ovid_grader.course.class_grades import NOT_GRADED
from ovid_grader.course.class_history import Command
from ovid_grader.course.class_ledger import LEFT, UNDONE, Ledger, Standing
from ovid_grader.course.class_records import Records
from ovid_grader.intake.students import Student


def restore(command: Command, ledger: Ledger, records: Records, students: list[Student]) -> None:
    """Undoes `command` and all later ones for these students."""
    cause = f"{UNDONE} {command.at[:16].replace('T', ' ')}"
    for student in students:
        present = ledger.standing(student.key)
        if present is None:
            continue
        earlier = [each.standing for each in ledger.history(student.key) if each.command < command.number]
        standing = earlier[-1] if earlier else Standing(None, present.maximum, LEFT)
        if standing.status == LEFT:
            standing = replace(standing, status=NOT_GRADED)
        _restore_records(student.key, standing, records)
        if standing != present:
            ledger.add(replace(class_audit.stamped(student, present, standing), causes=[cause]))


def _restore_records(key: str, standing: Standing, records: Records) -> None:
    for graded_at in (*standing.others_graded_at, standing.graded_at):
        record = records.graded_at(key, graded_at)
        if record and record != next(records.history(key, record.submission_hash)):
            records.add(key, record)
