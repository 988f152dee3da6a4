"""What the grader has found out about a run, as data. No decision may depend on the wording of a finding.

docs/lab/grading.md describes the fields and the kinds, which the JSON report publishes.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum

from ovid_grader.judge.cause import Cause
from ovid_grader.sandbox import redaction

# Why a submission was not built, or a run did not reach its end.
BUILD_FAILED, LIMIT, KILLED, SILENCE = "build_failed", "limit", "killed", "silence"
# Why there is no verdict.
UNAVAILABLE, INTERRUPTED, INTERNAL, FAULT_MODEL = "unavailable", "interrupted", "internal", "fault_model"
STOPPED = "stopped"  # by --stop-at, or for a debugger
# What the checkers found. The master's problems keep their own kinds.
WRONG_OUTPUT, BROKEN_PROMISE, INVALID, FIGURE = "wrong_output", "broken_promise", "invalid", "figure"
# A report of a race detector or a sanitizer, and a busy loop that virtual time has slowed down.
SANITIZER, SLOWED = "sanitizer", "slowed"
# A failure counts although the test has passed a run on Linux itself.
PASSED_ON_LINUX = "passed_on_linux"
# Help with debugging.
STANDARD_ERROR, NOTE, SHRUNK, SAVED, TRACE, REPEAT = "stderr", "note", "shrunk", "saved", "trace", "repeat"
STANDARD_OUTPUT, BREAKPOINT, ROUNDS, CAUSE = "stdout", "breakpoint", "rounds", "cause"
MISTAKE = "mistake"  # one of the usual ones, which mistakes.py lists
# A check that one test did not get.
REAL_TIME, UNSEARCHED, ENDED_EARLY = "real_time", "unsearched", "ended_early"
# Caveats about a whole run.
SELF_CHECK, NO_RELAY, NO_VIRTUAL_TIME = "self_check", "no_relay", "no_virtual_time"
OTHER_RUNTIME = "other_runtime"  # than the one that the handout records


class Blame(Enum):
    """Whose fault a finding is."""

    SUBMISSION = "submission"
    ENVIRONMENT = "environment"  # the machine, the grader, or the way in which it was called
    LAB = "lab"
    NOBODY = "nobody"


class Audience(Enum):
    """Who can use a finding."""

    STUDENT = "student"
    OPERATOR = "operator"  # It refers to files on the machine that ran the grader, or reveals the seed.


@dataclass(frozen=True)
class Finding:
    """One fact about a run."""

    kind: str
    text: str
    blame: Blame = Blame.NOBODY
    line: int | None = None  # of the script
    audience: Audience = Audience.STUDENT
    promise: str | None = None  # the name of a broken promise
    cause: Cause | None = field(default=None, compare=False)  # the data behind a finding of the kind CAUSE

    def __post_init__(self) -> None:
        # Every report, record and page takes its texts from here.
        object.__setattr__(self, "text", redaction.text(self.text))

    @staticmethod
    def of_cause(cause: Cause) -> Finding:
        """The finding that tells a cause."""
        return Finding(CAUSE, cause.text(), cause=cause)

    @property
    def prevents_verdict(self) -> bool:
        """Whether the run says nothing about the submission."""
        return self.blame in (Blame.ENVIRONMENT, Blame.LAB)


def notes(*texts: str) -> list[Finding]:
    """Findings that only inform."""
    return [Finding(NOTE, text) for text in texts]


def for_students(findings: list[Finding]) -> list[Finding]:
    """The findings that students may read."""
    return [finding for finding in findings if finding.audience is Audience.STUDENT]


def for_operator(kind: str, text: str) -> Finding:
    """A finding that is of no use on another machine."""
    return Finding(kind, text, audience=Audience.OPERATOR)
