"""The switch that turns the reference into a wrong solution. `../wrong/<name>/WHY.md` describes each mistake."""

import os
import sys

NAMES = (
    "alive-in-text-order",
    "backlog-for-the-dead",
    "bounded-log",
    "decodes-each-read",
    "dials-once",
    "drops-idle-master",
    "drops-repeated-text",
    "first-line-of-each-read",
    "forgets-crashed-sender",
    "impatient-handshake",
    "log-by-sender",
    "log-by-sequence-number",
    "log-on-disk",
    "newest-first",
    "no-own-messages",
    "one-buffer-for-all-links",
    "one-read-is-one-line",
    "own-messages-late",
    "routes-through-lowest",
    "slow-crash-detection",
    "splits-at-whitespace",
    "stale-sequence-numbers",
    "strips-commas",
    "tight-timeout",
    "unbounded-backoff",
)
CHOSEN = os.environ.get("MISTAKE", "")
if CHOSEN and CHOSEN not in NAMES:
    sys.exit(f"unknown MISTAKE {CHOSEN!r}; choose one of {', '.join(NAMES)}")


def mistake(name: str) -> bool:
    """Whether this mistake is switched on."""
    assert name in NAMES, name
    return name == CHOSEN
