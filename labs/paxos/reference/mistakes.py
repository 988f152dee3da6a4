"""The switches that turn this solution into the wrong ones. Each is explained in ../wrong/<name>/WHY.md."""

from __future__ import annotations

import enum
import os


class Mistake(enum.Enum):
    """A value of the environment variable MISTAKE."""

    NONE = ""
    ACKS_BEFORE_QUORUM = "acks-before-quorum"
    BREAKS_PROMISES = "breaks-promises"
    COUNTS_LATE_P1B = "counts-late-p1b"
    COUNTS_LATE_P2B = "counts-late-p2b"
    COUNTS_VOTES_TWICE = "counts-votes-twice"
    DEDUPES_BY_WORD = "dedupes-by-word"
    DEDUPES_ON_ARRIVAL = "dedupes-on-arrival"
    FORGETS_DECISIONS = "forgets-decisions"
    FORGETS_PROMISES = "forgets-promises"
    FORGETS_VOTES = "forgets-votes"
    HALF_IS_A_MAJORITY = "half-is-a-majority"
    IGNORES_CRASH_VERBS = "ignores-crash-verbs"
    KEEPS_FIRST_VOTE = "keeps-first-vote"
    LEAVES_GAPS = "leaves-gaps"
    LOWEST_BALLOT_WINS = "lowest-ballot-wins"
    NO_CATCH_UP = "no-catch-up"
    NO_RETRY = "no-retry"
    ONE_RECV_ONE_MESSAGE = "one-recv-one-message"
    READS_NEED_A_MAJORITY = "reads-need-a-majority"
    REPLAYS_VOTES_AS_DECISIONS = "replays-votes-as-decisions"
    SHOWS_PAST_GAPS = "shows-past-gaps"
    SHOWS_UNDECIDED = "shows-undecided"
    SKIPS_PHASE_1 = "skips-phase-1"
    SORTS_SLOTS_AS_TEXT = "sorts-slots-as-text"
    STORES_ONLY_VOTES = "stores-only-votes"


def _from_environment() -> Mistake:
    name = os.environ.get("MISTAKE", "")
    try:
        return Mistake(name)
    except ValueError:
        names = ", ".join(each.value for each in Mistake if each.value)
        raise SystemExit(f"unknown MISTAKE {name!r}; choose one of {names}") from None


MISTAKE = _from_environment()
