"""The names of the promises, and the forms of the answers."""

from __future__ import annotations

import re

from history import Event, Violation

ORDER, HEAD, MIDDLE, TAIL = "Order", "A dead head", "A dead server in the middle", "A dead tail"
NEW_SERVER, TIME, ACKNOWLEDGEMENTS, CRASHES = "A new server", "Time", "Acknowledgements", "Crashes"
UPDATES = ("add", "delete")
SNAPSHOT = re.compile(r"<((?:<[^<>]*>)*)><((?:<[^<>]*>)*)>")
SHOWN_CHARACTERS_MAX = 200


def timing_violation(promise: str, text: str, *evidence: Event) -> Violation:
    return Violation(promise, text, sorted(evidence, key=lambda event: event.at), is_timing=True)


def value_of(answer: Event) -> str:
    """The word of an answer that the master prints."""
    return "".join(answer.words[1:2])


def entries_of(updates: list[Event]) -> str:
    """The updates as a snapshot lists them. The URL of a `delete` is ignored."""
    kept = (update.words[:2] if update.words[0] == "delete" else update.words for update in updates)
    return "".join(f"<{':'.join(words)}>" for words in kept)


def shown(text: str) -> str:
    half = SHOWN_CHARACTERS_MAX // 2
    return text if len(text) <= SHOWN_CHARACTERS_MAX else f"{text[:half]}...{text[-half:]}"
