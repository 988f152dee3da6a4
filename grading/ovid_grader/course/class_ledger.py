"""Decides which of a student's stored verdicts count, and adds new ones."""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from ovid_grader.course import class_changes
from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_grades import NOT_GRADED, Grade, grade_of
from ovid_grader.course.class_records import Outcome, Record, Records, Setup
from ovid_grader.judge.checks import NOT_RUN
from ovid_grader.lab.cases import Case
from ovid_grader.lab.lab_model import is_generated


@dataclass
class Ledger:
    """The records of one results folder, as a run with this setup and these tests sees them."""

    records: Records
    setup: Setup
    setup_hash: str
    cases: list[Case]
    has_ovids_tests: bool  # whether the tests come with ovid, so that an upgrade can change them
    changed: set[str] = field(default_factory=set)  # the keys of the students whose verdicts this run changed
    former: list[Case] = field(default_factory=list)  # see `class_changes.with_change`

    def fresh(self, entry: Entry) -> Record:
        """A record without outcomes."""
        return Record(self.records.lab, self.setup_hash, entry.submission_hash, setup=self.setup)

    def stored(self, entry: Entry) -> Record | None:
        """The latest record, if it is for the student's current upload."""
        record = self.records.load(entry.student.key)
        return record if record and record.submission_hash == entry.submission_hash else None

    def counting(self, entry: Entry, source: Records | None = None) -> Record | None:
        """The record for the current upload whose verdicts count, by default among this folder's.

        It is the latest, unless that is a regrade that did not finish and an earlier one has verdicts.
        """
        latest = None
        for record in (source or self.records).history(entry.student.key):
            is_current = record.submission_hash == entry.submission_hash
            if not record.problem:
                return record if is_current and not (latest and record.build_failure) else latest
            latest = latest or (record if is_current else None)
        return latest

    def old_tests(self, record: Record) -> set[str]:
        """The tests of this run that have a verdict of another version of ovid."""
        return {case.name for case in self.cases if self._is_old(record, case)}

    def outcome_of(self, record: Record, case: Case) -> Outcome | None:
        """A verdict ends when the teacher changes its test, but not when an upgrade does."""
        if self._is_old(record, case) and (self.has_ovids_tests or is_generated(case)):
            return record.outcomes[case.name]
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
        if record and record.setup_hash != self.setup_hash and grade.raw_score is not None:
            grade.version = f"ovid {Setup.version_of(record.setup)}"
            if record.setup and record.setup.options != self.setup.options:
                grade.other_setup = f"the options {record.setup.options or '(none)'}"
            elif record.setup and record.setup.lab != self.setup.lab:
                grade.other_setup = "another description or model of the lab"
        if any(outcome.is_carried for outcome in grade.outcomes.values()):
            grade.version = "more than one version of ovid or set of options"
        return grade

    def grade(self, entry: Entry, cases: list[Case]) -> Grade:
        """The student's grade. A regrade that did not finish takes no score away."""
        record = self.records.load(entry.student.key)
        grade = self.grade_of(entry, record, cases)
        if record and record.problem and grade.status == NOT_GRADED:
            earlier = self.grade_of(entry, self.counting(entry), cases)
            if earlier.status != NOT_GRADED:
                grade = replace(earlier, failed_regrade=grade.cause)
        if record:
            grade.changes, grade.regraded_because = record.changes, record.regraded_because
        return grade

    def add(self, entry: Entry, record: Record) -> str:
        """Stores a record. Returns a remark if it has other runs of the same upload than the one before."""
        earlier = self._last_complete(entry)
        added = class_changes.with_change(
            self._with_other_tests(record, earlier), earlier, self.cases, self.former
        )
        self.records.add(entry.student.key, added)
        if earlier is None:
            return ""
        if len(added.changes) > len(earlier.changes):
            self.changed.add(entry.student.key)
        tests = class_changes.changed_runs(earlier, record)
        if not tests or earlier.submission_hash != record.submission_hash:
            return ""
        texts = "; ".join(class_changes.differences(earlier, record, tests))
        return f" ({len(tests)} of its tests ran differently than before; what differed: {texts})"

    def share(self, group: list[Entry]) -> None:
        """Copies a member's verdicts to the members of the group who have none for its upload."""
        records = [self.counting(entry) for entry in group]
        if complete := [each for each in records if each and not each.problem and not each.build_failure]:
            for entry, record in zip(group, records):
                if record not in complete:
                    self.add(entry, replace(complete[0], changes=[]))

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

    def _with_other_tests(self, record: Record, earlier: Record | None) -> Record:
        """A regrade of some tests replaces only their verdicts."""
        if earlier is None or earlier.submission_hash != record.submission_hash or record.build_failure:
            return record
        own, is_other = {case.name for case in self.cases}, earlier.setup_hash != record.setup_hash
        others = {
            name: each.carried_from(earlier.setup) if is_other else each
            for name, each in earlier.outcomes.items()
            if name not in own and not (self.former and earlier.predates_listing())
        }
        return replace(record, outcomes={**others, **record.outcomes})

    def _is_old(self, record: Record, case: Case) -> bool:
        outcome = record.outcomes.get(case.name)
        if outcome and outcome.is_carried:
            return outcome.code != self.setup.code
        return outcome is not None and not self.setup.has_code_of(record.setup)

    def _last_complete(self, entry: Entry) -> Record | None:
        return next(
            (record for record in self.records.history(entry.student.key) if not record.problem), None
        )
