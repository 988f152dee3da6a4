"""Generates scripts with random updates, starts, crashes and faults, all with an outcome that the assignment fixes."""

from __future__ import annotations

import random

from model_steps import SERVERS_MAX
from ranges import Range, nearest

SERVERS = Range("servers in the chain", 3, SERVERS_MAX, is_reversed=True)
UPDATES = Range("updates without a pause", 2, 200)
URL_BYTES = Range("characters in a URL", 4, 200)
RANGES = (SERVERS, UPDATES, URL_BYTES)
MASTER_BASE_PORT = 10000
SONGS = ("river", "hill", "sea")
# Few URLs, so that identical updates occur.
URLS = ("url1", "url2", "url3")
ROUNDS = 6
LIVING_MAX = 4
# With four servers and merged writes, the deadline stays below the lab's pause of two seconds.
DELAY_MS_MAX = 80
DELAY_MS_MAX_WITH_MERGE = 30
# At the fast pace, this sleep lets a change finish although writes are merged, which saves a rerun at the lab's pace.
SETTLE = "sleep 300"


def generate(rng: random.Random) -> list[str]:
    """The lines of one script."""
    script = _Script(rng)
    for _ in range(rng.randint(3, LIVING_MAX)):
        script.start()
    script.update()
    for round_number in range(ROUNDS):
        if round_number % 3 == 0:
            script.change_faults()
        script.change_chain()
        if rng.random() < 0.4:
            script.update()
        script.lines.append("snapshot" if rng.random() < 0.5 else f"get {script.last_song}")
    script.heal()
    script.update()
    return [*script.lines, *(f"get {song}" for song in SONGS), "snapshot"]


def explore(rng: random.Random) -> list[str]:
    """A script for the search: servers crash while several updates are in flight, in a chain of up to 16."""
    script = _Script(rng)
    count = nearest(SERVERS.cover(rng), (3, 4, 8, SERVERS.high))
    script.url_bytes = URL_BYTES.cover(rng)
    for _ in range(count):
        script.start()
    for number in range(ROUNDS):
        script.burst(UPDATES.cover(rng, 600 // count) if number == 1 else UPDATES.draw(rng, 4))
        script.lines.append("snapshot")
    script.lines += [f"get {song}" for song in SONGS]
    script.hand_over()
    return [*script.lines, *(f"get {song}" for song in SONGS), "snapshot"]


class _Script:
    """A script under construction, with the servers that are alive at its end."""

    def __init__(self, rng: random.Random) -> None:
        self.lines: list[str] = []
        self.last_song = SONGS[0]
        self.url_bytes = URL_BYTES.low
        self._rng = rng
        self._living: list[int] = []  # the head first
        self._started = 0
        self._has_faults = False
        self._merges = False

    def start(self) -> None:
        self._change(f"addReplica {MASTER_BASE_PORT + self._started}")
        self._living.insert(0, self._started)
        self._started += 1

    def update(self) -> None:
        song = self.last_song = self._rng.choice(SONGS)
        if self._rng.random() < 0.3:
            self._change(f"delete {song}")
        else:
            self._change(f"add {song} {self._rng.choice(URLS).ljust(self.url_bytes, 'x')}")

    def change_chain(self) -> None:
        rng, size = self._rng, len(self._living)
        if size == 1 or (size < LIVING_MAX and rng.random() < (0.7 if size == 2 else 0.4)):
            self.start()
            return
        place = rng.randrange(size)
        # Whether a tail crashes after sending is open, so no script asks for it.
        verbs = ["crash", "crashAfterReceiving"] + ["crashAfterSending"] * (place < size - 1)
        verb = rng.choice(verbs)
        if verb == "crash":
            self._change(f"crash {place}")
        else:
            self.lines.append(f"{verb} {place}")
            if 0 < place < size - 1 and rng.random() < 0.3:
                self.lines.append(f"crashAfterReceiving {place + 1}")
                del self._living[place + 1]
            self.update()
        del self._living[place]

    def burst(self, count: int) -> None:
        """Sends updates back to back, and crashes a server other than the head before all have arrived."""
        rng = self._rng
        if len(self._living) < 3:
            self.start()
        self.heal()
        size, self._has_faults = len(self._living), True
        place = rng.randrange(1, size)
        # The deadline must stay below the lab's pause.
        delay_ms = rng.randint(1, min(DELAY_MS_MAX, 330 // size))
        links = rng.choice(["* *", f"* {self._living[place]}", f"{self._living[place]} *"])
        self.lines += [f"delay {links} {delay_ms}", "pace none"]
        for _ in range(count):
            self.update()
        self.lines.append(f"sleep {rng.randint(0, min(150, delay_ms * rng.choice((0, 1, size))))}")
        if rng.random() < 0.85:
            self.lines.append(f"crash {place}")
            del self._living[place]
        self.lines += ["pace normal", "sleep 2000"]

    def hand_over(self) -> None:
        """Leaves only a new server, which has got all that it knows when it joined."""
        self.heal()
        if self._started < SERVERS_MAX:
            self.start()
        while len(self._living) > 1:
            self._living.pop()
            self._change(f"crash {len(self._living)}")

    def change_faults(self) -> None:
        rng = self._rng
        self.heal()
        self._has_faults = True
        framing = rng.choice(["", "split", "merge"])
        self._merges = framing == "merge"
        if framing:
            self.lines.append(f"{framing} * *")
        server = rng.choice(self._living)
        links = rng.choice(["* *", f"{server} *", f"* {server}"])
        delay_ms = rng.randint(20, DELAY_MS_MAX_WITH_MERGE if framing else DELAY_MS_MAX)
        self.lines.append(f"delay {links} {delay_ms}")

    def heal(self) -> None:
        if self._has_faults:
            self.lines.append("heal")
        self._has_faults = self._merges = False

    def _change(self, line: str) -> None:
        self.lines += [line, SETTLE] if self._merges else [line]
