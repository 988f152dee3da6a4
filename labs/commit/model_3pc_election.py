"""Checks who says that it is the coordinator, and when."""

from __future__ import annotations

from collections.abc import Iterator

from history import Event, Violation
from model_3pc_run import NOTICE_SECONDS, PROMISED_SECONDS, Life, Run

COORDINATOR, TOTAL_FAILURE = "Coordinator", "Total failure"


def wrong_claims(run: Run) -> Iterator[Violation]:
    """Claims by a server whose turn it is not."""
    if not run.lives:
        return
    leader, evidence = run.lives[0], run.lives[0].start
    for claim in run.claims:
        named = [life for life in run.lives if life.id == int(claim.words[1]) and life.start.at <= claim.at]
        if not named:
            text = f"Server {claim.server} said `{claim.text}`, but no such server was started."
            yield Violation(COORDINATOR, text, [claim])
            return
        life = named[-1]
        if life is not leader and not life.is_alive(claim.at) and life.id != claim.server:
            continue  # A participant may repeat news that is out of date.
        if life is not leader and not _is_recovering(run, claim.at):
            objection = _objection(run, leader, life, claim)
            if objection:
                text = f"Server {claim.server} said `{claim.text}`, but {objection}."
                yield Violation(COORDINATOR, text, [evidence, claim], is_timing=True)
        leader, evidence = life, claim


def missing_claims(run: Run) -> Iterator[Violation]:
    """Times at which servers ran for too long without a coordinator."""
    limit = PROMISED_SECONDS + NOTICE_SECONDS
    for life in run.lives:
        if life.end is not None and _leader(run, life.end_at) is life:
            deadline = life.end_at + limit
            is_quiet = run.alive(life.end_at) and run.alive(life.end_at) == run.alive(deadline)
            if is_quiet and deadline < run.end_at and _leader(run, deadline) is life:
                text = f"Coordinator {life.id} died, and no server took over within {PROMISED_SECONDS:g} s."
                yield Violation(COORDINATOR, text, [life.end], is_timing=True)
        deadline = life.ready_at + limit
        is_first_back = life is not run.lives[0] and run.alive(life.start.at) == [life]
        has_claim = any(life.start.at <= claim.at <= deadline for claim in run.claims)
        if is_first_back and deadline < min(life.end_at, run.end_at) and not has_claim:
            text = (
                f"Server {life.id} was the first back after a total failure, but did not say that it leads."
            )
            yield Violation(TOTAL_FAILURE, text, [life.start], is_timing=True)


def _leader(run: Run, at: float) -> Life | None:
    claims = [claim for claim in run.claims if claim.at <= at]
    if not claims:
        return run.lives[0]
    named = [
        life for life in run.lives if life.id == int(claims[-1].words[1]) and life.start.at <= claims[-1].at
    ]
    return named[-1] if named else None


def _is_recovering(run: Run, at: float) -> bool:
    """After a total failure the first server back may hand over, for example to the last one to die."""
    return any(
        outage.death.at <= at < outage.ends_at + PROMISED_SECONDS + NOTICE_SECONDS for outage in run.outages
    )


def _objection(run: Run, leader: Life, successor: Life, claim: Event) -> str:
    """Why `successor` may not take over from `leader`, or an empty string."""

    def is_gone(life: Life) -> bool:
        return life.end_at <= claim.at + (NOTICE_SECONDS if life.crash_points else 0.0)

    def turn(life: Life) -> tuple[bool, int]:
        return life.id <= leader.id, life.id

    if not is_gone(leader):
        return f"coordinator {leader.id} was still alive"
    skipped = [
        life for life in run.alive(leader.end_at) if not is_gone(life) and turn(life) < turn(successor)
    ]
    if skipped:
        return f"server {min(skipped, key=turn).id} was the next living id after {leader.id}"
    return ""
