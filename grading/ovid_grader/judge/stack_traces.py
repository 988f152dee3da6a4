"""Finds the error that has ended a program or one of its threads, in the excerpt of its standard error."""

from __future__ import annotations

import re
from dataclasses import dataclass
from itertools import takewhile


@dataclass(frozen=True)
class Error:
    """An exception, a panic, or a shell's complaint."""

    message: str
    place: str = ""  # such as `main.py:31`: the innermost line of the submission that the excerpt has

    @property
    def is_of_connection(self) -> bool:
        """Whether a peer's absence is enough to cause it. Correct servers may let a thread end in that way."""
        return CONNECTION.search(self.message) is not None


def of_thread(excerpt: str) -> Error | None:
    """The last exception that nothing has caught. A trace that the program has printed itself does not count."""
    lines = excerpt.split("\n")
    for at in reversed(range(len(lines))):
        line, below = lines[at], lines[at + 1 :]
        if java := JAVA.match(line):
            return Error(java[1], _place(list(takewhile(lambda each: each.startswith("\t"), below))))
        if line.startswith("Exception in thread ") and (error := _of_python(below)):
            return error
        if rust := RUST.match(line):
            return Error(rust[1] or "".join(below[:1]), _place([line]))
        if line.startswith(("panic: ", "fatal error: ")):
            return Error(line, _place(below))
    return None


def last(excerpt: str) -> Error | None:
    """The error at the end, whether or not the program has caught it."""
    lines = excerpt.split("\n")
    tops = [at for at, line in enumerate(lines) if line.startswith("Traceback ")]
    if tops and NAMED.match(lines[-1]):
        return Error(lines[-1], _place(lines[tops[-1] :][::-1]))
    if error := of_thread(excerpt):
        return error
    for at in reversed(range(max(0, len(lines) - LAST_LINES), len(lines))):
        if NAMED.match(lines[at]):
            # Only Python prints the frames above the error.
            above = takewhile(lambda line: line.startswith(" "), reversed(lines[:at]))
            below = takewhile(lambda line: line.lstrip().startswith("at "), lines[at + 1 :])
            return Error(lines[at], _place([*below, *above]))
    return Error(lines[-1]) if COMPLAINT.search(lines[-1]) else None


def _of_python(lines: list[str]) -> Error | None:
    """Of several chained exceptions, the last one has ended the thread."""
    tops = [at for at, line in enumerate(lines) if line.startswith("Traceback ")]
    if not tops or (len(tops) > 1 and not any(CHAINED.match(line) for line in lines[: tops[-1]])):
        tops = tops[:1]
    trace = lines[tops[-1] + 1 :] if tops else []
    frames = list(takewhile(lambda line: line.startswith((" ", "(")), trace))
    return Error(trace[len(frames)], _place(frames[::-1])) if len(frames) < len(trace) else None


def _place(frames: list[str]) -> str:
    """The first of the frames that is not in a library."""
    found = (FRAME.search(frame) for frame in frames if not LIBRARY.search(frame))
    return next((f"{each[1]}:{each[2]}" for each in found if each), "")


# Node.js prints its stack and its version below the error.
LAST_LINES = 20
JAVA = re.compile(r'Exception in thread ".*?" (.+)')
RUST = re.compile(r"thread .* panicked at (?:'(.*)', )?")
CHAINED = re.compile("During handling of the above exception|The above exception was the direct cause")
NAMED = re.compile(r"[\w.$]*(?:Error|Exception|\.error|\.timeout)(?::|$)")
COMPLAINT = re.compile(r"(?i)error|fail|cannot|can't|not found|no such|denied|in use|usage|no handler|fault")
FRAME = re.compile(r'([\w-]+\.(?:py|go|java|kt|scala|rs|js))(?:", line |:)(\d+)')
LIBRARY = re.compile(r"/lib/python|/lib/go|/go/(?:src|pkg)/|/rustc/|\bat (?:java|jdk|sun)\.")
CONNECTION = re.compile(
    r"(?i)connection ?(?:reset|refused|aborted)|broken ?pipe|socket (?:is )?closed|bad file descriptor|EOF|timed out"
)
