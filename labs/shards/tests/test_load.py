"""Clients append and read while shards move. faults.toml injects the faults."""

from __future__ import annotations

import random
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from cluster import (
    ACCEPTED,
    MISDIRECTED,
    NO_ANSWER,
    OK,
    PROGRESS_SECONDS,
    SERVERS,
    Reply,
    expect,
    expect_at,
    get,
    move,
)
from history import History

KEYS, CLIENTS = (0, 1, 8), ("a", "b", "c")
LOAD_SECONDS, BEAT_SECONDS = 6, 0.3
OLD_COPY_CHANCE = 0.25
# Longer than all faults and the progress after them.
RETRY_SECONDS = 60


class Load(unittest.TestCase):
    def setUp(self) -> None:
        self.ends_at = time.monotonic() + LOAD_SECONDS
        self.history = History()

    def test_moves_under_faults(self) -> None:
        with ThreadPoolExecutor(len(CLIENTS) + 1) as pool:
            for task in [pool.submit(self.move_shards), *(pool.submit(self.write, name) for name in CLIENTS)]:
                task.result()
        # The last faults end, and the last moves finish.
        time.sleep(2 * PROGRESS_SECONDS)
        for key in KEYS:
            owner, value = self.read(key)
            expect_at(owner, key, value)

    def beat(self) -> bool:
        """Waits for the next moment at which all threads act, so that their requests race."""
        time.sleep(BEAT_SECONDS - time.monotonic() % BEAT_SECONDS + random.uniform(0, 0.003))
        return time.monotonic() < self.ends_at

    def move_shards(self) -> None:
        while self.beat():
            at_owner(partial(move, shard=random.choice((0, 1)), to=random.choice(SERVERS)), ACCEPTED)

    def write(self, client: str) -> None:
        while self.beat():
            request = self.history.begin(random.choice(KEYS), client)
            at_owner(request.send, OK)
            self.history.acknowledge(request)
            if random.random() < OLD_COPY_CHANCE:
                at_owner(random.choice(self.history.acknowledged).send, OK)
            if random.random() < 0.5:
                self.read(random.choice(KEYS))

    def read(self, key: int) -> tuple[int, str]:
        known = self.history.known(key)
        owner, value = at_owner(partial(get, key=key), OK)
        self.history.check(key, known, owner, value)
        return owner, value


def at_owner(request: Callable[[int], Reply], status: int) -> tuple[int, str]:
    """Repeats a request until a server takes it. Returns that server and its answer."""
    began = time.monotonic()
    while (waited := time.monotonic() - began) < RETRY_SECONDS:
        for server in random.sample(SERVERS, len(SERVERS)):
            reply = request(server)
            if reply[0] not in (NO_ANSWER, MISDIRECTED):
                expect(reply, status)
                return server, reply[1]
        time.sleep(0.05 + waited / 2)
    raise AssertionError(f"a shard has had no owner for {RETRY_SECONDS} s")
