"""A signal that interrupts a wait for other threads leaves them able to finish."""

import itertools
import signal
import sys
import threading
import time
import unittest
from concurrent.futures import Future

import packages  # noqa: F401

from ovid_grader.judge import waiting


class Waiting(unittest.TestCase):
    def setUp(self):
        self.addCleanup(
            signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler)
        )

    def interrupt_at(self, line, function, *arguments):
        """Sends SIGINT before that line of the threads' library. Returns whether the call has so many."""
        lines = itertools.count()

        def trace(frame, event, _argument):
            is_library = frame.f_globals["__name__"].startswith(("concurrent.", "threading"))
            if event == "line" and is_library and next(lines) == line:
                signal.raise_signal(signal.SIGINT)
            return trace

        sys.settrace(trace)
        try:
            function(*arguments)
        except KeyboardInterrupt:
            return True
        finally:
            sys.settrace(None)
        self.assertLessEqual(next(lines), line, "the signal was lost")
        return False

    def test_workers_finish_wherever_the_signal_comes(self):
        for line in itertools.count():
            futures = [Future(), Future()]
            if not self.interrupt_at(line, waiting.done, futures, 0):
                break
            for future in futures:
                worker = threading.Thread(target=future.set_result, args=[1], daemon=True)
                worker.start()
                worker.join(10)
                self.assertFalse(worker.is_alive(), f"line {line}")
        self.assertGreater(line, 10)

    def test_a_pool_waits_for_its_workers_wherever_the_signal_interrupts_a_submission(self):
        for line in itertools.count():
            threads, pool = set(threading.enumerate()), waiting.Pool(1)
            was_interrupted = self.interrupt_at(line, pool.submit, time.sleep, 0.01)
            ending = threading.Thread(target=pool.shutdown, daemon=True)
            ending.start()
            ending.join(10)
            self.assertEqual(set(threading.enumerate()) - threads, set(), f"line {line}")
            if not was_interrupted:
                break
        self.assertGreater(line, 10)

    def test_results_keep_their_order_and_end_at_an_exception(self):
        with waiting.Pool(2) as pool:
            self.assertEqual(pool.results(abs, [-3, 1, -2]), [3, 1, 2])
            with self.assertRaises(TypeError):
                pool.results(abs, [1, "two"])

    def test_a_result_may_take_longer_than_a_slice(self):
        future = Future()
        threading.Timer(2 * waiting.SLICE_SECONDS, future.set_result, [7]).start()
        self.assertEqual(waiting.result(future), 7)
