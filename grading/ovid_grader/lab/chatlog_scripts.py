"""Random scripts for a replicated chat log: a few episodes with one kind of fault each, then reads on all servers.

Every episode begins and ends with all servers running and connected. A script waits for an acknowledgement
only where the assignment promises one, whichever server leads.
"""

from __future__ import annotations

from collections.abc import Callable

# Labs may import the constants of these modules from here.
from ovid_grader.lab.chatlog_search import *  # noqa: F403
from ovid_grader.lab.chatlog_search import SearchScript
from ovid_grader.lab.chatlog_steps import *  # noqa: F403

EPISODES = 3


class Script(SearchScript):
    """A script under construction. A lab adds episodes in a subclass."""

    def compose(self, episodes: list[Callable[[], None]]) -> list[str]:
        """The lines of a whole script with some of these episodes."""
        self.start(self.servers)
        self.commit(self._rng.choice(self.servers))
        for episode in self._rng.sample(episodes, EPISODES):
            episode()
        self.finish()
        return self.lines

    def partition(self) -> None:
        """Both sides get messages. An even split leaves no majority."""
        size = self._rng.randint(1, len(self.servers) // 2)
        small = self._rng.sample(self.servers, size)
        large = self._others(small)
        self.commit(self._rng.choice(small))
        self._read(small[:1])
        self._partition(small, large)
        self._add("sleep 100")
        if self._rng.random() < 0.5:
            self._add("reset * *")
        stranded = [self._send(self._rng.choice(small)) for _ in range(self._rng.randint(1, 2))]
        if self._rng.random() < 0.5:
            self._send(self._rng.choice(large), stranded[-1])
        mid = self._send(self._rng.choice(large))
        if len(large) >= self._majority:
            self._await([mid])
        self._sleep(300, 700)
        self._read([small[0], large[0]])
        self._add("heal")
        self._await(self._open)

    def crash(self) -> None:
        """Any number of servers die while messages are under way."""
        victims = self._rng.sample(self.servers, self._rng.randint(1, len(self.servers)))
        for server in self._rng.sample(self.servers, 2):
            self._send(server)
        self._sleep(0, 30)
        self._add(*(f"{server} crash" for server in victims))
        survivors = self._others(victims)
        if len(survivors) >= self._majority:
            self.commit(self._rng.choice(survivors))
        self._read(survivors[:1])
        self._recover(victims)

    def handover(self) -> None:
        """A server is cut off right after an acknowledgement, while its decision is still in flight."""
        server = self._rng.choice(self.servers)
        others = self._others([server])
        self._add(f"delay {server} * 100")
        self.commit(server)
        self._partition([server], others)
        self._add(f"reset {server} *")
        self.commit(self._rng.choice(others))
        self._read([server, others[0]])
        self._add("heal")

    def pause(self) -> None:
        """A server wakes up with a message and an outdated view."""
        server = self._rng.choice(self.servers)
        self.commit(server)
        self._add(f"pause {server}")
        self._send(server)
        self._send(self._rng.choice(self._others([server])))
        self._sleep(600, 1200)
        self._add(f"resume {server}")
        self._await(self._open)

    def slow_links(self) -> None:
        """Several servers get messages over links that delay, split, merge and lose data."""
        self._add(f"{self._rng.choice(('split', 'merge'))} * *")
        for _ in range(2):
            sender, receiver = self._rng.sample(self.servers, 2)
            self._add(f"delay {sender} {receiver} {self._rng.randint(50, 400)}")
        for _ in range(4):
            self._send(self._rng.choice(self.servers))
            self._sleep(0, 250)
        self._add("reset * *", "heal")
        self._await(self._open)
