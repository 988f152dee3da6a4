"""The history of one run, and the violations that a lab's model finds in it.

A lab's `model.py` imports this module. docs/lab/promises.md describes the interface.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

# The master started a process. `text` is the script line.
START = "start"
# The master connected to that process.
READY = "ready"
# The master sent a line to a server. `server` is the actual receiver, also for id -1, the head or the tail.
SENT = "sent"
# A server sent a line to the master, whether or not the master prints it.
HEARD = "heard"
# The master killed a server or saw it exit. A server that exits by itself may have done so slightly earlier.
DIED = "died"
# A fault command took effect. `text` is the script line.
FAULT = "fault"
# The script ended or the master gave up waiting. The servers were still running.
END = "finish"
KINDS = (START, READY, SENT, HEARD, DIED, FAULT, END)


@dataclass(frozen=True)
class Event:
    """One observation of the master."""

    kind: str
    at: float  # seconds since the start of the run
    line: int  # the script line that the master was executing
    server: int = -1  # -1 for FAULT and END
    text: str = ""

    @property
    def words(self) -> list[str]:
        """The text, split at whitespace."""
        return self.text.split()


@dataclass
class History:
    """All events of a run, in the order in which the master observed them."""

    events: list[Event]
    # Bytes that the relay delivered, by sender and receiver. None if the run had no relay.
    traffic: dict[tuple[int, int], int] | None = None
    # The same up to certain script lines: each restart, and each line for a server that was told to crash later.
    traffic_at: dict[int, dict[tuple[int, int], int]] = field(default_factory=dict)
    # The script lines after which the master did not pause, because of `pace none`.
    hurried: set[int] = field(default_factory=set)

    @staticmethod
    def from_record(record: Iterable[dict[str, Any]]) -> History:
        """Builds the history from the events of the master's `--record --history`."""
        history, is_hurried = History([]), False
        for event in record:
            if event["event"] in KINDS:
                server, text = event.get("server", -1), event.get("text", "")
                history.events.append(Event(event["event"], event["at"], event["line"], server, text))
            elif event["event"] == "command":
                if (words := event["text"].split(None, 2)) in (["pace", "none"], ["pace", "normal"]):
                    is_hurried = words[1] == "none"
                if is_hurried:
                    history.hurried.add(event["line"])
            elif event["event"] == "traffic":
                history.traffic = _sizes(event["links"])
            elif event["event"] == "traffic_so_far":
                history.traffic_at[event["line"]] = _sizes(event["links"])
        return history


@dataclass(frozen=True)
class Violation:
    """A broken promise."""

    promise: str  # its name in the assignment, such as "Acknowledged is final"
    text: str  # one sentence that says what happened
    evidence: list[Event] = field(default_factory=list)  # the few events that show it
    # True if more time could have avoided it. The grader then reruns the test at the lab's pace.
    is_timing: bool = False


@dataclass(frozen=True)
class State:
    """What a server has published about itself, after a change."""

    at: float
    server: int
    fields: dict[str, str]  # a value that is not a string is in JSON


def _sizes(links: list[list[int]]) -> dict[tuple[int, int], int]:
    return {(sender, receiver): size for sender, receiver, size in links}
