"""Checks a run in which commands overlap, as they do after `pace none`.

The head gets the updates in one order, so every answer must show a prefix of that history. The prefix includes each
update whose deadline has passed. When the head crashes, it takes any number of the latest updates with it, so several
histories are possible until an answer tells them apart. The check stops where the assignment leaves the outcome open.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, replace

from history import DIED, END, FAULT, HEARD, READY, SENT, START, Event, History, Violation
from model_answers import (
    ACKNOWLEDGEMENTS,
    CRASHES,
    HEAD,
    MIDDLE,
    NEW_SERVER,
    ORDER,
    SNAPSHOT,
    TAIL,
    TIME,
    UPDATES,
    entries_of,
    shown,
    timing_violation,
    value_of,
)
from model_steps import SERVERS_MAX, Network, deadline_seconds
from text import clipped

HISTORIES_MAX = 1000
# Commands to different servers take effect in their order only if they are this far apart.
READING_SECONDS = 0.09
SHOWN_CHARACTERS_MAX = 100


def check(history: History, needs_acks: bool) -> Violation | None:
    """The first broken promise, if any."""
    stream = Stream(needs_acks)
    for event in history.events:
        if violation := stream.check_deadlines(event.at):
            # Shrinking ends a script at the last evidence, and the deadline has to pass before that.
            return replace(violation, evidence=[*violation.evidence, event])
        if event.kind == END or not stream.is_specified(event):
            return None
        if violation := stream.take(event):
            return violation
    return None


@dataclass(frozen=True)
class Question:
    """A `get` or a `snapshot`. The numbers count all updates that the master has sent."""

    sent: Event
    due: int  # so many were past their deadline
    at_tail: int  # so many were known to have reached the tail
    seconds: float  # its deadline, which stays when the chain becomes idle


class Stream:
    """What is known after some events."""

    def __init__(self, needs_acks: bool) -> None:
        self._needs_acks = needs_acks
        self._living: list[int] = []  # the head first
        self._updates: list[Event] = []
        self._entries: list[str] = []
        # Each has the numbers of the updates that are not lost.
        self._histories: list[list[int]] = [[]]
        self._due = self._at_tail = 0
        self._network = Network()
        # The longest deadline since the chain was last idle.
        self._seconds = 0.0
        # The last command other than `get`, and the last start or crash.
        self._commanded_at = self._changed_at = -math.inf
        # The promises that starts and crashes have put to the test since the last repair was due.
        self._repairs: set[str] = set()
        self._suspect, self._causes = ORDER, list[Event]()
        # The acknowledgements by server, for the updates from this number on. A start or a crash voids the count.
        self._acks: Counter[int] = Counter()
        self._counted_from: int | None = 0
        # So many updates of a voided count may still get their acknowledgement together with a later one.
        self._voided = self._idle_count = 0
        # The first update since the chain was idle, while the same servers are its head and its tail.
        self._first_open: int | None = 0
        self._armed: dict[int, Event] = {}
        self._dying: dict[int, Event] = {}
        # By server and answer word: the questions since none was open, and how many of them have an answer.
        self._asked: dict[tuple[int, str], list[Question]] = {}
        self._answered: Counter[tuple[int, str]] = Counter()

    def is_specified(self, event: Event) -> bool:
        """Whether the assignment says what follows from this event."""
        verb = "".join(event.text.split(None, 1)[:1])
        if event.kind == FAULT:
            return verb in ("delay", "split", "merge", "heal")
        has_snapshot = any(word == "snapshot" for _, word in self._asked)
        is_read = event.at >= self._commanded_at + READING_SECONDS
        if event.kind == START:
            return (
                is_read and event.server < SERVERS_MAX and not (self._repairs or self._armed or has_snapshot)
            )
        if event.kind != SENT:
            return True
        is_idle = self._due == len(self._updates) and not (has_snapshot or self._dying)
        if verb == "crash" and is_idle and event.server in self._living[1:-1]:
            # It has nothing that the others lack, so it may crash during a join, or below an armed server.
            return all(server > event.server for server in self._armed)
        if event.server not in self._living or len(self._histories) > HISTORIES_MAX:
            return False
        has_new_head = bool(self._repairs & {HEAD, NEW_SERVER})
        if verb == "get":
            return TAIL not in self._repairs and not (has_new_head and event.server == self._living[0])
        if has_new_head:
            return False
        if verb in UPDATES:
            return is_read or not self._armed
        if verb == "snapshot":
            return not (self._repairs or self._armed)
        if has_snapshot or self._armed or self._dying:
            return False
        if verb == "crash":
            return len(self._living) > 1
        return event.server in self._living[1:-1] and self._due == len(self._updates) and not self._repairs

    def check_deadlines(self, now: float) -> Violation | None:
        """Advances the time."""
        limit = now - self._seconds
        if self._changed_at >= limit:
            return None
        self._repairs.clear()
        for server, order in self._dying.items():
            return timing_violation(
                CRASHES, f"Server {server} was still running after `{order.text}`.", order
            )
        for key, questions in self._asked.items():
            question = questions[self._answered[key]]
            sent, seconds = question.sent, max(question.seconds, self._seconds)
            if sent.at < now - seconds:
                text = f"Server {key[0]} did not answer `{shown(sent.text)}` within {seconds:.1f} s."
                return timing_violation(TIME, text, *self._causes, sent)
        while self._due < len(self._updates) and self._updates[self._due].at < limit:
            self._due += 1
        self._at_tail = max(self._at_tail, self._due)
        if self._counted_from is not None and self._needs_acks:
            owed, got = self._due - self._counted_from, sum(self._acks.values())
            if got < owed:
                text = f"Only {got} of {owed} updates in a row got `ack commit` within {self._seconds:.1f} s."
                return timing_violation(ACKNOWLEDGEMENTS, text, self._updates[self._due - 1])
        if self._commanded_at < limit:
            if recent := len(self._updates) - self._idle_count:
                self._voided = self._voided + recent if self._counted_from is None else 0
            self._idle_count = self._first_open = len(self._updates)
            self._acks, self._counted_from, self._seconds = Counter(), len(self._updates), 0.0
        return None

    def take(self, event: Event) -> Violation | None:
        """Applies an event, and checks it if it comes from a server."""
        if event.kind == HEARD:
            return self._hear(event) if event.server in self._living else None
        if event.kind == START:
            self._living.insert(0, event.server)
            self._change(NEW_SERVER, event)
            self._changed_at = math.inf
        elif event.kind == FAULT:
            self._network = self._network.after(event.words)
        slowest = self._network.slowest_seconds
        self._seconds = max(self._seconds, deadline_seconds(len(self._living), slowest))
        if event.kind == READY:
            # At the lab's pace, the master has waited before it connects.
            is_late = event.at >= self._causes[0].at + self._seconds
            self._changed_at = self._causes[0].at if is_late else event.at
        elif event.kind == SENT:
            self._command(event)
        elif event.kind == DIED and event.server in self._living:
            text = f"Server {event.server} exited when it was not due to crash."
            return timing_violation(CRASHES, text, *self._updates[-1:], event)
        elif event.kind == DIED and event.server in self._dying:
            del self._dying[event.server]
            self._changed_at = event.at
        return None

    def _command(self, event: Event) -> None:
        verb = event.words[0]
        if verb != "get":
            self._commanded_at = event.at
        if verb in UPDATES:
            for history in self._histories:
                history.append(len(self._updates))
            self._updates.append(event)
            self._entries.append(entries_of([event]))
            for server in self._armed:
                self._remove(server, event)
            self._dying, self._armed = self._dying | self._armed, {}
        elif verb in ("get", "snapshot"):
            keys = [(event.server, "resp")] if verb == "get" else [(each, verb) for each in self._living]
            question = Question(event, self._due, self._at_tail, self._seconds)
            for key in keys:
                self._asked.setdefault(key, []).append(question)
        elif verb == "crash":
            self._remove(event.server, event)
        else:
            self._armed[event.server] = event

    def _remove(self, server: int, cause: Event) -> None:
        promise = HEAD if server == self._living[0] else TAIL if server == self._living[-1] else MIDDLE
        if promise == HEAD:
            ends = range(len(self._updates), self._at_tail - 1, -1)
            kept = (tuple(it for it in history if it < end) for history in self._histories for end in ends)
            self._histories = list(map(list, dict.fromkeys(kept)))
        self._living.remove(server)
        self._asked.pop((server, "resp"), None)
        self._change(promise, cause)

    def _change(self, promise: str, cause: Event) -> None:
        self._counted_from = None
        self._first_open = self._first_open if promise == MIDDLE else None
        self._repairs.add(promise)
        self._changed_at, self._suspect, self._causes = cause.at, promise if self._updates else ORDER, [cause]

    def _hear(self, answer: Event) -> Violation | None:
        key = answer.server, answer.text.partition(" ")[0]
        if key[1] == "ack" and value_of(answer) == "commit":
            return self._check_ack(answer)
        if key not in self._asked:
            text = f"Server {answer.server} sent `{shown(answer.text)}`, which answers no open command."
            return timing_violation(ORDER, text, answer)
        questions = self._asked[key]
        self._answered[key] += 1
        if self._answered[key] == len(questions):
            del self._asked[key], self._answered[key]
        # Answers name no question, and those that overlap may come in any order.
        return (self._check_value if key[1] == "resp" else self._check_snapshot)(questions, answer)

    def _check_ack(self, ack: Event) -> Violation | None:
        if self._counted_from is None:
            # A resent update may be acknowledged twice, so any number of acknowledgements proves only the first.
            if self._first_open is not None and self._first_open < len(self._updates) and not self._voided:
                self._at_tail = max(self._at_tail, self._first_open + 1)
            return None
        self._acks[ack.server] += 1
        if len(self._living) == 1:
            return None  # It may answer as the head and as the tail.
        count = self._counted_from + self._acks[ack.server] - self._voided
        if count > len(self._updates):
            text = f"Server {ack.server} sent `ack commit` more often than there were updates."
            return timing_violation(ACKNOWLEDGEMENTS, text, *self._updates[-1:], ack)
        self._at_tail = max(self._at_tail, count)
        return None

    def _check_value(self, questions: list[Question], answer: Event) -> Violation | None:
        first, value = questions[0], value_of(answer)
        songs = {each.sent.words[1] for each in questions}
        # For each history that explains the answer, how many updates must have reached the tail.
        counts = [
            min(
                (it for song in songs for it in self._sources(history, song, value, first.at_tail)),
                default=-1,
            )
            for history in self._histories
        ]
        if max(counts) >= 0:
            self._histories = [history for history, count in zip(self._histories, counts) if count >= 0]
            self._at_tail = max(self._at_tail, min(count for count in counts if count >= 0))
            return None
        last = [each for each in self._updates[: first.at_tail] if each.words[1] in songs][-1:]
        text = (
            f"The tail, server {answer.server}, answered `{shown(first.sent.text)}` with `{shown(answer.text)}`, "
            "which is neither the last value that it must have nor a later one."
        )
        return timing_violation(self._suspect, text, *last, *self._causes, first.sent, answer)

    def _sources(self, history: list[int], song: str, value: str, least: int) -> list[int]:
        """The numbers of updates after which the song has this value, unless the first `least` overwrite it."""
        found = []
        for number in reversed(history):
            verb, own, *url = self._updates[number].words
            if own == song:
                found += [number + 1] * (value == (url[0] if verb == "add" else "NONE"))
                if number < least:
                    return found
        return found + [0] * (value == "NONE")

    def _check_snapshot(self, questions: list[Question], answer: Event) -> Violation | None:
        first, halves = questions[0], SNAPSHOT.fullmatch(value_of(answer))
        if halves is None:
            text = f"Server {answer.server} sent `{shown(answer.text)}`, not `snapshot <RECEIVED><ACKNOWLEDGED>`."
            return timing_violation(ORDER, text, first.sent, answer)
        end = len(self._updates)
        for half, listed, least in (
            ("received", halves[1], first.at_tail),
            ("acknowledged", halves[2], first.due),
        ):
            fitting = [
                history
                for history in self._histories
                if self._listed(history, end).startswith(listed)
                and listed.startswith(self._listed(history, least))
            ]
            if not fitting:
                expected = self._listed(self._histories[0], end)
                text = (
                    f"Server {answer.server} listed <{clipped(listed, SHOWN_CHARACTERS_MAX, expected)}> as {half} "
                    f"instead of <{clipped(expected, SHOWN_CHARACTERS_MAX, listed)}>."
                )
                if sorted(listed) == sorted(expected):
                    return timing_violation(ORDER, text, first.sent, answer)
                return timing_violation(self._suspect, text, *self._causes, first.sent, answer)
            self._histories = fitting
        if len(halves[2]) > len(halves[1]):
            text = f"Server {answer.server} listed more updates as acknowledged than as received."
            return timing_violation(ACKNOWLEDGEMENTS, text, first.sent, answer)
        return None

    def _listed(self, history: list[int], end: int) -> str:
        return "".join([self._entries[number] for number in history if number < end])
