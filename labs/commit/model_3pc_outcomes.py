"""What the assignment prescribes for each transaction, given the votes and the crash points."""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from history import Event
from model_3pc_run import (
    AFTER_ACK,
    AFTER_VOTE,
    BEFORE_VOTE,
    COMMIT,
    COORDINATOR_POINTS,
    PARTICIPANT_POINTS,
    PRECOMMIT,
    PROMISED_SECONDS,
    VOTE_REQUEST,
    Life,
    Request,
    Run,
    numbers,
)

VOTES, ALL_OR_NONE, NO_WAITING = "Votes", "All or none", "No waiting for the dead"
URL_BYTES_BASE = 5
# A decision that was sent just before the `ack` needs up to 160 ms on the slowest link of the fault model.
IN_FLIGHT_SECONDS = 0.25
# A new coordinator may announce itself at its deadline, and then needs a few round trips.
TAKEOVER_SECONDS = 3.0


@dataclass
class Transaction:
    """A change, and what had to become of it."""

    request: Request
    # When the coordinator could begin. After a total failure this is later than the command.
    begins_at: float
    # The servers that certainly took part, without the coordinator.
    participants: list[Life]
    # "commit" or "abort", or None if a correct implementation may reach either.
    outcome: str | None = None
    promise: str = ALL_OR_NONE
    reason: str = ""
    # The servers that certainly reached their crash points, with the commands that set them.
    doomed: dict[Life, Event] = field(default_factory=dict)
    # The servers with a crash point at their vote that the coordinator was told not to ask.
    unasked: list[Life] = field(default_factory=list)
    # From then on every living server must show the outcome.
    settled_at: float = math.inf

    @property
    def decision(self) -> str | None:
        """The outcome as the coordinator reported it, or else as the assignment prescribes it."""
        return self.request.result if self.request.result in ("commit", "abort") else self.outcome

    def expect(self, outcome: str, promise: str, reason: str) -> None:
        """Sets the only correct outcome."""
        self.outcome, self.promise, self.reason = outcome, promise, reason


def transactions(run: Run) -> list[Transaction]:
    """All transactions of the run, in order."""
    found = [_predict(run, request) for request in run.changes]
    acked_at = committed_at = math.inf
    for each in reversed(found):
        request = each.request
        if request.answer is not None:
            acked_at = request.answer.at
        elif request.server.end is not None:
            died_at = request.server.end_at
            is_prompt = each.begins_at <= died_at < each.begins_at + PROMISED_SECONDS
            each.settled_at = (each.begins_at if is_prompt else died_at) + PROMISED_SECONDS
        each.settled_at = min(each.settled_at, acked_at + IN_FLIGHT_SECONDS)
        if request.sent.line in run.hurried:
            if run.has_link_faults(each.begins_at, each.settled_at):
                # Without pauses, a decision can queue behind earlier messages.
                each.settled_at = max(each.settled_at, each.begins_at + PROMISED_SECONDS)
            # A read may come at any moment, so only the next commit shortens the deadline.
            each.settled_at = max(each.settled_at, min(_due_at(run, each), committed_at + IN_FLIGHT_SECONDS))
        if request.answer is not None and request.result == "commit":
            committed_at = request.answer.at
    return found


def _due_at(run: Run, transaction: Transaction) -> float:
    """The deadline of a change. If its coordinator dies, the survivors get the time to elect one and to decide."""
    due_at, died_at = transaction.begins_at + PROMISED_SECONDS, transaction.request.server.end_at
    if died_at > due_at and transaction.request.answer is not None:
        return due_at
    deaths = (life.end_at for life in run.lives if life.end_at <= died_at + PROMISED_SECONDS)
    return max(deaths) + TAKEOVER_SECONDS


def _predict(run: Run, request: Request) -> Transaction:
    coordinator, sent_at = request.server, request.sent.at
    outage = run.outage(sent_at)
    begins_at = sent_at if outage is None else max(sent_at, outage.may_end_at)
    ends_at = request.answer.at if request.answer else min(coordinator.end_at, run.end_at)
    # Under `pace none`, a kill can come at the same instant as the command.
    if begins_at > ends_at or begins_at >= coordinator.end_at:
        return Transaction(request, begins_at, [])
    certain = [
        life for life in run.alive(begins_at) if life is coordinator or not run.is_joining(life, begins_at)
    ]
    possible = [life for life in run.lives if life.start.at <= ends_at and life.end_at > begins_at]
    transaction = Transaction(request, begins_at, [life for life in certain if life is not coordinator])
    previous = max((each.sent.at for each in run.changes if each.sent.at < sent_at), default=-math.inf)
    votes = {life: _vote(run, request, life, previous) for life in possible}
    refuser = next((life for life in certain if votes[life] is False), None)
    points = _crash_points(request, possible, previous)
    if refuser is not None:
        transaction.expect("abort", VOTES, f"server {refuser.id} had to vote no")
        # A coordinator may stop asking at the first no or death, so only a sole refuser is certainly asked.
        others = [life for life in possible if life is not refuser]
        is_asked = outage is None and all(votes[life] and life.end_at > ends_at for life in others)
        if is_asked and points and list(points) == [refuser] and points[refuser].words[0] == AFTER_VOTE:
            transaction.doomed = points
    elif points is not None and all(votes.values()):
        # A death without a crash point may have come at any step.
        has_surprise = any(life.end_at <= ends_at and life not in points for life in possible)
        if request.sent.line in run.hurried and outage is None:
            # The coordinator may not have noticed a death yet, or may ask a server that cannot vote yet.
            has_surprise |= possible != certain or any(
                sent_at - PROMISED_SECONDS < life.end_at <= sent_at for life in run.lives
            )
        if not has_surprise and not (points and (outage is not None or possible != certain)):
            _follow_protocol(run, transaction, points)
    return transaction


def _vote(run: Run, request: Request, life: Life, previous_at: float) -> bool | None:
    """How a server votes, or None if that is open."""
    commands = [each for each in life.no_votes if each.at <= request.sent.at]
    if any(each.at > previous_at for each in commands):
        return False
    size = len((request.url or "").encode(errors="replace"))
    if size > life.id + URL_BYTES_BASE:
        # Scripts with `vote NO` are from the edition that had no limit on URLs.
        return None if any(each.no_votes for each in run.lives) else False
    if commands:
        # A transaction that aborts for another reason may never ask this server, which then still owes its no.
        since = [each for each in run.changes if commands[-1].at < each.sent.at < request.sent.at]
        voters = [each for each in run.lives if each.no_votes or each.crash_points]
        is_spent = any(each.result == "commit" for each in since) or (
            voters == [life] and len(life.no_votes) == 1 and all(len(each.url or "") <= 5 for each in since)
        )
        return True if is_spent else None
    return True


def _crash_points(request: Request, lives: list[Life], previous_at: float) -> dict[Life, Event] | None:
    """The crash point of each server, or None if the assignment does not say what one of them does."""
    points = {}
    for life in lives:
        until = request.answer.at if request.answer else request.server.end_at
        commands = [each for each in life.crash_points if each.at <= until]
        if commands:
            verbs = COORDINATOR_POINTS if life is request.server else PARTICIPANT_POINTS
            is_fresh = previous_at < commands[0].at <= request.sent.at
            if len(commands) > 1 or not is_fresh or commands[0].words[0] not in verbs:
                return None
            points[life] = commands[0]
    return points


def _follow_protocol(run: Run, transaction: Transaction, points: dict[Life, Event]) -> None:
    """Sets the outcome and the deaths of a transaction in which every server would vote yes."""
    coordinator, participants = transaction.request.server, transaction.participants
    verb, *words = points[coordinator].words if coordinator in points else [""]
    reached = [life for life in participants if life.id in numbers(words)]

    def having(point: str, lives: list[Life]) -> list[Life]:
        return [life for life in lives if life in points and points[life].words[0] == point]

    silent = having(BEFORE_VOTE, participants)
    # On slow links a new coordinator's request may overtake the old one's last message, which is then ignored.
    is_racy = run.has_link_faults(transaction.begins_at, transaction.begins_at + PROMISED_SECONDS)
    if verb == VOTE_REQUEST:
        transaction.expect("abort", NO_WAITING, "the coordinator died before any pre-commit")
        transaction.unasked = [
            life for life in silent + having(AFTER_VOTE, participants) if life not in reached
        ]
        dying = [] if silent else [coordinator, *having(AFTER_VOTE, reached)]
    elif silent:
        transaction.expect("abort", ALL_OR_NONE, f"server {silent[0].id} had to die before its vote")
        # A coordinator that asks one server after the other may stop at the first missing vote.
        dying = silent if len(silent) == 1 else []
    elif verb == PRECOMMIT:
        dying = [coordinator, *having(AFTER_VOTE, participants), *having(AFTER_ACK, reached)]
        holders = [life for life in reached if life not in dying]
        if holders and not is_racy:
            transaction.expect("commit", NO_WAITING, f"server {holders[0].id} survived with a pre-commit")
        elif not holders and any(life not in dying for life in participants):
            transaction.expect("abort", NO_WAITING, "no survivor had a pre-commit")
    else:
        dying = list(points)
        if verb != COMMIT:
            transaction.expect("commit", ALL_OR_NONE, "all servers had to vote yes")
        elif any(life not in dying for life in participants):
            transaction.expect("commit", NO_WAITING, "all survivors had a pre-commit")
    if is_racy and verb in (VOTE_REQUEST, PRECOMMIT):
        dying = [life for life in dying if life not in reached]
    if participants:
        transaction.doomed = {life: points[life] for life in dying}
    elif verb:
        # A lone coordinator has nothing to send, so it may never reach its crash point.
        transaction.outcome = None
