"""Finds the keys of a system file. Python has no TOML parser before 3.11, and `ovid test` reports the mistakes."""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Generator, Iterator
from itertools import takewhile

TOKEN = re.compile(
    r'"""(?:\\.|[^\\])*?"{3,5}|"(?:\\.|[^"\\\n])*"' r"|'''.*?'{3,5}|'[^'\n]*'|#[^\n]*|[\w-]+|\S|\n", re.DOTALL
)
Key = tuple[str, ...]


def read(system: str) -> dict[Key, str]:
    """The text of each value by its full key, in the order of the file. Array elements are joined by spaces."""
    values: dict[Key, str] = {}
    for key, text in _entries(system):
        values[key] = f"{values[key]} {text}" if key in values else text
    return values


def elements(system: str, key: Key) -> list[str]:
    """The elements of an array, or the single value."""
    return [text for each, text in _entries(system) if each == key]


def has_key(system: str, name: str) -> bool:
    """Whether the top of the file has a key, even one with an empty table."""
    is_empty = re.search(rf"^\s*(\[\s*{name}\s*\]|{name}\s*=\s*{{\s*}})", system, re.MULTILINE)
    return is_empty is not None or any(key[0] == name for key in read(system))


def _entries(system: str) -> Iterator[tuple[Key, str]]:
    return _table((token for token in TOKEN.findall(system) if not token.startswith("#")), ())


def _table(tokens: Iterator[str], table: Key) -> Iterator[tuple[Key, str]]:
    for token in tokens:
        if token == "}":
            return
        if token == "[":
            table = _key(tokens, "\n")
        elif token not in ("\n", ","):
            is_last = yield from _value(tokens, (*table, _text(token), *_key(tokens, "=")))
            if is_last:
                return


def _value(tokens: Iterator[str], key: Key) -> Generator[tuple[Key, str], None, bool]:
    """Returns whether the value is the last one of an inline table."""
    depth = 0
    for token in tokens:
        if token == "{":
            yield from _table(tokens, key)
        elif token in ("[", "]"):
            depth += 1 if token == "[" else -1
        elif token not in ("\n", ",", "}"):
            yield key, _text(token)
        elif depth == 0:
            return token == "}"
    return False


def _key(tokens: Iterator[str], end: str) -> Key:
    parts = takewhile(lambda token: token != end, tokens)
    return tuple(_text(part) for part in parts if part not in (".", "[", "]"))


def _text(token: str) -> str:
    if token.startswith(('"""', "'''")):
        return token[3:-3]
    if token.startswith('"'):
        # JSON has all of TOML's common escapes.
        with contextlib.suppress(ValueError):
            return str(json.loads(token))
    return token[1:-1] if token.startswith(("'", '"')) else token
