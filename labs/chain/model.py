"""Checks a run against the promises of the assignment.

The master pauses after each command, or after a burst of updates, so the commands determine which servers live and
which updates they have. `check` replays the commands on that specification and compares the answers. It stops without
a verdict where the assignment leaves the outcome open. `model_stream.py` checks commands that overlap.

At the fast pace the pauses are shorter than the deadline. Nearly every violation is therefore marked as timing, and
the rerun at the lab's pace decides. The loss of an acknowledged update is final at any pace.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import model_stream
from history import DIED, FAULT, HEARD, READY, Event, History, Violation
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
from model_episodes import ChainEpisodes
from model_scripts import RANGES, explore, generate
from model_steps import PAUSE_SECONDS, SERVERS_MAX, Step, steps_of

__all__ = ["EPISODES", "RANGES", "check", "explore", "generate"]

EPISODES = ChainEpisodes
AFTER_RECEIVING, AFTER_SENDING = "crashAfterReceiving", "crashAfterSending"
CLOCK_TOLERANCE_SECONDS = 0.02


def check(history: History) -> Violation | None:
    """The first broken promise, if any."""
    # The course's scripts never needed `ack commit`, and they have no fault commands.
    needs_acks = any(event.kind == FAULT for event in history.events)
    violation = _check_steps(history, Chain(needs_acks))
    return violation or (model_stream.check(history, needs_acks) if history.hurried else None)


def _check_steps(history: History, chain: Chain) -> Violation | None:
    steps = steps_of(history)
    for step, following in zip(steps, [*steps[1:], None]):
        if chain.leaves_outcome_open(step):
            break
        if step.is_hurried and following is not None:
            if not chain.take_hurried(step):
                break
            continue
        servers = len(chain.living) + (step.verb == "addReplica")
        if not step.is_due(servers):
            return chain.check_overtaken_update(step, following) or chain.missing_ack
        violation = chain.take(step)
        if violation is not None:
            return chain.as_late(violation, step, following)
    if chain.replicated is not None and history.traffic is not None and not any(history.traffic.values()):
        text = (
            f"No server sent a byte to another one, so `{shown(chain.replicated.text)}` was not replicated."
        )
        return Violation(ORDER, text, [chain.replicated], is_timing=True)
    return chain.missing_ack


@dataclass
class Chain:
    """The state that correct servers have between two steps."""

    needs_acks: bool
    living: list[int] = field(default_factory=list)  # the head first
    updates: list[Event] = field(default_factory=list)
    # The pending crashAfterReceiving and crashAfterSending commands, by server.
    armed: dict[int, Event] = field(default_factory=dict)
    # The promise that a wrong answer is attributed to, and the commands that put it to the test.
    suspect: str = ORDER
    causes: list[Event] = field(default_factory=list)
    # An update that had to cross a link.
    replicated: Event | None = None
    # Reported last, because a later wrong answer usually shows the cause.
    missing_ack: Violation | None = None
    starts: dict[int, Event] = field(default_factory=dict)
    # The `ack commit` of each update, as long as all got one before the next command. It names no update.
    acks: dict[Event, Event] = field(default_factory=dict)
    # Whether every start and crash so far was followed by the lab's full pause.
    is_unhurried: bool = True
    # Whether updates were sent without a pause, and may still be in flight.
    is_in_burst: bool = False

    def leaves_outcome_open(self, step: Step) -> bool:
        """Whether correct solutions may differ from this step on."""
        verb, server = step.verb, step.command.server
        if self.is_in_burst and verb not in UPDATES and (verb != "crash" or server == self.living[0]):
            return True
        if verb == "addReplica":
            return bool(self.armed) or server >= SERVERS_MAX or (server > 0 and not self.living)
        if server not in self.living:
            return True
        if verb == "crash":
            return bool(self.armed)
        if verb in (AFTER_RECEIVING, AFTER_SENDING):
            return server in self.armed
        if verb == "get" or not self.armed:
            return False
        head, tail = self.living[0], self.living[-1]
        # The tail has nobody to send to, so it need not crash after sending.
        if self._is_armed(tail, AFTER_SENDING) and all(event.server != tail for event in step.of_kind(DIED)):
            return True
        if len(self.armed) == len(self.living):
            return True
        # With several crashes, the line may never reach a server that the master now takes for dead.
        may_be_lost = verb == "snapshot" or self._is_armed(head, AFTER_RECEIVING)
        return len(self.armed) > 1 and (may_be_lost or (head in self.armed and self.living[1] in self.armed))

    def take_hurried(self, step: Step) -> bool:
        """Advances the state by a command that the next one follows at once. Returns whether it is an update."""
        if step.verb not in UPDATES or self.armed:
            return False
        self.updates.append(step.command)
        self.is_in_burst = True
        return True

    def take(self, step: Step) -> Violation | None:
        """Checks one step and advances the state."""
        verb, command = step.verb, step.command
        dying: dict[int, Event] = {}
        violation = None
        if verb == "addReplica":
            violation = self._start(step)
        elif verb == "crash":
            dying = {command.server: command}
        elif verb in (AFTER_RECEIVING, AFTER_SENDING):
            self.armed[command.server] = command
        elif verb == "get":
            violation = self._get(step)
        else:
            violation = self._snapshot(step) if verb == "snapshot" else self._update(step)
            dying, self.armed = self.armed, {}
        # The master kills a server that does not start, which is no crash of its own.
        if violation is None or verb != "addReplica":
            violation = _check_deaths(step, dying, self.living) or violation
        self.is_in_burst = False
        if dying:
            self._remove(dying)
        if dying or verb == "addReplica":
            self.is_unhurried &= step.seconds >= PAUSE_SECONDS
        return violation

    def as_late(self, violation: Violation, step: Step, following: Step | None) -> Violation:
        """Attributes a wrong `get` to promise 6 if the next step repeats it and gets the right answer."""
        if step.verb != "get" or following is None or following.command.text != step.command.text:
            return violation
        if violation.promise == CRASHES or self._get(following) is not None:
            return violation
        text = f"{violation.text} The right answer came only when the `get` was repeated."
        return timing_violation(TIME, text, *violation.evidence, *_answers(following, "resp"))

    def check_overtaken_update(self, step: Step, following: Step | None) -> Violation | None:
        """Checks a step whose deadline lies after the next command. Only claims that come too early are wrong."""
        if step.verb not in UPDATES or self.armed or self.is_in_burst:
            return None
        if following is not None and following.verb == "snapshot" and not step.of_kind(FAULT):
            claim = entries_of([*self.updates, step.command])
            for answer in _answers(following, "snapshot"):
                halves = SNAPSHOT.fullmatch(value_of(answer))
                early = self._too_early(step, answer, following) if halves and halves[2] == claim else None
                if early is not None:
                    text = (
                        f"Server {answer.server} listed `{shown(step.command.text)}` as acknowledged {early}."
                    )
                    return Violation(ACKNOWLEDGEMENTS, text, [step.command, answer], not self.is_unhurried)
        return self._check_early_acks(step)

    def _start(self, step: Step) -> Violation | None:
        server = step.command.server
        self.living.insert(0, server)
        self.starts[server] = step.command
        if self.updates:
            self._put_to_test(NEW_SERVER, [step.command])
        if not step.of_kind(READY):
            text = f"Server {server} did not accept the master's connection."
            return timing_violation(NEW_SERVER if self.updates else TIME, text, step.command)
        return None

    def _remove(self, dying: dict[int, Event]) -> None:
        promise = HEAD if self.living[0] in dying else TAIL if self.living[-1] in dying else MIDDLE
        self._put_to_test(promise, list(dying.values()))
        self.living = [server for server in self.living if server not in dying]

    def _put_to_test(self, promise: str, causes: list[Event]) -> None:
        self.suspect, self.causes = promise, causes

    def _update(self, step: Step) -> Violation | None:
        command, acks = step.command, _acks(step)
        if self._is_armed(self.living[0], AFTER_RECEIVING):
            if acks:
                text = f"Server {acks[0].server} acknowledged `{shown(command.text)}`, which was lost with the head."
                return timing_violation(ACKNOWLEDGEMENTS, text, self.armed[self.living[0]], command, acks[0])
            return None
        self.updates.append(command)
        if len(self.living) > 1:
            self.replicated = command
        if self.armed or self.is_in_burst:
            return None
        if acks and len(self.acks) == len(self.updates) - 1:
            self.acks[command] = acks[0]
        if self.needs_acks and not acks:
            text = (
                f"No server answered `{shown(command.text)}` with `ack commit` within {step.seconds:.1f} s."
            )
            self.missing_ack = self.missing_ack or timing_violation(ACKNOWLEDGEMENTS, text, command)
        return self._check_early_acks(step)

    def _check_early_acks(self, step: Step) -> Violation | None:
        for ack in _acks(step):
            early = self._too_early(step, ack, step)
            if early is not None:
                text = f"Server {ack.server} acknowledged `{shown(step.command.text)}` {early}."
                return timing_violation(ACKNOWLEDGEMENTS, text, step.command, ack)
        return None

    def _too_early(self, update: Step, answer: Event, during: Step) -> str | None:
        """Explains why the sender of `answer` cannot know yet that the tail has the update, or returns None."""
        if any(fault.at <= answer.at for fault in during.of_kind(FAULT)):
            return None
        needed = update.network.round_trip_seconds(self.living, answer.server)
        elapsed = answer.at - update.command.at
        if elapsed >= needed - CLOCK_TOLERANCE_SECONDS:
            return None
        return (
            f"after {elapsed * 1000:.0f} ms, but with these delays it takes {needed * 1000:.0f} ms "
            "for the update to reach the tail and for this server to learn of it"
        )

    def _get(self, step: Step) -> Violation | None:
        command = step.command
        last = [update for update in self.updates if update.words[1] == command.words[1]][-1:]
        expected = last[0].words[2] if last and last[0].words[0] == "add" else "NONE"
        answers = [answer for answer in _answers(step, "resp") if answer.server == command.server]
        if not answers:
            return self._unanswered(step, command.server)
        for answer in answers:
            if value_of(answer) != expected:
                text = (
                    f"The tail, server {answer.server}, answered `{shown(command.text)}` with "
                    f"`{shown(answer.text)}` instead of `resp {shown(expected)}`."
                )
                start = self.starts[answer.server]
                if last and last[0].at < start.at:
                    return timing_violation(NEW_SERVER, text, *last, start, command, answer)
                found = timing_violation(self.suspect, text, *last, *self.causes, command, answer)
                return replace(found, is_timing=not (last and last[0] in self.acks))
        return None

    def _snapshot(self, step: Step) -> Violation | None:
        answers, expected = _answers(step, "snapshot"), entries_of(self.updates)
        for answer in answers:
            halves = SNAPSHOT.fullmatch(value_of(answer))
            if value_of(answer) == f"<{expected}><{expected}>":
                continue
            if halves is not None and (lost := self._lost_update(answer, halves[1])):
                return lost
            if halves is None:
                text = f"Server {answer.server} sent `{shown(answer.text)}`, not `snapshot <RECEIVED><ACKNOWLEDGED>`."
            else:
                half, listed = (
                    ("received", halves[1]) if halves[1] != expected else ("acknowledged", halves[2])
                )
                text = f"Server {answer.server} listed <{shown(listed)}> as {half} instead of <{shown(expected)}>."
            return timing_violation(self.suspect, text, *self.causes, step.command, answer)
        if self.armed:
            # The assignment does not say who answers a snapshot at which a server crashes.
            return None
        for server in self.living:
            own = [answer for answer in answers if answer.server == server]
            if not own:
                return self._unanswered(step, server)
            if len(own) > 1:
                text = f"Server {server} answered one `snapshot` {len(own)} times."
                return timing_violation(self.suspect, text, *self.causes, step.command, *own[:2])
        return None

    def _lost_update(self, answer: Event, received: str) -> Violation | None:
        """An acknowledged update that has passed through this server, but is missing from its snapshot."""
        for update, ack in self.acks.items():
            if self.starts[answer.server].at < update.at and entries_of([update]) not in received:
                text = f"Server {answer.server} did not list the acknowledged `{shown(update.text)}` as received."
                return replace(
                    timing_violation(self.suspect, text, update, ack, *self.causes, answer), is_timing=False
                )
        return None

    def _unanswered(self, step: Step, server: int) -> Violation:
        text = f"Server {server} did not answer `{shown(step.command.text)}` within {step.seconds:.1f} s."
        return timing_violation(TIME, text, *self.causes, step.command)

    def _is_armed(self, server: int, verb: str) -> bool:
        return server in self.armed and self.armed[server].words[0] == verb


def _check_deaths(step: Step, dying: dict[int, Event], living: list[int]) -> Violation | None:
    deaths = {event.server: event for event in step.of_kind(DIED)}
    for server, death in deaths.items():
        if server in living and server not in dying:
            text = f"Server {server} exited after `{shown(step.command.text)}`, when it was not due to crash."
            return timing_violation(CRASHES, text, step.command, death)
    for server, order in dying.items():
        # The master itself enforces the plain `crash`.
        if server not in deaths and step.verb != "crash":
            text = (
                f"Server {server} was told to `{order.text}`, but was still running "
                f"{step.seconds:.1f} s after `{shown(step.command.text)}`."
            )
            if any(other > server for other in deaths):
                text += " Either the update was not resent to it, or it ignored the command."
                return timing_violation(HEAD if living[0] in deaths else MIDDLE, text, order, step.command)
            return timing_violation(CRASHES, text, order, step.command)
    return None


def _answers(step: Step, word: str) -> list[Event]:
    return [event for event in step.of_kind(HEARD) if event.words[:1] == [word]]


def _acks(step: Step) -> list[Event]:
    return [event for event in _answers(step, "ack") if value_of(event) == "commit"]
