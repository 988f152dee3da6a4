"""Scores as people type them, with a decimal point or a decimal comma."""

from __future__ import annotations

import re

NUMBER = r"\d{1,9}(?:[.,]\d{1,9})?"
# Nobody writes a fraction with two more zeros, so 1.500 is as doubtful as 1,500, but 33.333 is not.
GROUPED = re.compile(r"[1-9]\d{0,2}(?:,\d{3}|\.\d00)")


def parse(text: str) -> float:
    """The value of a text, or ValueError. A separator that may mark thousands is never guessed."""
    value = float(text.replace(",", "."))
    if GROUPED.fullmatch(text):
        raise ValueError(f"{text} is ambiguous; write {re.sub('[.,]', '', text)} or {value:g}")
    return value
