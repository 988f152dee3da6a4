"""The situations of the chain's short scripts."""

from __future__ import annotations

from typing import ClassVar

from episodes import ALONE, LARGE, NONE, PLAIN, REACTION_MS, SLOW, SMALL, Episodes, Situation, ids
from model_scripts import MASTER_BASE_PORT, SONGS, URL_BYTES
from model_steps import MERGE_SECONDS, SERVERS_MAX, deadline_seconds

OVERWRITE, NEW_SONG, REPEAT = "overwrite", "add a song", "repeat and delete"
HEAD = "crash head"
RECEIVING, SENDING = POINTS = "crash after receiving", "crash after sending"
ARMED, JOINING = "crash its successor first", "crash while a server joins"
# The commands of each fault, with places in the chain. Each recovery starts as many servers.
CRASHES = {
    NONE: (),
    HEAD: (("crash", 0),),
    "crash middle": (("crash", 1),),
    "crash tail": (("crash", -1),),
    "crash two, downwards": (("crash", 1), ("crash", 1)),
    "crash two, upwards": (("crash", -1), ("crash", -1)),
    RECEIVING: (("crashAfterReceiving", 1),),
    SENDING: (("crashAfterSending", 1),),
}
# For a server to read a command, before the master sends the next one to another server.
READING_MS = 100
# In a chain of this length, an update can be in flight for longer than a JVM takes to exit.
LONGEST = 9
# How often a chain of two loses its tail, and how long that server may take to exit.
TAIL_CRASHES, EXIT_MS = 3, 400

LATE_UPDATES = 3


class ChainEpisodes(Episodes):
    """All updates go to the head. Reads, snapshots and acknowledgements are what they meet there and below."""

    CLUSTERS = ("3", "4", "6")
    FAULTS = tuple(CRASHES)
    COMMANDS = (OVERWRITE, NEW_SONG, REPEAT)
    SIZES = (SMALL, LARGE)
    SECOND_FAULTS = (NONE, ARMED, JOINING)
    LONGEST_MS: ClassVar = {NONE: 65_000}
    # Five episodes with two starts each use up the ids.
    EPISODES_MAX, RUSH_MOMENTS, STREAM_COMMANDS, LULLS = 5, 30, 30, 18
    # The streams of the repairs take the trickle's place.
    TRICKLE_MS = 0

    @staticmethod
    def is_possible(situation: Situation) -> bool:
        """A long chain differs from a short one in how long updates are in flight."""
        if situation.second_fault != NONE:
            first = POINTS if situation.second_fault == ARMED else ("crash middle",)
            return situation.cluster == "4" and situation.fault in first
        return situation.cluster != "6" or situation.links == SLOW

    def begin(self) -> None:
        self._started, self._song = 0, SONGS[0]
        self._has_new_tail = self._may_snapshot = False
        self._living: list[int] = []  # the head first
        for _ in range(int(self.situation.cluster)):
            self._start()

    def prepare(self) -> None:
        self._song = self.rng.choice(SONGS)
        # The assignment does not say who answers a snapshot that is under way at a crash.
        self._may_snapshot = self.situation.fault == NONE

    def linked(self) -> list[int]:
        """Includes the next server to join."""
        return [*self._living, self._started]

    def command(self, server: int) -> None:
        kind, number = self.situation.command, len(self.lines)
        if kind == NEW_SONG:
            self._song = f"s{number}"
        if kind == REPEAT and self.rng.random() < 0.4:
            self.add(f"delete {self._song}")
        else:
            is_large = self.situation.size == LARGE and (self.situation.senders == ALONE or number % 2)
            url = "a:b,c" if kind == REPEAT else f"url{number}"
            self.add(f"add {self._song} {url.ljust(URL_BYTES.high * is_large, 'x')}")

    def read(self, server: int) -> None:
        if self._may_snapshot and self.rng.random() < 0.3:
            self.add("snapshot")
        if not self._has_new_tail:
            self.add(f"get {self._song}")

    def harmless_reads(self, server: int) -> list[str]:
        """A snapshot would trigger a crash point. The song that is being changed gets half of the reads."""
        if server != self._living[-1] or self._has_new_tail:
            return []
        return [f"get {song}" for song in (*SONGS, *[self._song] * len(SONGS))]

    def fail(self) -> None:
        for number, (verb, end) in enumerate(CRASHES[self.situation.fault]):
            place = end % len(self._living)
            self._has_new_tail |= place == len(self._living) - 1
            if verb == "crash":
                self.sleep(number * self.rng.uniform(0, 3 if self.situation.links == PLAIN else 300))
                self.add(f"crash {place}")
            else:
                self._wait()
                self.add(f"{verb} {place}", f"sleep {READING_MS}")
                if self.situation.second_fault == ARMED:
                    self._crash(place + 1)
                self.volley()
            del self._living[place]
        if self.situation.fault == HEAD:
            # The next server cannot act as the head before it has noticed the crash.
            self.settle()
        self.available = self._living[:]

    def stream(self, milliseconds: float) -> None:
        """Only while a repair is under way."""
        if self.situation.fault not in (NONE, HEAD):
            super().stream(milliseconds)

    def endure(self, milliseconds: int) -> None:
        if self.situation.fault in POINTS:
            self._wait()  # The update has to reach the server first.
        self.settle()
        self.sleep(milliseconds)

    def recover(self) -> None:
        """The old head may have updates in flight. The new one gets none before its deadline."""
        if self.situation.second_fault == JOINING:
            self._wait()
            self._start()
            self.hesitate()
            self._crash(self.rng.choice((1, 1, 2)))
        while len(self._living) < int(self.situation.cluster):
            self.sleep(READING_MS)
            self._start()
            self._wait()

    def settle(self) -> None:
        self._wait()
        self._has_new_tail = False
        self.add(f"get {self._song}", "snapshot")
        self._wait()

    def lull(self) -> None:
        """The answers show whether the chain is stuck, so no snapshot is needed."""
        self.command(self._living[0])
        self.await_hold(self.rng.choice([self._living[0], *self._living]))
        if self.rng.random() < 0.5:
            self.command(self._living[0])
        self.add(f"get {self._song}")
        self._wait()

    def finish(self) -> None:
        """The chain shrinks to one server, which gives more repairs under load without a start.

        A snapshot shows only the history, so each new tail also answers from its playlist.
        """
        self.prepare()
        super().finish()
        self._may_snapshot = False
        if self.situation.cluster == "6":
            self._grow(LONGEST)
        self.situation = self.situation._replace(links=SLOW)
        while len(self._living) > 2:
            place = self.rng.randrange(1, max(2, len(self._living) // 3))
            # After a crash, only an update with its own acknowledgement makes the next ones countable.
            self.command(self._living[0])
            self._wait()
            # The repair is then quicker than the updates that have passed the victim.
            below = self._living[place + 1 :]
            self.add(*[f"delay {ids(below)} {ids(below)} {self.DELAY_MS}"] * (len(below) > 1))
            # Earlier updates hide an acknowledgement that comes too soon, so the longest chain has none.
            if len(below) > 2 and len(self._living) < LONGEST:
                # Acknowledgements keep arriving during the repair, however long the victim takes to exit.
                super().stream(2 * self.DELAY_MS * (len(below) - 1))
            else:
                self.volley()
                self.sleep(REACTION_MS)
            self.volley()
            del self._living[place]
            self.add(f"crash {place}")
            super().stream(max(REACTION_MS, self.DELAY_MS * (len(below) - 1)))
            self._wait()
            self.add("heal")
        self.settle()
        self.lulls()  # With two servers, an acknowledgement returns before most holds end.
        for _ in range(TAIL_CRASHES):
            if self._grow(2):
                self._lose_tail()
        if self._grow(3):
            self._outlive()

    def _grow(self, count: int) -> bool:
        """Whether the ids suffice for so many servers."""
        while len(self._living) < count and self._started < SERVERS_MAX:
            self._start()
            self._wait()
        return len(self._living) >= count

    def _lose_tail(self) -> None:
        """The head gets one update while it becomes the tail. No later one makes up for it."""
        self._living.pop()
        self._has_new_tail = True
        self.add("crash 1")
        self.await_hold(self._living[0], EXIT_MS)
        self.command(self._living[0])
        self.settle()
        for song in SONGS:
            self.add(f"get {song}", f"sleep {READING_MS}")

    def _outlive(self) -> None:
        """A dead server's last updates reach the tail after the repair, while it answers reads."""
        self.situation = self.situation._replace(command=OVERWRITE, size=SMALL)
        self.command(self._living[0])
        self._wait()
        self.add(f"delay {self._living[1]} {self._living[2]} {self.DELAY_MS}")
        for _ in range(LATE_UPDATES):
            self.command(self._living[0])
            self.add(f"sleep {self.DELAY_MS // (LATE_UPDATES + 1)}")
        self.add("crash 1")
        del self._living[1]
        self.add(*[f"get {self._song}", f"sleep {self.DELAY_MS // 10}"] * 12)
        self.settle()

    def _crash(self, place: int) -> None:
        self.add(f"crash {place}")
        del self._living[place]
        self._wait()

    def _start(self) -> None:
        self.add(f"addReplica {MASTER_BASE_PORT + self._started}")
        self._living.insert(0, self._started)
        self._started += 1
        self.available = self._living[:]

    def _wait(self) -> None:
        slowest = 0 if self.situation.links == PLAIN else self.DELAY_MS / 1000 + MERGE_SECONDS
        servers = max(int(self.situation.cluster), len(self._living) + 1)
        self.sleep(1000 * deadline_seconds(servers, slowest) + 10)
