"""A signal that interrupts a wait for other threads leaves them able to finish."""

import itertools
import signal
import sys
import threading
import unittest
from concurrent.futures import Future

import packages  # noqa: F401

from ovid_grader.judge import waiting


class Waiting(unittest.TestCase):
    def interrupt_at(self, line, futures):
        """Sends SIGINT before that line of a wait. Returns whether the wait has so many."""
        lines = itertools.count()

        def trace(frame, event, _argument):
            if event == "line" and "concurrent" in frame.f_code.co_filename and next(lines) == line:
                signal.raise_signal(signal.SIGINT)
            return trace

        sys.settrace(trace)
        try:
            waiting.done(futures, 0)
        except KeyboardInterrupt:
            return True
        finally:
            sys.settrace(None)
        self.assertLessEqual(next(lines), line, "the signal was lost")
        return False

    def test_workers_finish_wherever_the_signal_comes(self):
        self.addCleanup(
            signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler)
        )
        for line in itertools.count():
            futures = [Future(), Future()]
            if not self.interrupt_at(line, futures):
                break
            for future in futures:
                worker = threading.Thread(target=future.set_result, args=[1], daemon=True)
                worker.start()
                worker.join(10)
                self.assertFalse(worker.is_alive(), f"line {line}")
        self.assertGreater(line, 10)

    def test_a_result_may_take_longer_than_a_slice(self):
        future = Future()
        threading.Timer(2 * waiting.SLICE_SECONDS, future.set_result, [7]).start()
        self.assertEqual(waiting.result(future), 7)
