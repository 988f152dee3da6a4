"""Converts a class's records from the formats of ovid 0.2.0 to 0.6.0.

Format 1 has only a hash of its setup. In the formats 2 and 3, a verdict has the setup of its record unless it
`is_carried`; then its `code` and its conditions describe its own. Their `changes` move to the ledger
(`earlier_results.py`).
"""

from __future__ import annotations

import os
import shlex
from typing import Any

FORMATS = (1, 2, 3)
OLDEST = "0.3.0 or earlier"
FACTS = ("ovid", "the list of options", "the hash of the lab's description and model")


def converted(record: dict[str, Any]) -> dict[str, Any]:
    """The values of a record in today's format."""
    hashed = record.pop("setup_hash")
    setup = _setup(**(record.get("setup") or {"version": OLDEST, "code": hashed}))
    for outcome in record["outcomes"].values():
        release, options, lab = (outcome.get("conditions", {}).pop(name, None) for name in FACTS)
        carried = _setup((release or OLDEST).partition(" (code ")[0], outcome.pop("code", ""), options, lab)
        outcome["setup"] = carried if outcome.pop("is_carried", False) else setup
    record.pop("changes", None)
    record.pop("regraded_because", None)
    return {**record, "setup": setup}


def _setup(version: str, code: str, options: str | None = None, lab: str | None = None) -> dict[str, Any]:
    if options is not None:
        # These paths were stored as they were typed.
        words = shlex.split(options)
        options = shlex.join(
            os.path.abspath(word) if flag in ("--show", "--hide") else word
            for flag, word in zip(["", *words], words)
        )
    return {"version": version, "code": code, "options": options, "lab": (lab or "")[:8]}
