"""Decides which of a student's stored verdicts count and which are outdated, and adds new ones."""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import dataclass, replace

from ovid_grader.course import class_changes
from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_grades import NOT_GRADED, Grade, grade_of
from ovid_grader.course.class_records import Outcome, Record, Records, Setup
from ovid_grader.judge.checks import NOT_RUN
from ovid_grader.lab.cases import Case
from ovid_grader.lab.lab_model import is_generated


@dataclass
class Verdicts:
    """The records of one results folder, as a run with this setup and these tests sees them."""

    records: Records
    setup: Setup
    cases: list[Case]
    # Whether the lab, and whether its tests, come with ovid. An upgrade can then change them.
    is_ovids_lab: bool
    has_ovids_tests: bool
    class_options: str  # the class's options for verdicts, as its settings have them
    lab_as_saved: str = ""  # `setup.lab` with the files' own line ends, as records up to 0.7.0 have it

    def fresh(self, entry: Entry) -> Record:
        """A record without outcomes."""
        return Record(self.records.lab, entry.submission_hash, self.setup)

    def counting(self, entry: Entry, source: Records | None = None) -> Record | None:
        """The record for the current upload whose verdicts count, by default among this folder's.

        It is the latest, unless that is a regrade that did not finish and an earlier one has verdicts.
        """
        latest = None
        for record in (source or self.records).history(entry.student.key, entry.submission_hash):
            if not record.problem:
                return latest if latest and record.build_failure else record
            latest = latest or record
        return latest

    def stored(self, entry: Entry, source: Records | None = None) -> Record | None:
        """The latest record for the current upload, by default among this folder's."""
        return next((source or self.records).history(entry.student.key, entry.submission_hash), None)

    def last_complete(self, key: str, submission_hash: str | None = None) -> Record | None:
        """The latest record of a grading that finished, for any upload or for this one."""
        return next((each for each in self.records.history(key, submission_hash) if not each.problem), None)

    def is_old(self, setup: Setup) -> bool:
        """Whether the setup has another version of ovid."""
        return setup.code != self.setup.code

    def is_outdated(self, setup: Setup) -> bool:
        """Whether the teacher has changed the options or the lab since. An upgrade outdates nothing."""
        has_options = setup.options in (None, self.setup.options) or setup.instead_of == self.class_options
        return not has_options or self.has_other_lab(setup)

    def has_other_lab(self, setup: Setup) -> bool:
        """Whether the teacher has changed the lab's description or model since."""
        is_same = setup.lab in ("", self.setup.lab, self.lab_as_saved)
        return not is_same and not (self.is_ovids_lab and self.is_old(setup))

    def old_tests(self, record: Record) -> set[str]:
        """The tests of this run that have a verdict of another version of ovid."""
        outcomes = ((case.name, record.outcomes.get(case.name)) for case in self.cases)
        return {name for name, outcome in outcomes if outcome and self.is_old(outcome.setup)}

    def outcome_of(self, record: Record, case: Case) -> Outcome | None:
        """A verdict ends when the teacher changes its test, but not when an upgrade does."""
        outcome = record.outcomes.get(case.name)
        if outcome and self.is_old(outcome.setup) and (self.has_ovids_tests or is_generated(case)):
            return outcome
        return record.outcome_of(case)

    def scored_cases(self, records: Iterable[Record | None]) -> list[Case]:
        """The tests without those that an upgrade has added, as long as a record from before it lacks them."""
        names: set[str] = set()
        graded = []
        for record in records if self.has_ovids_tests else []:
            if record and not record.problem and (old := self.old_tests(record)):
                names |= old
                graded.append(set(record.outcomes))
        names |= set.intersection(*graded) if graded else set()
        return [case for case in self.cases if case.name in names] or self.cases

    def grade_of(self, entry: Entry, record: Record | None, cases: list[Case]) -> Grade:
        """The grade that one record supports."""
        grade = grade_of(entry, record, cases, self.outcome_of)
        if record is None or grade.raw_score is None:
            return grade
        setups = [outcome.setup for outcome in grade.outcomes.values()] or [record.setup]
        others = [setup for setup in setups if setup != self.setup]
        if others:
            releases = dict.fromkeys(setup.release for setup in setups)
            is_old = any(map(self.is_old, others))
            grade.version = f"ovid {' and '.join(releases)}" * is_old
            grade.other_setup = self._other_setup(others[0])
        return grade

    def _other_setup(self, setup: Setup) -> str:
        if setup.options not in (None, self.setup.options):
            return f"the options {setup.options or '(none)'}"
        return "another description or model of the lab" * self.has_other_lab(setup)

    def grade(self, entry: Entry, cases: list[Case]) -> Grade:
        """The student's grade. A regrade that did not finish takes no score away."""
        record = self.stored(entry) or self.records.load(entry.student.key)
        grade = self.grade_of(entry, record, cases)
        if record and record.problem and grade.status == NOT_GRADED:
            earlier = self.grade_of(entry, self.counting(entry), cases)
            if earlier.status != NOT_GRADED:
                grade = replace(earlier, failed_regrade=grade.cause)
        return grade

    def add(self, entry: Entry, record: Record) -> str:
        """Stores a record. Returns a remark if it has other runs of the same upload than the one before."""
        earlier = self.last_complete(entry.student.key, record.submission_hash)
        if earlier is None or record.build_failure:
            self.records.add(entry.student.key, record)
            return ""
        # A shard may have had fewer tests than this folder has verdicts for.
        own = {case.name for case in self.cases}
        others = {name: each for name, each in earlier.outcomes.items() if name not in own}
        self.records.add(entry.student.key, replace(record, outcomes={**others, **record.outcomes}))
        tests = class_changes.changed_runs(earlier, record)
        texts = "; ".join(class_changes.differences(earlier, record, tests))
        return f" ({len(tests)} of its tests ran differently than before; what differed: {texts})" * bool(
            tests
        )

    def share(self, group: list[Entry]) -> None:
        """Copies a member's verdicts to the members of the group who have none for its upload."""
        records = [self.counting(entry) for entry in group]
        if complete := [each for each in records if each and not each.problem and not each.build_failure]:
            for entry, record in zip(group, records):
                if record not in complete:
                    self.add(entry, complete[0])

    def mark_flaky(self, entry: Entry, record: Record, cases: list[Case]) -> None:
        """Notes in the new outcomes of these tests if the same upload had another verdict before."""
        earlier = self.stored(entry)
        for case in cases if earlier else []:
            old, new = earlier and earlier.outcome_of(case), record.outcome_of(case)
            if old and new and NOT_RUN != old.verdict != new.verdict != NOT_RUN:
                new.flaky = f"was {old.verdict} when the same submission was graded before"

    def decide(self, entry: Entry, verdict: str, overrules: bool) -> bool:
        """Gives the withheld tests a verdict, and with `overrules` also those that were decided before.

        Returns whether the student has any such test.
        """
        record = self.counting(entry)
        if record is None:
            return False
        withheld = {
            name: each for name, each in record.outcomes.items() if each.checks and each.checks.is_withheld
        }
        decided = {
            name: replace(each, verdict=verdict)
            for name, each in withheld.items()
            if each.verdict != verdict and (overrules or each.verdict == NOT_RUN)
        }
        if decided:
            self.add(entry, replace(record, graded_at=time.time(), outcomes={**record.outcomes, **decided}))
        return bool(withheld)
