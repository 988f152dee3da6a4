"""The deliberate mistakes. The environment variable MISTAKE selects one; ../wrong/<name>/WHY.md explains it."""

from __future__ import annotations

import os
import sys

NAMES = (
    "commits-by-origin",
    "commits-not-forwarded",
    "counts-versions",
    "every-neighbor-inherits",
    "forgets-deletes",
    "forgets-reads",
    "forgets-writes",
    "gossips-with-everyone",
    "never-exits",
    "never-reconnects",
    "no-lamport-clock",
    "no-rollback",
    "no-successor",
    "one-recv-one-message",
    "reads-need-commit",
    "reads-one-digit",
    "reorders-commits",
    "retires-unacknowledged",
    "sends-once",
    "slow-anti-entropy",
    "sorts-stamps-as-text",
    "splits-at-colons",
    "tentative-by-arrival",
    "tentative-first",
)
SELECTED = os.environ.get("MISTAKE", "")
if SELECTED and SELECTED not in NAMES:
    sys.exit(f"unknown MISTAKE {SELECTED!r}; choose one of {', '.join(NAMES)}")


def mistake(name: str) -> bool:
    """Whether this process makes the named mistake."""
    assert name in NAMES, name
    return name == SELECTED
