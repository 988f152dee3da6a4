"""The promises of a replicated chat log as checks of a run, for the models of the Paxos and Raft labs.

The checks assume nothing about the design of a solution, such as which server leads. Both assignments state every
deadline below.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Iterator

from ovid_grader.lab.chatlog_timeline import Conditions, Message, Read, Timeline
from ovid_grader.lab.history import Event, Violation

ONE_LOG = "One log"
FINAL = "Acknowledged is final"
MAJORITY = "A majority is enough"
ONCE = "Each message once"
RESTART = "Restart"

# How long a server may lag behind another one, normally and after a disturbance.
LAG_SECONDS, RECOVERY_SECONDS = 1.0, 3.0
# Each so many entries allow the time for recovery once.
CATCH_UP_ENTRIES = 50
ANSWER_SECONDS = 20.0
# With longer delays only safety is required.
PROGRESS_DELAY_SECONDS_MAX = 0.1
# The master may notice a death this much later than its effects.
NOTICE_SECONDS = 0.2

# Whether a read must contain what an event, an acknowledgement or an answer, shows to be in the log.
IsDue = Callable[[Timeline, Event, Read], bool]


def unsafe_answers(run: Timeline, traffic: dict[tuple[int, int], int] | None) -> Iterator[Violation]:
    """The violations that no timing can excuse. The first one has the earliest evidence."""
    yield from _acks_without_traffic(run, traffic)
    checks = (_acks_without_quorum(run), _unjustified_entries(run), _forks(run))
    yield from heapq.merge(*checks, key=lambda violation: max(event.at for event in violation.evidence))


def unanswered_requests(run: Timeline, acks_again: bool = False) -> Iterator[Violation]:
    """The reads and messages that were overdue at any moment, even if an answer came later.

    With `acks_again`, a server must acknowledge a resent message that only others have acknowledged.
    """
    yield from _unanswered_reads(run)
    yield from _unanswered_messages(run, acks_again)


# Safety


def _acks_without_traffic(run: Timeline, traffic: dict[tuple[int, int], int] | None) -> Iterator[Violation]:
    if traffic is None or run.n == 1:
        return
    involved = {server for link, size in traffic.items() if size and link[0] != link[1] for server in link}
    for message in run.acknowledged():
        if len(involved) < run.majority:
            text = (
                f"message {message.mid} was acknowledged, but no majority can have stored it: "
                f"{len(involved)} of {run.n} servers exchanged any data"
            )
            yield Violation(FINAL, text, [message.sends[0], message.acks[0]])


def _acks_without_quorum(run: Timeline) -> Iterator[Violation]:
    for message in run.acknowledged():
        ack = message.acks[0]
        reached = run.reach(message, ack)
        if len(reached) < run.majority:
            text = (
                f"server {ack.server} acknowledged message {message.mid} when it could have reached only "
                f"{len(reached)} of {run.n} servers"
            )
            yield Violation(MAJORITY, text, [*_cause(run, ack), message.sends[0], ack])


def _unjustified_entries(run: Timeline) -> Iterator[Violation]:
    """Each entry needs a message of its own that a majority can have accepted."""
    justified: set[tuple[str, int]] = set()
    for read in run.reads:
        answer = read.answer
        for word, count in Counter(read.entries).items():
            if (word, count) in justified:
                continue
            justified.add((word, count))
            sent = [each for each in _with_word(run, word) if each.sends[0].at <= answer.at]
            evidence = [*(each.sends[0] for each in sent), answer]
            shows = f"server {answer.server} shows `{word}`"
            if not sent:
                yield Violation(ONE_LOG, f"{shows}, which nobody sent", evidence)
            elif count > len(sent):
                yield Violation(
                    ONCE, f"{shows} {count} times, but only {len(sent)} message(s) had that word", evidence
                )
            elif count > sum(len(run.reach(each, answer)) >= run.majority for each in sent):
                text = f"{shows}, which cannot have reached a majority of the {run.n} servers"
                yield Violation(MAJORITY, text, [*_cause(run, answer), *evidence])


def _forks(run: Timeline) -> Iterator[Violation]:
    """Of any two answers, one is a prefix of the other."""
    longest: Read | None = None
    for read in run.reads:
        if longest is not None:
            for place, (earlier, later) in enumerate(zip(longest.entries, read.entries), 1):
                if earlier != later:
                    text = (
                        f"entry {place} of the log was `{earlier}` on server {longest.answer.server}, "
                        f"and is `{later}` on server {read.answer.server}"
                    )
                    yield Violation(ONE_LOG, text, [longest.answer, read.answer])
        if longest is None or len(read.entries) > len(longest.entries):
            longest = read


# Deadlines


def missing_entries(run: Timeline, is_due: IsDue) -> Iterator[Violation]:
    """After the deadlines, a server in a majority shows what the servers around it know."""
    acknowledged = Counter(word for each in run.acknowledged() for word in each.words)
    for read in run.reads:
        question, answer = read.question, read.answer
        conditions = run.conditions_at(answer.at + NOTICE_SECONDS)
        settled_at = conditions.since + recovery_seconds(run, conditions)
        is_settled = question.at >= settled_at and not conditions.delay_seconds
        if not is_settled or not _has_majority(run, conditions, answer.server):
            continue
        lacking = acknowledged - Counter(read.entries)
        due = [
            each
            for each in run.acknowledged()
            if each.acks[0].at <= question.at
            and len(each.words) == 1
            and each.words <= lacking.keys()
            and is_due(run, each.acks[0], read)
        ]
        for word, count in Counter(word for each in due for word in each.words).items():
            if read.entries.count(word) < count:
                ack = [each for each in due if word in each.words][-1].acks[0]
                text = f"server {answer.server} does not show the acknowledged message `{word}`"
                if word in read.entries:
                    text = f"server {answer.server} shows `{word}` fewer than the {count} times it was acknowledged"
                promise = ONCE if word in read.entries else _promise_of_missing(run, ack, read)
                yield Violation(promise, text, [ack, answer], is_timing=True)
        for other in run.reads:
            is_ahead = other.answer.at <= question.at and len(other.entries) > len(read.entries)
            if is_ahead and is_due(run, other.answer, read):
                text = (
                    f"server {answer.server} does not show `{other.entries[len(read.entries)]}`, which server "
                    f"{other.answer.server} showed {question.at - other.answer.at:.1f} s earlier"
                )
                promise = _promise_of_missing(run, other.answer, read)
                yield Violation(promise, text, [other.answer, answer], is_timing=True)


def recovery_seconds(run: Timeline, conditions: Conditions) -> float:
    """The time for catching up after a disturbance."""
    entries = sum(each.sends[0].at <= conditions.since for each in run.messages.values())
    return RECOVERY_SECONDS * max(1.0, entries / CATCH_UP_ENTRIES)


def _promise_of_missing(run: Timeline, proof: Event, read: Read) -> str:
    later = [each for each in run.messages.values() if each.sends[0].at > proof.at]
    if any(each.words & set(read.entries) for each in later):
        return FINAL  # The log went on without the entry.
    life = run.life_of(read.answer)
    return RESTART if life.is_restart and life.start.at > proof.at else ONE_LOG


def unprovoked_deaths(run: Timeline) -> Iterator[Violation]:
    """The servers that exited or did not start, although nobody told them to crash."""
    for life in run.lives:
        # The master kills a paused server without sending it the verb.
        if life.death is not None and not life.crash_verbs and not {"crash", "kill"} & {*life.death.words}:
            what = "exited without being told to crash" if life.is_ready else "did not start"
            promise = RESTART if life.is_restart else MAJORITY
            yield Violation(promise, f"server {life.start.server} {what}", [life.start, life.death], True)


def _unanswered_reads(run: Timeline) -> Iterator[Violation]:
    waits = [(read.question, read.answer.at) for read in run.reads]
    waits += [(question, run.ended_at) for life in run.lives for question in life.open_reads]
    for question, until in waits:
        if any(not conditions.paused for conditions in _overdue_under(run, question, until)):
            text = f"server {question.server} did not answer `get chatLog` within {ANSWER_SECONDS:g} s"
            yield Violation(MAJORITY, text, [*_cause(run, question), question], is_timing=True)


def _unanswered_messages(run: Timeline, acks_again: bool) -> Iterator[Violation]:
    for message in run.messages.values():
        for send in message.sends:
            # A server cannot know that the master has heard another one, so only its own earlier answer counts.
            acks = (
                ack
                for ack in message.acks
                if not acks_again or ack.at >= send.at or ack.server == send.server
            )
            until = next(acks, run.last)  # Shrinking ends a script at the last evidence.
            periods = _overdue_under(run, send, until.at)
            if any(_has_majority(run, conditions, send.server) for conditions in periods):
                again = " again" * any(ack.at < send.at for ack in message.acks)
                text = (
                    f"message {message.mid} was not acknowledged{again}, although server {send.server} could reach "
                    f"a majority for {ANSWER_SECONDS:g} s"
                )
                yield Violation(MAJORITY, text, [send, until], is_timing=True)


def _overdue_under(run: Timeline, request: Event, until: float) -> Iterator[Conditions]:
    """The conditions that lasted for the whole deadline while a running server owed its answer."""
    if until < request.at + ANSWER_SECONDS:
        return
    death = run.life_of(request).death
    ends = [*(each.cause.at for each in run.conditions if each.cause), until]
    for conditions, end in zip(run.conditions, ends):
        seconds = min(end, until, death.at if death else end) - max(request.at, conditions.since)
        if seconds >= ANSWER_SECONDS and conditions.delay_seconds <= PROGRESS_DELAY_SECONDS_MAX:
            yield conditions


# Shared


def _with_word(run: Timeline, word: str) -> list[Message]:
    return [message for message in run.messages.values() if word in message.words]


def _has_majority(run: Timeline, conditions: Conditions, server: int) -> bool:
    return conditions.is_orderly() and len(conditions.neighbors(server)) >= run.majority


def _cause(run: Timeline, event: Event) -> list[Event]:
    """The last disturbance before the event, as evidence."""
    cause = run.conditions_at(event.at).cause
    return [cause] if cause else []
