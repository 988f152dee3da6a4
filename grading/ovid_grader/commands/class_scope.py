"""The scope of a regrade of some students or some tests, and the rule that it changes nothing else.

A change for the whole class is refused in such a command. One that is waiting in the class's files, such as another
student's new upload, is held back and named.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ovid_grader.commands import class_options
from ovid_grader.commands.class_settings import Settings
from ovid_grader.course.class_grades import NOT_GRADED
from ovid_grader.course.class_ledger import Ledger, Standing
from ovid_grader.course.class_results import Results
from ovid_grader.intake.students import Student
from ovid_grader.lab.cases import Case, UsageError, select
from ovid_grader.report.reports import number

# These have no meaning for one student or test.
FOR_ALL = {"lab", "tests", "seeds", "show_hidden", "deadline", "time_zone", "marks"}
FOR_ALL |= {"column", "sheet", "maximum", *class_options.POLICY}


@dataclass
class Scope:
    """What a command is for. Without students and tests, that is the whole class."""

    option: str  # which limits it
    tests: set[str]
    students: set[str] = field(default_factory=set)  # the keys
    named: set[str] = field(
        default_factory=set
    )  # of those for whom it has an extension, a score or a decision

    def check_ledger(self, ledger: Ledger, students: list[Student], results: Results) -> None:
        """Raises UsageError if the other scores could not stay in the gradebook as they are."""
        keys = {student.key for student in students}
        for last in ledger.latest() if self.option else []:
            old = last.standing
            is_scaled = (old.maximum, results.maximum) != (old.total + old.reserved, results.whole)
            if old.score is None:
                continue
            if last.student not in keys:
                raise self.refusal(f"{last.student} is not in this export")
            if is_scaled and old.maximum != results.maximum:
                raise self.refusal(f"the gradebook's maximum is no longer {number(old.maximum)}")

    def may_change(self, key: str, old: Standing, new: Standing) -> bool:
        """Whether the command may publish this change of a student's score."""
        if self.students:
            return key in self.students | self.named
        if not self.tests:
            return True
        causes = [
            (each.upload_hash, each.penalty_percent, each.marks, each.adjustment) for each in (old, new)
        ]
        is_unfinished = new.status == NOT_GRADED and new.score is None
        return not is_unfinished and (key in self.named or causes[0] == causes[1])

    def refusal(self, problem: str) -> UsageError:
        """The error for something that concerns the whole class."""
        return UsageError(
            f"{self.option} changes no other score, but {problem}; run the command without {self.option} first"
        )


def of(settings: Settings, cases: list[Case], has_students: bool) -> Scope:
    """The scope, as yet without its students. `cases` are the class's tests, with any that -k adds."""
    typed = [each.value or "" for each in settings.typed if each.name == "pattern"]
    tests = {case.name for case in select(cases, typed)} if typed else set()
    is_part = 0 < len(tests) < len(cases)
    scope = Scope("--student" if has_students else "-k" * is_part, tests if is_part else set())
    if kept := [each for each in settings.named("pattern") if each.place]:
        added = tests - {case.name for case in select(cases, [each.value or "" for each in kept])}
        if added and has_students:
            raise scope.refusal(f"-k would add the test {min(added)} to the class")
        if not added:
            settings.put("pattern", kept)
    for each in (*settings.current, *settings.stored) if scope.option and settings.exists else ():
        if each.name in FOR_ALL and (each in settings.stored) != (each in settings.current):
            raise scope.refusal(f"{each.flag} is a setting of the whole class")
    return scope
