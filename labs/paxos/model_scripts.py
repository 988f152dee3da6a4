"""Random scripts for the Paxos lab: the episodes of any replicated chat log, and one with a crash point."""

from __future__ import annotations

import random
from itertools import permutations, product

from chatlog_scripts import Script
from ranges import choose_kind, sweep

# The rounds of `contests`, and the time for a ballot to reach its crash point.
CONTESTS, BALLOT_MS = 14, 1200


def generate(rng: random.Random) -> list[str]:
    """The lines of one script."""
    script = PaxosScript(rng)
    episodes = [script.partition, script.partition, script.crash, script.crash_point, script.handover]
    return script.compose([*episodes, script.pause, script.slow_links])


def explore(rng: random.Random) -> list[str]:
    """The lines of one script for the search."""
    script = PaxosScript(rng)

    def stream() -> list[str]:
        return script.explore(fast_share=0.8)

    quorums = script.quorums
    usual = [quorums, stream, script.load, *[quorums] * 4]
    return choose_kind(rng, [*usual, script.echoes, *usual, quorums, quorums, script.contests])()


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

    def contests(self) -> list[str]:
        """Several ballots compete for one slot, and a crash interrupts each.

        The first two leave different values at two of the three acceptors. Each series of leaders and partners
        follows, the shortest first. Only the last leader learns its decision, and the others must reach the same one.
        """
        self._begin(3)
        pairs = list(permutations(range(3), 2))
        series = [each for length in (1, 2) for each in product(pairs, repeat=length)]
        # A ballot's value reaches either the leader's own acceptor or the partner's.
        for later, keeps_value in sweep(self._rng, list(product(series, (False, True))), CONTESTS):
            roles = self._rng.sample(self.servers, 3)
            rivals = [(0, 2), (1, 2)] if keeps_value else [(2, 0), (2, 1)]
            *interrupted, last = [(roles[one], roles[other]) for one, other in (*rivals, *later)]
            for leader, partner in interrupted:
                self._interrupt(leader, partner, "AfterP1b" if keeps_value else f"P2a {partner}")
            self._interrupt(*last, "AfterP2b")
            survivors = self._others([last[0]])
            self._meet(*survivors)
            self.commit(self._rng.choice(survivors))
            self._read(self.servers)
            self._add("heal")
            self.commit(last[0])
            self._sleep(300, 500)
        return self._settle()

    def _interrupt(self, leader: int, partner: int, point: str) -> None:
        """One of the two dies, and restarts alone, so that the ballot goes no further."""
        victim = partner if point.startswith("After") else leader
        self._meet(leader, partner)
        self._add(f"{victim} crash{point}")
        self._send(leader)
        self._add(f"sleep {BALLOT_MS}", f"{victim} crash")
        self._partition(*([server] for server in self.servers))
        self.start([victim])
