"""The switches that turn this solution into a wrong one. `../wrong/<name>/WHY.md` describes each."""

from __future__ import annotations

import os
import sys

KNOWN = (
    "aborts-without-ack",
    "always-acks-commit",
    "claims-on-restart",
    "commits-when-uncertain",
    "coordinator-does-not-vote",
    "counts-characters",
    "decides-alone",
    "does-not-wait-for-acks",
    "first-back-wins",
    "ignores-crash-ids",
    "lowest-id-leads",
    "merges-playlists",
    "no-catch-up",
    "one-read-one-message",
    "participants-vote-yes",
    "reads-one-crash-id",
    "short-timeout",
    "silence-is-yes",
    "sorts-ids-as-text",
    "splits-log-at-colons",
    "survives-a-no-vote",
    "survives-crash-point",
    "trusts-own-precommit",
    "up-set-only-shrinks",
    "waits-for-all",
)
SELECTED = os.environ.get("MISTAKE", "")
if SELECTED and SELECTED not in KNOWN:
    sys.exit(f"MISTAKE={SELECTED} is unknown; choose one of {', '.join(KNOWN)}")


def mistake(name: str) -> bool:
    """Whether this mistake is switched on."""
    assert name in KNOWN, name
    return name == SELECTED
