"""Detects early that no server of a submission ever replies, so that fifty tests need not each wait for a timeout.

A single test can be silent for reasons of its own. So two runs without any reply only start a trial at the lab's pace.
In the chat room, the trial sends every command to one server, and then to a grid of three. In other labs it is the
shortest test. If any server replies, all tests run.
"""

from __future__ import annotations

import threading
from dataclasses import dataclass, field

from ovid_grader.judge.verdict import Record
from ovid_master.trace import report

RUNS_MIN = 2
# With fewer tests left the trial takes longer than they do.
LEFT_MIN = 3
# The trial takes a minute if no server replies; a limit for tests may be shorter.
TRIAL_SECONDS = 120.0
# One script for each lab whose verbs are known here. Each question is the first one that some server is asked, since a
# server may stop at one that it does not know yet.
TRIALS = {
    "chatroom": """0 start 1 10000
0 alive
0 broadcast trial
0 get
0 crash
0 start 3 10000
1 start 3 10001
2 start 3 10002
1 alive
0 broadcast trial
0 get
2 get
"""
}


# How lines begin that the master prints by itself, whatever the servers do.
MASTER_WORDS = ("Invalid ", "Timeout!", report.ERROR_MESSAGE)


def wants_answer(expected: str) -> bool:
    """Whether a test can only be right when some server answers."""
    return any(line.strip() and not line.startswith(MASTER_WORDS) for line in expected.splitlines())


def heard(record: Record, is_whole: bool) -> bool | None:
    """Whether any server said anything in a run; None if the run was too short to tell."""
    kinds = {problem.get("kind") for problem in record.problems}
    if "bad_answer" in kinds or any(event["event"] in ("answer", "heard") for event in record.events):
        return True
    return False if is_whole and kinds - {"bad_command"} else None


@dataclass
class Silence:
    """What the runs so far have shown."""

    silent_runs: int = 0
    is_settled: bool = False  # something was heard, or the trial has begun
    lock: threading.Lock = field(default_factory=threading.Lock)

    def take(self, was_heard: bool | None) -> bool:
        """Counts a run. Returns True once, when the trial is due."""
        with self.lock:
            self.silent_runs += was_heard is False
            if self.is_settled or (not was_heard and self.silent_runs < RUNS_MIN):
                return False
            self.is_settled = True
            return not was_heard
