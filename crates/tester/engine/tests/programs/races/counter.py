"""Two threads count to 200 in rounds. The argument names the way in which they do it."""

import contextlib
import sys
import threading
import time

way, counts, flags = sys.argv[1], [0], [False]
locks, barrier = [threading.Lock(), threading.Lock()], threading.Barrier(2)
# Since 3.10, Python switches threads only at calls and in loops.
guard = contextlib.nullcontext() if sys.version_info >= (3, 10) else locks[0]


def work(own):
    for _ in range(100):
        time.sleep(0.005)
        barrier.wait()
        if way == "racy":
            counts[0] = abs(counts[0]) + 1  # RACE
        elif way == "deadlock":
            with locks[own], contextlib.nullcontext(), locks[1 - own]:  # DEADLOCK
                counts[0] += 1
        else:
            with guard:
                counts[0] += 1
    if own:
        time.sleep(0.02)
        flags[0] = True
    while way == "spinning" and not flags[0]:
        pass


other = threading.Thread(target=work, args=[1])
other.start()
work(0)
other.join()
print(counts[0])
