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
    append,
    expect,
    expect_at,
    get,
    move,
    require,
)

KEYS, CLIENTS = (0, 1, 8), ("a", "b", "c")
LOAD_SECONDS, BEAT_SECONDS = 6, 0.3
# Longer than all faults and the progress after them.
RETRY_SECONDS = 60


class Load(unittest.TestCase):
    def setUp(self) -> None:
        self.ends_at = time.monotonic() + LOAD_SECONDS
        # For each key: the words that were sent, with those acknowledged before each; and all values read.
        self.sent: dict[int, dict[str, set[str]]] = {key: {} for key in KEYS}
        self.acknowledged: dict[int, set[str]] = {key: set() for key in KEYS}
        self.reads: dict[int, list[list[str]]] = {key: [] for key in KEYS}

    def test_moves_under_faults(self) -> None:
        with ThreadPoolExecutor(len(CLIENTS) + 1) as pool:
            for task in [pool.submit(self.move_shards), *(pool.submit(self.write, name) for name in CLIENTS)]:
                task.result()
        # The last faults end, and the last moves finish.
        time.sleep(2 * PROGRESS_SECONDS)
        for key in KEYS:
            owner, value = self.read(key)
            expect_at(owner, key, value)
            for words in self.reads[key]:
                require(value.split()[: len(words)] == words, f"key {key} was {words}, but ends as {value!r}")

    def beat(self) -> bool:
        """Waits for the next moment at which all threads act, so that their requests race."""
        time.sleep(BEAT_SECONDS - time.monotonic() % BEAT_SECONDS + random.uniform(0, 0.003))
        return time.monotonic() < self.ends_at

    def move_shards(self) -> None:
        while self.beat():
            at_owner(partial(move, shard=random.choice((0, 1)), to=random.choice(SERVERS)), ACCEPTED)

    def write(self, client: str) -> None:
        number = 0
        while self.beat():
            number += 1
            key, word = random.choice(KEYS), f"{client}{number}"
            self.sent[key][word] = self.acknowledged[key].copy()
            at_owner(partial(append, key=key, text=f"{word} ", client=client, number=number), OK)
            self.acknowledged[key].add(word)
            if random.random() < 0.5:
                self.read(random.choice(KEYS))

    def read(self, key: int) -> tuple[int, str]:
        """A read has each word that was acknowledged or read before it began, once and in a possible order."""
        known = self.acknowledged[key].union(*self.reads[key])
        owner, value = at_owner(partial(get, key=key), OK)
        words, place = value.split(), f"key {key} is {value!r} at server {owner}"
        require(known <= set(words), f"{place}, which lacks {sorted(known - set(words))}")
        for index, word in enumerate(words):
            require(word in self.sent[key], f"{place}, but nobody has appended {word}")
            require(word not in words[:index], f"{place}, with {word} twice")
            require(self.sent[key][word] <= set(words[:index]), f"{place}, with {word} too early")
        self.reads[key].append(words)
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
