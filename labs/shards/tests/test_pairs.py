"""One situation after another: clients append, their shard moves, and servers crash at some moment of that.

The three tests together have every pair of values from two of the factors below.
"""

from __future__ import annotations

import random
import threading
import time
import unittest
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

from cluster import (
    ACCEPTED,
    NO_ANSWER,
    OK,
    PROGRESS_SECONDS,
    SERVERS,
    control,
    empty_servers,
    expect,
    isolate,
    move,
    require,
    start,
)
from history import Append, History
from key_clients import Clients
from situations import Plan, Situation

NEVER, SHOWN, ACKNOWLEDGED = "never", "when a read first shows an append", "at the first answer to an append"
GIVEN_UP, IN_TRANSIT, ARRIVED = (
    "at the answer to the move",
    "during the move",
    "when the receiver first serves",
)
SENDER, RECEIVER, BOTH = "the sender", "the receiver", "both"
FACTORS = {
    "crash": (NEVER, SHOWN, ACKNOWLEDGED, GIVEN_UP, IN_TRANSIT, ARRIVED),
    "receiver at the move": ("running", "down", "paused", "cut off"),
    "victim": (SENDER, RECEIVER, BOTH),
    "second move": ("none", "back", "onward"),
    "kind of crash": ("kill", "power-loss"),
    "writers": ("one", "three at once, each with two copies"),
    "restart": ("at once", "late"),
    # A request can wake a server that is stuck.
    "clients during the move": ("reading", "silent"),
}
KEYS, CLIENTS = (0, 1), ("a", "b", "c")
# A client that waits for a moment asks so often without a pause.
QUICK_READS, LATE_SECONDS = 25, 3
READS_IN_MOVE = 4


def is_possible(situation: Situation) -> bool:
    return situation["victim"] != RECEIVER or situation["crash"] not in (SHOWN, ACKNOWLEDGED)


PLAN = Plan(FACTORS, is_possible, related=("crash", "kind of crash", "writers"))


class Pairs(unittest.TestCase):
    def test_first(self) -> None:
        PLAN.check(PLAN.scripts(3)[0], begin)

    def test_second(self) -> None:
        PLAN.check(PLAN.scripts(3)[1], begin)

    def test_third(self) -> None:
        PLAN.check(PLAN.scripts(3)[2], begin)


def begin() -> Callable[[Situation], None]:
    empty_servers()
    history, owners = History(), {key: key for key in KEYS}

    def play(situation: Situation) -> None:
        key = random.choice(KEYS)
        owners[key] = Episode(situation, history, key, owners[key]).play()

    return play


class Episode(Clients):
    """It begins and ends with all servers running, and with no shard on its way."""

    def __init__(self, situation: Situation, history: History, key: int, sender: int) -> None:
        super().__init__(history, key)
        self.situation, self.sender = situation, sender
        self.receiver, self.third = random.sample([server for server in SERVERS if server != sender], 2)
        self.victims = {SENDER: [sender], RECEIVER: [self.receiver], BOTH: [sender, self.receiver]}[
            situation["victim"]
        ]
        self.has_crashed = threading.Lock()
        self.down: set[int] = set()
        # The append that has raced with the move.
        self.overtaken: Append | None = None

    def play(self) -> int:
        """Returns the shard's last owner."""
        self.append_at_sender()
        self.hand_over()
        owner = {"none": self.receiver, "back": self.sender, "onward": self.third}[
            self.situation["second move"]
        ]
        if self.overtaken:
            expect(self.send(self.overtaken, self.receiver), OK)
        self.repeat_old_requests(self.receiver)
        expect(self.send(self.history.begin(self.key, CLIENTS[0]), self.receiver), OK)
        if owner != self.receiver:
            expect(move(self.receiver, self.key, owner), ACCEPTED)
        if self.down:
            self.restart()
            # The sender may now repeat a transfer that is long outdated.
            time.sleep(LATE_SECONDS)
        self.require_only_owner(owner)
        return owner

    def append_at_sender(self) -> None:
        clients, copies = (CLIENTS[:1], 1) if self.situation["writers"] == "one" else (CLIENTS, 2)
        appends = [self.history.begin(self.key, client) for client in clients]
        requests = [request for request in appends for _ in range(copies)]
        before = self.history.known(self.key)

        def write(request: Append) -> bool:
            reply = self.send(request, self.sender)
            if reply[0] != NO_ANSWER or not self.has_crashed.locked():
                expect(reply, OK)
                self.reach(ACKNOWLEDGED)
            return reply[0] == OK

        with ThreadPoolExecutor(len(requests)) as pool:
            tasks = [pool.submit(write, request) for request in requests]
            for _ in range(QUICK_READS * (self.situation["crash"] == SHOWN)):
                if self.read(self.sender) and self.history.known(self.key) != before:
                    break
            self.reach(SHOWN)
        open_requests = [request for request, task in zip(requests, tasks) if not task.result()]
        if self.down:
            self.restart()
            # A repeated append would restore what the crash has taken.
            self.await_arrival(self.sender)
        for request in open_requests:
            expect(self.send(request, self.sender), OK)

    def hand_over(self) -> None:
        state = self.situation["receiver at the move"]
        if state == "cut off":
            isolate(self.receiver)
        elif state != "running":
            control("kill" if state == "down" else "pause", self.receiver)
        self.request_move()
        if state != "running":
            self.restart(without=self.receiver)
            self.require_refusal(self.sender)
            time.sleep(random.uniform(0.1, 1.5))
            if state == "down" or self.receiver in self.down:
                self.down.discard(self.receiver)
                start(self.receiver)
            if state == "cut off":
                control("heal")
            elif state == "paused":
                control("resume", self.receiver)
        if self.situation["crash"] == IN_TRANSIT:
            time.sleep(random.uniform(0, 0.005))
            self.reach(IN_TRANSIT)
        self.restart()
        if self.situation["crash"] == ARRIVED:
            if not any(self.read(self.receiver) for _ in range(QUICK_READS)):
                self.await_arrival(self.receiver, pause_seconds=0.02)
            self.reach(ARRIVED)
            # An owner must go on without its predecessor.
            if self.situation["restart"] == "late" and self.victims == [self.sender]:
                return
            self.restart()
        if self.situation["clients during the move"] == "silent":
            time.sleep(PROGRESS_SECONDS)
            require(self.read(self.receiver), self.missing(self.receiver))
        else:
            self.require_refusal(self.sender)
            self.await_arrival(self.receiver)

    def request_move(self) -> None:
        """Unless the clients are silent, reads and an append reach the sender together with the move."""

        def watch() -> None:
            for _ in range(READS_IN_MOVE):
                if not self.read(self.sender):
                    return

        with ThreadPoolExecutor() as pool:
            tasks: list[Future[object]] = []
            if self.situation["clients during the move"] == "reading":
                self.overtaken = self.history.begin(self.key, CLIENTS[1])
                tasks += [
                    pool.submit(watch),
                    pool.submit(watch),
                    pool.submit(self.send, self.overtaken, self.sender),
                ]
                time.sleep(random.uniform(0, 0.002))
            expect(move(self.sender, self.key, self.receiver), ACCEPTED)
            self.reach(GIVEN_UP)
        for task in tasks:
            task.result()

    def reach(self, moment: str) -> None:
        """Crashes the victims if this is the situation's moment, and no other thread has reached it."""
        if moment == self.situation["crash"] and self.has_crashed.acquire(blocking=False):
            control(self.situation["kind of crash"], *self.victims)
            self.down.update(self.victims)

    def restart(self, without: int | None = None) -> None:
        servers = sorted(self.down - {without})
        if servers and self.situation["restart"] == "late":
            time.sleep(LATE_SECONDS)
        for server in random.sample(servers, len(servers)):
            self.down.remove(server)
            start(server)
