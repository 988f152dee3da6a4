"""`--check --mutants`: measures a lab's tests by how many mutants of its Python reference they kill."""

from __future__ import annotations

import hashlib
import json
import shutil
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from ovid_grader.commands import trial_grading
from ovid_grader.commands.trial_grading import Verdict
from ovid_grader.judge import waiting
from ovid_grader.lab import mutants, patches
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.lab_model import GENERATED
from ovid_grader.lab.mutants import Mutant
from ovid_grader.report.progress import Progress
from ovid_master.system.text import plain, printable

# In the lab's folder `wrong`: why each survivor is no bug, or why no test can find it.
REASONS = "survivors.json"
KILLED, UNCHANGED, SURVIVED, UNKNOWN = "killed", "unchanged", "survived", "unknown"


def check(
    lab: GradedLab, cases: list[Case], options: list[str], count: int, jobs: int, progress: Progress
) -> int:
    """Grades a sample of the mutants. The exit status is 0 if every survivor has a reason."""
    reference, reasons_path = Path(lab.reference()), Path(lab.home(), patches.WRONG, REASONS)
    every, reasons = mutants.of_folder(reference), _reasons(reasons_path)
    if not every or not cases:
        raise UsageError(printable(f"--mutants needs tests, and Python functions in {reference}"))
    # A larger sample includes every smaller one.
    sample = sorted(every, key=lambda mutant: hashlib.sha256(mutant.name.encode()).digest())[:count]
    trials = _Trials(reference, [*options, "--virtual-time", "--jobs=1"], [case.name for case in cases])
    progress.show("the reference: all tests")
    trials.grade_reference(jobs)
    outcomes, unexplained = Counter[str](), 0
    pool = waiting.Pool(jobs)
    try:
        for number, (mutant, future) in enumerate([(each, pool.submit(trials.run, each)) for each in sample]):
            progress.show(f"{number} of {len(sample)} mutants")
            outcome, detail = waiting.result(future)
            outcomes[outcome] += 1
            if outcome == SURVIVED:
                unexplained += mutant.name not in reasons
                detail = reasons.get(mutant.name, f"no reason in {reasons_path}")
            progress.say(printable(f"{outcome:9}  {mutant.name}"))
            progress.say(printable(f"    line {mutant.line}; {detail}"))
    finally:
        pool.shutdown(cancel_futures=True)
        progress.end()
    changed = outcomes[KILLED] + outcomes[SURVIVED]
    progress.say(
        f"{len(sample)} of {len(every)} mutants: {changed} change the messages, of which {outcomes[KILLED]} "
        f"were killed; survivors without a reason: {unexplained}"
    )
    return int(unexplained > 0 or outcomes[UNKNOWN] > 0)


@dataclass
class _Trials:
    reference: Path
    options: list[str]
    tests: list[str]
    _expected: dict[str, Verdict] = field(default_factory=dict)
    _kills: Counter[str] = field(default_factory=Counter)

    def grade_reference(self, jobs: int) -> None:
        with tempfile.TemporaryDirectory(prefix="ovid-mutant-") as folder:
            options = [*self.options, f"--jobs={jobs}"]
            self._expected = trial_grading.grade(options, str(self._copy(folder)), self.tests)
        wrong = [f"it fails {test}" for test in trial_grading.wrong_tests(self._expected)]
        if problem := trial_grading.trouble(self._expected) or next(iter(wrong), ""):
            raise UsageError(f"--mutants needs a reference that passes all tests, but {problem}")

    def run(self, mutant: Mutant) -> tuple[str, str]:
        """The outcome, with a detail. The order of the tests affects only how soon it is known."""
        tests = sorted(self.tests, key=lambda test: (test.startswith(GENERATED), -self._kills[test]))
        with tempfile.TemporaryDirectory(prefix="ovid-mutant-") as folder:
            submission = self._copy(folder)
            (submission / mutant.file).write_bytes(mutant.source)
            verdicts = trial_grading.until_wrong(self.options, str(submission), tests)
        if wrong := trial_grading.wrong_tests(verdicts):
            self._kills.update(wrong)
            return KILLED, f"it fails {wrong[0]}"
        if problem := trial_grading.trouble(verdicts):
            return UNKNOWN, problem
        if verdicts == self._expected:
            return UNCHANGED, "in every test, it sends the same messages at the same times"
        return SURVIVED, ""

    def _copy(self, folder: str) -> Path:
        """All copies have paths of one length, which can affect a run."""
        Path(folder).chmod(0o755)
        return Path(shutil.copytree(self.reference, Path(folder, "submission")))


def _reasons(path: Path) -> dict[str, str]:
    try:
        reasons = json.loads(plain(path.read_bytes())) if path.exists() else {}
    except (OSError, ValueError) as error:
        raise UsageError(printable(f"{path}: {error}")) from error
    if not isinstance(reasons, dict) or not all(isinstance(text, str) and text for text in reasons.values()):
        raise UsageError(printable(f'{path}: expected {{"the name of a mutant": "the reason", ...}}'))
    return reasons
