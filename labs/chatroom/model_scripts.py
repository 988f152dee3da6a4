"""Generates random scripts for the chat room.

A script has two rounds. In each, one server broadcasts while the faults change and other servers crash. A quiet
period follows, and then every log is read. Servers start and restart between the rounds.
"""

from __future__ import annotations

import random

from ranges import Range

SERVERS = Range("running servers", 2, 8, is_reversed=True)
MESSAGES = Range("broadcasts in a row", 1, 1000)
MESSAGE_BYTES = Range("bytes in a message", 1, 1_000_000)
GAP_MS = Range("milliseconds between broadcasts", 0, 2000, is_reversed=True)
DOWN_MS = Range("additional milliseconds before a restart", 0, 60_000)
RANGES = (SERVERS, MESSAGES, MESSAGE_BYTES, GAP_MS, DOWN_MS)
GAPS_MS_MAX = 5000
MASTER_BASE_PORT = 10000
ID_COUNT = 12
# The sleeps include the extension of all deadlines under faults.
QUIET = "sleep 1500"
EXTENSION = "sleep 600"
WORDS = ("hello", "two  spaces", "ping 1", "msg 0 x", "a|b:c;d", "東京🦀Zürich", "привет", "long" * 400)
ODD_TEXTS = (" indented", "\ttabbed", "get", "crash", "broadcast x", "100% \\n {}")


def generate(rng: random.Random) -> list[str]:
    """The lines of one script."""
    script = _Script(rng, ID_COUNT)
    for server in rng.sample(range(ID_COUNT), rng.randint(3, 4)):
        script.start(server)
    first = rng.choice(script.running)
    script.burst(first)
    script.read_all()
    # The first sender comes back as a new incarnation in half of the scripts.
    returning = first if rng.random() < 0.5 or not script.crashed else script.crashed[0]
    if returning in script.running:
        script.crash(returning)
    script.start(returning)
    script.burst(rng.choice([returning, rng.choice(script.running)]))
    script.lines.append("heal")
    script.read_all()
    return script.lines


def explore(rng: random.Random) -> list[str]:
    """A script for the search: extreme messages, a sender that is killed while it writes, and a long absence."""
    count = SERVERS.cover(rng)
    # Servers keep dialling absent ids, which would be most of the cost of the long waits.
    script = _Script(rng, count)
    # Scripts that start in the same way continue from one snapshot.
    for server in random.Random(count).sample(range(count), count):
        script.start(server)
    victim = rng.choice(script.running)
    script.extreme_messages()
    script.kill_while_sending(victim)
    script.lines += ["heal", f"sleep {DOWN_MS.cover(rng, 400_000 // count**2)}"]
    script.start(victim)
    script.burst(rng.choice(script.running))
    script.lines.append("heal")
    script.read_all()
    return script.lines


class _Script:
    def __init__(self, rng: random.Random, id_count: int) -> None:
        self._id_count = id_count
        self.lines: list[str] = []
        self.running: list[int] = []
        self.crashed: list[int] = []
        self._rng = rng
        self._has_faults = False
        self._texts: list[str] = []

    def start(self, server: int) -> None:
        self.running.append(server)
        self.lines.append(f"{server} start {self._id_count} {MASTER_BASE_PORT + server}")
        self._extend_deadline()

    def crash(self, server: int) -> None:
        self.running.remove(server)
        self.crashed.append(server)
        self.lines.append(f"{server} crash")
        self._extend_deadline()

    def burst(self, sender: int) -> None:
        """Broadcasts of one sender, mixed with faults, queries and at most one crash of another server."""
        rng = self._rng
        steps = ["broadcast"] * rng.randint(6, 16) + ["fault", "fault", "pause", "pause", "get", "alive"]
        if len(self.running) > 2 and not self.crashed and rng.random() < 0.6:
            steps.append("crash")
        rng.shuffle(steps)
        self._fault()
        for step in steps:
            if step == "broadcast":
                self.lines.append(f"{sender} broadcast {self._text()}")
            elif step == "fault":
                self._fault()
            elif step == "pause":
                self.lines.append(f"sleep {rng.randint(5, 60)}")
            elif step == "crash":
                self.crash(rng.choice([server for server in self.running if server != sender]))
            else:
                self.lines.append(f"{sender if step == 'get' else rng.choice(self.running)} {step}")

    def extreme_messages(self) -> None:
        """A message of any length, any number of short ones, and some that are easy to misread."""
        rng, links = self._rng, len(self.running) - 1
        sender, size = rng.choice(self.running), MESSAGE_BYTES.cover(rng, 2_000_000 // links**2)
        start = rng.choice(WORDS).encode()[:size].decode(errors="ignore").rstrip()
        for text in (start + "x" * (size - len(start.encode())), *rng.sample(ODD_TEXTS, 3)):
            self.lines.append(f"{sender} broadcast {text}")
        self.lines.append(QUIET)
        count = MESSAGES.cover(rng, 2000 // links)
        gap_ms = GAP_MS.cover(rng, GAPS_MS_MAX // count)
        for number in range(count):
            self.lines += [f"{sender} broadcast n{number}", *[f"sleep {gap_ms}"] * bool(gap_ms)]
        self.lines.append(QUIET)

    def kill_while_sending(self, server: int) -> None:
        """The last write of the server may arrive only in part."""
        self._has_faults = True
        self.running.remove(server)
        self.crashed.append(server)
        self.lines += [f"split {server} *", f"{server} broadcast last words {'z' * 100}"]
        self.lines.append(f"kill {server} after {self._rng.choice((1, 1, 2))}")
        self.read_all()

    def read_all(self) -> None:
        self.lines.append(QUIET)
        self.lines += [f"{server} {verb}" for verb in ("get", "alive") for server in self.running]

    def _extend_deadline(self) -> None:
        if self._has_faults:
            self.lines.append(EXTENSION)

    def _fault(self) -> None:
        rng = self._rng
        one, other = rng.sample(self.running, 2)
        link = rng.choice(["* *", "* *", f"{one} *", f"* {other}", f"{one} {other}"])
        delay = f"delay {link} {rng.choice([20, 50, 100])}"
        self.lines.append(rng.choice([delay, f"split {link}", f"merge {link}"]))
        self._has_faults = True

    def _text(self) -> str:
        """Most texts are unique, so that the model can check their order."""
        is_repeat = self._texts and self._rng.random() < 0.1
        fresh = f"m{len(self._texts)} {self._rng.choice(WORDS)}"
        self._texts.append(self._rng.choice(self._texts) if is_repeat else fresh)
        return self._texts[-1]
