"""The promises of the Raft lab as checks of a history, and its generated tests.

The checks that hold for any replicated chat log are in the grader's `chatlog_promises`. README.md states every
deadline.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from itertools import chain

from chatlog_promises import (
    FINAL,
    LAG_SECONDS,
    NOTICE_SECONDS,
    missing_entries,
    unanswered_requests,
    unprovoked_deaths,
    unsafe_answers,
)
from chatlog_scripts import RANGES
from chatlog_timeline import Read, Timeline
from history import START, Event, History, State, Violation
from model_scripts import RaftEpisodes, explore, generate

__all__ = ["EPISODES", "RANGES", "check", "explore", "generate", "invariants"]

EPISODES = RaftEpisodes
TRAFFIC = "Send only what is new"
# What one link may carry: for heartbeats, and for each byte of the master's messages.
BYTES_PER_SECOND, BYTES_PER_BYTE = 40_000, 10


def check(history: History) -> Violation | None:
    """The first violation. Those that no timing can excuse come first."""
    run = Timeline(history)
    if len(run.sizes) != 1:
        return None  # Servers that disagree about n promise nothing.
    violations = chain(
        unsafe_answers(run, history.traffic),
        _overtaken_messages(run),
        unprovoked_deaths(run),
        missing_entries(run, _is_due),
        unanswered_requests(run, acks_again=True),
        _excess_traffic(run, history),
    )
    return next(violations, None)


def invariants(states: list[State]) -> str | None:
    """The first change of `term`, `role` or `vote` that Figure 2 forbids."""
    leaders: dict[int, State] = {}
    votes: dict[tuple[int, int], State] = {}
    latest: dict[int, tuple[int, State]] = {}
    for state in states:
        server, vote = state.server, state.fields.get("vote", "")
        if not re.fullmatch(r"[0-9]{1,18}", state.fields.get("term", "")):
            continue
        term, when = int(state.fields["term"]), f"at {state.at:.3f} s"
        earlier_term, earlier = latest.get(server, (term, state))
        latest[server] = term, state
        if term < earlier_term:
            return (
                f"server {server} was in term {earlier_term} at {earlier.at:.3f} s, and in term {term} {when}"
            )
        if state.fields.get("role", "").lower() == "leader":
            first = leaders.setdefault(term, state)
            if first.server != server:
                return f"term {term} has two leaders: server {first.server} at {first.at:.3f} s, and {server} {when}"
        if vote.isdecimal():
            first = votes.setdefault((server, term), state)
            if first.fields["vote"] != vote:
                both = f"for {first.fields['vote']} at {first.at:.3f} s, and for {vote} {when}"
                return f"server {server} voted twice in term {term}: {both}"
    return None


def _overtaken_messages(run: Timeline) -> Iterator[Violation]:
    """Raft's log has no gaps, so an acknowledged message precedes every message that is sent afterwards."""
    uses = Counter(word for message in run.messages.values() for word in message.words)
    # Only a word that belongs to a single message identifies it.
    by_word = {
        word: message
        for message in run.messages.values()
        for word in message.words
        if uses[word] == 1 and len(message.words) == 1
    }
    acks = sorted(
        ((each.acks[0], word) for word, each in by_word.items() if each.acks), key=lambda pair: -pair[0].at
    )
    for read in run.reads:
        shown, unchecked = set(), list(acks)
        for later in filter(by_word.__contains__, read.entries):
            send = by_word[later].sends[0]
            while unchecked and unchecked[-1][0].at < send.at:
                ack, word = unchecked.pop()
                if word not in shown:
                    how = "before" if word in read.entries else "without"
                    text = (
                        f"server {read.answer.server} shows `{later}` {how} `{word}`, "
                        f"although `{word}` was acknowledged before `{later}` was sent"
                    )
                    yield Violation(FINAL, text, [ack, send, read.answer])
            shown.add(later)


def _excess_traffic(run: Timeline, history: History) -> Iterator[Violation]:
    """Entries may be resent until they are confirmed, so only calm runs with one message at a time have a bound."""
    messages = list(run.messages.values())
    is_calm = all(each.cause is None or each.cause.kind == START for each in run.conditions)
    is_sequential = all(
        one.acks and one.acks[0].at <= other.sends[0].at for one, other in zip(messages, messages[1:])
    )
    if not history.traffic or not messages or not is_calm or not is_sequential:
        return
    given = sum(len(send.text) for message in messages for send in message.sends)
    allowed = round(BYTES_PER_SECOND * run.ended_at) + BYTES_PER_BYTE * given
    (sender, receiver), size = max(history.traffic.items(), key=lambda link: link[1])
    if size > allowed:
        text = (
            f"server {sender} sent server {receiver} {size // 1000} kB in {run.ended_at:.0f} s, for "
            f"{given // 1000} kB of messages; the limit is {allowed // 1000} kB"
        )
        yield Violation(TRAFFIC, text, is_timing=True)


def _is_due(run: Timeline, proof: Event, read: Read) -> bool:
    """Whether the read must contain what `proof`, an acknowledgement or an answer, shows to be committed.

    Any disturbance may bring a new leader, which learns what is committed only by committing a new entry (5.4.2).
    """
    conditions = run.conditions_at(read.answer.at + NOTICE_SECONDS)
    group = conditions.neighbors(read.answer.server)
    return any(
        message.sends[0].at >= conditions.since
        and message.acks[0].server in group
        and (message.acks[0] is proof or message.sends[0].at > proof.at)
        and message.acks[0].at + LAG_SECONDS <= read.question.at
        for message in run.acknowledged()
    )
