"""Makes a lab prove itself before it changes a score, so that a teacher's mistake is never blamed on the class.

The lab's solution must get full points in each test that is about to run. `solution.json` lists the tests that it has
passed, as hashes of everything that a verdict depends on, so it runs once for each change of the lab or the options.

Without a solution, the uploads are the evidence. A changed test must still be passed by one of the uploads that passed
it before, and some upload must earn something. They are graded until that is shown, the most promising first, and
nothing is stored meanwhile.
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from ovid_grader.course.class_audit import Audit
from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_listing import shortened
from ovid_grader.course.class_queue import Task
from ovid_grader.course.class_records import Record, Records, hash_test, hash_tree, hash_values
from ovid_grader.judge.checks import NOT_RUN
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.report.reports import number

FILE = "solution.json"
EXPLANATION_LINES_MAX = 8
ROUNDING = 1e-6
ACCEPT = "To grade with it anyway, add --accept-failures."


@dataclass
class SolutionProof:
    """The proof of a lab that has a solution."""

    audit: Audit
    folder: str  # of the solution
    grade: Callable[[list[Case]], Record]  # grades the solution
    words: list[str]  # of a command that does so too

    def check(self, tasks: list[Task], accepts_failures: bool) -> None:
        """Raises UsageError unless the solution passes these tasks' tests."""
        verdicts, path = self.audit.verdicts, os.path.join(self.audit.results.folder, FILE)
        proven: set[str] = set()
        with contextlib.suppress(OSError, ValueError, TypeError):
            proven = set(json.loads(Path(path).read_bytes()))
        common = verdicts.setup.lab, verdicts.setup.options, hash_tree(self.folder)
        due = {case.name for task in tasks for case in task.cases}
        keys = {
            case.name: hash_values(*common, case.name, hash_test(case), case.points > 0)[:16]
            for case in verdicts.cases
            if case.name in due
        }
        cases = [case for case in verdicts.cases if case.name in due and keys[case.name] not in proven]
        if cases and not accepts_failures:
            self._judge(self.grade(cases), cases)
        if cases:
            verdicts.records.files.write(path, json.dumps(sorted(proven | set(keys.values()))).encode())

    def _judge(self, record: Record, cases: list[Case]) -> None:
        outcomes = {case.name: outcome for case in cases if (outcome := record.outcome_of(case))}
        scores = {case.name: outcomes[case.name].score(case) for case in cases if case.name in outcomes}
        failed = [case for case in cases if scores.get(case.name, -1.0) < case.points - ROUNDING]
        if not failed:
            return
        lines = shortened(
            [
                f"{case.name}: {number(scores[case.name])} of {number(case.points)} points"
                for case in failed
                if case.name in scores
            ]
        )
        command = shlex.join([*self.words, f"-k={failed[0].name}", self.folder])
        raise _stop(
            "the lab's own solution does not get full points",
            [*lines, *_explanation(record, failed[0])],
            f"Correct the lab, the settings or the solution. This command shows the failure: {command}\n{ACCEPT}",
        )


@dataclass
class UploadProof:
    """The proof of a lab without a solution."""

    audit: Audit
    entries: list[Entry]
    sources: dict[int, Records]  # where a merge finds an entry's record, by the entry's id
    grade: Callable[[Task], Record]
    _doubted: set[str] = field(
        default_factory=set
    )  # the tests that only the earlier lab has let an upload pass
    _has_points: bool = False  # whether an upload earns something with the present lab

    def check(self, tasks: list[Task]) -> None:
        """Raises UsageError if the change makes every upload fail. A task that was graded keeps its record."""
        changed = [task.entries[0] for task in tasks] or self.entries
        passed_before = {id(entry): self._passed_before(entry) for entry in changed}
        self._doubted = set().union(*passed_before.values())
        verdicts = self.audit.verdicts
        latest = None
        for entry in self.entries:
            if record := verdicts.counting(entry, self.sources.get(id(entry))):
                self._note(record)
        for task in sorted(tasks, key=lambda task: -len(passed_before[id(task.entries[0])])):
            if not self._has_points or self._doubted & passed_before[id(task.entries[0])]:
                latest = task.record = self.grade(task)
                self._note(latest)
        had_points = any(change.standing.raw_score for change in self.audit.ledger.latest())
        # One upload alone may well be wrong.
        has_several = len({entry.submission_hash for entry in self.entries} - {""}) > 1
        is_first = not self.audit.ledger.changes
        if self._doubted:
            problem = f"no upload that has passed {min(self._doubted)} passes it now"
        elif not self._has_points and has_several and (had_points or is_first):
            problem = "no upload earns any points"
        else:
            return
        case = next(it for it in verdicts.cases if it.name == min(self._doubted, default=it.name))
        remedy = f"Correct the lab or the settings. If the lab had a solution/, that would decide instead. {ACCEPT}"
        raise _stop(problem, _explanation(latest, case) if latest else [], remedy)

    def _passed_before(self, entry: Entry) -> set[str]:
        """The tests that this upload has passed for its published score, and that have changed since."""
        verdicts, standing = self.audit.verdicts, self.audit.ledger.standing(entry.student.key)
        record = self.audit.record(entry.student.key, standing) if standing else None
        if record is None or record.submission_hash != entry.submission_hash:
            return set()
        return {
            case.name
            for case in verdicts.cases
            if (outcome := record.outcomes.get(case.name)) and outcome.score(case) > 0
            if verdicts.outcome_of(record, case) is None or verdicts.is_outdated(outcome.setup)
        }

    def _note(self, record: Record) -> None:
        verdicts = self.audit.verdicts
        for case in verdicts.cases:
            outcome = verdicts.outcome_of(record, case)
            if outcome is None or verdicts.is_outdated(outcome.setup):
                continue
            # A verdict that waits for the teacher's decision is no failure.
            if outcome.score(case) > 0 or outcome.verdict == NOT_RUN:
                self._doubted.discard(case.name)
                self._has_points = True


def _explanation(record: Record, case: Case) -> list[str]:
    outcome = record.outcomes.get(case.name)
    text = record.build_failure or (outcome.explanation if outcome else "") or record.problem
    return text.splitlines()[:EXPLANATION_LINES_MAX]


def _stop(problem: str, lines: list[str], remedy: str) -> UsageError:
    return UsageError(
        "\n".join([f"nothing was changed, because {problem}:", *(f"    {it}" for it in lines), remedy])
    )
