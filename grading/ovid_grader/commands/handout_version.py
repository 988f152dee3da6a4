"""Handouts that another version of ovid wrote: what to tell their owner."""

from __future__ import annotations

import os
import re
import shlex

from ovid_master import VERSION
from ovid_master.script.handout_file import Handout
from ovid_master.system.text import printable

# The last version that did not write its number.
LAST_UNNUMBERED = "0.3.0"


def is_later(handout: Handout) -> bool:
    """Whether a later version of ovid wrote the handout."""
    return _numbers(handout.version) > _numbers(VERSION)


def advice(handout: Handout) -> str | None:
    """What to do about a handout of another version."""
    if handout.version == VERSION:
        return None
    if is_later(handout):
        return f"this handout is from ovid {handout.version}, but this is {VERSION}; update ovid"
    origin = (
        f"this handout is from an earlier version of ovid ({handout.version or f'up to {LAST_UNNUMBERED}'})"
    )
    if handout.is_own:
        return f"{origin}; ask your teacher whether there is a newer one"
    command = f"ovid lab init --refresh {shlex.quote(printable(os.path.relpath(handout.folder)))}"
    return (
        f"{origin}, so its assignment and tests may be outdated. "
        f"`{command}` updates them, and keeps your code and your own tests"
    )


def _numbers(version: str) -> list[int]:
    return [int(digits) for digits in re.findall(r"\d+", version)[:3]]
