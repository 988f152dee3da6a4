"""Waits for other threads in a thread that Ctrl-C may interrupt.

`concurrent.futures` keeps its locks if a signal's handler raises inside it, and the workers then wait forever. So
these functions run the handler only between two short waits.
"""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from collections.abc import Collection, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from typing import TypeVar

T = TypeVar("T")


def done(futures: Collection[Future[T]], seconds: float) -> set[Future[T]]:
    """Those that are done, as soon as there is one or after `seconds`."""
    deadline = time.monotonic() + seconds
    while True:
        with noted_signals() as signals:
            found = wait(futures, min(seconds, SLICE_SECONDS), FIRST_COMPLETED).done
        if signals:
            signal.raise_signal(signals[0])
        if found or time.monotonic() >= deadline:
            return found


def result(future: Future[T]) -> T:
    done([future], float("inf"))
    return future.result()


@contextlib.contextmanager
def noted_signals() -> Iterator[list[int]]:
    """Lists the ending signals of the block instead of handling them. What nohup ignores stays ignored."""
    signals: list[int] = []
    is_main = threading.current_thread() is threading.main_thread()
    handlers = {
        number: signal.signal(number, lambda number, _: signals.append(number))
        for number in ENDING_SIGNALS
        if is_main and signal.getsignal(number) != signal.SIG_IGN
    }
    try:
        yield signals
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


ENDING_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
SLICE_SECONDS = 0.05
