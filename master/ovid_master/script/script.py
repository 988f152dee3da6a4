"""Scripts: from the bytes of a file to checked commands. Nothing here starts or asks a server."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace

from ovid_master.script import faults, lab_file
from ovid_master.script.lab_file import AWAIT, CRASH, CRASH_LATER, START, LabFile, LabVerb
from ovid_master.script.labs import Lab
from ovid_master.system.text import Lines, decode, described, encode, look_alike

SLEEP, EXIT, PACE = "sleep", "exit", "pace"
HURRIED, NORMAL = "none", "normal"
BLANKS = b" \t\r\n\v\f"
# Only ASCII digits: int() would take more than the lab means.
NUMBER = re.compile(r"[0-9]{1,9}")
PORT_MAX = 65535
# In place of an id: the coordinator, or in a lab without ids the server that the verb selects.
LEADER_ID = -1
# In a message: what ends a text or a line for many programs, and bytes that are no UTF-8, as `decode` keeps them.
DOUBTFUL = re.compile("[\0\r\udc80-\udcff]")


@dataclass(frozen=True)
class Command:
    """One line of a script that could be carried out. `verb` is None for the master's own commands."""

    line: int
    text: str
    word: str
    server: int = LEADER_ID
    verb: LabVerb | None = None
    to_send: bytes = b""
    count: int = 0
    port: int = 0
    seconds: float = 0.0
    fault: faults.Fault | None = None
    words: tuple[str, ...] = ()  # after the verb

    def values(self, verb: LabVerb) -> dict[str, str]:
        """The words by the names of the verb's arguments."""
        return dict(zip(verb.arguments, self.words))


class Mistake(Exception):
    """A line that cannot be carried out: the lab's own message for it, and the explanation."""

    def __init__(self, message: str, reason: str, server: int | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.reason = reason
        self.server = server


def clean(raw: bytes) -> bytes:
    """The line without blanks at both ends, as the lab's master reads it; this also takes a Windows line end away."""
    return raw.strip(BLANKS)


def split_lines(data: bytes) -> list[bytes]:
    """The lines of a script, however it was saved."""
    return Lines().feed(data, is_last=True)


def parse(number: int, line: bytes, lab: Lab | LabFile) -> Command:
    """The command in a line that `clean` has left non-empty, or a Mistake."""
    try:
        return _parse(number, line, lab)
    except Mistake as mistake:
        found = look_alike(decode(line))
        if found:
            mistake.reason += f"; the line has {described(found)}{_advice(found)}"
        raise


def _parse(number: int, line: bytes, lab: Lab | LabFile) -> Command:
    text = decode(line)
    words = [decode(word) for word in line.split()]
    if words == [EXIT]:
        return Command(number, text, EXIT)
    if words[0] == SLEEP:
        return Command(number, text, SLEEP, seconds=milliseconds(text, words) / 1000)
    # In a lab without ids, its own verb of the same name has priority.
    is_own_verb = not lab.has_ids and words[0] in lab.verbs
    if words[0] in faults.COMMANDS and not is_own_verb:
        fault = fault_of(text)
        if fault.rounds:
            _check_rounds(text, fault.rounds, lab)
        return Command(number, text, words[0], fault=fault)
    invalid = f"Invalid command: {text}"
    if words[0] == PACE and not is_own_verb:
        if words[1:] not in ([HURRIED], [NORMAL]):
            raise Mistake(invalid, f"expected `{PACE} {HURRIED}` or `{PACE} {NORMAL}`")
        return Command(number, text, PACE, words=(words[1],))
    if words[0] == faults.PREEMPT and not is_own_verb:
        if not faults.PREEMPT_LINE.fullmatch(" ".join(words)):
            raise Mistake(invalid, f"expected `{faults.PREEMPT_USAGE}`, with whole numbers")
        return Command(number, text, faults.PREEMPT, words=tuple(words[1:]))
    # The server gets the line from the verb on, unchanged, because the spaces inside a message belong to it.
    server, to_send = None, line
    if lab.has_ids:
        if len(words) < 2:
            raise Mistake(invalid, "expected `<id> <verb> ...`, `sleep <milliseconds>` or `exit`")
        if NUMBER.fullmatch(words[0]):
            server = int(words[0])
        elif words[0] != str(LEADER_ID) or isinstance(lab, Lab):
            raise Mistake(f"Invalid pid: {words[0]}", "a line must begin with a server id, `sleep` or `exit`")
        words, to_send = words[1:], line.split(None, 1)[1]
    verb = lab.verbs.get(words[0])
    if verb is None:
        raise Mistake(invalid, f"unknown verb {words[0]!r}; the verbs are {', '.join(lab.verbs)}", server)
    least, most = verb.sizes()
    if not least <= len(words) - 1 <= most:
        raise Mistake(invalid, f"expected `{verb.usage(lab.has_ids)}`", server)
    if verb.to == lab_file.NTH:
        if not NUMBER.fullmatch(words[-1]):
            raise Mistake(invalid, f"{words[-1]!r} is not a position in the chain (0 is the head)")
        to_send = encode(" ".join(words[:-1]))
    if server is None and lab.has_ids and verb.does != START and not _may_name_leader(verb, lab):
        raise Mistake(
            f"Invalid pid: {LEADER_ID}", "this lab has no coordinator, so a line needs the id of a server"
        )
    target = LEADER_ID if server is None else server
    command = Command(number, text, verb.name, target, verb, to_send, words=tuple(words[1:]))
    return _start(command, command.values(verb), lab) if verb.does == START else command


def verb_of(template: str, lab: Lab | LabFile) -> LabVerb | None:
    """The verb of a quorum schedule's request or read."""
    return _parse(0, encode(f"0 {template.replace(faults.NUMBER_MARK, '0')}"), lab).verb


def _check_rounds(text: str, rounds: faults.Rounds, lab: Lab | LabFile) -> None:
    invalid = f"Invalid command: {text}"
    if not isinstance(lab, LabFile) or not lab.has_ids:
        raise Mistake(invalid, f"`{faults.QUORUM}` needs a lab folder whose lines begin with a server's id")
    try:
        request, read = verb_of(rounds.request, lab), verb_of(rounds.read, lab)
    except Mistake as mistake:
        raise Mistake(invalid, mistake.reason) from None
    if not all(verb and verb.does == lab_file.SEND and verb.answer for verb in (request, read)):
        raise Mistake(invalid, "the request and the read must be verbs that a server answers")
    if request and request.wait != lab_file.NOT_AT_ALL:
        reason = f'a request may stay unanswered, so the verb `{request.name}` needs "wait": "no" in lab.json'
        raise Mistake(invalid, reason)


def _may_name_leader(verb: LabVerb, lab: LabFile) -> bool:
    return verb.does == AWAIT or lab_file.LEADER in lab.answers.values()


def _start(command: Command, values: dict[str, str], lab: Lab | LabFile) -> Command:
    """The start command with its number of servers and its port. Each lab has the messages of its course's master."""
    invalid, server = f"Invalid command: {command.text}", command.server
    count, port = values.get(lab_file.COUNT), values[lab_file.PORT]
    port_min = 1
    if isinstance(lab, Lab):
        port_min = lab.port_min
        if not NUMBER.fullmatch(count) or not 1 <= int(count) <= lab.count_max:
            raise Mistake(
                invalid, f"the number of servers must be from 1 to {lab.count_max}, not {count!r}", server
            )
        if server >= int(count):
            reason = f"with {int(count)} servers, the id must be from 0 to {int(count) - 1}"
            raise Mistake(f"Invalid pid: {command.text.split()[0]}", reason, server)
    if not NUMBER.fullmatch(port) or not port_min <= int(port) <= PORT_MAX:
        reason = f"the port must be from {port_min} to {PORT_MAX}"
        raise Mistake(f"Invalid port: {port}", reason, None if server == LEADER_ID else server)
    if lab.has_ids and server == LEADER_ID:
        raise Mistake(f"Invalid pid: {server}", "starting a server requires its id")
    if count is not None and (not NUMBER.fullmatch(count) or server >= int(count)):
        raise Mistake(invalid, f"with {count} servers, the id must be less than {count}", server)
    return replace(command, count=int(count or 0), port=int(port))


def _advice(character: str) -> str:
    if character == "\0":
        return ", which suggests UTF-16 without a byte order mark: save the file as UTF-8"
    if "\udc80" <= character <= "\udcff":
        return ": save the file as UTF-8"
    return " instead of a plain ASCII character"


def doubt(command: Command) -> str | None:
    """Why a server may take a message for another one than was meant, although it can be sent."""
    if command.verb is None or command.verb.does == AWAIT:
        return None
    found = DOUBTFUL.search(decode(command.to_send))
    if found is None:
        return None
    cure = {"\r": "use LF line endings", "\0": "remove it"}.get(found[0], "save the file as UTF-8")
    return f"the message has {described(found[0])}, so servers may drop or change it: {cure}"


def milliseconds(text: str, words: list[str]) -> float:
    try:
        value = float(words[1]) if len(words) == 2 else math.nan
    except ValueError:
        value = math.nan
    if not 0 <= value < math.inf:
        raise Mistake(f"Invalid command: {text}", "`sleep` takes one number of milliseconds, zero or more")
    return value


def fault_of(text: str) -> faults.Fault:
    """The fault in a line that begins with a fault command, or a Mistake."""
    try:
        return faults.parse(text.split())
    except faults.FaultError as error:
        raise Mistake(f"Invalid command: {text}", str(error)) from None


def check(command: Command, ports: dict[int, int]) -> None:
    """Raises a Mistake when the command does not fit the servers that were started: `ports` maps their ids."""
    if command.verb is None:
        return
    if command.verb.does != START:
        if command.server not in ports:
            reason = f"server {command.server} was not started, or has crashed"
            raise Mistake(f"Invalid pid: {command.server}", reason, command.server)
        return
    if command.server in ports:
        reason = f"server {command.server} is already running; crash it first"
        raise Mistake(f"Invalid command: {command.text}", reason, command.server)
    for other, port in ports.items():
        if port == command.port:
            raise Mistake(f"Invalid port: {port}", f"server {other} already uses this port", command.server)


class _Servers:
    """The servers that a script has started and not crashed. A line is refused only if it fails in every run."""

    def __init__(self, lab: Lab | LabFile) -> None:
        self._lab = lab
        self._ports: dict[int, int] = {}
        self._started: set[int] = set()
        self._doomed: set[int] = set()  # told to crash later
        # For each crash whose victim the script does not name, the servers that it can have hit.
        self._crashes: list[set[int]] = []

    def follow(self, command: Command) -> None:
        """Applies a command, or raises a Mistake."""
        does, server = command.verb and command.verb.does, command.server
        if command.fault is not None and command.fault.kind == faults.KILL:
            self._remove(command.fault.ids()[0])
        elif does == START:
            server = server if self._lab.has_ids else len(self._started)
            for other in [
                each for each, port in self._ports.items() if each == server or port == command.port
            ]:
                self._assume_crashed(other)
            check(replace(command, server=server), self._ports)
            self._ports[server] = command.port
            self._started.add(server)
        elif server == LEADER_ID:
            if does in (CRASH, CRASH_LATER):
                self._crashes.append(set(self._ports))
        else:
            # The master of a lab folder skips these verbs for a crashed server.
            if not (does in (CRASH, AWAIT) and server in self._started and isinstance(self._lab, LabFile)):
                check(command, self._ports)
            if does == CRASH:
                self._remove(server)
            elif does == CRASH_LATER:
                self._doomed.add(server)

    def _assume_crashed(self, server: int) -> None:
        """Removes a server if an earlier line can have crashed it. Each line crashes only one server."""
        if server not in self._doomed:
            crash = next((each for each in self._crashes if server in each), None)
            if crash is None:
                return
            self._crashes.remove(crash)
        self._remove(server)

    def _remove(self, server: int) -> None:
        self._ports.pop(server, None)
        for servers in (self._doomed, *self._crashes):
            servers.discard(server)


def read_through(data: bytes, lab: Lab | LabFile) -> Iterator[tuple[int, Command | Mistake]]:
    """Each line of a whole script by its number, as a command or as a mistake, found without starting anything."""
    servers = _Servers(lab)
    for number, raw in enumerate(split_lines(data), start=1):
        line = clean(raw)
        if not line:
            continue
        try:
            command = parse(number, line, lab)
            servers.follow(command)
        except Mistake as mistake:
            yield number, mistake
            continue
        yield number, command
        if command.word == EXIT:
            break
