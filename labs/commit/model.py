"""The promises of the three-phase commit lab, as checks on the history of a run.

The votes and the crash points determine the outcome of most transactions (`model_3pc_outcomes.py`). Answers must
match that outcome. Where a correct implementation may reach either, all servers must still agree on one.

Most violations are marked as timing: at the fast pace a server may not yet have joined, or noticed a death. The
loss of an acknowledged change is final at any pace.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from history import DIED, Event, History, Violation
from model_3pc_election import TOTAL_FAILURE, missing_claims, wrong_claims
from model_3pc_episodes import CommitEpisodes
from model_3pc_outcomes import ALL_OR_NONE, IN_FLIGHT_SECONDS, NO_WAITING, Transaction, transactions
from model_3pc_run import (
    COMMIT,
    NO_URL,
    NOTICE_SECONDS,
    PROMISED_SECONDS,
    START_SECONDS,
    Life,
    Request,
    Run,
    numbers,
    read_run,
)
from model_3pc_scripts import RANGES, explore, generate

__all__ = ["EPISODES", "RANGES", "check", "explore", "generate"]

EPISODES = CommitEpisodes
RESTART, CRASH_POINTS = "Restart", "Crash points"
# After this time without an answer, a server counts as stuck.
ANSWER_SECONDS = 5.0
# The time that a server has to exit once a transaction has begun that reaches its crash point.
EXIT_SECONDS = 3.0
# In one transaction, a heartbeat can happen to even out the traffic.
PARTIAL_COMMITS_MIN = 3


def check(history: History) -> Violation | None:
    """The first broken promise, or None."""
    run = read_run(history)
    changes = transactions(run)
    violations = chain(
        _wrong_deaths(run, changes),
        _early_acks(run, changes),
        _wrong_acks(changes),
        _wrong_reads(run, changes),
        wrong_claims(run),
        missing_claims(run),
        _missing_answers(run),
        _missing_traffic(history, changes),
        _ignored_commit_ids(history, changes),
    )
    return next(violations, None)


def _wrong_deaths(run: Run, changes: list[Transaction]) -> Iterator[Violation]:
    for life in run.lives:
        if life.end is None or life.end.kind != DIED or life.is_killed:
            continue
        if life.end_at < life.ready_at:
            # The master itself reports a server that cannot start at all.
            earlier = [each.end for each in run.lives if each.id == life.id and each.end_at <= life.start.at]
            if earlier and earlier[-1] is not None:
                text = f"Server {life.id} did not start again after its crash."
                yield Violation(RESTART, text, [earlier[-1], life.start, life.end], is_timing=True)
        else:
            since = min((command.at for command in life.crash_points), default=life.end_at)
            if not any(since <= each.sent.at <= life.end_at for each in run.changes) and not (
                # A crash point may also be reached while the servers finish an earlier transaction.
                life.crash_points
                and any(each.answer is None or each.answer.at > since for each in run.changes)
            ):
                text = f"Server {life.id} died, although it had not reached a crash point."
                yield Violation(CRASH_POINTS, text, [*life.crash_points, life.end], is_timing=True)
    for change in changes:
        request = change.request
        next_at = min(
            (each.sent.at for each in run.changes if each.sent.at > request.sent.at), default=run.end_at
        )
        for life in change.unasked:
            if life.end is not None and life.end.kind == DIED and not life.end.text and life.end_at < next_at:
                text = f"Server {life.id} died at its vote on {request.name}, but `crashVoteREQ` did not list it."
                yield Violation(CRASH_POINTS, text, [request.sent, life.end], is_timing=True)
        for life, command in change.doomed.items():
            evidence = [command, request.sent]
            if min(life.end_at, run.end_at) > change.begins_at + EXIT_SECONDS:
                text = (
                    f"Server {life.id} was still alive after {request.name} had reached its `{command.text}`."
                )
                yield Violation(CRASH_POINTS, text, evidence, is_timing=True)
            elif life is request.server and command.words[0] != COMMIT and request.answer is not None:
                text = f"Server {life.id} answered {request.name}, but `{command.text}` comes before the decision."
                yield Violation(CRASH_POINTS, text, [*evidence, request.answer], is_timing=True)


def _early_acks(run: Run, changes: list[Transaction]) -> Iterator[Violation]:
    for change in changes:
        request, ack = change.request, change.request.answer
        if ack is None:
            continue
        outage = run.outage(ack.at)
        if outage is not None and outage.death.at < ack.at < outage.may_end_at:
            last = " or ".join(map(str, sorted(outage.last)))
            text = f"{request.name} got `{ack.text}` before server {last}, the last to crash, had restarted."
            yield Violation(TOTAL_FAILURE, text, [outage.death, request.sent, ack], is_timing=True)
        seconds, needed = ack.at - request.sent.at, 2 * _round_trip_seconds(run, change, ack)
        # The margin covers the master's own timestamps.
        if request.result == "commit" and seconds < 0.9 * needed:
            text = (
                f"{request.name} got `ack commit` after {seconds * 1000:.0f} ms, but on these links the votes and "
                f"the acknowledgements of the pre-commit need {needed * 1000:.0f} ms."
            )
            yield Violation(NO_WAITING, text, [request.sent, ack], is_timing=True)


def _round_trip_seconds(run: Run, change: Transaction, ack: Event) -> float:
    """A lower bound for hearing back from all participants, along whatever route."""
    sent_at, coordinator = change.request.sent.at, change.request.server.id
    if any(sent_at < fault.at <= ack.at for fault in run.faults):
        return 0.0
    delays = run.delays(sent_at)

    def there_and_back(server: int) -> float:
        leaving = min(delay for (sender, _), delay in delays.items() if sender == server)
        return leaving + min(delay for (_, receiver), delay in delays.items() if receiver == server)

    steady = [life.id for life in change.participants if not life.crash_points and life.end_at > ack.at]
    return max(map(there_and_back, [coordinator, *steady])) if steady else 0.0


def _wrong_acks(changes: list[Transaction]) -> Iterator[Violation]:
    for change in changes:
        request, ack = change.request, change.request.answer
        if ack is None:
            continue
        if request.result not in ("commit", "abort"):
            text = f"{request.name} got `{ack.text}`, which is neither `ack commit` nor `ack abort`."
            yield Violation(ALL_OR_NONE, text, [request.sent, ack])
        elif change.outcome not in (None, request.result):
            text = f"{request.name} got `{ack.text}`, but {change.reason}."
            yield Violation(change.promise, text, [request.sent, ack], is_timing=True)


def _wrong_reads(run: Run, changes: list[Transaction]) -> Iterator[Violation]:
    for song in sorted({read.song for read in run.reads}):
        history = [change for change in changes if change.request.song == song]
        unsettled = list(history)
        # The values that the song may have after the settled changes, and the last read that narrowed them down.
        values: set[str] = {NO_URL}
        witness: Event | None = None
        # The changes without a known decision that a survivor has applied, each with its answer.
        applied: dict[Request, Event] = {}
        for read in run.reads:
            if read.song != song or read.answer is None:
                continue
            while unsettled and unsettled[0].settled_at <= read.sent.at:
                change = unsettled.pop(0)
                if change.decision == "commit":
                    values, witness = {_value(change)}, None
                elif change.request in applied:
                    values, witness = {_value(change)}, applied[change.request]
                elif change.decision is None:
                    values.add(_value(change))
            earlier = [change for change in history if change.request.sent.at <= read.answer.at]
            allowed = set(values)
            if _may_be_stale(run, read):
                allowed |= {NO_URL, *(_value(change) for change in earlier if change.decision != "abort")}
            in_flight = [change for change in earlier if change in unsettled and change.decision != "abort"]
            allowed |= {_value(change) for change in in_flight}
            if read.result not in allowed:
                yield _wrong_read(run, read, earlier, allowed, witness)
            elif _may_be_stale(run, read):
                continue
            elif len(values) > 1 and not in_flight:
                values, witness = {read.result}, read.answer
            elif read.result not in values:
                source, *others = (change for change in in_flight if _value(change) == read.result)
                if not others and read.server.end_at > source.settled_at:
                    applied.setdefault(source.request, read.answer)


def _value(change: Transaction) -> str:
    return change.request.url or NO_URL


def _may_be_stale(run: Run, read: Request) -> bool:
    """Whether the servers may still be recovering from a total failure, or this one from its restart."""
    at = read.sent.at
    return run.is_joining(read.server, at) or any(
        outage.death.at <= at < outage.ends_at + PROMISED_SECONDS
        and not any(
            it.answer and outage.ends_at <= it.answer.at <= at - IN_FLIGHT_SECONDS for it in run.changes
        )
        for outage in run.outages
    )


def _wrong_read(
    run: Run, read: Request, earlier: list[Transaction], allowed: set[str], witness: Event | None
) -> Violation:
    assert read.answer is not None
    said = f"Server {read.server.id} answered {read.name} with `{read.answer.text}`"
    if read.result != NO_URL and all(_value(change) != read.result for change in earlier):
        return Violation(ALL_OR_NONE, f"{said}, but nobody added that URL.", [read.sent, read.answer])
    # Either an aborted change shows, or a later change is missing.
    change = next(
        (each for each in reversed(earlier) if each.decision != "abort" or _value(each) == read.result),
        earlier[-1],
    )
    request, promise = change.request, change.promise
    if any(request.sent.at < outage.death.at < read.sent.at for outage in run.outages):
        promise = TOTAL_FAILURE
    elif read.server.start.at > change.begins_at:
        promise = RESTART
    if request.answer is not None:
        cause, evidence = f"{request.name} got `{request.answer.text}`", [request.answer]
    elif change.outcome is not None:
        cause, evidence = f"{request.name} had to {change.outcome} because {change.reason}", []
    elif witness is not None:
        cause, evidence = (
            f"server {witness.server} had answered `{witness.text}` after {request.name}",
            [witness],
        )
    else:
        cause, evidence = f"the last change was {request.name}", []
    text = f"{said} instead of {' or '.join(sorted(allowed))}: {cause}."
    evidence = [request.sent, *evidence, read.sent, read.answer]
    return Violation(promise, text, evidence, is_timing=not _has_lost(run, read.server, change))


def _has_lost(run: Run, reader: Life, change: Transaction) -> bool:
    """Whether the reader lacks an acknowledged change although it has certainly had it, or the time to get it."""
    request = change.request
    if request.result != "commit":
        return False
    has_shown = any(
        each.server is reader and (each.song, each.result) == (request.song, _value(change))
        for each in run.reads
        if each.sent.at > request.sent.at
    )
    if reader is request.server or has_shown:
        return True
    # Otherwise a server that had no time to join may have outlived the others, and spread its state.
    starts = [life.start.at for life in run.lives if life.start.at <= request.sent.at]
    return max(starts) + START_SECONDS <= request.sent.at and reader.start.at <= request.sent.at


def _missing_answers(run: Run) -> Iterator[Violation]:
    for request in chain(run.changes, run.reads):
        outage = run.outage(request.sent.at)
        since = request.sent.at if outage is None else outage.ends_at
        until = request.answer.at if request.answer else min(request.server.end_at, run.end_at)
        if request.answer is not None:
            # Each start and each death may hold a request up.
            joins = (life.start.at + START_SECONDS for life in run.lives if life.start.at < until)
            since = max([since, *joins, *(life.end_at for life in run.lives if life.end_at < until)])
        waited = until - since
        is_late = (
            request.result == "commit"
            and since == request.sent.at
            and waited > PROMISED_SECONDS + NOTICE_SECONDS
        )
        if is_late or waited > ANSWER_SECONDS:
            text = f"Server {request.server.id} did not answer {request.name} within {waited:.0f} s"
            acked_at = max((each.answer.at for each in run.changes if each.answer is not None), default=0.0)
            promise = NO_WAITING
            if any(acked_at < each.death.at < request.sent.at for each in run.outages):
                promise, text = TOTAL_FAILURE, f"{text}, although the servers that crashed last had restarted"
            yield Violation(promise, f"{text}.", [request.sent], is_timing=True)


def _missing_traffic(history: History, changes: list[Transaction]) -> Iterator[Violation]:
    if history.traffic is None:
        return
    links = [link for link, size in history.traffic.items() if size > 0]
    heard = {sender for sender, _ in links} & {receiver for _, receiver in links}
    for change in changes:
        request = change.request
        for life in change.participants:
            if request.answer is not None and request.result == "commit" and life.id not in heard:
                text = f"{request.name} got `ack commit`, but server {life.id} never exchanged a message."
                yield Violation(ALL_OR_NONE, text, [request.sent, request.answer], is_timing=True)


def _ignored_commit_ids(history: History, changes: list[Transaction]) -> Iterator[Violation]:
    """All survivors commit anyway, so only the traffic shows who got the message."""
    evidence = []
    for change in changes:
        request = change.request
        order = change.doomed.get(request.server)
        if order is None or order.words[0] != COMMIT or len(change.doomed) > 1:
            continue
        before = history.traffic_at.get(request.sent.line)
        after = next((sizes for line, sizes in history.traffic_at.items() if line > request.sent.line), None)
        after = after or history.traffic
        ids = {life.id for life in change.participants}
        if before is None or after is None or not set() < ids & set(numbers(order.words)) < ids:
            continue
        links = [(request.server.id, each) for each in ids]
        if len({after.get(link, 0) - before.get(link, 0) for link in links}) > 1:
            return
        evidence.append(order)
    if len(evidence) >= PARTIAL_COMMITS_MIN:
        text = (
            f"After each `{COMMIT}`, the coordinator sent as many bytes to the listed servers as to the others. "
            "Only the listed ones may get the commit."
        )
        yield Violation(CRASH_POINTS, text, evidence, is_timing=True)
