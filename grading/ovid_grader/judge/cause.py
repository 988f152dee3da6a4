"""Why a run has failed, as far as experiments have shown it. The fields and the text are those of `ovid test`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from ovid_master.system.text import printable

LINES_SHOWN = 8
# Lets `ovid test` and `ovid maelstrom test` shrink a failure and find its cause.
SHRINK_FLAG = "--shrink-limit=20"


@dataclass(frozen=True)
class Line:
    """A line of the submission's code."""

    place: str  # such as `server.py:15`, or `server.py:15,17` for several
    function: str

    def __str__(self) -> str:
        return f"{self.place} in {self.function}" if self.function else self.place


@dataclass(frozen=True)
class Place:
    """What a server did at one moment, and in which lines."""

    label: str
    host: str
    action: str
    stack: list[Line] = field(default_factory=list)
    line: Line | None = None


@dataclass
class Cause:
    """Every statement in it rests on a run that was made."""

    sentence: str  # what follows "Cause: "
    places: list[Place] = field(default_factory=list)
    conditions: list[str] = field(default_factory=list)
    passing_script: str | None = None  # the nearest one
    moment: str | None = None  # as for --stop-at
    runs: int = 0
    is_cut_short: bool = False

    @staticmethod
    def from_json(values: dict[str, Any]) -> Cause:
        """The cause in a report of `ovid test`, without the passing command, which would reveal the seed.

        It has no moment either, since it is about a shrunk run, which has no page.
        """
        places = [
            Place(
                each["label"],
                each["host"],
                each["action"],
                [Line(it["place"], it["function"]) for it in each["stack"]],
                each["line"] and Line(each["line"]["place"], each["line"]["function"]),
            )
            for each in values["places"]
        ]
        same = {name: values[name] for name in ("conditions", "runs", "is_cut_short")}
        return Cause(values["sentence"], places, **same)

    def text(self) -> str:
        """For people."""
        lines = [f"Cause: {self.sentence}"]
        rows = [[each.label, each.host, str(each.line or ""), each.action] for each in self.places]
        widths = [max(map(len, column)) for column in zip(*rows)]
        for row, place in zip(rows, self.places):
            cells = (cell.ljust(width) for cell, width in zip(row, widths) if width)
            lines.append(f"    {'  '.join(cells)}".rstrip())
            lines += [f"        {line}" for line in place.stack[:LINES_SHOWN]]
            if (more := len(place.stack) - LINES_SHOWN) > 0:
                lines.append(f"        and {more} more")
        lines += [f"  {condition}" for condition in self.conditions]
        if self.is_cut_short:
            lines.append(
                f"  The experiments ended after {self.runs} runs, so this is only what is known so far."
            )
        return "\n".join(map(printable, lines))
