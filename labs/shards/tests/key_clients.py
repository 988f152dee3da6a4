"""The requests for one key, with each answer checked against the history."""

from __future__ import annotations

import random
import time

from cluster import MISDIRECTED, OK, PROGRESS_SECONDS, SERVERS, expect, get, require
from history import Append, History

OLD_COPIES = 4


class Clients:
    def __init__(self, history: History, key: int) -> None:
        self.history, self.key = history, key

    def send(self, request: Append, server: int) -> tuple[int, str]:
        reply = request.send(server)
        if reply[0] == OK:
            self.history.acknowledge(request)
        return reply

    def read(self, server: int) -> bool:
        """Whether the server serves the key."""
        known = self.history.known(self.key)
        reply = get(server, self.key)
        if reply[0] == OK:
            self.history.check(self.key, known, server, reply[1])
        return reply[0] == OK

    def await_arrival(self, server: int, pause_seconds: float = 0.2) -> None:
        deadline = time.monotonic() + PROGRESS_SECONDS
        while not self.read(server):
            require(time.monotonic() < deadline, self.missing(server))
            time.sleep(pause_seconds)
            pause_seconds = min(0.2, 1.2 * pause_seconds)

    def missing(self, server: int) -> str:
        return f"server {server} does not serve key {self.key} within {PROGRESS_SECONDS} s"

    def require_refusal(self, server: int) -> None:
        status = get(server, self.key)[0]
        require(
            status == MISDIRECTED,
            f"server {server} does not own key {self.key}, but gives {status or 'no answer'} instead of 421",
        )

    def repeat_old_requests(self, owner: int) -> None:
        """The latest append of each client comes again, and so do a few older ones."""
        own = [request for request in self.history.acknowledged if request.key == self.key]
        latest = {request.client: request for request in own}
        for request in [*latest.values(), *random.sample(own, min(len(own), OLD_COPIES))]:
            expect(request.send(owner), OK)
        require(self.read(owner), self.missing(owner))

    def require_only_owner(self, owner: int) -> None:
        self.await_arrival(owner)
        self.repeat_old_requests(owner)
        for server in SERVERS:
            if server != owner:
                self.require_refusal(server)
