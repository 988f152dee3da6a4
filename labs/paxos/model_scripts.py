"""Random scripts for the Paxos lab: the episodes of any replicated chat log, and one with a crash point."""

from __future__ import annotations

import random

from chatlog_scripts import Script
from ranges import choose_kind


def generate(rng: random.Random) -> list[str]:
    """The lines of one script."""
    script = PaxosScript(rng)
    episodes = [script.partition, script.partition, script.crash, script.crash_point, script.handover]
    return script.compose([*episodes, script.pause, script.slow_links])


def explore(rng: random.Random) -> list[str]:
    """The lines of one script for the search."""
    script = Script(rng)

    def stream() -> list[str]:
        return script.explore(fast_share=0.8)

    def walk() -> list[str]:
        return script.walk(restart_share=0.15)

    usual = [walk, stream, script.load, walk, script.crash_points, script.takeovers, walk]
    return choose_kind(rng, [*usual, script.echoes, *usual, stream, script.load, walk])()


class PaxosScript(Script):
    """A script that may use the crash verbs of the Paxos lab."""

    def crash_point(self) -> None:
        """A server dies in the middle of a phase, or right after it if it does not take part."""
        victim = self._rng.choice(self.servers)
        others = self._others([victim])
        verb = self._rng.choice(("P1a", "P2a", "P2a", "Decision", "Decision", "AfterP1b", "AfterP2b"))
        receivers = [] if verb.startswith("After") else self._rng.sample(others, self._rng.randint(0, 2))
        self._add(" ".join([f"{victim} crash{verb}", *map(str, sorted(receivers))]))
        self._send(victim)
        self._sleep(400, 700)
        self._add(f"{victim} crash")
        self._read(others)
        self.commit(self._rng.choice(others))
        self._recover([victim])
