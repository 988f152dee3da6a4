"""Turns a failed generated test into an ordinary test that its author can read and rerun."""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from ovid_grader.judge import holds, smaller
from ovid_grader.judge.findings import SAVED, SHRUNK, Finding, for_operator
from ovid_grader.judge.shrink import Shrinker
from ovid_grader.lab import lab_model
from ovid_grader.lab.cases import Case
from ovid_grader.lab.history import DIED, FAULT, SENT, Violation
from ovid_grader.sandbox import redaction
from ovid_master.script import lab_file, labs
from ovid_master.script.script import Command, read_through
from ovid_master.system.text import clipped, encode, printable
from ovid_master.trace import report

if TYPE_CHECKING:
    from ovid_grader.judge.tester import Attempt

SHRINK_SECONDS = 60.0
# Candidates mostly wait, so several run at once where each has its own network.
SHRINK_JOBS = 4
SHOWN_LINES_MAX, SHOWN_CHARACTERS_MAX = 60, 100
# What a run in virtual time counts for.
RUN_SECONDS, LINES_PER_SECOND = 0.2, 400
# In the `.output` of a saved failure.
RECORDED = "failed with the hash "
RECORDED_HASH = re.compile(f"^{RECORDED}([0-9a-f]+)$", re.MULTILINE)
BROKEN = re.compile("^broken promise ", re.MULTILINE)

# Runs a test. The first flag asks for the lab's pace, and the second one for a trace.
Rerun = Callable[[Case, bool, bool], "Attempt"]


@dataclass(frozen=True)
class Kept:
    """What has become of a failure."""

    # Where it is saved.
    findings: list[Finding]
    # The shorter script that has replaced the test's, with its run. The run's first finding lists it.
    shrunk: tuple[Case, Attempt] | None = None
    command: str = ""  # runs the saved script
    runs: int = 0  # of the shrinking


def recorded_hash(case: Case) -> str | None:
    """The hash of the run that failed, if the test is a saved failure."""
    found = RECORDED_HASH.search(case.expected) if lab_model.is_promises_only(case) else None
    return found[1] if found else None


def is_rightly_unanswered(lab: str, case: Case, events: list[dict[str, Any]]) -> bool:
    """Whether a saved failure lacks only the answer to its last line, after a fault.

    That answer may have been the mistake, as when a minority acknowledges. The model decides whether it is due.
    """
    lines = [event.get("line") for event in events if event.get("kind") == report.NO_ANSWER]
    if not lines or recorded_hash(case) is None or not BROKEN.search(case.expected):
        return False
    *_, (number, last) = read_through(encode(case.script), labs.find(lab))
    is_wait = isinstance(last, Command) and last.verb is not None and last.verb.does == lab_file.AWAIT
    is_sent = any(event["event"] == SENT and event.get("line") == number for event in events)
    has_fault = any(event["event"] in (FAULT, DIED) for event in events)
    return (is_wait or is_sent) and has_fault and lines == [number]


@dataclass
class Failures:
    """The failed generated tests of one call of the grader."""

    folder: str
    shrink_seconds: float
    jobs: int
    # The command that runs a saved test.
    rerun_command: Callable[[Case], str]
    _promises: set[str] = field(default_factory=set)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def keep(self, lab: str, case: Case, failed: Attempt, rerun: Rerun) -> Kept:
        """Shrinks and saves the test. `lab` is the master's `--lab`."""
        shrunk, lines_run = None, list[int]()
        if failed.violation is not None and self._is_first(failed.violation):
            shrunk = self._shrink(lab, case, failed, rerun, lines_run)
        if shrunk is not None:
            shrunk[1].findings.insert(0, Finding(SHRUNK, _listing(case, shrunk[0])))
            case, failed = shrunk
        reason = lab_model.explain(failed.violation) if failed.violation is not None else []
        reason += [f"{RECORDED}{failed.virtual.fingerprint}"] if failed.virtual else []
        saved = replace(case, name=case.name.removeprefix(lab_model.GENERATED))
        path = os.path.join(self.folder, saved.name)
        try:
            os.makedirs(self.folder, exist_ok=True)
            _write(f"{path}.input", case.script.splitlines())
            _write(f"{path}.output", [lab_model.PROMISES_ONLY, *map(redaction.text, reason)])
        except OSError as error:
            said = f"the script cannot be saved in {printable(self.folder)}: {error.strerror} (--failures)"
            return Kept([for_operator(SAVED, said)], shrunk, runs=len(lines_run))
        command = self.rerun_command(saved)
        said = f"saved as {printable(path)}.input; to run it: {command}"
        return Kept([for_operator(SAVED, said)], shrunk, command, len(lines_run))

    def _is_first(self, violation: Violation) -> bool:
        """Shrinking is slow, so it is done once for each promise."""
        with self._lock:
            is_first = violation.promise not in self._promises
            self._promises.add(violation.promise)
        return is_first and self.shrink_seconds > 0

    def _shrink(
        self, lab: str, whole: Case, failed: Attempt, rerun: Rerun, lines_run: list[int]
    ) -> tuple[Case, Attempt] | None:
        """`lines_run` gets the length of each script that is tried."""
        violation = failed.violation
        assert violation is not None

        def violation_in(attempt: Attempt) -> Violation | None:
            """A run that was cut short would make a slow test."""
            return attempt.violation if attempt.cause is None and attempt.repeats(failed) else None

        def case_of(lines: list[str], seed: int | None) -> Case:
            return replace(whole, script="\n".join(lines) + "\n", expected=lab_model.PROMISES_ONLY, seed=seed)

        def fails_at(lines: list[str], seed: int | None) -> int | None:
            lines_run.append(len(lines))
            found = violation_in(rerun(case_of(lines, seed), False, False))
            return last_line(found, lines) if found else None

        def failing_run(lines: list[str]) -> holds.Events | None:
            attempt = rerun(case_of(lines, seed), False, False)
            return attempt.virtual.events if attempt.virtual and violation_in(attempt) else None

        all_lines, seed = whole.script.splitlines(), whole.seed
        lines = all_lines[: last_line(violation, all_lines)]
        shrinker = Shrinker(labs.find(lab), lambda each: fails_at(each, seed), self.jobs, self.shrink_seconds)
        if seed is not None:
            # Runs are counted instead of timed, so that the machine's speed cannot change the result.
            shrinker = replace(
                shrinker,
                clock=lambda: len(lines_run) * RUN_SECONDS + sum(lines_run) / LINES_PER_SECOND,
                batch=smaller.BATCH,
            )
            if (plain := holds.limited(lines, 0)) != lines and failing_run(plain):
                lines = plain
            first = smaller.Failure(lines, seed)
            best = smaller.shortest(shrinker, first, lambda each: fails_at(each.lines, each.seed))
            seed = best.seed
            lines = holds.fewest(best.lines, failing_run)
        else:
            lines = shrinker.shrink(lines, len(lines))
        if lines == all_lines:
            return None
        # The result may be a prefix that has never run by itself, or may have failed by chance.
        confirmed = rerun(case_of(lines, seed), violation.is_timing, True)
        if violation_in(confirmed):
            return case_of(lines, seed), confirmed
        confirmed.drop_traces()
        return None


def _listing(whole: Case, shrunk: Case) -> str:
    lines = shrunk.script.splitlines()
    text = [
        f"  {number:2}  {printable(clipped(line, SHOWN_CHARACTERS_MAX))}"
        for number, line in enumerate(lines, 1)
    ]
    if (left_out := len(lines) - SHOWN_LINES_MAX) > 0:
        text[:left_out] = [f"      [the first {left_out} lines are only in the saved file]"]
    seed = f", with the seed {shrunk.seed}" if shrunk.seed is not None else ""
    return "\n".join([f"shrunk from {len(whole.script.splitlines())} to {len(lines)} lines{seed}:", *text])


def last_line(violation: Violation, lines: list[str]) -> int:
    """The number of the last line of a script that the violation needs."""
    return max((event.line for event in violation.evidence), default=len(lines))


def _write(path: str, lines: list[str]) -> None:
    with open(path, "w", encoding="utf-8") as file:
        file.writelines(f"{line}\n" for line in lines)
