"""The usual mistakes of beginners, each as a function of what a failed run has recorded.

A row returns one sentence: the evidence, and after a colon the remedy. It states only what the run shows. Where several
mistakes look alike, as with an answer that never leaves the process, it says so. No verdict depends on a row.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Optional

from ovid_grader.judge import stack_traces
from ovid_grader.judge.scene import Scene, Server, port_of
from ovid_master.run.connection import LENGTH
from ovid_master.script.labs import Lab
from ovid_master.system.text import clipped, printable
from ovid_master.trace.report import BAD_ANSWER, CLOSED, DIED, NO_ANSWER, NO_START


@dataclass(frozen=True)
class Mistake:
    """The first line of a failure."""

    sentence: str
    may_need_fault: bool = False  # whether experiments could add which fault or hold has provoked it

    @property
    def text(self) -> str:
        """For people."""
        return printable(f"Mistake: {self.sentence}")


def of_script(scene: Scene) -> Mistake | None:
    """The first row of the table that fits."""
    for kinds, row in TABLE:
        for server in scene.servers if scene.kind in kinds else []:
            if sentence := row(scene, server):
                return Mistake(sentence, scene.is_disturbed and row in (_exit, _dead_thread, _closed))
    return None


def of_nodes(trouble: str, logs: dict[str, str]) -> Mistake | None:
    """The same for Gossip Glomers. `trouble` is why `ovid maelstrom test` has ended the run."""
    node, _, what = trouble.partition("\n")[0].partition(" ")
    errors = logs.get(f"{node}.log", "")
    if status := re.fullmatch("exited unexpectedly: (.*)", what):
        return Mistake(_exited(node, status[1], "", errors), may_need_fault=True)
    if what.startswith("did not answer") and (error := stack_traces.of_thread(errors)):
        return Mistake(_with_error(f"a thread of {node} ended with", error))
    found = (remedy for pattern, remedy in NODE_REMEDIES if re.match(pattern, what))
    return next((Mistake(f"{node} {clipped(what, ERROR_CHARACTERS_MAX)}: {each}") for each in found), None)


# Ends of processes and threads


def _exit(scene: Scene, server: Server) -> str | None:
    if server.exit is None:
        return None
    when = " before it listened" if scene.kind == NO_START else f" at script line {scene.line}"
    return _exited(str(server), server.exit, when, scene.output(server, "err"), scene.starts(server) > 1)


def _exited(who: str, status: str, when: str, errors: str, is_restart: bool = False) -> str:
    error = stack_traces.last(errors)
    # A server that goes on after a failed dial may have logged it long before it ended for another reason.
    is_stale = error is not None and error.is_of_connection and re.search(SUCCESS, status)
    if error is not None and not is_stale and not re.search(f"{SIGPIPE}|{SIGSEGV}", status):
        return _with_error(f"{who} exited{when} after printing", error, is_restart)
    remedy = next((remedy for pattern, remedy in EXIT_REMEDIES if re.search(pattern, status)), KEEP_RUNNING)
    return f"{who} exited{when} ({status}): {remedy}"


def _dead_thread(scene: Scene, server: Server) -> str | None:
    error = stack_traces.of_thread(scene.output(server, "err"))
    if error is None or (error.is_of_connection and scene.kind != NO_START and not scene.isolated):
        return None
    return _with_error(f"a thread of {server} ended with", error, scene.starts(server) > 1)


def _caught_error(scene: Scene, server: Server) -> str | None:
    """The program has gone on after it, so it counts only for a server that has never worked."""
    error = stack_traces.last(scene.output(server, "err"))
    has_worked = scene.kind != NO_START and (not scene.is_mute or scene.is_disturbed)
    if error is None or error.is_of_connection or not error.place or has_worked:
        return None
    failed = f"does not listen on port {server.port}" if scene.kind == NO_START else "sent the master nothing"
    return _with_error(f"{server} {failed}, and printed", error, scene.starts(server) > 1)


def _with_error(what: str, error: stack_traces.Error, is_restart: bool = False) -> str:
    remedies = [(IN_USE, "set SO_REUSEADDR before binding")] * is_restart + ERROR_REMEDIES
    found = (remedy for pattern, remedy in remedies if re.search(pattern, error.message))
    place = f" in {error.place}" * bool(error.place)
    remedy = next(found, "fix or handle that error")
    return f"{what} `{clipped(error.message, ERROR_CHARACTERS_MAX)}`{place}: {remedy}"


# The master's port


def _wrong_address(_: Scene, server: Server) -> str | None:
    own = [each for each in server.listening or [] if port_of(each) == server.port]
    # In real time, a slow server may have begun to listen just after the master's last attempt.
    if not own or any(map(_is_reachable, own)):
        return None
    return f"{server} listens on {own[0]}, but the master connects to 127.0.0.1: bind to that address"


def _wrong_port(scene: Scene, server: Server) -> str | None:
    if server.port in server.ports:
        return None
    swapped = int.from_bytes(server.port.to_bytes(2, "big"), "little")
    if swapped in server.ports:
        return f"{server} listens on port {swapped}, which is {server.port} with swapped bytes: use htons"
    strays = [port for port in server.ports if not scene.is_for_peers(port)]
    if not strays:
        return None
    remedy = f"take the port from {_argument(server)}"
    return f"{server} listens on {_ports(strays)}, but its master port is {server.port}: {remedy}"


def _no_port(scene: Scene, server: Server) -> str | None:
    # After a fault, a server may be stuck in its protocol's recovery.
    if server.listening is None or server.port in server.ports or scene.is_disturbed:
        return None
    if server.port in map(port_of, server.refused):
        return f"{server} connects to its master port {server.port}: listen there, since the master connects"
    remedy = f"listen on the port in {_argument(server)} before waiting for anything else"
    if not server.ports:
        return f"{server} runs, but listens on no port: {remedy}"
    return f"{server} listens on {_ports(server.ports)}, but not on its master port {server.port}: {remedy}"


# The master's connection


def _length_prefix(scene: Scene, server: Server) -> str | None:
    line = scene.invalid_line or server.unended
    prefix = re.match(r"\d+-(\w+)", line)
    if scene.framing == LENGTH or prefix is None or prefix[1] not in scene.answer_words:
        return None
    return (
        f"{server} sent {_quoted(line)}, which begins with its length: "
        "end it with a newline instead, or for the lab's 2018 edition use --reply-framing length"
    )


def _unended(scene: Scene, server: Server) -> str | None:
    if not server.unended:
        return None
    sent = f"{server} sent {_quoted(server.unended)}"
    if scene.framing == LENGTH:
        return (
            f"{sent}, which is not as long as a prefix says: begin each answer with its bytes' count and `-`"
        )
    return f"{sent} without a newline: end each answer with `\\n`"


def _invalid_line(scene: Scene, server: Server) -> str | None:
    if scene.invalid_line is None:
        return None
    if not scene.invalid_line.strip():
        return f"{server} sent the master an empty line: end each answer with exactly one newline"
    words = " or ".join(f"`{word}`" for word in scene.answer_words)
    return (
        f"{server} sent the master {_quoted(scene.invalid_line)}, which answers no command: "
        f"send only the answers that are due, each beginning with the word {words}"
    )


def _closed(scene: Scene, server: Server) -> str | None:
    after = f" after {_quoted(sent[-1]['text'])}" if (sent := scene.sent(server)) else ""
    return f"{server} closed the master's connection{after}: keep it open, since all commands come over it"


def _printed_answer(scene: Scene, server: Server) -> str | None:
    commands = {each["text"] for each in scene.sent(server)}
    printed = (line for line in scene.output(server, "out").split("\n") if line.strip() not in commands)
    answer = next((line for line in printed if line.partition(" ")[0] in scene.answer_words), None)
    if answer is None or not scene.is_mute:
        return None
    return (
        f"{server} printed {_quoted(answer)} on standard output, but sent the master nothing: "
        "write answers to the master's connection, and flush it"
    )


def _unread(scene: Scene, server: Server) -> str | None:
    unread, sent = server.unread_of_master, scene.sent(server)
    if unread is None or not sent or scene.has_deadlock or scene.is_disturbed:
        return None
    if not unread["is_accepted"]:
        return (
            f"{server} listens on port {server.port}, but has not accepted the master's connection: "
            "accept it in a thread that waits for nothing else"
        )
    return (
        f"{server} has left {_quoted(sent[-1]['text'])} unread: "
        "read the master's connection in a loop that waits for nothing else"
    )


def _unanswered(scene: Scene, server: Server) -> str | None:
    sent = scene.sent(server)
    if not sent or server.unread_of_master or scene.is_disturbed:
        return None
    command = _quoted(sent[-1]["text"])
    if server.unread is None:
        return f"{server} got {command}, and sent the master nothing: {UNFLUSHED}" if scene.is_mute else None
    if all(each.startswith(("waits to accept", "waits for a child")) for each in server.waits):
        return (
            f"{server} read {command} without answering, and waits only for a new connection: "
            "read all commands from the master's one connection, in a loop"
        )
    reading = (f"waits to read from a connection on port {server.port}", "waits in select")
    if not any(each.startswith(reading) for each in server.waits):
        return None
    is_merged = len(sent) > 1 and sent[-2]["at"] == sent[-1]["at"]
    if scene.is_mute:
        split = ", and so does a second line in one read that is dropped" * is_merged
        return (
            f"{server} read {command}, sent the master nothing, and waits for input again: {UNFLUSHED}{split}"
        )
    # Only the chat room's answers need no other server.
    if is_merged and isinstance(scene.lab, Lab) and not scene.has_deadlock:
        return (
            f"{server} did not answer {command}, which arrived together with {_quoted(sent[-2]['text'])}: "
            "one read can return several lines, so split them"
        )
    return None


# The connections between servers


def _wrong_peer_port(scene: Scene, server: Server) -> str | None:
    own = next((each for each in scene.isolated if each.server == server.server), None)
    if (
        own is None
        or not own.refused
        or scene.is_disturbed
        or any(it.has_reached_peer for it in scene.isolated)
    ):
        return None
    masters = scene.master_ports()
    others = [each for each in scene.isolated if each is not own]
    offers = [
        (it, address) for it in others for address in it.listening or [] if port_of(address) not in masters
    ]
    start = f"no server has reached another, and {server} connected in vain to"
    for dialled in own.refused:
        if port_of(dialled) in masters:
            return (
                f"{start} port {port_of(dialled)}, which only the master can reach: use other ports for peers"
            )
        for other, address in offers:
            if port_of(address) == port_of(dialled):
                is_late = address == dialled or (_is_reachable(address) and _is_reachable(dialled))
                remedy = "try again until the peer is up" if is_late else "use 127.0.0.1 at both ends"
                return f"{start} {dialled}, while {other} now listens on {address}: {remedy}"
    offer = f"{offers[0][0]} listens on port {port_of(offers[0][1])}" if offers else "no peer listens for it"
    dialled_ports = _ports(sorted(set(map(port_of, own.refused))))
    return f"{start} {dialled_ports}, while {offer}: derive the port from the id in the same way at both ends"


def _silent_peers(scene: Scene, _: Server) -> str | None:
    if scene.is_disturbed or not any(each.has_reached_peer for each in scene.isolated):
        return None
    return (
        "the servers have connected, but none has sent another a byte: "
        "if your code writes to its peers, flush after each message"
    )


def _is_reachable(address: str) -> bool:
    """Whether it includes 127.0.0.1."""
    return address.rpartition(":")[0].strip("[]") in REACHABLE


def _argument(server: Server) -> str:
    places = (place for place, word in zip(ORDINALS, server.arguments) if word == str(server.port))
    return next((f"the {place} argument" for place in places), "the arguments")


def _ports(ports: list[int]) -> str:
    more = f" and {len(ports) - PORTS_MAX} more" * (len(ports) > PORTS_MAX)
    return f"port{'s' * (len(ports) > 1)} {', '.join(map(str, ports[:PORTS_MAX]))}{more}"


def _quoted(line: str) -> str:
    return f"`{clipped(line, LINE_CHARACTERS_MAX)}`"


Row = Callable[[Scene, Server], Optional[str]]
# Each row with the master's problems that it can explain. None stands for a wrong answer without a problem.
TABLE: list[tuple[tuple[str | None, ...], Row]] = [
    ((NO_START, DIED), _exit),
    ((NO_ANSWER, BAD_ANSWER), _length_prefix),
    ((NO_ANSWER,), _unended),
    ((BAD_ANSWER,), _invalid_line),
    ((NO_START, CLOSED, NO_ANSWER, None), _dead_thread),
    ((NO_START,), _wrong_address),
    ((NO_START,), _wrong_port),
    ((NO_START, CLOSED, NO_ANSWER), _caught_error),
    ((NO_START,), _no_port),
    ((CLOSED,), _closed),
    ((NO_ANSWER,), _printed_answer),
    ((NO_ANSWER,), _unread),
    ((NO_ANSWER, None), _wrong_peer_port),
    ((NO_ANSWER, None), _silent_peers),
    ((NO_ANSWER,), _unanswered),
]

LINE_CHARACTERS_MAX, ERROR_CHARACTERS_MAX, PORTS_MAX = 60, 160, 3
ORDINALS = ("first", "second", "third", "fourth")
REACHABLE = ("127.0.0.1", "::ffff:127.0.0.1", "0.0.0.0", "::")
UNFLUSHED = (
    "an answer that is never flushed looks like this, as does a command that your code does not handle"
)
KEEP_RUNNING = "keep it running until it is told to crash"
IN_USE = r"(?i)address (already )?in use|EADDRINUSE"
# The first pattern that an error's message matches gives the remedy.
ERROR_REMEDIES = [
    (IN_USE, "give each server its own ports, derived from its arguments, and bind each port once"),
    (
        r"Missing parentheses in call to 'print'|name '(xrange|raw_input|unicode|long)' is not defined"
        r"|No module named '(Queue|thread|SocketServer|StringIO|ConfigParser)'",
        "this looks like Python 2, so port it to Python 3, or put a `python` of version 2 first on the PATH",
    ),
    (r"\bpython\W+(command )?(not found|No such file)", "call `python3`, since there is no `python`"),
    ("bytes-like object is required, not 'str'", "sockets carry bytes in Python 3, so use encode and decode"),
    (r"(?i)connection ?refused", "a peer may not be up yet, so catch the error and try again"),
    (r"(?i)connection ?reset|broken ?pipe", "a peer may crash at any time, so catch the error"),
]
# A shell reports a signal as an exit status above 128.
SUCCESS, SIGPIPE, SIGSEGV = r"status:? 0$", r"SIGPIPE|status:? 141$", r"SIGSEGV|status:? 139$"
EXIT_REMEDIES = [
    (SUCCESS, "keep the main thread alive, for example by joining the other threads"),
    (SIGPIPE, "ignore SIGPIPE, which a write to a crashed peer raises"),
    (SIGSEGV, "build with -fsanitize=address to find the bad access"),
]
NODE_REMEDIES = [
    ("did not answer .* lacks a newline", "end each message with `\\n`"),
    (
        "did not answer .* wrote nothing",
        "a reply that is never flushed looks like this, so flush after each one",
    ),
    ("did not answer init", "reply with `init_ok` and `in_reply_to`, end the line with `\\n`, and flush it"),
    (
        "wrote a line that is not a valid message",
        "print one JSON object per line, and logs to standard error",
    ),
]
