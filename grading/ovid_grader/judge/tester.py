"""The interface between the runner, which decides how often a test runs, and a kind of lab, which runs it once."""

from __future__ import annotations

import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from ovid_grader.judge.cause import Cause
from ovid_grader.judge.checks import Check
from ovid_grader.judge.failures import Failures, Kept
from ovid_grader.judge.findings import (
    BREAKPOINT,
    BROKEN_PROMISE,
    SANITIZER,
    STOPPED,
    UNAVAILABLE,
    WRONG_OUTPUT,
    Blame,
    Finding,
)
from ovid_grader.judge.mistakes import Mistake
from ovid_grader.judge.published import Published
from ovid_grader.judge.replay import Replay
from ovid_grader.judge.run_folder import RunFolder
from ovid_grader.judge.submission import Submission
from ovid_grader.judge.traces import Traces
from ovid_grader.lab import lab_model
from ovid_grader.lab.cases import Case
from ovid_grader.lab.history import Violation
from ovid_grader.sandbox import container
from ovid_grader.sandbox.order import Limits
from ovid_grader.sandbox.sanitizers import Reports
from ovid_grader.sandbox.work_folder import remove_tree
from ovid_master.system.debug_flags import DebugFlags
from ovid_master.system.text import printable

LAB_PACE, READY_PACE = "lab", "ready"
# The first failures are the first of the written tests, and the first of the generated ones.
NO_CAUSES, FIRST_CAUSES, ALL_CAUSES = "none", "first", "all"
# A person may take days, and the copies of a run for a shell or for going backwards take memory.
VISIT_SECONDS, VISIT_MEMORY_FACTOR = 1e6, 4


@dataclass
class Settings:
    """What holds for all tests of one call."""

    limits: Limits
    pace: str = READY_PACE
    framing: str | None = None  # in place of the lab's
    jobs: int = 1
    repeat: int = 1
    hide_expected: bool = False
    one_pace: bool = False
    # Its optional second argument is the folder of a test that is not the lab's.
    repeat_command: Callable[..., str] = lambda *_: ""
    traces: Traces | None = None
    run_seconds_max: float | None = None  # for all tests together, from the call of `grade_all` on
    model: lab_model.Model | None = None
    failures: Failures | None = None
    seed: int | None = None  # of each test's first run in virtual time; None for real time
    has_power_loss: bool = False
    search_scripts: int = 0  # for each generated test, in virtual time
    has_real_time_tests: bool = True  # whether the tests that ask for real time get it
    runs: RunFolder | None = None
    unavailable: dict[Check, str] = field(default_factory=dict)  # why this machine lacks each of these checks
    unsearched: str | None = None  # the teacher's verdict for a test whose search cannot finish
    sanitizers_count: bool = False  # whether a report of a race detector or a sanitizer fails a test
    fails_fast: bool = False  # whether no test starts after a wrong one
    logs_calls: bool = False  # whether the files of a test include its system calls
    causes: str = NO_CAUSES  # which failures get one

    def seed_of(self, case: Case, repetition: int) -> int | None:
        """The seed of one run of a test, or None for real time. `--failed` gives tests their own seeds."""
        if self.seed is None or (self.has_real_time_tests and case.wants_real_time):
            return None
        return (self.seed if case.seed is None else case.seed) + repetition


@dataclass(frozen=True)
class Visit:
    """How a run is debugged."""

    flags: DebugFlags = field(default_factory=DebugFlags)
    console: list[int] = field(default_factory=list)  # see the master's console.py

    def limits(self, usual: Limits) -> Limits:
        """The limits of the sandbox."""
        if not (self.console or self.flags.given()):
            return usual
        seconds = VISIT_SECONDS if self.console else usual.seconds
        wider = replace(usual, seconds=seconds, memory_bytes=VISIT_MEMORY_FACTOR * usual.memory_bytes)
        return container.fit(wider, container.memory_max())


NO_VISIT = Visit()


@dataclass
class Attempt:
    """One run of one test."""

    correct: bool
    seconds: float
    findings: list[Finding]
    cause: Finding | None = None  # why it did not come to its end
    came: str = ""
    interrupted: bool = False
    curable: bool = False  # whether the servers may have failed only for lack of time
    is_hurried: bool = False  # whether they got less time than the assignment allows
    traces: str | None = None  # the folder with what the servers wrote about this run
    heard: bool | None = None  # whether any server said anything; None when nobody can know
    violation: Violation | None = None
    virtual: Replay | None = None  # for a run in virtual time
    # Whether the servers broke a promise in a way that neither more time nor a luckier run can excuse.
    is_unsafe: bool = False
    fallback: str = ""  # why this run in real time replaces one in virtual time
    published: Published | None = None
    is_unrepeatable: bool = False  # whether two runs of its test with the same seed have differed
    undecided: str = ""  # why only the teacher can give this run a verdict
    case: Case | None = None  # selects exactly this run, if it was in virtual time
    agent: str | None = None  # the debugger whose agent was loaded
    credit: float = 0.0  # see `Case.score`
    extra: float = 0.0  # likewise
    may_differ_on_linux: bool = False  # whether virtual time itself may be why it has not passed
    mistake: Mistake | None = None  # the usual mistake that a failed run shows

    @staticmethod
    def stopped(text: str, traces: str | None = None, line: int | None = None) -> Attempt:
        """A run that ended for debugging."""
        finding = Finding(STOPPED, printable(text, keep="\n"), Blame.ENVIRONMENT, line)
        return Attempt(False, 0.0, [finding], traces=traces)

    @staticmethod
    def unavailable(reason: str) -> Attempt:
        """A run for which this machine lacks something."""
        return Attempt(False, 0.0, [Finding(UNAVAILABLE, f"cannot run: {reason}", Blame.ENVIRONMENT)])

    @property
    def did_run(self) -> bool:
        """Whether the run says anything about the submission."""
        return not any(finding.prevents_verdict for finding in self.findings)

    @property
    def symptom(self) -> tuple[str, bool] | None:
        """The broken promise and whether it is one of timing, or else the kind of the first problem.

        A wrong output is no symptom, since the same output can be right under other faults.
        """
        if self.violation is not None:
            return self.violation.promise, self.violation.is_timing
        blamed = (each.kind for each in self.findings if each.blame is Blame.SUBMISSION)
        return next(((kind, False) for kind in blamed if kind != WRONG_OUTPUT), None)

    def repeats(self, original: Attempt) -> bool:
        """Whether it has the same failure.

        One bug can show as a fork of the log in one run and as a lost entry in the next, so all unsafe answers are
        the same.
        """
        if not self.did_run or self.interrupted or self.symptom is None:
            return False
        return self.is_unsafe if original.is_unsafe else self.symptom == original.symptom

    @property
    def line(self) -> int | None:
        """The script line at which the run went wrong. The checkers have priority over the master's problems."""
        placed = [(finding.line, finding.kind) for finding in self.findings if finding.line is not None]
        checked = [line for line, kind in placed if kind in (WRONG_OUTPUT, BROKEN_PROMISE)]
        return min(checked, default=placed[0][0] if placed else None)

    def despite(self) -> list[str]:
        """A note on what virtual time refused in a run that counts all the same, if it refused anything."""
        why = self.virtual.obstacle(True) if self.virtual else None
        return [f"this failure counts although {why}"] if why else []

    def add_reports(self, reports: Reports | None, do_count: bool) -> None:
        """Adds what a race detector or a sanitizer has printed. No luckier run excuses a report that counts."""
        if reports is None:
            return
        count = f"{reports['count']} report{'s' * (reports['count'] != 1)}"
        heading = f"a race detector or sanitizer printed {count}. The first is from {reports['source']}:"
        text = "\n  | ".join(map(printable, [heading, *reports["first"]]))
        if do_count:
            self.findings.insert(0, Finding(SANITIZER, text, Blame.SUBMISSION))
            self.correct, self.curable, self.is_unsafe = False, False, True
        else:
            self.findings.append(Finding(SANITIZER, f"note: {text}"))

    def add_breakpoint(self, text: str | None) -> None:
        """Adds the engine's notice of a `breakpoint()` that it has skipped, if there is one."""
        if text:
            call = printable(text).partition(" without a terminal")[0]
            advice = "which affects no verdict. It prompts on a terminal if -k selects the test"
            self.findings.append(Finding(BREAKPOINT, f"note: {call}, {advice}"))

    def drop_traces(self) -> None:
        """Deletes what the servers wrote about this run."""
        if self.traces is not None:
            remove_tree(self.traces)

    def timing(self) -> str:
        """What follows the seconds in the test's line."""
        return f" virtual, hash {self.virtual.fingerprint}" if self.virtual else ""

    def failure(self) -> tuple[int | None, Finding | None, tuple[str, bool] | None]:
        """Equal for two runs that failed at the same script line and for the same reason."""
        promise = (self.violation.promise, self.violation.is_timing) if self.violation else None
        return self.line, self.cause, promise


@dataclass
class Search:
    """How a search has ended."""

    scripts: int  # that have run to their end
    findings: list[Finding]
    # The script at which it stopped, with its run: a failure, or a run that has no verdict.
    stop: tuple[Case, Attempt] | None = None
    obstacle: str = ""  # why a script was not searched
    planned: int = 0


class Tester(ABC):
    """Runs the tests of one kind of lab against one submission."""

    search_unit = "script"  # what a result calls one step of the search

    def __init__(self, submission: Submission, settings: Settings) -> None:
        self.submission = submission
        self.settings = replace(settings, limits=container.fit(settings.limits, container.memory_max()))
        # For each test, the first script of its search that has called `breakpoint()`.
        self.at_breakpoint: dict[str, Case] = {}

    def new_trace_folder(self, is_needed: bool = False) -> str | None:
        """A place for the files of one attempt, if they are wanted."""
        is_wanted = is_needed or self.settings.traces or self.settings.runs
        return tempfile.mkdtemp(prefix="trace-", dir=self.submission.work) if is_wanted else None

    @abstractmethod
    def attempt(self, case: Case, pace: str, limit_seconds: float | None = None) -> Attempt:
        """One run of one test, in virtual time if the test has a seed. `limit_seconds` replaces the usual limit."""

    @abstractmethod
    def attempt_with_call_log(self, case: Case) -> Attempt:
        """One run of a test that has a seed. Its `traces` include the log of system calls."""

    @abstractmethod
    def visit(self, case: Case, visit: Visit) -> Attempt:
        """Exactly one run of a visible test that has a seed, for debugging."""

    def has_several_runs(self, case: Case) -> bool:
        """Whether only grading a test tells which of its runs the page shows."""
        return self.has_search(case) or self.settings.has_power_loss

    def wants_call_log(self, case: Case) -> bool:
        """Whether --syscall-log applies to a test."""
        return self.settings.logs_calls and case.seed is not None and not case.is_hidden

    def reconsider(self, case: Case, attempt: Attempt) -> Attempt:
        """The attempt that counts for a test whose run has not passed. It may be another one, in real time."""
        return attempt

    def has_search(self, case: Case) -> bool:
        """Whether the test has a search where virtual time is available."""
        return False

    def search(self, case: Case, passed: Attempt) -> Search:
        """Looks for a failure beyond a test that has passed. The test must have a search and a seed."""
        raise NotImplementedError

    def trial(self, cases: list[Case]) -> tuple[str, str] | None:
        """A script that shows whether servers answer at all, and its description; see silence.py."""
        return None

    def keep(self, case: Case, failed: Attempt) -> Kept:
        """Shrinks and saves a generated test that has failed."""
        return Kept([])

    def find_cause(self, failed: Attempt, shrinking_runs: int) -> Cause | None:
        """Experiments on a run of a visible test that has failed in virtual time."""
        return None
