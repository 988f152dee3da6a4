"""A shard travels on while its first sender has not yet heard that it arrived.

Every route of two or three moves occurs, once with that sender running and once with it killed.
"""

from __future__ import annotations

import random
import time
import unittest
from collections.abc import Callable

from cluster import ACCEPTED, OK, SERVERS, control, empty_servers, expect, isolate, move, start, within
from history import History
from key_clients import Clients
from situations import Plan, Situation

# A is the first sender, and B its receiver.
ROUTES = ("A B C", "A B A", "A B A B", "A B A C", "A B C A", "A B C B")
PLAN = Plan({"route": ROUTES, "A after the first move": ("running", "killed")})
KEY = 0
# A hand-over may take several rounds of messages. Each turn is longer than TCP's first retransmission takes.
ROUNDS_MAX, TURN_SECONDS = 4, 0.3
GLANCE_SECONDS, ABSENCE_SECONDS = 0.01, 3


class Routes(unittest.TestCase):
    def test_all(self) -> None:
        PLAN.check(PLAN.scripts(1)[0], begin)


def begin() -> Callable[[Situation], None]:
    empty_servers()
    return Traveller(History(), KEY).play


class Traveller(Clients):
    owner = KEY

    def play(self, situation: Situation) -> None:
        others = random.sample([server for server in SERVERS if server != self.owner], 2)
        servers = dict(zip("ABC", (self.owner, *others)))
        first, second, *rest = (servers[letter] for letter in situation["route"].split())
        self.move_unacknowledged(second)
        down = set[int]()
        if situation["A after the first move"] == "killed" and self.read(second):
            control("kill", first)
            down.add(first)
        control("heal")
        # The last receiver is away, so that an outdated message finds the shard on its way.
        for count, receiver in enumerate(rest, 1):
            self.await_arrival(self.owner, pause_seconds=GLANCE_SECONDS)
            if count == len(rest) and receiver not in down:
                control("kill", receiver)
                down.add(receiver)
            self.append_and_move(receiver)
            if receiver in down:
                time.sleep(ABSENCE_SECONDS)
                start(receiver)
                down.remove(receiver)
        self.await_arrival(self.owner)
        self.append()
        for server in down:
            start(server)
        time.sleep(ABSENCE_SECONDS)
        self.require_only_owner(self.owner)

    def append(self) -> None:
        expect(self.send(self.history.begin(self.key, "a"), self.owner), OK)

    def append_and_move(self, receiver: int) -> None:
        self.append()
        expect(move(self.owner, self.key, receiver), ACCEPTED)
        self.owner = receiver

    def move_unacknowledged(self, receiver: int) -> None:
        """The receiver runs only while it is cut off, so it stays cut off when it first serves the shard."""
        control("pause", receiver)
        self.append_and_move(receiver)
        for turn in range(1, ROUNDS_MAX + 1):
            time.sleep(TURN_SECONDS)
            isolate(receiver)
            control("resume", receiver)
            if within(0.1, lambda: self.read(receiver), pause_seconds=0.05) or turn == ROUNDS_MAX:
                return
            control("pause", receiver)
            control("heal")
