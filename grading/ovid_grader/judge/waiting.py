"""Starts and waits for other threads in a thread that Ctrl-C may interrupt.

`concurrent.futures` keeps its locks if a signal's handler raises inside it, and the workers then wait forever. So
the handler runs only between its calls, and each wait is short.
"""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from typing import TypeVar

S = TypeVar("S")
T = TypeVar("T")


class Pool(ThreadPoolExecutor):
    def submit(self, function: Callable[..., T], /, *arguments: object, **keywords: object) -> Future[T]:
        with deferred_signals():
            return super().submit(function, *arguments, **keywords)

    def results(self, function: Callable[[S], T], items: Iterable[S]) -> list[T]:
        """Like `map`. After an exception, no further item starts."""
        futures: list[Future[T]] = []
        try:
            futures.extend(self.submit(function, item) for item in items)
            return [result(future) for future in futures]
        finally:
            with deferred_signals():
                for future in futures:
                    future.cancel()


def done(futures: Collection[Future[T]], seconds: float) -> set[Future[T]]:
    """Those that are done, as soon as there is one or after `seconds`."""
    deadline = time.monotonic() + seconds
    while True:
        with deferred_signals():
            found = wait(futures, min(seconds, SLICE_SECONDS), FIRST_COMPLETED).done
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


@contextlib.contextmanager
def deferred_signals() -> Iterator[None]:
    """Handles an ending signal only after the block."""
    with noted_signals() as signals:
        yield
    if signals:
        signal.raise_signal(signals[0])


ENDING_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
SLICE_SECONDS = 0.05
