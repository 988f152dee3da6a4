"""A file with one JSON object per line, which only grows. Each object has the number of its format."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from ovid_grader.course.transaction import Transaction
from ovid_grader.lab.cases import UsageError

Item = TypeVar("Item")


class JsonLines:
    """One such file, which need not exist. Only one command at a time may write it."""

    def __init__(self, path: str, latest_format: int) -> None:
        self._path, self._format = path, latest_format
        try:
            self._text = Path(path).read_bytes()
        except (FileNotFoundError, NotADirectoryError):
            self._text = b""
        except OSError as error:
            raise UsageError(f"{path}: {error.strerror}") from error

    def read(self, convert: Callable[[dict[str, Any]], Item]) -> list[Item]:
        """All lines, or UsageError."""
        items = []
        for place, line in enumerate(self._text.splitlines(), 1):
            if not line.strip():
                continue
            try:
                values = json.loads(line)
                if values.pop("format") > self._format:
                    raise UsageError(f"{self._path} was written by a later version of ovid; upgrade")
                items.append(convert(values))
            except (ValueError, KeyError, TypeError, AttributeError) as error:
                raise UsageError(
                    f"{self._path}:{place}: this entry is damaged; restore the file from a backup, or delete the line"
                ) from error
        return items

    def append(self, objects: list[dict[str, Any]], files: Transaction) -> None:
        """Adds lines. The file is replaced, so that a crash cannot leave half a line."""
        if objects:
            lines = [json.dumps({"format": self._format, **values}) for values in objects]
            self._text = (self._text.rstrip() + "\n".join(["", *lines, ""]).encode()).lstrip()
            files.write(self._path, self._text)
