"""The switches that turn this solution into the wrong ones. Each is explained in ../wrong/NAME/WHY.md."""

from __future__ import annotations

import os
import sys

KNOWN = (
    "acks-at-once",
    "acks-from-successor",
    "copies-no-acknowledgements",
    "copies-no-playlist",
    "copies-only-playlist",
    "crashes-at-once",
    "crashes-before-sending",
    "deduplicates-by-content",
    "drops-rest-of-recv",
    "ignores-crash-later",
    "never-acks",
    "new-tail-never-acknowledges",
    "one-recv-one-message",
    "only-tail-applies",
    "resends-duplicates",
    "sends-before-crashing",
    "skips-one-server-only",
    "slow-repair",
    "splits-at-colons",
    "stale-numbering",
)
CHOSEN = os.environ.get("MISTAKE", "")
if CHOSEN and CHOSEN not in KNOWN:
    sys.exit(f"unknown MISTAKE {CHOSEN!r}; choose one of {', '.join(KNOWN)}")


def mistake(name: str) -> bool:
    """Whether this server makes the named mistake."""
    assert name in KNOWN, name
    return name == CHOSEN
