"""Random scripts for the Raft lab: the episodes of any replicated chat log, and two that make logs diverge."""

from __future__ import annotations

import random

from chatlog_episodes import ChatLogEpisodes
from chatlog_scripts import Script
from ranges import choose_kind


def generate(rng: random.Random) -> list[str]:
    """The lines of one script."""
    script = RaftScript(rng)
    episodes = [script.partition, script.crash, script.handover, script.pause, script.slow_links]
    return script.compose([*episodes, script.stranded_leader, script.stranded_leader, script.churn])


def explore(rng: random.Random) -> list[str]:
    """The lines of one script for the search."""
    script = Script(rng)

    def stream() -> list[str]:
        return script.explore(fast_share=0.1)

    quorums = script.quorums
    usual = [script.race, stream, script.load, *[quorums] * 4]
    return choose_kind(rng, [*usual, script.echoes, *usual, script.race, quorums, quorums])()


class RaftEpisodes(ChatLogEpisodes):
    """A new leader learns what is committed only by committing a new entry (5.4.2)."""

    NEEDS_MESSAGE = True


class RaftScript(Script):
    """A script that uses Raft's election restriction to know the leader."""

    def stranded_leader(self) -> None:
        """A leader collects entries that it cannot commit, and then meets a part of the new majority."""
        leader = self._elect()
        others = self._others([leader])
        self._partition([leader], others)
        self._add("reset * *")
        for _ in range(self._rng.randint(1, 5)):
            self._send(leader)
        witness = self._rng.choice(others)
        self.commit(witness)
        self._read([witness])
        met = self._rng.sample(others, self._majority - 1)
        restarted = self._rng.choice(([], [leader], met))
        self._add(*(f"{server} crash" for server in restarted))
        self._partition([leader, *met], self._others([leader, *met]))
        self.start(restarted)
        if leader in restarted:
            self._open.clear()  # Its messages may be lost.
        self._send(leader)
        self._await(self._open)
        self._read([leader, *met])
        self._add("heal")

    def churn(self) -> None:
        """The majority changes about as fast as leaders are elected, while all servers get messages."""
        for _ in range(4):
            large = self._rng.sample(self.servers, self._majority)
            self._partition(large, self._others(large))
            self._add("reset * *")
            for server in self.servers:
                self._send(server)
            self._sleep(100, 1000)
            self._read(large[:1])
        self._add("heal")
        self._await(self._open)

    def _elect(self) -> int:
        """Returns the leader: the only member of its majority that had the latest entry, unless n is even."""
        leader, *others = self._rng.sample(self.servers, len(self.servers))
        for followers in (others[: self._majority - 1], others[1 - self._majority :]):
            self._partition([leader, *followers], self._others([leader, *followers]))
            self.commit(leader)
        return leader
