"""Reads small tables that people write by hand, in TOML or in JSON, and says where they went wrong."""

from __future__ import annotations

import json
import re
from typing import Any

from ovid_master.system.text import described, look_alike

COMMENT = r"//[^\n]*|#[^\n]*|/\*.*?\*/"
# A string, or something that people write in JSON and JSON does not have: a comment, a comma after the last entry.
EXTRAS = re.compile(rf'"(?:\\.|[^"\\\n])*"|{COMMENT}|,(?=(?:\s|{COMMENT})*[}}\]])', re.DOTALL)
FENCED = re.compile(r"\A```\w*(\n.*)```\s*\Z", re.DOTALL)
TOML_LINE = re.compile(r"at line (\d+)")


def parse(text: str, is_toml: bool) -> object:
    """What the text says; a ValueError names the line of a mistake."""
    text = "\n".join(line.rstrip("\r") for line in text.split("\n"))
    # Copying from a page may add a fence. The lines keep their numbers.
    text = FENCED.sub(r"\1", text)
    if is_toml:
        return _parse_toml(text)
    # Each extra becomes blanks, so that places in messages stay right.
    text = EXTRAS.sub(lambda found: found[0] if found[0][0] == '"' else re.sub(r"[^\n]", " ", found[0]), text)
    try:
        return json.loads(text)
    except json.JSONDecodeError as error:
        raise ValueError(
            f"{error.msg} at line {error.lineno}, column {error.colno}{_hint(text, error.lineno)}"
        ) from None


def entries(value: object, known: set[str] | None, place: str) -> dict[str, Any]:
    """A table with only `known` keys, or with any for None. A ValueError names the place."""
    if not isinstance(value, dict):
        raise ValueError(f"{place}: must be an object")
    unknown = set(value) - known if known is not None else set()
    if unknown:
        raise ValueError(f"{place}: unknown key {min(unknown)!r}; expected {', '.join(sorted(known or ()))}")
    return value


def _parse_toml(text: str) -> object:
    try:
        import tomllib
    except ImportError:
        raise ValueError("reading TOML needs Python 3.11; write it as points.json instead") from None
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        line = TOML_LINE.search(str(error))
        raise ValueError(f"{error}{_hint(text, int(line[1])) if line else ''}") from None


def _hint(text: str, line: int) -> str:
    found = look_alike(text.split("\n")[line - 1])
    return f"; the line has {described(found)} instead of a plain ASCII character" if found else ""
