"""The promises of the Paxos lab as checks of a history, and its generated tests.

The checks assume nothing about the design of a solution, such as which server leads. README.md states every
deadline below.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import chain

from history import Event, History, Violation
from model_scripts import generate
from model_timeline import Conditions, Life, Message, Read, Timeline

__all__ = ["check", "generate"]

ONE_LOG = "One log"
FINAL = "Acknowledged is final"
MAJORITY = "A majority is enough"
ONCE = "Each message once"
RESTART = "Restart"
CRASH = "Crash on command"

# How long a server may lag behind another one, normally and after a disturbance.
LAG_SECONDS, RECOVERY_SECONDS = 1.0, 3.0
ANSWER_SECONDS = 20.0
# With longer delays only safety is required.
PROGRESS_DELAY_SECONDS_MAX = 0.1
# How long a server may take to read a crash verb, and to exit at its crash point.
ARMING_SECONDS, EXIT_SECONDS = 0.2, 1.5
# The master may notice a death this much later than its effects.
NOTICE_SECONDS = 0.2


def check(history: History) -> Violation | None:
    """The first violation. Those that no timing can excuse come first."""
    run = Timeline(history)
    if len(run.sizes) != 1:
        return None  # Servers that disagree about n promise nothing.
    # A word with a comma cannot be told from two entries.
    if any("," in word for message in run.messages.values() for word in message.words):
        run.reads.clear()
    violations = chain(
        _acks_without_traffic(run, history.traffic),
        _acks_without_quorum(run),
        _unjustified_entries(run),
        _forks(run),
        _unprovoked_deaths(run),
        _missing_entries(run),
        _ignored_crash_verbs(run),
        _unanswered_reads(run),
        _unanswered_messages(run),
    )
    return next(violations, None)


# Safety


def _acks_without_traffic(run: Timeline, traffic: dict[tuple[int, int], int] | None) -> Iterator[Violation]:
    if traffic is None or run.n == 1:
        return
    involved = {server for link, size in traffic.items() if size and link[0] != link[1] for server in link}
    for message in _acknowledged(run):
        if len(involved) < run.majority:
            text = (
                f"message {message.mid} was acknowledged, but no majority can have stored it: "
                f"{len(involved)} of {run.n} servers exchanged any data"
            )
            yield Violation(FINAL, text, [message.sends[0], message.acks[0]])


def _acks_without_quorum(run: Timeline) -> Iterator[Violation]:
    for message in _acknowledged(run):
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
    for read in run.reads:
        answer = read.answer
        for word, count in Counter(read.entries).items():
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


def _missing_entries(run: Timeline) -> Iterator[Violation]:
    """After the deadlines, a server in a majority shows what the servers around it know."""
    for read in run.reads:
        question, answer = read.question, read.answer
        conditions = run.conditions_at(answer.at + NOTICE_SECONDS)
        is_settled = question.at >= conditions.since + RECOVERY_SECONDS and not conditions.delay_seconds
        if not is_settled or not _has_majority(run, conditions, answer.server):
            continue
        due = [
            each for each in _acknowledged(run) if _is_due(run, each.acks[0], read) and len(each.words) == 1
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
            if len(other.entries) > len(read.entries) and _is_due(run, other.answer, read):
                text = (
                    f"server {answer.server} does not show `{other.entries[len(read.entries)]}`, which server "
                    f"{other.answer.server} showed {question.at - other.answer.at:.1f} s earlier"
                )
                promise = _promise_of_missing(run, other.answer, read)
                yield Violation(promise, text, [other.answer, answer], is_timing=True)


def _is_due(run: Timeline, proof: Event, read: Read) -> bool:
    """Whether the read must contain what `proof`, an acknowledgement or an answer, shows to be chosen.

    If all servers that know of a decision are gone, the others need not rediscover it before the next message.
    """
    at = read.question.at
    group = run.conditions_at(at).neighbors(read.answer.server)

    def is_available(event: Event) -> bool:
        is_near = len(group) == run.n or (event.server in group and run.life_of(event).is_running(at))
        return is_near and event.at + LAG_SECONDS <= at

    later = (each.acks[0] for each in _acknowledged(run) if each.sends[0].at > proof.at)
    return any(is_available(event) for event in chain([proof], later))


def _promise_of_missing(run: Timeline, proof: Event, read: Read) -> str:
    later = [each for each in run.messages.values() if each.sends[0].at > proof.at]
    if any(each.words & set(read.entries) for each in later):
        return FINAL  # The log went on without the entry.
    life = run.life_of(read.answer)
    return RESTART if life.is_restart and life.start.at > proof.at else ONE_LOG


def _unprovoked_deaths(run: Timeline) -> Iterator[Violation]:
    for life in run.lives:
        # The master kills a paused server without sending it the verb.
        if life.death is not None and not life.crash_verbs and "crash" not in life.death.words:
            what = "exited without being told to crash" if life.is_ready else "did not start"
            promise = RESTART if life.is_restart else MAJORITY
            yield Violation(promise, f"server {life.start.server} {what}", [life.start, life.death], True)


def _unanswered_reads(run: Timeline) -> Iterator[Violation]:
    conditions = run.conditions[-1]
    if conditions.paused or conditions.delay_seconds > PROGRESS_DELAY_SECONDS_MAX:
        return
    for life in run.lives:
        for question in life.open_reads:
            if life.death is None and _is_overdue(run, question):
                text = f"server {question.server} did not answer `get chatLog` within {ANSWER_SECONDS:g} s"
                yield Violation(MAJORITY, text, [*_cause(run, question), question], is_timing=True)


def _unanswered_messages(run: Timeline) -> Iterator[Violation]:
    conditions = run.conditions[-1]
    if conditions.delay_seconds > PROGRESS_DELAY_SECONDS_MAX:
        return
    for message in run.messages.values():
        for send in [] if message.acks else message.sends:
            is_able = run.life_of(send).death is None and _has_majority(run, conditions, send.server)
            if is_able and _is_overdue(run, send):
                text = (
                    f"message {message.mid} was not acknowledged, although server {send.server} could reach "
                    f"a majority for {ANSWER_SECONDS:g} s"
                )
                yield Violation(MAJORITY, text, [send], is_timing=True)


def _is_overdue(run: Timeline, request: Event) -> bool:
    return run.ended_at >= max(request.at, run.conditions[-1].since) + ANSWER_SECONDS


# Crash verbs


def _ignored_crash_verbs(run: Timeline) -> Iterator[Violation]:
    """Any one server may never reach its crash point. If all have the same one, somebody has to."""
    if run.n == 1:
        return
    # For each verb of phase 1, the servers that cannot have been the leader for some acknowledged message.
    not_leading: dict[tuple[str, float], set[int]] = {}
    for message in _acknowledged(run):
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


# Shared


def _acknowledged(run: Timeline) -> list[Message]:
    return [message for message in run.messages.values() if message.acks]


def _with_word(run: Timeline, word: str) -> list[Message]:
    return [message for message in run.messages.values() if word in message.words]


def _has_majority(run: Timeline, conditions: Conditions, server: int) -> bool:
    return conditions.is_orderly() and len(conditions.neighbors(server)) >= run.majority


def _cause(run: Timeline, event: Event) -> list[Event]:
    """The last disturbance before the event, as evidence."""
    cause = run.conditions_at(event.at).cause
    return [cause] if cause else []
