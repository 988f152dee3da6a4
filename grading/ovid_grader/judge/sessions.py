"""Lets the runs of a submission in virtual time share their beginnings, which are mostly the servers' starts.

A run in a session has the same hash as one in a sandbox of its own, but the snapshots count against its limits, and it
has no `stopall`. So no failure is ever reported from a session: the caller repeats it in a new sandbox.
"""

from __future__ import annotations

import contextlib
import threading
from dataclasses import dataclass, replace

from ovid_grader.judge.submission import Submission
from ovid_grader.judge.tester import Settings
from ovid_grader.sandbox import container
from ovid_grader.sandbox.order import Finished, Limits, Order
from ovid_grader.sandbox.session import Session
from ovid_master.run.trials import PTRACE
from ovid_master.system import trace_files

# The grader ends a session long before this.
SECONDS = 1e9
# Of the memory that a test can have.
SNAPSHOT_SHARE = 0.25


@dataclass
class _Open:
    session: Session
    order: Order
    resources: contextlib.ExitStack


class Sessions:
    """The sessions of one submission. There are as many as runs have overlapped."""

    def __init__(self, submission: Submission, settings: Settings) -> None:
        self._submission = submission
        self._lock = threading.Lock()
        # Hidden tests have their own, so that nothing of them can reach the files of a visible test.
        self._idle: dict[bool, list[_Open]] = {False: [], True: []}
        self._busy = 0
        self._jobs, wanted = settings.jobs, settings.limits.memory_bytes
        per_job = (container.memory_max() or container.NO_LIMIT_BYTES) // self._jobs
        self._snapshot_bytes = int(SNAPSHOT_SHARE * min(wanted, per_job))
        # Whether snapshots could take memory that a run in a new sandbox needs.
        self._is_tight = per_job < 2 * wanted
        self._is_usable = submission.isolation.side_by_side()
        submission.resources.callback(self._close)

    def run(
        self, limits: Limits, arguments: list[str], script: str, traces_to: str | None, is_hidden: bool
    ) -> Finished | None:
        """Like `Submission.run`. After a session has failed, the result is always None."""
        assert limits.seconds is not None
        with self._lock:
            if not self._is_usable or self._submission.sandboxes.stopping.is_set():
                return None
            if self._is_tight and self._busy >= self._jobs:
                return None
            idle = self._idle[is_hidden].pop() if self._idle[is_hidden] else None
            self._busy += 1
        if idle is None:
            self.make_room()
        own, finished = idle or self._open(limits), None
        try:
            arguments = self._submission.master_arguments(own.order, arguments, traces_to is not None, PTRACE)
            finished = own.session.run(arguments, script, limits.seconds, traces_to)
        finally:
            with self._lock:
                self._busy -= 1
                self._is_usable &= finished is not None
                self._idle[is_hidden].append(own)
            if not self._is_usable:
                self._close()
        return finished and self._submission.without_costs(finished)

    def make_room(self) -> None:
        """Call this before starting another sandbox."""
        if self._is_tight:
            self._close()

    def _open(self, limits: Limits) -> _Open:
        order = self._submission.master_order(replace(limits, seconds=SECONDS))
        order.is_session, order.snapshot_bytes = True, self._snapshot_bytes
        with contextlib.ExitStack() as resources:
            resources.enter_context(self._submission.occupy(order))
            child = resources.enter_context(self._submission.sandboxes.start(order))
            session = Session(child, limits.output_bytes + trace_files.BYTES_MAX)
            return _Open(session, order, resources.pop_all())

    def _close(self) -> None:
        with self._lock:
            idle, self._idle = self._idle, {False: [], True: []}
        for each in (*idle[False], *idle[True]):
            each.resources.close()
