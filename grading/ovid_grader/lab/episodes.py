"""The one generator of short scripts, for all labs. docs/lab/promises.md has an example.

An *episode* plays one `Situation`: a load, a fault, the recovery, and then silence, so that no later command wakes a
server that is stuck. Starting servers costs more than an episode does, so a script has several. It ends with a *rush*
of simultaneous commands, which gives a server's threads conflicting work, and with *lulls*: single moments, each
followed by silence, because the next command often repairs what a race has left.

A wrong state may last only for a moment. Unless a script is *silent*, it therefore repeats the lab's *harmless reads*
during its waits, most often at their beginning. The reads take their time from the wait, and have their own random
numbers, so the other lines are those of the silent script. All scripts end with a *trickle*: one steady sender, with
reads all the while.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import ClassVar, NamedTuple

NONE = "none"
BEFORE, DURING, THROUGHOUT = "before a short fault", "during a long fault", "throughout a short fault"
# The recovery begins while the servers still react to the fault.
INSTANT = "before an instant recovery"
SEVERAL, BURST, ALONE = "several at once", "one in a burst", "one alone"
PLAIN, SLOW, SPLIT = "plain", "slow", "split"
SMALL, LARGE = "small", "large"
# About how long servers are busy with a fault that they notice at once, apart from delays.
REACTION_MS = 60
# A long wait lasts at least so long, and has a round of harmless reads at most so often.
GLANCE_MS = 300
# Its first round comes within about the time of a message. Each further early one is so many times later.
FIRST_GLANCE_MS, GLANCE_GROWTH = 2, (3, 9)
# The trickle's gaps are shorter than the usual periods of heartbeats.
TRICKLE_GAP_MS = (30, 130)


class Situation(NamedTuple):
    """One value of each factor. The episodes of a script have the same `cluster`."""

    cluster: str
    fault: str
    timing: str
    links: str
    command: str
    server: str
    senders: str
    size: str
    second_fault: str = NONE


class Episodes(ABC):
    """A script under construction. A lab's subclass declares the factors, and writes the lines for their values.

    Where coverage leaves a choice, a factor gets its first value.
    """

    CLUSTERS: ClassVar[Sequence[str]] = ("3",)
    FAULTS: ClassVar[Sequence[str]] = (NONE,)
    TIMINGS: ClassVar[Sequence[str]] = (THROUGHOUT, BEFORE, DURING)
    LINKS: ClassVar[Sequence[str]] = (PLAIN, SLOW, SPLIT)
    COMMANDS: ClassVar[Sequence[str]] = ("any",)
    SERVERS: ClassVar[Sequence[str]] = ("any",)
    SENDERS: ClassVar[Sequence[str]] = (SEVERAL, BURST, ALONE)
    SIZES: ClassVar[Sequence[str]] = (SMALL,)
    # What else goes wrong before the servers have recovered. The first value is always `NONE`.
    SECOND_FAULTS: ClassVar[Sequence[str]] = (NONE,)
    # The ranges of a fault's duration, and the delay of a slow link.
    SHORT_MS, LONG_MS, DELAY_MS = (20, 1200), (11_000, 16_000), 100
    # Waiting costs CPU time too, so only these faults last as long as the assignment allows.
    LONGEST_MS: ClassVar[Mapping[str, int]] = {}
    # The episodes of a script, the commands of a burst, and the moments of a load and of the rush.
    EPISODES_MAX, BURST_COMMANDS, MOMENTS, RUSH_MOMENTS = 7, 5, 4, 40
    # The lulls of a script, and the commands that keep arriving while the servers react to a fault.
    LULLS, STREAM_COMMANDS = 4, 0
    # The rounds of harmless reads after the early ones of a wait. The trickle outlasts the usual timeouts.
    GLANCES_MAX, TRICKLE_MS = 6, 2500

    def __init__(self, rng: random.Random, situations: Sequence[Situation]) -> None:
        self.rng, self._situations = rng, situations
        self.situation = situations[0]
        self.lines: list[str] = []
        # The servers that may get commands now.
        self.available: list[int] = []
        # Some moments follow a step of this server, or else of any available one.
        self.watched: int | None = None
        self._has_link_faults = False
        # Its own generator leaves the script's other lines as they would be without the reads.
        self._onlooker = random.Random(repr(rng.getstate()))
        # Whether only the trickle has harmless reads. The search sets it before `script`.
        self.is_silent = False
        self._is_glancing = False
        # By index in `lines`, what replaces a line that has harmless reads in or after it. Labs derive names and
        # sizes from `lines`, so the reads stay out of it.
        self._expansions: dict[int, list[str]] = {}

    # What a lab defines

    @staticmethod
    def is_possible(situation: Situation) -> bool:
        """Whether the assignment allows these values together."""
        return True

    @abstractmethod
    def begin(self) -> None:
        """Starts the servers, and sets `available`. Scripts share their start if it uses no random numbers."""

    def prepare(self) -> None:  # noqa: B027 - optional
        """Gives the servers their roles for an episode."""

    def target(self) -> int:
        """An available server of the situation's kind."""
        return self.rng.choice(self.available)

    @abstractmethod
    def command(self, server: int) -> None:
        """Sends a command of the situation's kind and size."""

    @abstractmethod
    def read(self, server: int) -> None:
        """Asks a server something during a load."""

    def harmless_reads(self, server: int) -> Sequence[str]:
        """Lines that change nothing, and that an available server must answer now. A wait repeats one of them.

        The master must send them at once, or they would delay the script's next fault.
        """
        return ()

    def fail(self) -> None:  # noqa: B027 - optional
        """Begins the situation's fault."""

    def endure(self, milliseconds: int) -> None:
        """Lets the fault last so long."""
        self.sleep(milliseconds)

    def recover(self) -> None:  # noqa: B027 - optional
        """Ends the fault."""

    def interrupt(self) -> None:  # noqa: B027 - optional
        """Injects the situation's second fault into the recovery, and ends it."""

    @abstractmethod
    def settle(self) -> None:
        """Waits for the assignment's deadlines without a new command, and reads from all servers."""

    def lull(self) -> None:
        """One moment without a fault, in which a read meets the last command, and then silence."""
        server = self.rng.choice(self.available)
        self.command(self.rng.choice([server, *self.available]))
        self.await_hold(server)
        self.command(server)
        self.sleep(self.rng.uniform(-1, 1))
        self.read(self.rng.choice([server, *self.available]))
        self.settle()

    def finish(self) -> None:
        """Ends the script with the rush. The situation has no fault."""
        self.moments(self.RUSH_MOMENTS)
        self.settle()

    # What a lab can use

    def add(self, *lines: str) -> None:
        """Appends lines."""
        self.lines += lines

    def sleep(self, milliseconds: float) -> None:
        """Waits, unless that would take no time. Harmless reads may interrupt the wait."""
        if milliseconds < 0.1:
            return
        milliseconds = round(milliseconds, 1)
        self.add(*_sleep_lines(milliseconds))
        if self._may_glance() and (reads := self._choose_reads(self.available)):
            lines, slept_ms = [], 0.0
            for at_ms, chosen in self._spread_reads(reads, milliseconds):
                lines += [*_sleep_lines(round(at_ms, 1) - slept_ms), *chosen]
                slept_ms = round(at_ms, 1)
            self._expansions[len(self.lines) - 1] = [*lines, *_sleep_lines(milliseconds - slept_ms)]

    def glance(self, servers: Iterable[int]) -> None:
        """One round of harmless reads without a wait, unless the script is silent."""
        if self._may_glance():
            self._append_reads(servers)

    def await_hold(self, server: int, limit_ms: int = 20) -> None:
        """Lets the next line arrive while one of the server's threads is held, if it has several."""
        self.add(f"await a hold of {server} within {limit_ms}")

    def reaction_ms(self) -> int:
        """About how long the servers are busy with a fault on the situation's links."""
        return REACTION_MS + 4 * self.DELAY_MS * (self.situation.links != PLAIN)

    def hesitate(self) -> None:
        """Lets the next line arrive while the servers still react to the last one."""
        self.sleep(self.reaction_ms() * self.rng.random() ** 3 / 2)

    def linked(self) -> list[int]:
        """The servers whose links get the faults."""
        return self.available

    def set_links(self) -> None:
        """Replaces all faults on links by the situation's. Unequal delays let messages overtake each other."""
        self.add("heal")
        self._has_link_faults = self.situation.links != PLAIN
        every, one = ids(self.linked()), self.rng.choice(self.linked())
        if self.situation.links == SLOW:
            self.add(f"delay {every} {every} {self.DELAY_MS}", f"merge {one} {every}")
        elif self.situation.links == SPLIT:
            ends = " ".join(self.rng.sample([str(one), every], 2))
            self.add("split * *", f"delay {ends} {self.rng.randint(1, self.DELAY_MS)}")

    def heal(self) -> None:
        """Removes the situation's faults on links. A needless `heal` would restart a model's deadlines."""
        self.add(*["heal"] * self._has_link_faults)
        self._has_link_faults = False

    def volley(self) -> None:
        """Commands at one instant, from the situation's senders."""
        senders, servers = self.situation.senders, [self.target()]
        if senders == SEVERAL:
            servers += self.rng.sample(self.available, min(len(self.available), self.rng.randint(2, 3)))
        for server in servers * (self.BURST_COMMANDS if senders == BURST else 1):
            self.command(server)

    def stream(self, milliseconds: float) -> None:
        """Commands at even intervals, with some reads."""
        for number in range(self.STREAM_COMMANDS * bool(self.available)):
            self.command(self.target())
            self.sleep(milliseconds / self.STREAM_COMMANDS)
            if number % 4 == 1:
                self.read(self.target())

    def moments(self, count: int) -> None:
        """Volleys and reads, timed to meet the messages that earlier ones have caused."""
        rng = self.rng
        for _ in range(count):
            self.volley()
            self._gap()
            if rng.random() < 0.5:
                self.read(rng.choice([self.target(), *self.available]))

    def lulls(self) -> None:
        """The lulls of a script, without harmless reads."""
        was_glancing, self._is_glancing = self._is_glancing, False
        for _ in range(self.LULLS):
            self.lull()
        self._is_glancing = was_glancing

    # The generator

    def script(self) -> list[str]:
        """All lines."""
        self.begin()
        self.add("pace none")
        self._is_glancing = not self.is_silent
        for situation in self._situations:
            self.situation = situation
            self._episode()
        calm = (NONE, THROUGHOUT, PLAIN, self.COMMANDS[0], self.SERVERS[0], self.SENDERS[0], self.SIZES[0])
        self.situation = Situation(self.situation.cluster, *calm)
        self.heal()
        self.lulls()
        self.finish()
        if self.TRICKLE_MS and self._choose_reads(self.available):
            self._trickle()
        return [each for index, line in enumerate(self.lines) for each in self._expansions.get(index, [line])]

    def _may_glance(self) -> bool:
        """At the normal pace, each read would add a pause."""
        paces = (line for line in reversed(self.lines) if line.startswith("pace "))
        return self._is_glancing and next(paces, None) == "pace none"

    def _choose_reads(self, servers: Iterable[int]) -> list[str]:
        return [self._onlooker.choice(lines) for server in servers if (lines := self.harmless_reads(server))]

    def _append_reads(self, servers: Iterable[int]) -> None:
        self._expansions.setdefault(len(self.lines) - 1, self.lines[-1:]).extend(self._choose_reads(servers))

    def _spread_reads(self, reads: list[str], milliseconds: float) -> Iterator[tuple[float, list[str]]]:
        """The reads of a wait, with their times in ascending order."""
        rng = self._onlooker
        if milliseconds < GLANCE_MS:
            # A short wait times the next line. A fault does not wait for an answer, but a second read would.
            yield milliseconds * rng.random() ** 2, [rng.choice(reads)]
            return
        at_ms = rng.uniform(0, FIRST_GLANCE_MS)
        while at_ms < GLANCE_MS:
            yield at_ms, rng.sample(reads, len(reads))
            at_ms = max(at_ms, 1) * rng.uniform(*GLANCE_GROWTH)
        rest_ms = milliseconds - GLANCE_MS
        count = min(int(rest_ms // GLANCE_MS), self.GLANCES_MAX)
        for number in range(count):
            # The servers' timeouts expire early in a long wait.
            yield GLANCE_MS + rest_ms * ((number + rng.random()) / count) ** 2, reads

    def _trickle(self) -> None:
        sender, gap_ms = self.rng.choice(self.available), self.rng.randint(*TRICKLE_GAP_MS)
        for number in range(1, self.TRICKLE_MS // gap_ms + 1):
            self.command(sender)
            self.sleep(gap_ms)
            if number * gap_ms % GLANCE_MS < gap_ms:
                self._append_reads(self.available)
        self.settle()

    def _episode(self) -> None:
        timing = self.situation.timing
        self.prepare()
        self.set_links()
        if timing == BEFORE:
            self._load()
        self.volley()
        if self.situation.links != PLAIN and self.rng.random() < 0.5:
            self.sleep(self.rng.uniform(0, 4 * self.DELAY_MS))
        self._gap()
        self.fail()
        if timing in (DURING, THROUGHOUT):
            self.stream(self.reaction_ms())
            self._load()
        if timing == INSTANT:
            self.hesitate()
        elif timing == DURING:
            longest = self.LONGEST_MS if self.situation.second_fault == NONE else {}
            self.endure(longest.get(self.situation.fault, self.rng.randint(*self.LONG_MS)))
        else:
            self.endure(self.rng.randint(*self.SHORT_MS))
        if timing == THROUGHOUT and self.available:
            self.volley()
        self.recover()
        if self.situation.second_fault != NONE:
            self.interrupt()
        elif timing == THROUGHOUT:
            self._load()
        self.settle()
        self.watched = None

    def _load(self) -> None:
        if self.available:
            self.moments(self.MOMENTS if self.situation.senders == SEVERAL else 1)

    def _gap(self) -> None:
        """A message takes about a millisecond, and a thread is held for up to ten."""
        rng = self.rng
        if rng.random() < (0.3 if self.watched is None else 0.6):
            server = rng.choice(self.linked()) if self.watched is None else self.watched
            self.add(f"await step {rng.choice((1, 1, 2, 3))} of {server} within 200")
            self.sleep(rng.uniform(-1, 1.5))
        else:
            self.sleep(rng.uniform(0, rng.choice((1.5, 4, 15))))
            if self.available and rng.random() < 0.3:
                self.await_hold(rng.choice([self.target(), *self.available]), 100)


def ids(servers: Iterable[int]) -> str:
    """Servers as a fault command lists them."""
    return ",".join(map(str, sorted(servers)))


def _sleep_lines(milliseconds: float) -> list[str]:
    rounded = round(milliseconds, 1)
    return [f"sleep {rounded:g}"] if rounded else []
