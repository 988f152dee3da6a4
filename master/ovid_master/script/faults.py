"""The fault commands of scripts, and the fault model that a lab declares. Nothing here touches a server."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass

PARTITION, RESET, PAUSE, DELAY, SPLIT, MERGE = "partition", "reset", "pause", "delay", "split", "merge"
HEAL, RESUME, KILL, DISRUPT, AWAIT = "heal", "resume", "kill", "disrupt", "await"
DROP, DUPLICATE = "drop", "duplicate"
PARK, UNPARK, QUORUM = "park", "unpark", "quorum"
# In the request of a quorum schedule, this stands for a new number.
NUMBER_MARK = "#"
# Every machine preempts threads, so this command is in no fault model, and the history does not show it.
PREEMPT = "preempt"
PREEMPT_USAGE = "preempt <milliseconds> <seed> [<count>]"
PREEMPT_LINE = re.compile(r"preempt( [0-9]{1,9}){2,3}")
# The faults that a lab allows by default. `heal` and `resume` only end faults.
KINDS = (PARTITION, RESET, PAUSE, DELAY, SPLIT, MERGE)
# A lab has to list `kill`, because its model must expect deaths that no command announces. It has to list the
# faults of datagrams too, because solutions may otherwise rely on UDP as it is on loopback.
ALL_KINDS = (*KINDS, KILL, DROP, DUPLICATE)
# The faults that last until `heal`.
LASTING = (PARTITION, DELAY, SPLIT, MERGE, DROP, DUPLICATE, PARK)
# The faults of a lab's model that these commands consist of. Their delays have no upper bound.
PARTS = {PARK: (DELAY,), QUORUM: (PARTITION, DELAY, PAUSE)}
# When `disrupt` strikes: mostly after rare messages, equally after all messages, or at random times.
RARE, UNIFORM, BLIND = "rare", "uniform", "blind"
STRATEGIES = (RARE, UNIFORM, BLIND)
COMMANDS = {
    PARTITION: ("partition <ids> <ids> ...", "cut the network between the groups, as in `partition 0,1 2`"),
    DELAY: ("delay <from> <to> <milliseconds>", "delay one direction; an id may be a list, or * for all"),
    SPLIT: ("split <from> <to>", "deliver every write in two pieces"),
    MERGE: ("merge <from> <to>", "collect writes and deliver them together"),
    DROP: ("drop <from> <to> <percent>", "lose this share of the UDP datagrams"),
    DUPLICATE: ("duplicate <from> <to> <percent>", "deliver this share of the UDP datagrams twice"),
    PARK: ("park <from> <to>", "delay one direction until `unpark`"),
    UNPARK: ("unpark <from> <to>", "deliver the parked data, and let later data pass"),
    HEAL: ("heal", "end all partitions, delays, parking, splits, merges, drops and duplications"),
    RESET: ("reset <ids> <ids>", "reset the open connections between the servers"),
    PAUSE: ("pause <id>", "freeze a server (SIGSTOP)"),
    RESUME: ("resume <id>", "resume a paused server (SIGCONT)"),
    KILL: (
        "kill <id> [after <n>]",
        "kill a server without notice, now or at its n-th message or disk access",
    ),
    DISRUPT: (
        "disrupt <milliseconds> <seed> <faults> [<strategy>]",
        "inject faults, such as `partition,reset`, in reaction to the servers' messages",
    ),
    AWAIT: (
        "await <step n | a hold | answer word> of <id> within <milliseconds>",
        "wait for a server's n-th message or disk access, a held thread or an answer, to time the next line",
    ),
    QUORUM: (
        "quorum <rounds> <seed> <request>; <read>",
        "let one bare majority after the other work on a request, in which # is a new number",
    ),
}
AWAIT_ID_PLACE = 4
ALL_PORTS = ((1, 65535),)
DELAY_MS_MAX = 3_600_000
# How long `kill ... after` waits for an idle server.
KILL_WAIT_MS = 1000.0
ID = re.compile(r"[0-9]{1,9}")


class FaultError(Exception):
    """A fault command is malformed."""


@dataclass(frozen=True)
class Disruption:
    """The arguments of `disrupt`."""

    milliseconds: float
    seed: int
    kinds: tuple[str, ...]
    strategy: str = RARE


@dataclass(frozen=True)
class Rounds:
    """The arguments of `quorum`. The request and the read are commands without a server's id."""

    count: int
    seed: int
    request: str
    read: str


@dataclass(frozen=True)
class Fault:
    """One fault command."""

    kind: str
    # The groups of a partition, or the senders and the receivers. An empty group stands for all servers.
    groups: tuple[tuple[int, ...], ...] = ()
    delay_ms: float = 0.0
    after: int = 0  # for `kill` and `await`, the number of steps to wait for; 0 in `await a hold`
    disruption: Disruption | None = None
    limit_ms: float = 0.0  # how long to wait for those events
    percent: int = 0  # the share of the datagrams that `drop` or `duplicate` hits
    rounds: Rounds | None = None
    answer: str = ""  # the first word of the line that `await answer` waits for

    def is_reactive(self) -> bool:
        """Whether it depends on what the servers do."""
        return self.kind in (DISRUPT, AWAIT, QUORUM) or self.after > 0

    def ids(self) -> list[int]:
        """All servers that the command names."""
        return [server for group in self.groups for server in group]


@dataclass(frozen=True)
class FaultModel:
    """The faults that a lab's servers must tolerate."""

    allowed: tuple[str, ...] = KINDS
    delay_ms_max: float = math.inf
    # How many messages per second a link may carry in the long run, if the assignment says so.
    messages_max: float | None = None

    def objection(self, fault: Fault) -> str | None:
        """Why the fault is outside this model, or None if it is inside."""
        for kind in fault.disruption.kinds if fault.disruption else PARTS.get(fault.kind, [fault.kind]):
            if kind in ALL_KINDS and kind not in self.allowed:
                allowed = ", ".join(self.allowed) or "crashes only"
                return f"`{kind}` is outside this lab's fault model ({allowed})"
        if (math.inf if fault.kind in PARTS else fault.delay_ms) > self.delay_ms_max:
            return f"this lab's fault model allows delays of at most {self.delay_ms_max:g} ms"
        return None


def parse(words: list[str]) -> Fault:
    """Parses a line whose first word is in COMMANDS."""
    kind, *arguments = words
    form = COMMANDS[kind][0]
    if parser := {KILL: _kill, DISRUPT: _disrupt, AWAIT: _await, QUORUM: _quorum}.get(kind):
        fault = parser(arguments)
        if fault is None:
            raise FaultError(f"expected `{form}`")
        return fault
    is_complete = len(arguments) >= 2 if kind == PARTITION else len(words) == len(form.split())
    if not is_complete:
        raise FaultError(f"expected `{form}`")
    if kind in (PAUSE, RESUME) and not ID.fullmatch(arguments[0]):
        raise FaultError(f"`{kind}` takes the id of one server")
    delay_ms = _milliseconds(arguments.pop()) if kind == DELAY else 0.0
    percent = _percent(arguments.pop()) if kind in (DROP, DUPLICATE) else 0
    groups = tuple(_group(word, kind != PARTITION) for word in arguments)
    fault = Fault(kind, groups, delay_ms, percent=percent)
    ids = fault.ids()
    if kind == PARTITION and len(set(ids)) < len(ids):
        raise FaultError(f"server {max(ids, key=ids.count)} is named twice")
    if len(fault.groups) == 2 and len(set(ids)) == 1 and all(fault.groups):
        raise FaultError("a server's messages to itself do not cross the network; name two servers")
    return fault


def _kill(arguments: list[str]) -> Fault | None:
    found = re.fullmatch(f"({ID.pattern})(?: after ({ID.pattern}))?", " ".join(arguments))
    if found is None:
        return None
    return Fault(
        KILL, ((int(found[1]),),), after=int(found[2] or 0), limit_ms=KILL_WAIT_MS if found[2] else 0.0
    )


def _await(arguments: list[str]) -> Fault | None:
    found = re.fullmatch(
        rf"(?:step ({ID.pattern})|a hold|answer (\S+)) of ({ID.pattern}) within (\S+)", " ".join(arguments)
    )
    if found is None or (found[1] and not int(found[1])):
        return None
    steps, answer, server, limit = found.groups("")
    return Fault(
        AWAIT, ((int(server),),), after=int(steps or 0), limit_ms=_milliseconds(limit), answer=answer
    )


def _quorum(arguments: list[str]) -> Fault | None:
    found = re.fullmatch(rf"({ID.pattern}) ({ID.pattern}) ([^;]*[^; ]) ?; ?([^;]+)", " ".join(arguments))
    if found is None:
        return None
    return Fault(QUORUM, rounds=Rounds(int(found[1]), int(found[2]), found[3], found[4]))


def _disrupt(arguments: list[str]) -> Fault | None:
    if len(arguments) not in (3, 4) or not ID.fullmatch(arguments[1]):
        return None
    kinds, strategy = tuple(arguments[2].split(",")), [*arguments, RARE][3]
    for words, known in ((kinds, ALL_KINDS), ([strategy], STRATEGIES)):
        for word in words:
            if word not in known:
                raise FaultError(f"{word!r} is not one of {', '.join(known)}")
    return Fault(
        DISRUPT, disruption=Disruption(_milliseconds(arguments[0]), int(arguments[1]), kinds, strategy)
    )


def _group(word: str, may_be_all: bool) -> tuple[int, ...]:
    if word == "*" and may_be_all:
        return ()
    if not all(ID.fullmatch(part) for part in word.split(",")):
        raise FaultError(f"{word!r} is not a list of ids; write `0,1` without spaces")
    return tuple(int(part) for part in word.split(","))


def _percent(word: str) -> int:
    if not ID.fullmatch(word) or int(word) > 100:
        raise FaultError(f"the percentage must be a whole number from 0 to 100, not {word!r}")
    return int(word)


def _milliseconds(word: str) -> float:
    try:
        value = float(word)
    except ValueError:
        value = math.nan
    if not 0 <= value <= DELAY_MS_MAX:
        raise FaultError(f"the delay must be 0 to {DELAY_MS_MAX} milliseconds, not {word!r}")
    return value
