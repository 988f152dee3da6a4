"""The situations of Bayou's short scripts."""

from __future__ import annotations

from itertools import combinations
from typing import ClassVar

from episodes import LARGE, NONE, SMALL, Episodes, Situation, ids
from model_scripts import CUT_MS

NEW_SONG, OVERWRITE, DELETE = "add a song", "overwrite", "add and delete"
OLDEST, NEWEST = "oldest", "newest"
LINE, RING = "line", "ring"
PARTITIONED, BOTH = "a partition while it retires", "a neighbour retires too"
CLIENTS = (13, 14, 15)
SONGS = ("river", "hill")
URL_BYTES_MAX = 100
# A little more than the deadline.
ROUND_MS = 4010


class BayouEpisodes(Episodes):
    """Three servers and three clients. The oldest server is the primary, at least until server 0 retires.

    A partition can `stall` the data until it ends, `lose` that data then, or `cut` the connections at once.
    """

    CLUSTERS = (LINE, RING)
    FAULTS = (
        *(
            "reset oldest",
            "stall oldest",
            "lose oldest",
            "cut newest",
            "breakConn oldest",
            "breakConn newest",
        ),
        *("retire oldest", "retire newest"),
    )
    COMMANDS = (NEW_SONG, OVERWRITE, DELETE)
    SERVERS = (OLDEST, NEWEST)
    SIZES = (SMALL, LARGE)
    SECOND_FAULTS = (NONE, PARTITIONED, BOTH)
    LONGEST_MS: ClassVar = {"cut newest": CUT_MS.high}
    # Many designs send their whole log to each peer, so a long one is expensive.
    EPISODES_MAX, BURST_COMMANDS, MOMENTS, RUSH_MOMENTS = 5, 3, 2, 25
    LULLS = 2
    # Each read has the whole log. The deadline begins anew with each write, so it never passes in a trickle.
    GLANCES_MAX, TRICKLE_MS = 2, 0

    @staticmethod
    def is_possible(situation: Situation) -> bool:
        """In a line, the outer of two retiring servers could be left without a neighbour."""
        if situation.second_fault == BOTH:
            return situation.cluster == RING and situation.fault.startswith("retire")
        return situation.second_fault == NONE or situation.fault.startswith("retire")

    def begin(self) -> None:
        self.available = [0, 1, 2]
        self._started, self._victim, self._turn = 3, 0, 0
        self._joining: int | None = None
        self._written = dict.fromkeys(CLIENTS, (SONGS[0], 0))  # each one's last song and server
        self.add(*(f"{server} startServer {10000 + server}" for server in self.available))
        self.add(*(f"{client} startClient {10000 + client}" for client in CLIENTS))
        self.add("1 createConn 0 2", *["0 createConn 2"] * (self.situation.cluster == RING))

    def target(self) -> int:
        return self.available[0 if self.situation.server == OLDEST else -1]

    def command(self, server: int) -> None:
        rng, kind = self.rng, self.situation.command
        if self.situation.fault == NONE:
            kind = rng.choice((NEW_SONG, OVERWRITE))
        self._turn += self.situation.senders == self.SENDERS[0]
        client = CLIENTS[self._turn % len(CLIENTS)]
        song = f"s{len(self.lines)}" if kind == NEW_SONG else rng.choice(SONGS)
        self._written[client] = song, server
        url = f"u{len(self.lines)}".ljust(URL_BYTES_MAX * (self.situation.size == LARGE), "x")
        is_delete = kind == DELETE and rng.random() < 0.4
        self.add(f"{client} delete {song} {server}" if is_delete else f"{client} add {song} {url} {server}")

    def read(self, server: int) -> None:
        client = self.rng.choice(CLIENTS)
        song, own = self._written[client]
        if self.rng.random() < 0.4:
            self.add(f"{server} printLog")
        self.add(f"{client} get {song} {own if own in self.available else server}")
        self.add(f"{client} get {self.rng.choice([song, *SONGS])} {server}")

    def harmless_reads(self, server: int) -> list[str]:
        """A `get` would change what its client has seen."""
        return [f"{server} printLog"] * (server != self._joining)

    def fail(self) -> None:
        kind, who = self.situation.fault.split()
        victim = self._victim = self.available[0 if who == OLDEST else -1]
        others = [server for server in self.available if server != victim]
        if self.situation.second_fault != NONE:
            self._retire_cut_off(victim, others)
        elif kind == "retire":
            self._retire(victim)
            self.available = others
        elif kind == "breakConn":
            self._switch(kind, victim)
        if kind in ("stall", "lose", "cut"):
            self.add(f"partition {victim} {ids(others)}")
        if kind in ("cut", "reset"):
            self.add(f"reset {victim} {ids(others)}")

    def endure(self, milliseconds: int) -> None:
        rounds = 2 if self.situation.fault.startswith("retire") else 0
        self.sleep(max(milliseconds, rounds * ROUND_MS))
        self._read_all()

    def recover(self) -> None:
        kind = self.situation.fault.split()[0]
        if self.situation.second_fault == BOTH:
            self._start()
            self._switch("createConn", self._victim)
            self.available.append(self._victim)
            self.sleep(ROUND_MS)
        if kind == "retire":
            self._start()
        if kind in ("retire", "breakConn"):
            self._switch("createConn", self._victim)
        if kind in ("reset", "lose"):
            self.add(f"reset {self._victim} {ids(self.available[1:])}")
        if kind in ("stall", "lose", "cut"):
            self.set_links()
        self.watched = self._victim

    def settle(self) -> None:
        """The model allows a second round for the news of a commit."""
        self.available = sorted({*self.available, self._victim})
        self.sleep(ROUND_MS)
        self._joining = None
        self.add(f"{self.rng.choice(self.available)} printLog")
        self.sleep(ROUND_MS)
        self._read_all()

    def finish(self) -> None:
        """After the rush, all kinds of faults hit the oldest server: a broken link, a partition, retirement."""
        super().finish()
        if self.situation.cluster == RING:
            return  # A line becomes a ring first, so this would repeat its ending.
        victim = self.available.pop(0)
        former, remaining = self.rng.sample(self.available, 2)
        self.add(f"{remaining} createConn {former} {victim}", f"{former} createConn {victim}")
        self.sleep(ROUND_MS)
        self._switch_link("breakConn", (victim, former))
        self.add(f"partition {victim} {ids(self.available)}", f"reset {victim} {remaining}")
        self.command(victim)
        self._retire(victim)
        self.sleep(ROUND_MS)
        self.add("heal")
        self.sleep(ROUND_MS)
        self._victim = remaining
        self.settle()

    def _start(self) -> None:
        self._victim, self._started = self._started, self._started + 1
        self._joining = self._victim
        self.add(f"{self._victim} startServer {10000 + self._victim}", "sleep 1000")

    def _retire_cut_off(self, victim: int, others: list[int]) -> None:
        """Each retiring server has a write of its own. Two of them reach each other before the rest."""
        victims = [victim]
        if self.situation.second_fault == BOTH:
            victims.append(self.rng.choice(others))
        self.add(f"partition {' '.join(map(str, self.available))}")
        for server in victims:
            self.command(server)
            self._retire(server)
        self.available = [server for server in others if server not in victims]
        self.add(f"partition {ids(victims)} {ids(self.available)}")
        self.sleep(ROUND_MS)
        self.add("heal")

    def _retire(self, server: int) -> None:
        """No request may be on its way to a server that retires."""
        self.add(*(f"{client} get {self._written[client][0]} {server}" for client in CLIENTS))
        self.add("sleep 200", f"{server} printLog", f"{server} retire")

    def _switch(self, verb: str, server: int) -> None:
        """Connects or disconnects all neighbours of a server, from either end."""
        servers = sorted({*self.available, server})
        links = combinations(servers, 2) if self.situation.cluster == RING else zip(servers, servers[1:])
        for link in [link for link in links if server in link]:
            self._switch_link(verb, link)

    def _switch_link(self, verb: str, link: tuple[int, ...]) -> None:
        """The master cuts a link after the pause that follows `breakConn`, in which a server can tell its peer."""
        one, other = self.rng.sample(link, 2)
        line = f"{one} {verb} {other}"
        self.add(*(["pace normal", line, "pace none"] if verb == "breakConn" else [line]))

    def _read_all(self) -> None:
        for client, server in zip(self.rng.sample(CLIENTS, len(CLIENTS)), self.available):
            self.add(
                *(
                    f"{client} get {song} {server}"
                    for song in dict.fromkeys([self._written[client][0], *SONGS])
                )
            )
        self.add(*(f"{server} printLog" for server in self.available), "sleep 200")
