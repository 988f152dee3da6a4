"""Labs as data: reads `lab.json`, the description of a lab, and names each mistake in it with its line.

docs/lab/lab-reference.md explains every entry. `lab_run` carries out what is described here.
"""

from __future__ import annotations

import json
import math
import re
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import NoReturn

from ovid_master.script import faults
from ovid_master.system.text import plain, printable

FILE = "lab.json"
# What a verb does.
START, SEND, CRASH, CRASH_LATER, AWAIT = "start", "send", "crash", "crash later", "await"
DOES = (SEND, START, CRASH, CRASH_LATER, AWAIT)
# The recipient of a line. If the script names none, head and tail are the highest and the lowest living id.
BY_ID, HEAD, TAIL, NTH = "id", "head", "tail", "nth"
TARGETS = (HEAD, TAIL, NTH)
# How long the master waits for an answer: until it is there, for the pause after the line at most, or not at all.
UNTIL_ANSWER, FOR_PAUSE, NOT_AT_ALL = "answer", "pause", "no"
WAITS = (UNTIL_ANSWER, FOR_PAUSE, NOT_AT_ALL)
# What the master does with a line that begins with a certain word.
PRINT_WORD, PRINT_REST, PRINT_LINE = "print word", "print rest", "print line"
PRINT_NOTHING, LEADER = "nothing", "leader"
ANSWERS = (PRINT_WORD, PRINT_REST, PRINT_LINE, PRINT_NOTHING, LEADER)
NEWLINE, LENGTH = "newline", "length"
EXACT, RULES = "exact", "rules"
COMPARISONS = (EXACT, RULES)
REAL, VIRTUAL = "real", "virtual"
# What the relay does with the links between a server and the ids in the arguments of a verb.
KEEP, CUT, RESTORE = "keep", "cut", "restore"
ID, PORT, COUNT = "id", "port", "n"
NAME = re.compile(r"[A-Za-z][A-Za-z0-9_-]*")
ARGUMENT = re.compile(r"[a-z][a-z0-9]*|\[[a-z][a-z0-9]*(?:\.\.\.)?\]|[a-z][a-z0-9]*\.\.\.")
PLACEHOLDER = re.compile(r"\{([^{}]*)\}")


class LabMistake(Exception):
    """Something in a lab's description that its author has to put right."""


@dataclass(frozen=True)
class LabVerb:
    """One command of a script."""

    name: str
    does: str = SEND
    # The names of the words after the verb: `song`, `[ids...]` in brackets where they may be missing.
    arguments: tuple[str, ...] = ()
    help: str = ""
    # For a verb that starts a process: its command, with the arguments in braces.
    run: str = ""
    to: str = BY_ID
    # The word with which the answer begins.
    answer: str | None = None
    wait: str = UNTIL_ANSWER
    # Whether every living server answers, and not only the one that was asked.
    from_all: bool = False
    # A pause before the first of several such lines in a row.
    pause_seconds: float = 0.0
    links: str = KEEP
    # The words with which the answer may begin instead of `answer`, such as that of a refusal.
    other_answers: tuple[str, ...] = ()

    def is_answered_by(self, word: str) -> bool:
        """Whether a line that begins with `word` answers this verb."""
        return word == self.answer or word in self.other_answers

    def program(self) -> str:
        """The submission's program that this verb starts."""
        return self.run.split()[0] if self.run else ""

    def sizes(self) -> tuple[int, int]:
        """How many words it takes at least and at most."""
        least = sum(not name.startswith("[") for name in self.arguments)
        return least, sys.maxsize if self.takes_rest() else len(self.arguments)

    def usage(self, has_id: bool = True) -> str:
        """The form of a line."""
        words = [name if name.startswith("[") else f"<{name}>" for name in self.arguments]
        return " ".join([*["<id>"] * has_id, self.name, *words])

    def answer_pattern(self) -> re.Pattern[bytes]:
        """Matches every line that can be meant as this verb's answer, whether it is right or not."""
        assert self.answer is not None
        words = b"|".join(re.escape(word.encode()) for word in (self.answer, *self.other_answers))
        return re.compile(rb"(?:" + words + rb")(?: .*)?")

    def takes_rest(self) -> bool:
        """Whether the last argument is the rest of the line."""
        return any("..." in name for name in self.arguments)


@dataclass(frozen=True)
class Seconds:
    """The waiting times of the lab's master."""

    start: float = 3.0  # after the start of a server
    restart: float = 0.0  # before an id starts again
    line: float = 0.0  # after any other line
    end: float = 2.0  # after the last answer
    repeat: float = 2.0  # before a message without its acknowledgement is sent once more
    answer: float = 30.0  # for an answer, before the run is given up
    # At the pace `ready` each of these waits ends so soon after what it waits for has come.
    ready: float = 0.3
    listening: float | None = None  # in place of `ready`, after a server has started to listen


@dataclass(frozen=True)
class LabFile:
    """A lab that is a folder."""

    name: str
    title: str
    verbs: dict[str, LabVerb]
    answers: dict[str, str]
    # Whether each line begins with the id of a server. Otherwise servers are numbered in the order of their starts.
    has_ids: bool = True
    # The verbs at which a server that was told to crash later dies, when the lab says so.
    crash_at: tuple[str, ...] = ()
    framing: str = NEWLINE
    compare: str = EXACT
    seconds: Seconds = field(default_factory=Seconds)
    points: dict[str, float] = field(default_factory=dict)
    visibility: dict[str, str] = field(default_factory=dict)
    # The description itself, for a master that cannot read the folder.
    text: str = ""
    # Whether servers get folders of their own.
    separate: bool = True
    # The ranges of ports that the relay carries.
    ports: tuple[tuple[int, int], ...] = faults.ALL_PORTS
    fault_model: faults.FaultModel = field(default_factory=faults.FaultModel)
    lists_faults: bool = False  # or has the default model
    # How the grader runs the tests, if the lab does not leave that to the grader's defaults.
    clock: str | None = None
    search: int | None = None
    # Patterns for the lab's files that the grader writes over a submission.
    files: tuple[str, ...] = ()

    def awaited_as(self, word: str) -> set[str]:
        """`word`, and the first answer of each `await` verb that accepts it. Requests are filed under that answer."""
        waiting = (verb for verb in self.verbs.values() if verb.does == AWAIT and verb.is_answered_by(word))
        return {word, *(verb.answer for verb in waiting if verb.answer)}

    def programs(self) -> list[str]:
        """What a submission must have to be started, as files in its folder."""
        found = [verb.program() for verb in self.verbs.values() if verb.does == START]
        return list(dict.fromkeys(program[2:] for program in found if program.startswith("./")))


def read(folder: Path) -> LabFile:
    """The lab in a folder, or a LabMistake."""
    path = folder / FILE
    try:
        text = plain(path.read_bytes())
    except OSError as error:
        raise LabMistake(f"{printable(str(path))}: {error.strerror}") from error
    return parse(text, folder.resolve().name, str(path))


def parse(text: str, name: str, path: str) -> LabFile:
    """The lab that `text` describes; `path` appears in messages."""
    return _Reader(text, printable(path)).lab(name)


class _Reader:
    """Checks one description. A place in it is a tuple of keys."""

    def __init__(self, text: str, path: str) -> None:
        self._text, self._path = text, path

    def lab(self, name: str) -> LabFile:
        try:
            value = json.loads(self._text, object_pairs_hook=_without_repeats)
        except json.JSONDecodeError as error:
            raise LabMistake(f"{self._path}:{error.lineno}: invalid JSON: {error.msg}") from error
        except ValueError as error:
            raise LabMistake(f"{self._path}: {error}") from error
        table = self._table(value, ())
        answers = {
            word: self._choice(what, ANSWERS, ("answers", word))
            for word, what in self._table(table.pop("answers", {}), ("answers",)).items()
        }
        has_ids = self._flag(table.pop("ids", True), ("ids",))
        described = self._table(table.pop("verbs", {}), ("verbs",))
        verbs = {verb: self._verb(verb, entry, answers, has_ids) for verb, entry in described.items()}
        if not any(verb.does == START for verb in verbs.values()):
            self._fail(("verbs",), f'no verb starts a server: one needs "does": "{START}"')
        lab = LabFile(
            name=self._text_of(table.pop("name", name), ("name",)),
            title=self._text_of(table.pop("title", name), ("title",)),
            verbs=verbs,
            answers=answers,
            has_ids=has_ids,
            crash_at=self._crash_at(table.pop("crash at", []), verbs),
            framing=self._choice(table.pop("framing", NEWLINE), (NEWLINE, LENGTH), ("framing",)),
            compare=self._choice(table.pop("compare", EXACT), COMPARISONS, ("compare",)),
            seconds=self._seconds(table.pop("seconds", {})),
            points=self._numbers(table.pop("points", {}), ("points",)),
            visibility={
                test: self._text_of(word, ("visibility", test))
                for test, word in self._table(table.pop("visibility", {}), ("visibility",)).items()
            },
            text=self._text,
            separate=self._flag(table.pop("separate", True), ("separate",)),
            ports=self._ports(table.pop("ports")) if "ports" in table else faults.ALL_PORTS,
            lists_faults="faults" in table,
            fault_model=self._fault_model(table),
            clock=self._choice(table.pop("clock"), (REAL, VIRTUAL), ("clock",)) if "clock" in table else None,
            search=self._count(table.pop("search"), ("search",)) if "search" in table else None,
            files=self._words(table.pop("files", []), ("files",)),
        )
        if lab.clock == REAL and lab.search:
            self._fail(("search",), f'the search needs virtual time, but the clock is "{REAL}"')
        self._no_more(table, ())
        return lab

    def _verb(self, name: str, value: object, answers: dict[str, str], has_ids: bool) -> LabVerb:
        place = ("verbs", name)
        if not NAME.fullmatch(name):
            self._fail(place, "a verb must be one word of letters and digits")
        entry = self._table(value, place)
        does = self._choice(entry.pop("does", SEND), DOES, (*place, "does"))
        arguments = self._words(entry.pop("arguments", []), (*place, "arguments"))
        for argument in arguments:
            if not ARGUMENT.fullmatch(argument):
                self._fail(
                    (*place, "arguments"),
                    f"invalid argument {argument!r}: write `song`, `[song]` or `[ids...]`",
                )
            if not argument.isalnum() and argument != arguments[-1]:
                self._fail((*place, "arguments"), f"{argument} is optional or repeated, so it must come last")
        words = self._answers(entry.pop("answer", None), does, answers, place)
        verb = LabVerb(
            name,
            does,
            arguments,
            self._text_of(entry.pop("help", ""), (*place, "help")),
            self._run(entry.pop("run", None), does, arguments, place),
            self._to(entry.pop("to", None), does, arguments, has_ids, place),
            words[0] if words else None,
            self._choice(entry.pop("wait", UNTIL_ANSWER), WAITS, (*place, "wait")),
            self._flag(entry.pop("from all", False), (*place, "from all")),
            self._number(entry.pop("pause", 0), (*place, "pause")),
            self._choice(entry.pop("links", KEEP), (KEEP, CUT, RESTORE), (*place, "links")),
            words[1:],
        )
        self._no_more(entry, place)
        return verb

    def _run(self, value: object, does: str, arguments: tuple[str, ...], place: tuple[str, ...]) -> str:
        if does != START:
            if value is not None:
                self._fail((*place, "run"), f'only a verb with "does": "{START}" runs a program')
            return ""
        if PORT not in arguments:
            self._fail(place, f"a start verb needs an argument `{PORT}`, to which the master connects")
        command = self._text_of(value if value is not None else "", (*place, "run"))
        if not command.split():
            self._fail(place, 'a start verb needs "run", such as "./process {id} {port}"')
        for found in PLACEHOLDER.findall(command):
            if found != ID and found not in arguments:
                self._fail((*place, "run"), f"{{{found}}} is not an argument of this verb")
        return command

    def _to(
        self, value: object, does: str, arguments: tuple[str, ...], has_ids: bool, place: tuple[str, ...]
    ) -> str:
        if has_ids or does in (START, AWAIT):
            if value is not None:
                self._fail((*place, "to"), "not allowed when script lines begin with a server id")
            return BY_ID
        if value is None:
            self._fail(place, f'script lines have no ids, so this verb needs "to": {_either(TARGETS)}')
        to = self._choice(value, TARGETS, (*place, "to"))
        if to == NTH and not arguments:
            self._fail(
                (*place, "to"), "the verb needs an argument: the position in the chain, 0 for the head"
            )
        return to

    def _answers(
        self, value: object, does: str, answers: dict[str, str], place: tuple[str, ...]
    ) -> tuple[str, ...]:
        if value is None:
            if does == AWAIT:
                self._fail(place, 'missing "answer": the first word of the answer to wait for')
            return ()
        if does not in (SEND, AWAIT):
            self._fail((*place, "answer"), f"a verb that does {does!r} cannot have an answer")
        words = value if isinstance(value, list) and value else [value]
        return tuple(self._choice(word, tuple(answers), (*place, "answer")) for word in words)

    def _crash_at(self, value: object, verbs: dict[str, LabVerb]) -> tuple[str, ...]:
        words = self._words(value, ("crash at",))
        for word in words:
            self._choice(word, tuple(verbs), ("crash at",))
        return words

    def _ports(self, value: object) -> tuple[tuple[int, int], ...]:
        def is_range(pair: object) -> bool:
            if not isinstance(pair, list) or [type(port) for port in pair] != [int, int]:
                return False
            return bool(1 <= pair[0] <= pair[1] <= faults.ALL_PORTS[0][1])

        if not isinstance(value, list) or not value or not all(map(is_range, value)):
            self._fail(
                ("ports",), f"must be a list of port ranges such as [[20000, 29999]], not {_shown(value)}"
            )
        return tuple((low, high) for low, high in value)

    def _fault_model(self, table: dict[str, object]) -> faults.FaultModel:
        allowed = self._words(table.pop("faults", list(faults.KINDS)), ("faults",))
        for word in allowed:
            self._choice(word, faults.ALL_KINDS, ("faults",))
        delay_ms_max, messages_max = (
            self._number(table.pop(key), (key,)) if key in table else None
            for key in ("delay max", "messages per second")
        )
        return faults.FaultModel(allowed, math.inf if delay_ms_max is None else delay_ms_max, messages_max)

    def _seconds(self, value: object) -> Seconds:
        known = Seconds.__dataclass_fields__
        given = self._numbers(value, ("seconds",))
        for name in given:
            if name not in known:
                self._fail(("seconds", name), f"unknown waiting time; expected {_either(tuple(known))}")
        return Seconds(**given)

    # The kinds of values

    def _table(self, value: object, place: tuple[str, ...]) -> dict[str, object]:
        if not isinstance(value, dict):
            self._fail(place, "must be an object: {...}")
        return dict(value)

    def _numbers(self, value: object, place: tuple[str, ...]) -> dict[str, float]:
        return {name: self._number(each, (*place, name)) for name, each in self._table(value, place).items()}

    def _number(self, value: object, place: tuple[str, ...]) -> float:
        if isinstance(value, bool) or not isinstance(value, (int, float)) or not 0 <= value < math.inf:
            self._fail(place, f"must be a number, zero or more, not {_shown(value)}")
        return float(value)

    def _count(self, value: object, place: tuple[str, ...]) -> int:
        if isinstance(value, bool) or not isinstance(value, int) or value < 0:
            self._fail(place, f"must be a whole number, zero or more, not {_shown(value)}")
        return value

    def _flag(self, value: object, place: tuple[str, ...]) -> bool:
        if not isinstance(value, bool):
            self._fail(place, f"must be true or false, not {_shown(value)}")
        return value

    def _text_of(self, value: object, place: tuple[str, ...]) -> str:
        if not isinstance(value, str):
            self._fail(place, f"must be a string, not {_shown(value)}")
        return value

    def _words(self, value: object, place: tuple[str, ...]) -> tuple[str, ...]:
        if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
            self._fail(place, f'must be a list of strings such as ["a", "b"], not {_shown(value)}')
        return tuple(value)

    def _choice(self, value: object, choices: tuple[str, ...], place: tuple[str, ...]) -> str:
        if value not in choices:
            self._fail(place, f"unknown value {_shown(value)}; expected {_either(choices)}")
        return str(value)

    def _no_more(self, rest: dict[str, object], place: tuple[str, ...]) -> None:
        for name in rest:
            self._fail((*place, name), "unknown key")

    def _fail(self, place: tuple[str, ...], reason: str) -> NoReturn:
        where = f"{self._path}:{_line_of(self._text, place)}"
        raise LabMistake(printable(f"{where}: {'.'.join(place) or 'the description'}: {reason}"))


def _without_repeats(pairs: list[tuple[str, object]]) -> dict[str, object]:
    found: dict[str, object] = {}
    for name, value in pairs:
        if name in found:
            raise ValueError(f"{name!r} appears twice in one object")
        found[name] = value
    return found


def _shown(value: object) -> str:
    text = json.dumps(value)
    return text if len(text) < 60 else text[:60] + "..."


def _either(words: tuple[str, ...]) -> str:
    return ", ".join(f'"{word}"' for word in words) or "nothing"


def _line_of(text: str, place: tuple[str, ...]) -> int:
    """The line of the entry at a place, or of the last one on the way to it that exists."""
    found = position = 0
    for wanted in place:
        at = _keys(text, position).get(wanted)
        if at is None:
            break
        found, position = at
    return text.count("\n", 0, found) + 1


def _keys(text: str, position: int) -> dict[str, tuple[int, int]]:
    """Where the keys of the object at `position`, and their values, begin. The text is known to be JSON."""
    found: dict[str, tuple[int, int]] = {}
    decoder = json.JSONDecoder()
    position = _after(r"\s*", text, position)
    if text[position : position + 1] != "{":
        return found
    position = _after(r"\{\s*", text, position)
    while text[position] == '"':
        name, end = decoder.raw_decode(text, position)
        value = _after(r"\s*:\s*", text, end)
        found[name] = position, value
        position = _after(r"\s*,?\s*", text, decoder.raw_decode(text, value)[1])
    return found


def _after(pattern: str, text: str, position: int) -> int:
    found = re.compile(pattern).match(text, position)
    return found.end() if found else position
