"""Generates random scripts within the lab's fault model."""

from __future__ import annotations

import random

from model_3pc_run import AFTER_ACK, AFTER_VOTE, BEFORE_VOTE, COORDINATOR_POINTS, PRECOMMIT, VOTE_REQUEST
from ranges import Range, nearest, sweep

SERVERS = Range("servers", 2, 6, is_reversed=True)
CHANGES = Range("changes in a row", 1, 300)
SONG_BYTES = Range("characters in a song's name", 1, 200)
GAP_MS = Range("milliseconds between an answer and the next change or crash", 0, 2000, is_reversed=True)
DOWN_MS = Range("additional milliseconds before a restart", 0, 65_000)
RANGES = (SERVERS, CHANGES, SONG_BYTES, GAP_MS, DOWN_MS)
GAPS_MS_MAX = 10_000
# Whether the coordinator is killed, and after how many of its messages and disk accesses in a transaction.
KILL_POINTS = [(True, step) for step in range(1, 13)] + [(False, step) for step in range(1, 9)]
KILLS = 3
SONGS = ("river", "hill")
# The lab's pace takes 2 s for a command and 3.3 s for a start. No further step begins after this time.
BUDGET_SECONDS = 46.0


def generate(rng: random.Random) -> list[str]:
    """A script that ends with all servers running, one more change, and reads."""
    script = _Script(rng)
    steps = [script.change, script.crash, script.restart, script.crash_in_transaction, script.total_failure]
    script.change()
    while script.seconds < BUDGET_SECONDS:
        if rng.random() < 0.3:
            script.disturb()
        rng.choices(steps, weights=[2, 1, 3, 5, 2])[0]()
    script.finish()
    return script.lines


def explore(rng: random.Random) -> list[str]:
    """A script for the search: servers are killed during transactions, and then all fail one after another."""
    script = _Script(rng, nearest(SERVERS.cover(rng), (2, 3, 4, SERVERS.high)))
    script.change()
    for is_coordinator, step in sweep(rng, KILL_POINTS, KILLS):
        while len(script.alive) < 2 or (len(script.alive) < script.n and rng.random() < 0.5):
            script.restart()
        script.kill_in_transaction(is_coordinator, step)
    script.slow_total_failure()
    return script.lines


class _Script:
    """Tracks who is alive and who leads, because the master cannot address a dead server."""

    def __init__(self, rng: random.Random, n: int = 0) -> None:
        self.rng = rng
        self.lines: list[str] = []
        self.seconds = 0.0
        self.n = n or rng.choice([3, 3, 4])
        self.alive: set[int] = set()
        # The search chooses `n`. Its scripts of one size start in the same way, and so continue from one snapshot.
        first, *others = (random.Random(n) if n else rng).sample(range(self.n), self.n)
        self.leader = first
        self._start(first)
        self._sleep(0 if n else 700)
        # One server may start late.
        self.never_started = {others.pop()} if rng.random() < 0.25 else set()
        for server in others:
            self._start(server)

    def change(self) -> None:
        """A change that servers with low ids may refuse, and a read."""
        song = self.rng.choice(SONGS)
        if self.rng.random() < 0.2:
            self._command(-1, f"delete {song}")
        else:
            self._add(song, self.rng.choice([5, 5, 5, 6, 7]))
        self._read(song)

    def crash(self) -> None:
        """Crashes one server between transactions."""
        if len(self.alive) > 1:
            server = self.rng.choice(sorted(self.alive))
            self._command(server, "crash")
            self._bury({server})
            self._sleep(700)

    def restart(self) -> None:
        """Starts a server that is down, and reads from it."""
        down = sorted(set(range(self.n)) - self.alive)
        if down:
            server = self.rng.choice(down)
            self.never_started.discard(server)
            self._start(server)
            self._sleep(1000)
            self._command(server, f"get {self.rng.choice(SONGS)}")

    def crash_in_transaction(self, participant_share: float = 0.35) -> None:
        """Sets crash points that the next change is certain to reach, and leaves a survivor."""
        participants = sorted(self.alive - {self.leader})
        if not participants:
            return
        points: dict[int, str] = {}
        victim = self.rng.choice(participants)
        if self.rng.random() < participant_share:
            points[victim] = self.rng.choice([BEFORE_VOTE, AFTER_VOTE, AFTER_ACK])
        else:
            verb = self.rng.choice([*COORDINATOR_POINTS, PRECOMMIT])
            ids = [server for server in participants if self.rng.random() < 0.5]
            points[self.leader] = " ".join([verb, *map(str, ids)])
            if len(participants) > 1 and victim in ids and self.rng.random() < 0.5:
                # On a slow link the last message might be overtaken, and the victim would survive.
                self.lines.append("heal")
                points[victim] = (
                    AFTER_VOTE if verb == VOTE_REQUEST else self.rng.choice([AFTER_VOTE, AFTER_ACK])
                )
        for server, point in points.items():
            self._command(-1 if server == self.leader else server, point)
        song = self.rng.choice(SONGS)
        self._add(song, 5)
        self._sleep(1800 if self.leader in points else 300)
        self._bury(set(points))
        self._read(song)

    def total_failure(self) -> None:
        """Crashes all servers with a change before the last crash, and restarts all in random order."""
        if self.never_started or self.seconds > BUDGET_SECONDS - 10:
            return
        while len(self.alive) > 1:
            self.crash()
        song = self.rng.choice(SONGS)
        self._add(song, 5)
        self._command(self.leader, "crash")
        self.alive.clear()
        first, *others = self.rng.sample(range(self.n), self.n)
        self._start(first)
        self._add(self.rng.choice(SONGS), 5)
        for server in others:
            self._start(server)
        self._sleep(2000)
        self._read(song)
        # The first server back may have handed over, so the script no longer knows who leads.
        self.seconds = max(self.seconds, BUDGET_SECONDS)

    def kill_in_transaction(self, is_coordinator: bool, step: int) -> None:
        """Kills one of several servers at a message or disk access of a change."""
        rng, song = self.rng, self.rng.choice(SONGS)
        victim = self.leader if is_coordinator else rng.choice(sorted(self.alive - {self.leader}))
        self.lines.append("heal")
        for _ in range(rng.randint(0, 3)):
            sender, receiver = rng.sample(sorted(self.alive), 2)
            self.lines.append(f"delay {sender} {receiver} {rng.randint(1, 100)}")
        self.lines.append("pace none")
        self._add(song, 5)
        self.lines += [f"kill {victim} after {step}", "pace normal"]
        self._sleep(1100)
        self._bury({victim})
        self.lines.append("pace none")
        self.lines += [f"{server} get {song}" for server in sorted(self.alive)]
        self.lines.append("pace normal")

    def slow_total_failure(self) -> None:
        """Every crash follows a change that only the survivors know, and the restarts may be far apart."""
        rng = self.rng
        self.lines.append("heal")
        for server in sorted(set(range(self.n)) - self.alive):
            self._start(server)
        gap_ms, size = GAP_MS.cover(rng), SONG_BYTES.cover(rng)
        count = min(CHANGES.cover(rng, 600 // self.n), 1 + GAPS_MS_MAX // (gap_ms + 1))
        songs = [*SONGS, *dict.fromkeys(str(number).rjust(size, "s")[-size:] for number in range(count))]
        self.lines += ["sleep 3000", "pace none"]
        for song in songs:
            self._add(song, 5)
            self._sleep(gap_ms)
        together = rng.random() < 0.3
        while self.alive:
            if not together and len(self.alive) > 1 and rng.random() < 0.7:
                # The logs that meet in the recovery then also end in each phase of an older transaction.
                self._command(-1, f"get {SONGS[0]}")
                self.lines += ["sleep 500", "pace normal"]
                self.crash_in_transaction(participant_share=0.8)
                self.lines += ["sleep 1000", "pace none"]
            song = rng.choice(SONGS)
            if rng.random() < 0.5:
                self._command(-1, f"delete {song}")
            else:
                self._add(song, 5)
            # Unlike `sleep` and `kill`, a read waits for the answer to the change.
            self._command(-1, f"get {song}")
            self._sleep(gap_ms)
            for victim in rng.sample(sorted(self.alive), len(self.alive) if together else 1):
                self.lines.append(f"kill {victim}")
                self._bury({victim})
            self._sleep(2700 if self.alive else 0)
        self.lines.append("pace normal")
        first, *others = rng.sample(range(self.n), self.n)
        self._start(first)
        self._add("sea", 5)
        slow = rng.choice(others)
        for server in others:
            self._sleep(DOWN_MS.cover(rng) if server == slow else 0)
            self._start(server)
        self._sleep(2000)
        self.lines.append("pace none")
        checked = dict.fromkeys([*SONGS, "sea", songs[-1], rng.choice(songs)])
        self.lines += [f"{server} get {song}" for server in range(self.n) for song in checked]

    def disturb(self) -> None:
        """Slows down, splits or merges the traffic on some links."""
        sender = self.rng.choice(["*", str(self.rng.randrange(self.n))])
        delay = f"delay {sender} * {self.rng.choice([20, 50, 100])}"
        self.lines.append(self.rng.choice([delay, delay, f"split {sender} *", f"merge {sender} *"]))

    def finish(self) -> None:
        """Heals everything and checks progress."""
        self.lines.append("heal")
        down = sorted(set(range(self.n)) - self.alive)
        for server in down:
            self._start(server)
        self._sleep(700)
        self._add("sea", 5)
        for server in range(self.n):
            self._command(server, f"get {self.rng.choice(SONGS)}")
        self._read("sea")

    def _add(self, song: str, url_bytes: int) -> None:
        self._command(-1, f"add {song} u{len(self.lines) + 1:0{url_bytes - 1}}")

    def _read(self, song: str) -> None:
        self._command(self.rng.choice(sorted(self.alive)), f"get {song}")

    def _bury(self, servers: set[int]) -> None:
        self.alive -= servers
        self.leader = min(self.alive, key=lambda server: (server - self.leader) % self.n, default=self.leader)

    def _start(self, server: int) -> None:
        self.lines.append(f"{server} start {self.n} {10000 + len(self.lines)}")
        self.alive.add(server)
        self.seconds += 3.3

    def _command(self, server: int, text: str) -> None:
        self.lines.append(f"{server} {text}")
        self.seconds += 2

    def _sleep(self, milliseconds: int) -> None:
        self.lines += [f"sleep {milliseconds}"] * bool(milliseconds)
        self.seconds += milliseconds / 1000
