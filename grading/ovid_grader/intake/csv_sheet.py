"""Tables in text files. The csv module does not say where a cell is, so it cannot leave the other bytes alone."""

from __future__ import annotations

import re
from collections.abc import Iterator

from ovid_grader.intake.sheets import Row, trimmed
from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import MARKS, mark_of

SEPARATORS = ",;\t|"
LINE_END = re.compile(r"\r*\n|\r")


def readings(path: str, data: bytes) -> Iterator[CsvSheet]:
    """The table as it reads with each possible separator, or UsageError."""
    mark = mark_of(data)
    # Excel's "CSV" is in Windows-1252 in Western locales. Other 8-bit encodings survive a round trip through it.
    for encoding in [MARKS[mark]] if mark else ["utf-8", "cp1252"]:
        try:
            is_last = bool(mark) or encoding == "cp1252"
            text = data[len(mark) :].decode(encoding, "surrogateescape" if is_last else "strict")
        except UnicodeDecodeError:
            continue
        if "\0" not in text:
            used = [separator for separator in SEPARATORS if separator in text]
            return (CsvSheet(text, separator, mark, encoding) for separator in used)
    raise UsageError(f"{path}: this is not a text file in a known encoding; save it as CSV in UTF-8")


class CsvSheet:
    """A text with one separator."""

    suffix, name = ".csv", ""

    def __init__(self, text: str, separator: str, mark: bytes, encoding: str) -> None:
        self._text, self.separator, self._mark, self._encoding = text, separator, mark, encoding
        ends = rf"{re.escape(separator)}\r\n"
        self._cell = re.compile(rf' *"(?P<quoted>[^"]*(?:""[^"]*)*)" *(?![^{ends}])|[^{ends}]*')
        self._starts: dict[int, int] = {}
        self.rows: list[Row] = []
        start, line = 0, 1
        while start < len(text):
            found = self._cells_at(start)
            cells = [
                trimmed(each[0] if each["quoted"] is None else each["quoted"].replace('""', '"'))
                for each in found
            ]
            if any(cells):
                is_broken = any(each["quoted"] is None and each[0].lstrip().startswith('"') for each in found)
                self.rows.append(Row(line, cells, "a quote does not end with its cell" if is_broken else ""))
                self._starts[line] = start
            ending = LINE_END.match(text, found[-1].end())
            end = ending.end() if ending else len(text)
            start, line = end, line + len(LINE_END.findall(text, start, end))

    def filled(self, column: int, cells: dict[int, str]) -> bytes:
        """See `Sheet`."""
        parts, copied = [], 0
        for line, value in sorted(cells.items()):
            found = self._cells_at(self._starts[line])
            start, end = found[column].span() if column < len(found) else (found[-1].end(),) * 2
            text = value.encode(self._encoding, "replace").decode(self._encoding)
            # Blackboard's manual asks for quotes around every cell.
            is_usual = all(each["quoted"] is not None for each in found if each[0])
            if is_usual or not re.fullmatch(r"[\w. -]*", text.replace(",", ".")) or self.separator in text:
                text = '"' + text.replace('"', '""') + '"'
            parts += [self._text[copied:start], self.separator * (column + 1 - len(found)), text]
            copied = end
        return self._mark + "".join([*parts, self._text[copied:]]).encode(self._encoding, "surrogateescape")

    def _cells_at(self, start: int) -> list[re.Match[str]]:
        """The cells of the row that begins at an offset."""
        found = []
        while cell := self._cell.match(self._text, start):
            found.append(cell)
            if not self._text.startswith(self.separator, cell.end()):
                break
            start = cell.end() + 1
        return found
