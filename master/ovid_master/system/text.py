"""Decodes and encodes text from outside, such as scripts, answers and file names, and makes it safe to show."""

from __future__ import annotations

import codecs
import unicodedata
from typing import IO, AnyStr

# The encoding for each byte order mark. If one mark begins with another, the longer one comes first.
MARKS = {
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF32_LE: "utf-32-le",
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}
# White space that does not stay in its line or is not seen. The grader's verdict.py shows it by the same signs.
SIGNS = {"\t": "→", "\r": "␍", "\n": "␤", "\u200b": "⍽", "\ufeff": "⍽"}
# What Unicode gives no name, or an old one.
NAMES = {"\0": "null", "\r": "carriage return", "\x1b": "escape", "\ufeff": "byte order mark"}
# Invisible, but letters of Persian and of India, and composed emoji, are written with them.
JOINERS = "\u200c\u200d"


def decode(data: bytes) -> str:
    """Text that becomes the same bytes again, whatever they were."""
    return data.decode("utf-8", "surrogateescape")


def encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


class Lines:
    """The lines of a text that is still being read, in UTF-8, however it was saved.

    A byte order mark is no part of the first line, and tells when the text is in UTF-16. A text without any newline
    has the line ends of old Macs. Bytes that are not valid UTF-8 stay as they are.
    """

    def __init__(self) -> None:
        self._head: bytes | None = b""  # What may be the beginning of a mark; None once that is known.
        self._decoder: codecs.IncrementalDecoder | None = None
        self._rest = b""
        self._has_newlines = False

    def feed(self, data: bytes, is_last: bool = False) -> list[bytes]:
        """The lines that `data` completes. A carriage return before the newline stays."""
        *lines, self._rest = (self._rest + self._in_utf8(data, is_last)).split(b"\n")
        self._has_newlines = self._has_newlines or bool(lines)
        if is_last:
            lines += [self._rest] if self._has_newlines else self._rest.split(b"\r")
        return lines

    def _in_utf8(self, data: bytes, is_last: bool) -> bytes:
        if self._head is not None:
            data = self._head + data
            if not is_last and any(mark.startswith(data) and mark != data for mark in MARKS):
                self._head = data
                return b""
            self._head = None
            mark = mark_of(data)
            data = data[len(mark) :]
            if mark and mark != codecs.BOM_UTF8:
                self._decoder = codecs.getincrementaldecoder(MARKS[mark])("replace")
        return self._decoder.decode(data, is_last).encode() if self._decoder else data


def plain(data: bytes) -> str:
    """The text of a whole file, however it was saved. Carriage returns before newlines stay."""
    text = decode(in_utf8(data))
    return text if "\n" in text else text.replace("\r", "\n")


def open_utf8(path: str) -> IO[str]:
    """Opens a file that may be too large to read at once. It skips a byte order mark, and replaces invalid bytes."""
    return open(path, encoding="utf-8-sig", errors="replace")


def mark_of(data: bytes) -> bytes:
    """The byte order mark with which a file begins, if it has one."""
    return next((mark for mark in MARKS if data.startswith(mark)), b"")


def in_utf8(data: bytes) -> bytes:
    """A file in UTF-8 without a byte order mark. Its line ends stay as they are, and so does a file without a mark."""
    mark = mark_of(data)
    rest = data[len(mark) :]
    return rest if mark in (b"", codecs.BOM_UTF8) else rest.decode(MARKS[mark], "replace").encode()


def printable(text: str, keep: str = "") -> str:
    """`text` as one line, in which characters that control a terminal, or reorder or hide text, are escaped.

    Invalid bytes are shown as in `\\xfc`, so the result can always be written. Characters in `keep` stay as they
    are: give it a newline for text of several lines.
    """
    if text.isprintable():
        return text
    return "".join(each if each in keep or _is_harmless(each) else escaped(each) for each in text)


def common_length(text: AnyStr, other: AnyStr) -> int:
    """The length of the common prefix."""
    differences = (place for place, (one, two) in enumerate(zip(text, other)) if one != two)
    return next(differences, min(len(text), len(other)))


def clipped(text: str, limit: int, other: str = "") -> str:
    """At most `limit` characters of a text, around its first difference from `other`. Brackets count the rest."""
    start = max(0, min(common_length(text, other) - limit // 2, len(text) - limit))
    before, after = f"[{start} characters] " * bool(start), len(text) - start - limit
    return before + text[start : start + limit] + f" [{after} more characters]" * (after > 0)


def escaped(character: str) -> str:
    """A character by a sign or by its number."""
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:
        return f"\\x{code - 0xDC00:02x}"  # how `decode` keeps a byte that is no UTF-8
    return SIGNS.get(character) or f"\\u{{{code:x}}}"


def _is_harmless(character: str) -> bool:
    if character.isprintable() or character in JOINERS:
        return True
    # Blanks of other widths, private characters, and those that are newer than this Python.
    category = unicodedata.category(character)
    return category in ("Zs", "Co") or (category == "Cn" and not _is_noncharacter(ord(character)))


def _is_noncharacter(code: int) -> bool:
    """Those that no text may hold, so that XML and others refuse them."""
    return code & 0xFFFE == 0xFFFE or 0xFDD0 <= code <= 0xFDEF


def described(character: str) -> str:
    """Names a character that is invisible, or looks like another one."""
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:
        meant = bytes([code - 0xDC00]).decode("cp1252", "ignore")
        hint = f" ({meant} in Windows-1252)" if meant and meant.isprintable() else ""
        return f"the byte {escaped(character)}{hint}, which is not UTF-8"
    name = NAMES.get(character) or unicodedata.name(character, "control character").lower()
    return f"U+{code:04X} ({name})"


def look_alike(text: str) -> str | None:
    """The first character that is invisible, or looks like an ASCII character."""
    return next(filter(_misleads, text), None)


def _misleads(character: str) -> bool:
    if character.isascii():
        return not character.isprintable() and not character.isspace()
    is_sign = unicodedata.category(character) in ("Pd", "Pi", "Pf")  # dashes and quotes
    return is_sign or not character.isprintable() or unicodedata.normalize("NFKC", character).isascii()
