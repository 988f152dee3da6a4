"""Keeps the values of `--env` out of everything that the grader prints or writes.

Only results are redacted. Servers, models and the comparison of answers see the true values, so no verdict changes.
A value is a secret unless it is plainly a setting, because a variable can have any name.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import hashlib
import html
import json
import mmap
import os
import re
import urllib.parse
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from ovid_grader.sandbox import environment
from ovid_master.system.text import common_length, decode, encode

CREDENTIAL = re.compile(r"(?i)token|secret|pass|pwd|credential|key|auth(?!or\b)|(?<![a-z])pin(?![a-z])")
# Paths, a word, a version or a number that could be a port, and a simple flag.
SETTING = re.compile(r"(/[^:]*:?)+|[A-Za-z_-]{0,15}|\d{1,5}(\.\d{1,3}){0,3}|.{0,3}")
DIGEST = re.compile(r"\(hidden:[0-9a-f]{8}\)")
# Hiding these would ruin a report or a trace, and so give them away.
COMMON = re.compile(
    r"(?i).{0,3}|\d{0,5}|true|false|null|none|test|server|correct|wrong|secret|password|default"
)
# Reports cut long lines, so a piece of this length counts too.
PIECE_BYTES = 8
# Slow enough that a short value cannot be guessed from its digest at once.
DIGEST_ROUNDS = 50_000
DUMPS = (".core", ".exe")

# The environment belongs to the process, and so do its secrets.
_known: list[Secret] = []


@dataclass(frozen=True)
class Secret:
    """The value of one variable."""

    name: str
    value: str

    def spans(self, data: bytes | mmap.mmap) -> Iterator[tuple[int, int]]:
        """Where the value is, or a piece of it. The places may overlap."""
        for form in _forms(self.value):
            last = max(0, len(form) - PIECE_BYTES)
            for offset in {*range(0, last, PIECE_BYTES), last}:
                anchor, end = form[offset : offset + PIECE_BYTES], 0
                while (at := data.find(anchor, end)) >= 0:
                    before = data[max(0, at - offset) : at]
                    start = at - common_length(before[::-1], form[:offset][::-1])
                    end = at + common_length(data[at : at + len(form) - offset], form[offset:])
                    if end - start == len(form) or not data[start:end].isalpha():
                        yield start, end


def learn(names: Iterable[str]) -> None:
    """From now on, the values of these variables of this process are hidden."""
    for name in names:
        secret = Secret(name, os.environ.get(name, "").strip())
        if _is_secret(name, secret.value) and secret not in _known:
            _known.append(secret)


def known() -> list[Secret]:
    """The secrets that `learn` has found."""
    return list(_known)


def recorded(name: str, value: str) -> str:
    """What a report has of a variable. A digest still tells whether two runs had the same value."""
    return _digest(name, value.strip()) if _is_secret(name, value) else value


def text(text: str, secrets: Iterable[Secret] = _known) -> str:
    """A text with a digest in place of each secret."""
    for secret in secrets:
        data, pieces, done = encode(text), [], 0
        for start, end in sorted(secret.spans(data)):
            if start >= done:
                pieces += [data[done:start], _digest(secret.name, secret.value).encode()]
            done = max(done, end)
        text = decode(b"".join([*pieces, data[done:]]))
    return text


def texts(values: object) -> object:
    """Like `text`, for data that is to become JSON."""
    if isinstance(values, dict):
        return {name: texts(value) for name, value in values.items()}
    if isinstance(values, (list, tuple)):
        return list(map(texts, values))
    return text(values) if isinstance(values, str) else values


def mask_files(folder: str) -> None:
    """Overwrites the secrets in a run's files with asterisks, since a capture stores the lengths of its messages.

    A stopped run's memory stays as it is, for the debugger.
    """
    for path in Path(folder).rglob("*") if _known else ():
        if path.is_file() and path.suffix not in DUMPS and path.stat().st_size:
            with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as data:
                for start, end in [span for secret in _known for span in secret.spans(data)]:
                    data[start:end] = b"*" * (end - start)


def of_record(conditions: dict[str, str]) -> list[Secret]:
    """The secrets among the conditions of a verdict. Up to 0.7.0, records had the values."""
    variables = ((name[1:], value.strip()) for name, value in conditions.items() if name.startswith("$"))
    return [Secret(name, value) for name, value in variables if _is_secret(name, value)]


def encodings(value: str) -> set[bytes]:
    """A value as it is, as libraries write it in JSON, URLs, string literals and HTML, in hex and in Base64."""
    data = encode(value)
    texts = {value, json.dumps(value)[1:-1], repr(value)[1:-1], repr(data)[2:-1], html.escape(value)}
    texts |= {urllib.parse.quote(data), urllib.parse.quote_plus(data), data.hex(), data.hex().upper()}
    found = {*map(encode, texts), data}
    for offset in range(3):
        for encoded in (
            base64.b64encode(bytes(offset) + data),
            base64.urlsafe_b64encode(bytes(offset) + data),
        ):
            # The other characters also depend on the neighbouring bytes.
            own = encoded[(8 * offset + 5) // 6 : 8 * (offset + len(data)) // 6]
            found.update([own] if len(own) >= PIECE_BYTES else [])
    return found


@functools.cache
def _forms(value: str) -> set[bytes]:
    """A program may print only the password of a URL. The path of a key's file is no key."""
    parts = [] if os.path.isabs(value) and os.path.exists(value) else [value]
    with contextlib.suppress(ValueError):
        parts.append(urllib.parse.urlsplit(value).password or "")
    return {form for part in parts if not COMMON.fullmatch(part) for form in encodings(part)}


def _is_secret(name: str, value: str) -> bool:
    if not value or name in environment.PUBLIC or DIGEST.fullmatch(value):
        return False
    return CREDENTIAL.search(name) is not None or SETTING.fullmatch(value) is None


@functools.cache
def _digest(name: str, value: str) -> str:
    return f"(hidden:{hashlib.pbkdf2_hmac('sha256', encode(value), encode(name), DIGEST_ROUNDS).hex()[:8]})"
