"""The time of a run. It is real unless `--virtual-time` has installed another clock."""

from __future__ import annotations

import selectors
import time

Events = list[tuple[selectors.SelectorKey, int]]


class Clock:
    """Real time."""

    is_virtual = False
    # A wait with less time left than this is over.
    resolution_seconds = 0.0

    def now(self) -> float:
        """Monotonic seconds."""
        return time.monotonic()

    def unix_ns(self) -> int:
        """The calendar time."""
        return time.time_ns()

    def sleep(self, seconds: float) -> None:
        """Lets the servers run without listening to them."""
        time.sleep(seconds)

    def selector(self) -> selectors.BaseSelector:
        """A selector for `select`."""
        return selectors.DefaultSelector()

    def select(self, selector: selectors.BaseSelector, limit_seconds: float) -> Events:
        """Lets the servers run until the selector has events."""
        return selector.select(limit_seconds)

    def fingerprint(self) -> str:
        """A hash of what the servers have done so far, if a run can be repeated."""
        return ""


current = Clock()


def now() -> float:
    """Monotonic seconds of the current clock."""
    return current.now()
