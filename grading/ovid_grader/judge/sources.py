"""Names the function of a line in a submission's sources. The indentation tells it, in any language."""

from __future__ import annotations

import os
import re
from operator import eq
from pathlib import Path, PurePath

from ovid_grader.judge.cause import Line

FILES_MAX, BYTES_MAX = 20_000, 1 << 20
TOP_LEVEL = "the top level"
# Python, Rust and Go have a keyword. In Java and C, a type precedes the name.
FUNCTION = re.compile(
    r"(?:[\w()]+ )*?(?:def|fn|func(?: \([^)]*\))?) (\w+)[(<\[]"
    r"|(?!(?:else|return|new|throw|try|case|go|defer|if|for|switch|match|while)\b)"
    r"(?:[\w<>\[\]?,.:]+[ *&]+)*(?!(?:if|for|while|switch|catch|synchronized|func)\b)"
    r"([\w:~]+)\((?![^;]*->)[^;=]*[{,()]$"
)
LOOP = re.compile(r"(?:while|for)\b")
# These continue the line before them, or say nothing about the nesting.
FILLER = re.compile(r"$|[){]|#|//|/?\*|\w+:$")


class Sources:
    """The regular files of a built submission. A server can claim any path, so no other file is read."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._paths: dict[str, list[PurePath]] = {}
        self._texts: dict[str, tuple[str, list[str]] | None] = {}
        count = 0
        for parent, folders, names in os.walk(folder):
            folders[:] = sorted(name for name in folders if not name.startswith(".") and count < FILES_MAX)
            count += len(names)
            for name in names:
                self._paths.setdefault(name, []).append(PurePath(parent, name).relative_to(folder))

    def line(self, file: str, number: int) -> Line | None:
        """None for a line that is not the submission's, or that only defines something."""
        if file not in self._texts:
            self._texts[file] = self._read(PurePath(file))
        name, lines = self._texts[file] or ("", [])
        function = function_at(lines, number) if 0 < number <= len(lines) else None
        return Line(f"{name}:{number}", function) if function else None

    def _read(self, file: PurePath) -> tuple[str, list[str]] | None:
        """The program knows the file by the path that it had in the sandbox, or by its Java package."""
        candidates = sorted(self._paths.get(file.name, []))
        best = max(candidates, key=lambda it: sum(map(eq, it.parts[::-1], file.parts[::-1])), default=None)
        path = Path(self._folder, best or "")
        try:
            if best is None or path.is_symlink() or not path.is_file() or path.stat().st_size > BYTES_MAX:
                return None
            return str(best), path.read_text(errors="replace").split("\n")
        except OSError:
            return None


def function_at(lines: list[str], number: int) -> str | None:
    """The innermost function around a line. Outside of functions, only the lines of a loop count."""
    depth, is_in_loop = _depth(lines[number - 1]), False
    for line in reversed(lines[: number - 1]):
        text = line.strip()
        if _depth(line) < depth and not FILLER.match(text):
            if found := FUNCTION.match(text[:300]):
                return found[1] or found[2]
            depth, is_in_loop = _depth(line), is_in_loop or bool(LOOP.match(text))
    return TOP_LEVEL if is_in_loop else None


def _depth(line: str) -> int:
    return len(line.expandtabs()) - len(line.expandtabs().lstrip())
