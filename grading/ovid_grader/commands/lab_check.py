"""Checks a lab itself: its solution passes all tests, and each wrong submission fails those that should catch it.

A wrong submission is a patch in the lab's `wrong/`, or a folder there with a `WHY.md`. Its description has a line
`Caught by:` with the names of tests, and may have a line `Breaks:` that names a promise. The patches in `variants/` are
correct, and must pass all tests like the solution.

If the reference does not use the starter's transport, the files in `variants/starter-transport/` make it do so. It must
then still pass, and each wrong patch must still fail, unless it has the line `Transport: own`.

A suite without servers also runs on Linux itself, where the solution must pass too.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from ovid_grader.commands import starters, trial_grading
from ovid_grader.commands.options import program_words
from ovid_grader.commands.trial_grading import Verdict
from ovid_grader.judge import waiting
from ovid_grader.judge.run import CORRECT
from ovid_grader.lab import episode_plan, lab_model, patches
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.lab_model import GENERATED
from ovid_grader.lab.system_lab import SystemLab
from ovid_grader.report.progress import Progress
from ovid_master.system.text import plain, printable

ALL_RIGHT, SOMETHING_WRONG = 0, 1
WHY, SOLUTION, REFERENCE = "WHY.md", "solution", "reference"
TRANSPORT = "starter-transport"
# They take a value, and need virtual time.
VIRTUAL_OPTIONS = ("--seed", "--search")
CAUGHT_BY = re.compile(r"^Caught by:(.*)$", re.MULTILINE)
BREAKS = re.compile(r"^Breaks:(.*)$", re.MULTILINE)
OWN_TRANSPORT = re.compile(r"^Transport: own\s*$", re.MULTILINE)
NAME = re.compile(r"[^\s,`]+")


@dataclass
class Row:
    """One submission of the lab, and what its tests should say."""

    name: str
    path: str
    should_fail: bool
    tests: list[str]
    as_wanted: list[str] = field(default_factory=list)
    otherwise: list[str] = field(default_factory=list)
    trouble: str = ""
    promise: str = ""
    transport: Path | None = None  # the files that put it on the starter's transport
    caught_by: list[str] = field(default_factory=list)  # all tests that it was seen to fail
    broken: list[str] = field(default_factory=list)  # the promises that the grader named in those tests
    is_virtual: bool = False  # whether a test ran in virtual time
    early_ends: list[str] = field(default_factory=list)
    is_on_linux: bool = False  # whether it runs in real time, whatever the options say
    fallbacks: list[str] = field(
        default_factory=list
    )  # why tests that ran in virtual time were decided on Linux

    def line(self, width: int) -> str:
        """The row of the summary."""
        wanted = "fails" if self.should_fail else "passes"
        text = f"{self.name.ljust(width)}  {wanted} {len(self.as_wanted)} of {len(self.tests)} tests"
        if self.trouble:
            return f"{text}: {self.trouble}"
        if self.otherwise:
            return f"{text}, but {'passes' if self.should_fail else 'fails'} {', '.join(self.otherwise)}"
        return text

    def is_right(self) -> bool:
        """Whether the submission does what the lab says of it."""
        return not self.trouble and not self.otherwise


def check(
    lab: GradedLab, cases: list[Case], options: list[str], is_matrix: bool, jobs: int, progress: Progress
) -> int:
    """Grades every submission of the lab with these options; the exit status."""
    if not cases:
        raise UsageError(
            f"{lab.tests}: no tests found (a test is a pair of files, name.input and name.output)"
        )
    lab.check_faults(cases)
    solutions = {
        SOLUTION: lab.solution,
        **({REFERENCE: lab.reference()} if lab.reference() != lab.solution else {}),
    }
    solutions |= {name: path for name, path, _ in _submissions(lab.home(), patches.VARIANTS, False)}
    rows = [Row(name, path, False, [case.name for case in cases]) for name, path in solutions.items()]
    if isinstance(lab, SystemLab) and "--real-time" not in options:
        plain = [case.name for case in lab.listed if not lab.needs_virtual_time(case)]
        rows.insert(1, Row(f"{SOLUTION} on Linux", lab.solution, False, plain, is_on_linux=True))
    rows += wrong_ones(lab.home(), cases)
    for row in rows:
        row.tests = [test for test in row.tests if test.startswith(lab.part)]
    rows = [row for row in rows if row.tests]
    rows += _on_starter_transport(lab, rows, cases)
    every = [case.name for case in cases if case.name.startswith(lab.part)]
    width = max(len(row.name) for row in rows)
    for row in _graded(rows, options, every, is_matrix, jobs, lab.folder is None, progress):
        progress.say(row.line(width))
        for text in [] if row.should_fail else row.early_ends:
            progress.say(f"    note: {text}")
        for text in row.fallbacks if isinstance(lab, SystemLab) else []:
            progress.say(f"    warning: {text}")
        if row.should_fail and row.caught_by:
            breaks = f"breaks {printable(row.promise)}; " if row.promise else ""
            progress.say(f"    {breaks}caught by {', '.join(row.caught_by)}")
            if row.promise and row.promise not in row.broken:
                named = ", ".join(map(printable, row.broken)) or "no promise"
                progress.say(f"    note: the grader names {named} instead")
        if row.otherwise and not row.should_fail and row.transport is None:
            own = [word for word in _options_of(row, options) if not word.startswith("--listing=")]
            words = [*program_words(), *own, "--submission", row.path, "-k", row.otherwise[0]]
            progress.say(f"    to see why: {shlex.join(words)}")
    progress.end()
    right = sum(row.is_right() for row in rows)
    if "--virtual-time" not in options and any(row.otherwise and row.is_virtual for row in rows):
        progress.say(
            "The tests ran in virtual time, which is the default. If the lab was written "
            f"for real time, try `ovid lab check --real-time {shlex.quote(printable(lab.folder or lab.name()))}`. "
            'If that passes, add "clock": "real" to lab.json, so that submissions are graded in the same way.'
        )
    progress.say(f"{right} of {len(rows)} submissions behave as expected")
    return ALL_RIGHT if right == len(rows) else SOMETHING_WRONG


def report_coverage(lab: GradedLab, cases: list[Case], search: int, progress: Progress) -> None:
    """Prints what the short scripts of these tests leave out, if the lab has any."""
    if lab.model is not None and lab.model.episodes is not None:
        tests = [lab_model.number_of(case) for case in cases if lab_model.is_generated(case)]
        for line in episode_plan.describe(lab.model.episodes, tests, search):
            progress.say(printable(line))


def _on_starter_transport(lab: GradedLab, rows: list[Row], cases: list[Case]) -> list[Row]:
    transport = Path(lab.home(), patches.VARIANTS, TRANSPORT)
    if not transport.is_dir():
        return []
    replaced = {path.name for path in transport.iterdir()}
    found = [Row(f"variants/{TRANSPORT}", lab.reference(), False, [case.name for case in cases])]
    for row in rows:
        patch = patches.read(row.path) if row.should_fail and patches.find(row.path) else None
        if not patch or patch.base != Path(lab.reference()).resolve():
            continue
        if not replaced & patch.files.keys() and not OWN_TRANSPORT.search(patch.description):
            found.append(Row(f"{row.name} on the starter's transport", row.path, True, row.tests))
    return [replace(row, transport=transport) for row in found]


def _graded(
    rows: list[Row],
    options: list[str],
    every: list[str],
    is_matrix: bool,
    jobs: int,
    is_chatroom: bool,
    progress: Progress,
) -> Iterator[Row]:
    """Grades the rows and yields them. Those with only a few tests come last, and run `jobs` at a time."""
    few = [row for row in rows if row.should_fail and not is_matrix]
    for row in [row for row in rows if row not in few]:
        progress.show(f"{row.name}: all tests")
        _grade(row, options, every, True, is_chatroom and row.name == SOLUTION)
        yield row
    pool = waiting.Pool(jobs)
    try:
        futures = [pool.submit(_grade, row, [*options, "--jobs", "1"], every, False, False) for row in few]
        for row, future in zip(few, futures):
            progress.show(f"{row.name}: {len(row.tests)} tests")
            waiting.result(future)
            yield row
    finally:
        pool.shutdown(cancel_futures=True)


def wrong_ones(folder: str, cases: list[Case]) -> list[Row]:
    """The lab's wrong submissions, or a UsageError for one that does not say which tests catch it."""
    names = {case.name for case in cases}
    found = []
    for name, submission, text in _submissions(folder, patches.WRONG, True):
        path = os.path.join(submission, WHY) if os.path.isdir(submission) else submission
        caught = CAUGHT_BY.search(text)
        tests = NAME.findall(caught[1]) if caught else []
        if caught is None or not tests:
            raise UsageError(f"{printable(path)}: missing a line `Caught by: TEST, TEST`")
        unknown = [test for test in tests if test not in names]
        if unknown:
            line = text.count("\n", 0, caught.start()) + 1
            raise UsageError(f"{printable(path)}:{line}: unknown test {printable(unknown[0])}")
        breaks = BREAKS.search(text)
        found.append(Row(name, submission, True, tests, promise=breaks[1].strip() if breaks else ""))
    return found


def _submissions(home: str, kind: str, takes_folders: bool) -> Iterator[tuple[str, str, str]]:
    """The name, path and description of each submission in a subfolder, or a UsageError for a bad patch."""
    place = os.path.join(home, kind)
    entries = os.listdir(place) if os.path.isdir(place) else []
    for name in sorted({entry.removesuffix(patches.SUFFIX) for entry in entries if entry[0] != "."}):
        path = os.path.join(place, name)
        if patch := patches.find(path):
            yield f"{kind}/{name}", patch, patches.read(patch).description
        elif takes_folders and os.path.isdir(path):
            why = Path(path, WHY)
            try:
                text = plain(why.read_bytes())
            except OSError as error:
                reason = f"{error.strerror}; this file must name the tests that catch the submission"
                raise UsageError(printable(f"{why}: {reason}")) from error
            yield f"{kind}/{name}", path, text


def _grade(row: Row, options: list[str], every: list[str], runs_all: bool, is_default: bool) -> None:
    """`is_default`: it is what the grader takes, and builds in place, when no submission is named."""
    if row.transport is not None:
        _grade_on_transport(row, row.transport, options, every)
        return
    tests = every if runs_all and not row.is_on_linux else row.tests
    verdicts = trial_grading.grade(_options_of(row, options), None if is_default else row.path, tests)
    _note_failures(row, verdicts)
    row.trouble = trial_grading.trouble({test: verdicts[test] for test in row.tests})
    for test in row.tests:
        if not verdicts[test].trouble:
            is_wanted = (verdicts[test].word == CORRECT) != row.should_fail
            (row.as_wanted if is_wanted else row.otherwise).append(test)


def _options_of(row: Row, options: list[str]) -> list[str]:
    if not row.is_on_linux:
        return options
    values = {place + 1 for place, word in enumerate(options) if word in VIRTUAL_OPTIONS}
    kept = [word for place, word in enumerate(options) if word not in VIRTUAL_OPTIONS and place not in values]
    return [*(word for word in kept if word != "--virtual-time"), "--real-time"]


def _grade_on_transport(row: Row, transport: Path, options: list[str], every: list[str]) -> None:
    """The tests that a patch names are timed for its own transport, so here any test may catch it."""
    with tempfile.TemporaryDirectory(prefix="ovid-check-") as folder:
        os.chmod(folder, 0o755)
        submission = Path(folder, "submission")
        if row.should_fail:
            patches.read(row.path).write(submission)
        else:
            shutil.copytree(row.path, submission)
        for path in [*starters.python_transport(), *transport.glob("*.py")]:
            shutil.copy(path, submission)
        tests = sorted(every, key=lambda test: (test not in row.tests, not test.startswith(GENERATED)))
        verdicts = trial_grading.until_wrong(options, str(submission), tests)
    _note_failures(row, verdicts)
    row.tests, row.trouble = list(verdicts), "" if row.caught_by else trial_grading.trouble(verdicts)
    passed = [test for test in row.tests if verdicts[test].word == CORRECT]
    if row.should_fail:
        row.as_wanted, row.otherwise = row.caught_by, [] if row.caught_by else ["all of them"]
    else:
        row.as_wanted, row.otherwise = passed, row.caught_by


def _note_failures(row: Row, verdicts: dict[str, Verdict]) -> None:
    row.is_virtual = any("virtual" in verdict.remark for verdict in verdicts.values())
    row.early_ends = [f"in {test}, {text}" for test, each in verdicts.items() for text in each.early_ends]
    row.fallbacks = [f"{test}: {text}" for test, each in verdicts.items() for text in each.fallbacks]
    row.caught_by = trial_grading.wrong_tests(verdicts)
    row.broken = sorted({promise for test in row.caught_by for promise in verdicts[test].promises})
