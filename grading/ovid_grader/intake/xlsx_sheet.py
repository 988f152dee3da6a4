"""Tables in Excel workbooks (ECMA-376, SpreadsheetML).

New cells are spliced into the sheet's XML. Serializing the parsed XML instead would rename its namespace prefixes,
which Excel takes for damage.
"""

from __future__ import annotations

import html
import io
import posixpath
import re
import zipfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from xml.parsers import expat

from ovid_grader.intake.sheets import Row, trimmed
from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import printable

UNPACKED_BYTES_MAX = 64 << 20
ELEMENTS_MAX = CELLS_MAX = 1_000_000
WORKBOOK, RELATIONSHIPS = "xl/workbook.xml", "xl/_rels/workbook.xml.rels"
TAG = re.compile(rb"""<(?:[^>"']|"[^"]*"|'[^']*')*>""")
LETTERS = 26
# The built-in number formats for dates and times (section 18.8.30), and what a format shows as it is.
DATE_FORMATS = (*range(14, 23), *range(27, 37), *range(50, 59))
LITERAL = re.compile(r'"[^"]*"|\[[^\]]*\]|[\\_*].')
DAYS_MAX, SECONDS_PER_DAY = 100_000, 86_400


def readings(path: str, data: bytes) -> list[XlsxSheet]:
    """The visible sheets of a workbook, or UsageError."""
    try:
        parts = _unpacked(data)
        targets = {
            each.attributes["Id"]: posixpath.normpath(posixpath.join("/xl", each.attributes["Target"]))[1:]
            for each in _parse(parts[RELATIONSHIPS]).children
        }
        shared = [name for name in targets.values() if name.lower().endswith("sharedstrings.xml")]
        strings = [_text(each) for name in shared for each in _parse(parts[name]).find("si")]
        listed = {
            targets[each.attributes["id"]]: each.attributes
            for each in _parse(parts[WORKBOOK]).find("sheets", "sheet")
            if each.attributes.get("id")  # A module of macros has none.
        }
        values = _Values(strings, _date_styles(parts, targets.values()), _epoch(parts[WORKBOOK]))
        # Hidden sheets are read too, because their formulas may use the scores.
        book = [XlsxSheet(parts, part, each.get("name", ""), values) for part, each in listed.items()]
        for sheet in book:
            sheet.book = book
        return [
            sheet for sheet, each in zip(book, listed.values()) if each.get("state", "visible") == "visible"
        ]
    except Exception as error:  # zipfile and expat raise many unrelated types for damaged input.
        cause = f"{error} is missing" if isinstance(error, KeyError) else str(error)
        raise UsageError(
            f"{path}: this is not a text file or a readable xlsx workbook ({cause}); save it as CSV in UTF-8"
        ) from None


class XlsxSheet:
    """One sheet of a workbook."""

    suffix, separator = ".xlsx", ""

    def __init__(self, parts: dict[str, bytes], part: str, name: str, shared: _Values) -> None:
        self._parts, self._part, self.name = parts, part, name
        self.book = [self]  # all sheets of the workbook
        self._cells: dict[int, dict[int, _Element]] = {}
        self.rows: list[Row] = []
        line = size = 0
        for row in _parse(parts[part]).find("sheetData", "row"):
            line, index = int(row.attributes.get("r", line + 1)), -1
            cells = self._cells[line] = {}
            for cell in row.find("c"):
                index = _index(cell.attributes["r"]) if "r" in cell.attributes else index + 1
                cells[index] = cell
            values = {index: text for index, cell in cells.items() if (text := _value(cell, shared))}
            size += max(values, default=0)
            if size > CELLS_MAX:
                raise ValueError(f"a sheet has more than {CELLS_MAX:,} cells")
            if values:
                formulas = frozenset(index for index, cell in cells.items() if any(cell.find("f")))
                texts = [values.get(index, "") for index in range(max(values) + 1)]
                self.rows.append(Row(line, texts, formulas=formulas))

    def filled(self, column: int, cells: dict[int, str]) -> bytes:
        """See `Sheet`."""
        new = {
            self._span(line, column): self._markup(line, column, text).encode()
            for line, text in cells.items()
            if text
        }
        changed = {
            sheet._part: sheet._edited(new if sheet is self else {}, column if sheet is self else 0)
            for sheet in (self.book if new else [])
        }
        workbook = re.sub(
            rb"<(\w+:)?calcPr\b(?![^<>]*fullCalcOnLoad)", rb'\g<0> fullCalcOnLoad="1"', self._parts[WORKBOOK]
        )
        output = io.BytesIO()
        with zipfile.ZipFile(output, "w") as archive:
            for name, data in {**self._parts, **changed, WORKBOOK: workbook}.items():
                archive.writestr(zipfile.ZipInfo(name), data, zipfile.ZIP_DEFLATED)
        return output.getvalue()

    def _edited(self, new: dict[tuple[int, int], bytes], column: int) -> bytes:
        """The XML with new cells in place of some spans, and without the results that these may have outdated.

        LibreOffice ignores `fullCalcOnLoad`, and computes only the formulas that have no stored result. Texts to
        the left of `column` stay: they are names and addresses, which ovid needs if this file is the next roster.
        """
        edits = dict(new)
        for cells in self._cells.values():
            for index, cell in cells.items():
                is_label = index < column and cell.attributes.get("t") == "str"
                if any(cell.find("f")) and not is_label and (cell.start, cell.end) not in new:
                    edits.update({(value.start, value.end): b"" for value in cell.find("v")})
        xml, pieces, copied = self._parts[self._part], [], 0
        for (start, end), markup in sorted(edits.items()):
            pieces += [xml[copied:start], markup]
            copied = end
        xml = b"".join([*pieces, xml[copied:]])
        # The optional dimension may now be too small.
        return re.sub(rb"<(\w+:)?dimension [^<>]*/>", b"", xml, count=1) if new else xml

    def _span(self, line: int, column: int) -> tuple[int, int]:
        """The bytes of a cell, or the place for it. Empty cells are usually left out."""
        cells = self._cells[line]
        if column in cells:
            return cells[column].start, cells[column].end
        before = [index for index in cells if index < column]
        place = cells[max(before)].end if before else cells[min(cells)].start
        return place, place

    def _markup(self, line: int, column: int, value: str) -> str:
        cells = self._cells[line]
        prefix = cells[min(cells)].prefix
        style = cells[column].attributes.get("s") if column in cells else None
        start = f'<{prefix}c r="{_letters(column)}{line}"' + (f' s="{html.escape(style)}"' if style else "")
        if re.fullmatch(r"-?\d+([.,]\d+)?", value):
            return f"{start}><{prefix}v>{value.replace(',', '.')}</{prefix}v></{prefix}c>"
        text = f"<{prefix}t>{html.escape(printable(value))}</{prefix}t>"
        return f'{start} t="inlineStr"><{prefix}is>{text}</{prefix}is></{prefix}c>'


@dataclass
class _Element:
    """An XML element and the bytes that it occupies. Names have no namespace prefix."""

    prefix: str
    name: str
    attributes: dict[str, str]
    start: int = 0
    end: int = 0
    texts: list[str] = field(default_factory=list)
    children: list[_Element] = field(default_factory=list)

    def find(self, name: str, *below: str) -> Iterator[_Element]:
        for child in self.children:
            if child.name == name:
                yield from child.find(*below) if below else [child]


@dataclass(frozen=True)
class _Values:
    """What a workbook stores outside its sheets about the values of cells."""

    strings: list[str]
    date_styles: set[int]  # the styles that show a number as a date or a time of day
    epoch: datetime  # the day with the number 0


def _date_styles(parts: dict[str, bytes], names: Iterable[str]) -> set[int]:
    found: set[int] = set()
    for styles in (_parse(parts[name]) for name in names if name.lower().endswith("styles.xml")):
        formats = {*DATE_FORMATS}
        for each in styles.find("numFmts", "numFmt"):
            if re.search("[dyh]", LITERAL.sub("", each.attributes.get("formatCode", "")), re.IGNORECASE):
                formats.add(int(each.attributes["numFmtId"]))
        for index, each in enumerate(styles.find("cellXfs", "xf")):
            if int(each.attributes.get("numFmtId", 0)) in formats:
                found.add(index)
    return found


def _epoch(workbook: bytes) -> datetime:
    """Excel takes 1900 for a leap year, and its old versions for the Mac count from 1904."""
    is_1904 = any(
        each.attributes.get("date1904") in ("1", "true") for each in _parse(workbook).find("workbookPr")
    )
    return datetime(1904, 1, 1) if is_1904 else datetime(1899, 12, 30)


def _unpacked(data: bytes) -> dict[str, bytes]:
    parts = {}
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        if sum(info.file_size for info in archive.infolist()) > UNPACKED_BYTES_MAX:
            raise ValueError(f"it unpacks to more than {UNPACKED_BYTES_MAX >> 20} MiB")
        for info in archive.infolist():
            # zipfile bounds its memory only for these methods, and only if it is told how much to read.
            if info.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
                raise ValueError("it uses an unsupported compression method")
            with archive.open(info) as file:
                parts[info.filename] = file.read(info.file_size + 1)
    return parts


def _parse(xml: bytes) -> _Element:
    # A document type can define entities that expand without limit. NUL bytes mean UTF-16.
    if b"<!DOCTYPE" in xml or b"\0" in xml:
        raise ValueError("its XML has a document type or is not in UTF-8")
    parser = expat.ParserCreate("utf-8")
    stack, count = [_Element("", "", {})], 0

    def tag_end(position: int) -> int:
        found = TAG.match(xml, position)
        return found.end() if found else position

    def enter(name: str, attributes: dict[str, str]) -> None:
        nonlocal count
        count += 1
        if count > ELEMENTS_MAX:
            raise ValueError(f"a part has more than {ELEMENTS_MAX:,} elements")
        prefix, colon, local = name.rpartition(":")
        own = {key.rpartition(":")[2]: value for key, value in attributes.items()}
        start = parser.CurrentByteIndex
        element = _Element(prefix + colon, local, own, start, tag_end(start))
        stack[-1].children.append(element)
        stack.append(element)

    def leave(_name: str) -> None:
        element = stack.pop()
        if not xml.endswith(b"/>", 0, element.end):
            element.end = tag_end(parser.CurrentByteIndex)

    def add_text(text: str) -> None:
        stack[-1].texts.append(text)

    parser.buffer_text = True
    parser.StartElementHandler, parser.EndElementHandler = enter, leave
    parser.CharacterDataHandler = add_text
    parser.Parse(xml, True)
    return stack[0].children[0]


def _text(string: _Element) -> str:
    """A string, which may consist of runs in different fonts."""
    return trimmed(
        "".join(text for each in (*string.find("t"), *string.find("r", "t")) for text in each.texts)
    )


def _value(cell: _Element, shared: _Values) -> str:
    kind, text = (
        cell.attributes.get("t", "n"),
        "".join(text for each in cell.find("v") for text in each.texts),
    )
    if kind == "inlineStr":
        return "".join(map(_text, cell.find("is")))
    if kind == "s" and text:
        return shared.strings[int(text)]
    if kind == "d" and text:
        return text.replace("T", " ").removesuffix("Z").removesuffix(".000").removesuffix(" 00:00:00")
    is_date = kind == "n" and text and int(cell.attributes.get("s", 0)) in shared.date_styles
    if is_date and 0 <= float(text) < DAYS_MAX:
        time = shared.epoch + timedelta(seconds=round(float(text) * SECONDS_PER_DAY))
        return f"{time:%H:%M:%S}" if float(text) < 1 else str(time).removesuffix(" 00:00:00")
    # Excel stores 17 digits and shows 15.
    return f"{float(text):.15g}" if kind == "n" and text else trimmed(text)


def _index(reference: str) -> int:
    """0 for A7, and 26 for AA7."""
    number = 0
    for letter in reference.upper().rstrip("0123456789")[:4]:
        number = number * LETTERS + ord(letter) - ord("A") + 1
    return number - 1


def _letters(index: int) -> str:
    return (_letters(index // LETTERS - 1) if index >= LETTERS else "") + chr(ord("A") + index % LETTERS)
