"""Cuts the bytes of a connection into messages without knowing the protocol.

Length prefixes are tried first, then JSON values, then lines. If nothing fits, each write is a message.
"""

from __future__ import annotations

import json
import re
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Literal, NamedTuple

from ovid_master.trace.message_text import as_text

# Bounds the work for a run. Each stream gets a share by its size; the rest of it is cut at its writes.
FRAMES_MAX = 200_000
# Text can look length-prefixed by accident, but not in this share of all streams of a run.
COMMON_SHARE = 0.8

# `12-text`, or a length padded to a fixed width.
DECIMAL = re.compile(rb" *(\d{1,10})(?:[-:|#,;]|\r?\n| +)")
ZERO_PADDED = re.compile(rb"0\d{2,9}")
# The header that ovid's boxes write (crates/base/agent/src/wire/frames.rs).
BOX_HEADER = re.compile(rb"frame \S+ \S+ \d+ (\d{1,10})\n|(?=(ping \S+\n))")
JSON_SEPARATORS = re.compile(r"[ \t\r\n\0]*")


class Stream(NamedTuple):
    """One direction of a connection."""

    data: bytes
    write_ends: Sequence[int]  # ascending offsets; the last one is len(data)


class Frame(NamedTuple):
    """The payload of a message, as offsets into its stream."""

    start: int
    end: int


# Reads the prefix at an offset. Returns the payload that it announces, or None if the prefix is invalid.
Prefix = Callable[[bytes, int], "Frame | None"]


def cut(streams: Sequence[Stream], decoded: Sequence[list[Frame]] = ()) -> list[list[Frame]]:
    """Returns the messages of each stream of a run, of which `protocols` may have `decoded` some."""
    decoded = decoded or [[] for _ in streams]
    guessed = _guess_frames([stream for stream, frames in zip(streams, decoded) if not frames])
    found = zip(streams, [frames or next(guessed) for frames in decoded])
    return [frames + _writes(stream, frames[-1].end if frames else 0) for stream, frames in found]


def frame_limits(streams: Sequence[Stream]) -> list[int]:
    """The number of messages that each of a run's streams may have."""
    total = max(sum(len(stream.data) for stream in streams), 1)
    return [100 + FRAMES_MAX * len(stream.data) // total for stream in streams]


def _guess_frames(streams: Sequence[Stream]) -> Iterator[list[Frame]]:
    """The messages at the start of each stream."""
    limits = frame_limits(streams)
    guesses = [_guess_prefix(stream, limit) for stream, limit in zip(streams, limits)]
    votes = Counter(guess.prefix for guess in guesses if guess)
    quorum = COMMON_SHARE * sum(1 for stream in streams if stream.data)
    for stream, limit, guess in zip(streams, limits, guesses):
        if guess and (guess.is_certain or votes[guess.prefix] >= quorum):
            yield guess.frames
        else:
            yield _json_values(stream, limit) or _lines(stream, limit)


class _Guess(NamedTuple):
    prefix: Prefix
    frames: list[Frame]
    is_certain: bool


def _guess_prefix(stream: Stream, limit: int) -> _Guess | None:
    is_text = as_text(stream.data) is not None
    binary_guess = None
    for prefix in PRINTABLE_PREFIXES if is_text else PREFIXES:
        frames = _prefixed(stream.data, prefix, limit)
        if not frames:
            continue
        boundaries = {offset for frame in frames for offset in frame}
        is_aligned = 2 * sum(end in boundaries for end in stream.write_ends) > len(stream.write_ends)
        is_complete = frames[-1].end == len(stream.data)
        # Almost any bytes are a sequence of varint frames, so those must also match the writes.
        fits = is_aligned or (is_complete and prefix is not _varint)
        if is_text:
            if fits:
                lengths = {frame.end - frame.start for frame in frames}
                return _Guess(prefix, frames, is_complete and len(frames) > 2 and len(lengths) > 1)
        elif all(as_text(stream.data[start:end]) is not None for start, end in frames):
            if fits or is_complete or prefix is not _varint:
                return _Guess(prefix, frames, True)
        elif fits and binary_guess is None:
            binary_guess = _Guess(prefix, frames, prefix is not _varint or len(frames) > 2)
    return binary_guess


def _prefixed(data: bytes, prefix: Prefix, limit: int) -> list[Frame]:
    """The complete frames at the start of the data; none if the data has another format."""
    frames: list[Frame] = []
    offset = 0
    while offset < len(data) and len(frames) < limit:
        frame = prefix(data, offset)
        if frame is None and not data[offset:].isdigit():
            return []
        if frame is None or frame.end > len(data):
            break
        frames.append(frame)
        offset = frame.end
    # Runs of zeros, and the upper half of a wider prefix, read as empty frames.
    if 2 * sum(start == end for start, end in frames) >= len(frames):
        return []
    return frames


def _fixed(
    size: int, order: Literal["big", "little"], counts_itself: bool, data: bytes, offset: int
) -> Frame | None:
    length = int.from_bytes(data[offset : offset + size], order) - (size if counts_itself else 0)
    return Frame(offset + size, offset + size + length) if length >= 0 else None


def _varint(data: bytes, offset: int) -> Frame | None:
    length = 0
    for index, byte in enumerate(data[offset : offset + 5]):
        length |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return Frame(offset + index + 1, offset + index + 1 + length)
    return None


def _decimal(data: bytes, offset: int) -> Frame | None:
    match = DECIMAL.match(data, offset)
    if match is None:
        return None
    end = match.end() + int(match[1])
    # `5 ping\n` is more likely a line from server 5 than a frame of five bytes.
    if match[0][-1:].isspace() and data[end - 1 : end] == b"\n":
        return None
    return Frame(match.end(), end)


def _zero_padded(data: bytes, offset: int) -> Frame | None:
    match = ZERO_PADDED.match(data, offset)
    return Frame(match.end(), match.end() + int(match[0])) if match else None


def _box(data: bytes, offset: int) -> Frame | None:
    match = BOX_HEADER.match(data, offset)
    if match is None:
        return None
    return Frame(match.end(), match.end() + (int(match[1]) if match[1] else len(match[2])))


def _json_values(stream: Stream, limit: int) -> list[Frame]:
    """The objects and arrays at the start of a stream that consists of them."""
    # Latin-1 keeps the offsets of characters equal to those of bytes.
    text = stream.data.decode("latin-1")
    frames: list[Frame] = []
    offset = 0
    while len(frames) < limit:
        separators = JSON_SEPARATORS.match(text, offset)
        start = separators.end() if separators else offset
        if start == len(text):
            break
        if text[start] not in "{[":
            return []
        try:
            _, offset = JSON_DECODER.raw_decode(text, start)
        except (ValueError, RecursionError):
            return [] if text.endswith("\n") else frames
        frames.append(Frame(start, offset))
    return frames


def _lines(stream: Stream, limit: int) -> list[Frame]:
    """The complete lines of a text stream. They end with a newline or, as C strings do, with a zero byte."""
    data = stream.data
    for terminator in b"\n\0":
        first_end = data.find(terminator)
        if first_end < 0 or as_text(data[:first_end]) is None:
            continue
        terminated = sum(data[end - 1] == terminator for end in stream.write_ends)
        # Unframed text can contain a newline now and then, but not in most writes.
        if 2 * terminated < len(stream.write_ends) and data.count(terminator) < len(stream.write_ends):
            continue
        if terminator == 0 and as_text(data.replace(b"\0", b"")) is None:
            continue
        frames: list[Frame] = []
        start = 0
        for line in data.split(bytes([terminator]), limit)[:-1]:
            if line.strip():
                frames.append(Frame(start, start + len(line)))
            start += len(line) + 1
        return frames
    return []


def _writes(stream: Stream, offset: int) -> list[Frame]:
    """One message for each write from an offset on, without the terminator of the message before."""
    frames: list[Frame] = []
    is_after_message = offset > 0
    for end in stream.write_ends[bisect_right(stream.write_ends, offset) :]:
        if not is_after_message or stream.data[offset:end].strip(b" \t\r\n\0"):
            is_terminated = is_after_message and stream.data.startswith(b"\n", offset) and not frames
            frames.append(Frame(offset + is_terminated, end))
        offset = end
    return frames


JSON_DECODER = json.JSONDecoder(strict=False)
# The prefixes that can occur in a stream of printable characters.
PRINTABLE_PREFIXES: list[Prefix] = [_box, _decimal, _zero_padded, _varint]
# Wide prefixes come first, because a narrow one can also match a part of a wide one.
PREFIXES: list[Prefix] = [
    partial(_fixed, size, order, counts_itself)
    for counts_itself in (False, True)
    for size in (8, 4, 2)
    for order in ("big", "little")
]
PREFIXES += PRINTABLE_PREFIXES
