"""The promises of the Paxos lab as checks of a history, and its generated tests.

The checks that hold for any replicated chat log are in the grader's `chatlog_promises`. README.md states every
deadline.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from chatlog_episodes import ChatLogEpisodes
from chatlog_promises import (
    FINAL,
    LAG_SECONDS,
    MAJORITY,
    missing_entries,
    recovery_seconds,
    unanswered_requests,
    unprovoked_deaths,
    unsafe_answers,
)
from chatlog_scripts import RANGES
from chatlog_timeline import Life, Read, Timeline
from history import Event, History, Violation
from model_scripts import explore, generate

__all__ = ["EPISODES", "RANGES", "check", "explore", "generate"]

EPISODES = ChatLogEpisodes
CRASH = "Crash on command"
# How long a server may take to read a crash verb, and to exit at its crash point.
ARMING_SECONDS, EXIT_SECONDS = 0.2, 1.5
CHOICE_SECONDS = 2.0


def check(history: History) -> Violation | None:
    """The first violation. Those that no timing can excuse come first."""
    run = Timeline(history)
    if len(run.sizes) != 1:
        return None  # Servers that disagree about n promise nothing.
    violations = chain(
        unsafe_answers(run, history.traffic),
        _lost_messages(run),
        unprovoked_deaths(run),
        missing_entries(run, _is_due),
        _ignored_crash_verbs(run),
        unanswered_requests(run, acks_again=True),
        _slow_choices(run),
    )
    return next(violations, None)


def _lost_messages(run: Timeline) -> Iterator[Violation]:
    """The log went on without an acknowledged message, which no later read shows either.

    A message that overlaps with another one is exempt: it may wait behind a gap, which a later message then fills.
    """
    if not run.reads:
        return
    longest = max(run.reads, key=lambda read: len(read.entries))
    shown = set(longest.entries)
    for message in run.acknowledged():
        if message.words & shown:
            continue
        send, ack = message.sends[0], message.acks[0]
        others = [each for each in run.messages.values() if each is not message]
        earlier = [each for each in others if each.sends[0].at <= ack.at]
        if not all(each.acks and each.acks[0].at <= send.at for each in earlier):
            continue
        for word in sorted(shown.difference(*(each.words for each in earlier))):
            text = (
                f"server {longest.answer.server} shows `{word}` without `{send.words[2]}`, "
                f"although `{send.words[2]}` was acknowledged before `{word}` was sent"
            )
            yield Violation(FINAL, text, [ack, longest.answer])


def _is_due(run: Timeline, proof: Event, read: Read) -> bool:
    """Whether the read must contain what `proof`, an acknowledgement or an answer, shows to be chosen.

    If all servers that know of a decision are gone, the others need not rediscover it before the next message.
    """
    at = read.question.at
    group = run.conditions_at(at).neighbors(read.answer.server)

    def is_available(event: Event) -> bool:
        is_near = len(group) == run.n or (event.server in group and run.life_of(event).is_running(at))
        return is_near and event.at + LAG_SECONDS <= at

    later = (each.acks[0] for each in run.acknowledged() if each.sends[0].at > proof.at)
    return any(is_available(event) for event in chain([proof], later))


def _slow_choices(run: Timeline) -> Iterator[Violation]:
    """A message that follows an acknowledged one without a fault is chosen soon, and its server learns of that."""
    messages, idle_from = list(run.messages.values()), 0.0
    for previous, message, following in zip(messages, messages[1:], [*messages[2:], None]):
        idle_from = max(idle_from, previous.acks[0].at if previous.acks else run.ended_at)
        send = message.sends[0]
        deadline = send.at + CHOICE_SECONDS + LAG_SECONDS
        is_alone = idle_from <= send.at and (following is None or following.sends[0].at > deadline)
        if not is_alone or not message.acks or message.acks[0].at <= deadline:
            continue
        conditions = run.conditions_at(deadline)
        is_calm = conditions.is_orderly() and not conditions.delay_seconds
        # A server that is catching up has its own deadline.
        settled_at = conditions.since + recovery_seconds(run, conditions)
        is_settled = conditions.since <= previous.sends[0].at and settled_at <= send.at
        if is_calm and is_settled and len(conditions.neighbors(send.server)) >= run.majority:
            text = (
                f"message {message.mid} took {message.acks[0].at - send.at:.1f} s, although the previous one was "
                "acknowledged and no fault has happened since"
            )
            yield Violation(MAJORITY, text, [previous.acks[0], send, message.acks[0]], is_timing=True)


def _ignored_crash_verbs(run: Timeline) -> Iterator[Violation]:
    """Any one server may never reach its crash point. If all have the same one, somebody has to."""
    if run.n == 1:
        return
    # For each verb of phase 1, the servers that cannot have been the leader for some acknowledged message.
    not_leading: dict[tuple[str, float], set[int]] = {}
    for message in run.acknowledged():
        send, ack = message.sends[0], message.acks[0]
        lives = [life for life in run.lives if life.start.at <= ack.at and not _died_before(life, send.at)]
        deadline = ack.at + EXIT_SECONDS
        # A later crash verb may replace an earlier one.
        received = [[order for order in life.crash_verbs if order.at <= deadline] for life in lives]
        orders = [each[-1] for each in received if each]
        if not orders or len(orders) < len(lives) or len({order.words[0] for order in orders}) > 1:
            continue
        verb, armed_at = orders[0].words[0], max(order.at for order in orders)
        if send.at < armed_at + ARMING_SECONDS or run.ended_at < deadline:
            continue
        if any(_died_before(life, deadline) for life in lives) or run.conditions_at(deadline).paused:
            continue
        if verb in ("crashP1a", "crashAfterP1b"):
            # A stable leader skips phase 1, so these verbs are due only once the leader must have changed.
            servers = {life.start.server for life in lives}
            excluded = not_leading.setdefault((verb, armed_at), set())
            excluded |= servers - run.reach(message, ack)
            if excluded < servers:
                continue
        text = (
            f"every running server was told `{verb}`, but none exited when message {message.mid} was chosen"
        )
        yield Violation(CRASH, text, [*orders, send, ack], is_timing=True)


def _died_before(life: Life, at: float) -> bool:
    return life.death is not None and life.death.at <= at
