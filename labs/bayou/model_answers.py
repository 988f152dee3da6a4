"""Parses the answers of the Bayou lab, and checks what must hold for logs whatever the network does."""

from __future__ import annotations

import re
from collections import Counter
from typing import NamedTuple

from history import END, HEARD, SENT, Event, Violation

PROPAGATION = "All get everything"
ORDER = "One server decides"
SESSION = "A client never goes back in time"
RETIREMENT = "Retirement"
TIME = "Time"
CONNECTIONS = "Only over connections"

PUT, DELETE, CREATE, RETIRE = "PUT", "DELETE", "CREATE", "RETIRE"
ERR_KEY, ERR_DEP = "ERR_KEY", "ERR_DEP"
ANSWER_TO = {"get": "getResp", "printLog": "log"}
# The brackets of CREATE and RETIRE may hold anything, even more brackets.
ENTRY = re.compile(r"\s*(PUT|DELETE|CREATE|RETIRE):\((.*?)\):(TRUE|FALSE)\s*(?:,|$)")


class Entry(NamedTuple):
    """A change as logs show it. All CREATE entries are equal, and so are all RETIRE entries."""

    kind: str
    song: str = ""
    url: str = ""

    @property
    def value(self) -> str:
        """What `get` answers if this is the last change of its song."""
        return self.url if self.kind == PUT else ERR_KEY

    def __str__(self) -> str:
        details = {PUT: f"{self.song},{self.url}", DELETE: self.song}.get(self.kind, "...")
        return f"{self.kind}:({details})"


class Log(NamedTuple):
    """An answer to `printLog`."""

    entries: tuple[Entry, ...]
    is_final: tuple[bool, ...]

    @property
    def committed(self) -> tuple[Entry, ...]:
        return tuple(entry for entry, is_final in zip(self.entries, self.is_final) if is_final)

    def value(self, song: str) -> str:
        """What `get` answers according to this log."""
        return [ERR_KEY, *(entry.value for entry in self.entries if entry.song == song)][-1]


def parse_log(answer: Event) -> Log | None:
    """The log in an answer, or None if the answer is malformed."""
    text = answer.text.strip()[len("log") :].strip()
    entries, is_final, position = [], [], 0
    while position < len(text):
        found = ENTRY.match(text, position)
        if found is None:
            return None
        kind, details = found[1], found[2]
        song, _, url = details.partition(",") if kind == PUT else (details, "", "")
        entries.append(Entry(kind, song.strip(), url.strip()) if kind in (PUT, DELETE) else Entry(kind))
        is_final.append(found[3] == "TRUE")
        position = found.end()
    return Log(tuple(entries), tuple(is_final))


def parse_value(answer: Event, song: str) -> str | None:
    """The URL or error in an answer to `get`, or None if the answer is malformed or about another song."""
    words = answer.words
    return words[1][len(song) + 1 :] if len(words) == 2 and words[1].startswith(f"{song}:") else None


def answer_to(events: list[Event], index: int) -> Event | None:
    """The answer to the question `events[index]`. The master asks nobody else until it has come."""
    question = events[index]
    for event in events[index + 1 :]:
        if event.kind == END or (event.kind == SENT and event.server == question.server):
            break
        is_reply = event.kind == HEARD and event.server == question.server
        if is_reply and event.words[:1] == [ANSWER_TO[question.words[0]]]:
            return event
    return None


def check_against_earlier(log: Log, answer: Event, earlier: list[tuple[Log, Event]]) -> Violation | None:
    """Checks that committed changes come first and keep their places, and that no server loses a change."""
    server, committed = answer.server, log.committed
    if not all(log.is_final[: len(committed)]):
        return Violation(ORDER, f"Server {server} lists a FALSE change before a TRUE one.", [answer])
    for old, old_answer in earlier:
        evidence = [old_answer, answer]
        for place, (first, second) in enumerate(zip(old.committed, committed), 1):
            if first != second:
                text = (
                    f"Place {place} of the final order holds {first} at server {old_answer.server}, "
                    f"but later {second} at server {server}."
                )
                return Violation(ORDER, text, evidence)
        if old_answer.server != server:
            continue
        for entry in Counter(old.entries) - Counter(log.entries):
            return Violation(PROPAGATION, f"Server {server} had {entry} and has lost it.", evidence)
        if len(committed) < len(old.committed):
            text = f"{old.committed[len(committed)]} was TRUE at server {server} and is FALSE again."
            return Violation(ORDER, text, evidence)
    return None
