"""A child takes the steps that the arguments name. It prints the errors of its calls, and the time after each step."""

import ctypes
import os
import select
import signal
import sys
import threading
import time

libc = ctypes.CDLL(None, use_errno=True)


def error_of(*words):
    return ctypes.get_errno() if libc.syscall(*map(ctypes.c_long, words)) < 0 else 0


STEPS = {
    "io_uring": lambda: error_of(425, 0, 0),
    "openat2": lambda: error_of(437, 0, 0, 0, 0),
    "epoll": select.epoll,
    "poll": lambda: select.select([], [], [], 0),
    "thread": lambda: threading.Thread().start(),
    "profile": lambda: signal.setitimer(signal.ITIMER_PROF, 99),
    "alarm": lambda: signal.setitimer(signal.ITIMER_REAL, 99),
    "fail": lambda: os._exit(1),
}

if not os.fork():
    results = []
    for step in sys.argv[1:]:
        results.append(STEPS[step]())
        print(results[-1] if isinstance(results[-1], int) else step, time.monotonic_ns(), flush=True)
    os._exit(0)
os.wait()
