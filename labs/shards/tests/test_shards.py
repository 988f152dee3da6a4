"""Scenarios with faults at chosen moments. Each gets empty servers, so server 0 owns the shards 0, 3 and 6."""

import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from cluster import (
    ACCEPTED,
    MISDIRECTED,
    OK,
    PROGRESS_SECONDS,
    SERVERS,
    SHARDS,
    append,
    arrives,
    control,
    empty_servers,
    expect,
    expect_at,
    get,
    isolate,
    move,
    start,
)


class Scenario(unittest.TestCase):
    def setUp(self) -> None:
        empty_servers()


class Serve(Scenario):
    def test_owners(self) -> None:
        for key in range(SHARDS + 2):
            expect_at(key % SHARDS % len(SERVERS), key, "")

    def test_append(self) -> None:
        expect(append(0, 0, "a", "ada", 1), OK)
        expect(append(0, 8, "b", "ada", 2), OK)
        expect(append(0, 0, ' "é"\n', "ada", 3), OK)
        expect(append(1, 0, "c", "ada", 4), MISDIRECTED)
        expect_at(0, 0, 'a "é"\n')
        expect_at(0, 8, "b")

    def test_repeated_request(self) -> None:
        for text, client, number in [("a", "ada", 1), ("a", "bob", 1), ("b", "ada", 2)] * 2:
            expect(append(0, 0, text, client, number), OK)
        expect_at(0, 0, "aab")


class Move(Scenario):
    def test_around(self) -> None:
        large = "x" * 100_000
        expect(append(0, 8, large, "ada", 1), OK)
        expect(move(1, 0, 2), MISDIRECTED)
        for number, (owner, to) in enumerate([(0, 0), (0, 1), (1, 2), (2, 0)], 1):
            expect(append(owner, 0, "a", "bob", number), OK)
            expect(move(owner, 0, to), ACCEPTED)
            expect_at(to, 0, "a" * number)
            expect_at(to, 8, large)
            expect_at(0, 3, "")

    def test_repeated_request(self) -> None:
        expect(append(0, 0, "a", "ada", 1), OK)
        expect(move(0, 0, 1), ACCEPTED)
        expect_at(1, 0, "a")
        expect(append(1, 0, "a", "ada", 1), OK)
        expect_at(1, 0, "a")

    def test_concurrent(self) -> None:
        """Exactly the appends that the old owner has acknowledged reach the new one."""
        acknowledged = []
        with ThreadPoolExecutor(5) as pool:
            for number in range(1, 9):
                owner, to = (number - 1) % 2, number % 2
                words = [f"{client}{number}" for client in "abcd"]
                appends = [pool.submit(append, owner, 0, f"{word} ", word[0], number) for word in words]
                expect(pool.submit(move, owner, 0, to).result(), ACCEPTED)
                for word, task in zip(words, appends):
                    if task.result()[0] != MISDIRECTED:
                        expect(task.result(), OK)
                        acknowledged.append(word)
                self.assertTrue(arrives(to, 0), f"shard 0 does not reach server {to}")
                self.assertEqual(sorted(get(to, 0)[1].split()), sorted(acknowledged))

    def test_partition(self) -> None:
        expect(append(0, 0, "a", "ada", 1), OK)
        isolate(1)
        expect(move(0, 0, 1), ACCEPTED)
        for _ in range(4):
            expect(get(0, 0), MISDIRECTED)
            expect(append(0, 0, "b", "ada", 2), MISDIRECTED)
            expect(move(0, 0, 2), MISDIRECTED)
            time.sleep(5)
        control("heal")
        expect_at(1, 0, "a")

    def test_other_shards(self) -> None:
        control("pause", 1)
        expect(move(0, 0, 1), ACCEPTED)
        for number in range(1, 6):
            time.sleep(0.3)
            expect(append(0, 3, "a", "ada", number), OK)
        expect(move(0, 3, 2), ACCEPTED)
        self.assertTrue(arrives(2, 3), "the move to server 2 waits for the move to server 1")
        control("resume", 1)
        expect_at(1, 0, "")
        expect_at(2, 3, "aaaaa")

    def test_late_acknowledgement(self) -> None:
        """Shards return to server 0 before it has learnt that they arrived."""
        for shard in (0, 3, 6) * 3:
            expect(append(0, shard, "a", f"ada{shard}", 1), OK)
            control("pause", 1)
            expect(move(0, shard, 1), ACCEPTED)
            time.sleep(0.3)
            control("pause", 0)
            control("resume", 1)
            # A protocol with several rounds needs server 0 first.
            if not arrives(1, shard, 0.3):
                control("resume", 0)
                expect_at(1, shard, "a")
            expect(move(1, shard, 0), ACCEPTED)
            time.sleep(0.3)
            control("resume", 0)
            time.sleep(1)
            expect_at(0, shard, "a")


class Crash(Scenario):
    def test_owner(self) -> None:
        # A power loss sometimes spares unsynced data.
        for number in range(1, 7):
            expect(append(0, 0, "a", "ada", number), OK)
            control("power-loss", 0)
            start(0)
            expect_at(0, 0, "a" * number)
            expect(append(0, 0, "a", "ada", number), OK)
            expect_at(0, 0, "a" * number)

    def test_sender(self) -> None:
        expect(append(0, 0, "a", "ada", 1), OK)
        control("kill", 1)
        expect(move(0, 0, 1), ACCEPTED)
        control("power-loss", 0)
        start(0)
        expect(get(0, 0), MISDIRECTED)
        start(1)
        expect_at(1, 0, "a")

    def test_receiver(self) -> None:
        expect(append(0, 0, "a", "ada", 1), OK)
        expect(move(0, 0, 1), ACCEPTED)
        expect_at(1, 0, "a")
        time.sleep(1)
        control("power-loss", 0, 1)
        start(0)
        start(1)
        expect_at(1, 0, "a")

    def test_repeated_transfer(self) -> None:
        """Server 0 crashes before it learns that two shards have arrived. One then changes, and one moves on."""
        control("pause", 1)
        expect(move(0, 0, 1), ACCEPTED)
        expect(move(0, 3, 1), ACCEPTED)
        time.sleep(0.5)
        control("kill", 0)
        control("resume", 1)
        # Whether they arrive without server 0 depends on the protocol.
        has_changed, has_left = arrives(1, 0, 1), arrives(1, 3, 1)
        if has_changed:
            expect(append(1, 0, "a", "ada", 1), OK)
        if has_left:
            expect(move(1, 3, 2), ACCEPTED)
            self.assertTrue(arrives(2, 3), "shard 3 does not reach server 2")
        start(0)
        time.sleep(PROGRESS_SECONDS)
        expect_at(1, 0, "a" if has_changed else "")
        expect_at(2 if has_left else 1, 3, "")
