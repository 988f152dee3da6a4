#!/usr/bin/env python3
"""A job queue in Redis: jobs.py work NAME [--recover] | submit | check"""

import contextlib
import os
import sys
import time
from pathlib import Path
from typing import Any

from antithesis.assertions import sometimes  # type: ignore[import-untyped]
from redis import Redis, RedisError

redis: Any = Redis("n1", socket_timeout=2, decode_responses=True)
# All commands of the test share this folder.
ACCEPTED = Path("accepted")


def work(name: str, recovers: bool) -> None:
    """Exits on any error, and relies on being restarted. A job stays in the worker's own list until it is done."""
    while True:
        left = recovers and redis.lindex(name, 0)
        sometimes(bool(left), "a worker resumes an interrupted job", {})
        if job := left or redis.blmove("jobs", name, 1):
            time.sleep(0.1)
            redis.pipeline().sadd("done", job).lrem(name, 1, job).execute()


def submit() -> None:
    with contextlib.suppress(RedisError), ACCEPTED.open("a", buffering=1) as accepted:
        for part in range(4):
            job = f"{os.environ['OVID_REQUEST']}.{part}"
            redis.rpush("jobs", job)
            print(job, file=accepted)


def check() -> None:
    ACCEPTED.touch()
    if missing := set(ACCEPTED.read_text().split()) - redis.smembers("done"):
        sys.exit(f"These jobs have not run: {' '.join(sorted(missing))}")


if sys.argv[1] == "work":
    work(sys.argv[2], "--recover" in sys.argv)
else:
    {"submit": submit, "check": check}[sys.argv[1]]()
