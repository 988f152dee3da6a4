"""Cuts a history into steps, one per command of the master, and tracks the delays on the links."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cached_property

from history import END, FAULT, SENT, START, Event, History

# Promise 6: the deadline is one second, plus this many times the slowest link's delay for each server.
DEADLINE_SECONDS = 1.0
DELAYS_PER_SERVER = 3
# The pause after every line at the lab's pace, as in lab.json.
PAUSE_SECONDS = 2.0
# Less than the pause at the fast pace.
HURRIED_SECONDS = 0.2
MERGE_SECONDS, SPLIT_SECONDS = 0.05, 0.01
SERVERS_MAX = 16

Link = tuple[int, int]


@dataclass
class Network:
    """The faults in force on each link."""

    delays: dict[Link, float] = field(default_factory=dict)
    merged: set[Link] = field(default_factory=set)
    split: set[Link] = field(default_factory=set)

    def after(self, words: list[str]) -> Network:
        """The network after a fault command."""
        if words[0] == "heal":
            return Network()
        links = {(a, b) for a in _ids(words[1]) for b in _ids(words[2]) if a != b}
        if words[0] == "merge":
            return Network(self.delays, self.merged | links, self.split)
        if words[0] == "split":
            return Network(self.delays, self.merged, self.split | links)
        delays = {**self.delays, **dict.fromkeys(links, float(words[3]) / 1000)}
        return Network(delays, self.merged, self.split)

    @cached_property
    def slowest_seconds(self) -> float:
        """The longest time for which any link holds a message back."""
        return max(
            (
                self.delays.get(link, 0)
                + MERGE_SECONDS * (link in self.merged)
                + SPLIT_SECONDS * (link in self.split)
                for link in {*self.delays, *self.merged, *self.split}
            ),
            default=0.0,
        )

    def round_trip_seconds(self, chain: list[int], server: int) -> float:
        """The least time in which an update reaches the tail and `server` learns of it.

        The update must follow the chain. The news may take any route back.
        """
        down = sum(self.delays.get(link, 0) for link in zip(chain, chain[1:]))
        back = {other: self.delays.get((chain[-1], other), 0) for other in chain}
        for _ in chain:
            back = {to: min(back[via] + self.delays.get((via, to), 0) for via in chain) for to in chain}
        return down + back.get(server, 0)


@dataclass
class Step:
    """A start or a line sent to a server, with everything that the master observed until the next one."""

    command: Event
    network: Network  # at the time of the command
    slowest_seconds: float  # the slowest link at any time during the step
    events: list[Event] = field(default_factory=list)
    seconds: float = 0.0
    has_pause: bool = True  # unless `pace none` is in force

    @property
    def verb(self) -> str:
        """The first word of the command."""
        return "addReplica" if self.command.kind == START else self.command.words[0]

    @property
    def is_hurried(self) -> bool:
        """Whether the script left out the pause after the command, with `pace none`."""
        return self.seconds < HURRIED_SECONDS

    def of_kind(self, kind: str) -> list[Event]:
        """The events of one kind."""
        return [event for event in self.events if event.kind == kind]

    def is_due(self, servers: int) -> bool:
        """Whether the step's deadline passes before the next command, at least at the lab's pace."""
        # Fault commands come after the pause, so they only slow down a step that outlasts it.
        if self.has_pause and deadline_seconds(servers, self.network.slowest_seconds) <= PAUSE_SECONDS:
            return True
        return deadline_seconds(servers, self.slowest_seconds) <= self.seconds


def steps_of(history: History) -> list[Step]:
    """The steps up to the end of the script, or up to the first fault outside the lab's fault model."""
    steps: list[Step] = []
    network = Network()
    for event in history.events:
        if steps:
            steps[-1].seconds = event.at - steps[-1].command.at
        if event.kind == END:
            return steps
        if event.kind in (START, SENT):
            steps.append(
                Step(event, network, network.slowest_seconds, has_pause=event.line not in history.hurried)
            )
            continue
        if event.kind == FAULT:
            if event.words[0] not in ("delay", "split", "merge", "heal"):
                break
            network = network.after(event.words)
        if steps:
            steps[-1].events.append(event)
            steps[-1].slowest_seconds = max(steps[-1].slowest_seconds, network.slowest_seconds)
    # The last step was cut short, so its missing answers prove nothing.
    return steps[:-1]


def deadline_seconds(servers: int, slowest_seconds: float) -> float:
    return DEADLINE_SECONDS + DELAYS_PER_SERVER * servers * slowest_seconds


def _ids(word: str) -> list[int]:
    return list(range(SERVERS_MAX)) if word == "*" else [int(part) for part in word.split(",")]
