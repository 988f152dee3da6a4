"""What the master says: answers on standard output, explanations on standard error, events for a grader in
a file.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import sys
from pathlib import Path
from typing import IO

from ovid_master.system import clock
from ovid_master.system.text import encode, printable
from ovid_master.trace.capture import Capture, convert

# Kinds of problems. All but the warnings make the exit status 1.
NO_START, DIED, CLOSED, NO_ANSWER = "no_start", "died", "closed", "no_answer"
BAD_ANSWER, BAD_COMMAND, LIMIT, INTERNAL = "bad_answer", "bad_command", "limit", "internal"
REFUSED, SURVIVED, NO_RELAY = "refused", "survived", "no_relay"
NOT_READY, BAD_TEXT, BAD_PORT, TWO_LEADERS = "not_ready", "bad_text", "bad_port", "two_leaders"
OVERLOAD, FLOOD = "overload", "flood"
# The `receiver` of a flood that is not between servers.
MASTER = "master"
# In virtual time: the machine lacks it, a server cannot continue in it, or one call of a server was refused.
NO_VIRTUAL_TIME, UNSUPPORTED, REFUSED_CALL = "no_virtual_time", "unsupported", "refused_call"
WARNINGS = (NOT_READY, BAD_TEXT, BAD_PORT, TWO_LEADERS, OVERLOAD, REFUSED_CALL)
# With --syscall-log, this event follows the problem of a server that has not started.
FAILED_CALLS = "failed_calls"
# What a server was doing when it caused a problem, and its sockets after a run without any traffic between servers.
STATE, SOCKETS = "state", "sockets"
# With --line-log, the lines of code that the servers have run.
LINE_LOG = "line_log"
# A server has called `breakpoint()` without a terminal, or has had a debugger's agent.
BREAKPOINT, AGENT = "breakpoint", "agent"
# The events about the servers' threads.
POWER_LOSS = "power_loss"
LAST_HOLD, DEADLOCK, UNPREEMPTED = "last_hold", "deadlock", "unpreempted"
# The last line of the output after an error of the master's own.
ERROR_MESSAGE = "Master or testcase error!"


class OutputLost(Exception):
    """Standard output cannot be written. `reason` is empty if its reader has closed the pipe."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Report:
    """Writes each thing at once, so that a run that is killed has lost nothing."""

    def __init__(
        self,
        record_path: str | None,
        traces: Path | None = None,
        has_history: bool = False,
        converts: bool = True,
    ) -> None:
        self._has_history, self._converts = has_history, converts
        self.began_at = clock.now()
        self.capture = Capture(traces, self.began_at) if traces else None
        self.line = 0
        self.text = ""  # of the current line
        self.problem_count = 0
        self._is_on_terminal = sys.stdout.isatty()
        self._record: IO[str] | None = None
        if record_path:
            # Reopening a pipe fails if it belongs to another user.
            number = re.fullmatch(r"/dev/fd/(\d+)", record_path)
            file = os.dup(int(number[1])) if number else record_path
            self._record = open(file, "w", encoding="ascii", buffering=1)  # noqa: SIM115

    def command(self, line: int, text: str) -> None:
        self.line, self.text = line, text
        self._event("command", line=line, text=text)

    def event(self, name: str, **fields: object) -> None:
        """Records an observation during the current line. Nothing is printed."""
        fields = {"line": self.line, **fields}
        if self._has_history:
            self._event(name, **fields)
        elif self.capture:
            self.capture.write(name, **fields)

    def answer(self, server: int, text: str, seconds: float, line: int | None = None) -> None:
        """An answer to the current line of the script, or to an earlier one."""
        self._event("answer", line=line or self.line, server=server, text=text, seconds=round(seconds, 6))
        self._print(text)

    def message(self, text: str) -> None:
        """One of the lab's own messages."""
        self._event("message", line=self.line, text=text)
        self._print(text)

    def problem(
        self,
        kind: str,
        text: str,
        server: int | None = None,
        question: int | None = None,
        quoted: str = "",
        receiver: str = "",
    ) -> None:
        """`question` is the script line whose answer is missing. `quoted` is the end of the server's standard error."""
        if kind not in WARNINGS:
            self.problem_count += 1
        optional = {"question": question, "quoted": quoted, "receiver": receiver}
        more = {name: value for name, value in optional.items() if value}
        self._event("problem", line=self.line, server=server, kind=kind, text=text + quoted, **more)
        self.note(text + quoted, server)

    def note(self, text: str, server: int | None = None) -> None:
        """An explanation; it changes nothing about the outcome.

        Control characters are escaped, because standard error may reach a terminal through a pipe or a file.
        """
        where = f"line {self.line}: " if self.line else ""
        who = "" if server is None else f"server {server}: "
        try:
            sys.stderr.buffer.write(encode(printable(f"master: {where}{who}{text}\n", keep="\n\t")))
            sys.stderr.flush()
        except (OSError, ValueError):
            pass  # Standard error is closed. The outcome is still recorded.

    def stopped(self, text: str, cores: list[str]) -> None:
        """The run was stopped for debugging. `cores` are the names of the core files."""
        self._event("stopped", line=self.line, text=text, cores=cores)
        self.note(text)

    def write_trace(self) -> None:
        """Converts the capture of a traced run. Later events are not part of the trace."""
        capture, self.capture = self.capture, None
        if capture and self._converts and (problem := convert(capture.folder)):
            self.line = 0
            command = shlex.join(["ovid", "trace", "convert", str(capture.folder)])
            self.note(f"cannot write the trace and log.txt: {problem}. To write them later: {command}")

    def end(self, status: int) -> None:
        self._event("end", status=status, seconds=round(clock.now() - self.began_at, 6))
        if self._record:
            self._record.close()
            self._record = None

    def _print(self, text: str) -> None:
        if self._is_on_terminal:
            text = printable(text, keep="\t")
        try:
            sys.stdout.buffer.write(encode(text) + b"\n")
            sys.stdout.buffer.flush()
        except BrokenPipeError:
            raise OutputLost("") from None
        except OSError as error:
            raise OutputLost(error.strerror or str(error)) from None

    def _event(self, name: str, **fields: object) -> None:
        if self.capture:
            self.capture.write(name, **fields)
        if self._record:
            if self._has_history:
                fields["at"] = round(clock.now() - self.began_at, 6)
            if fingerprint := clock.current.fingerprint():
                fields["hash"] = fingerprint
            # Invalid bytes are lone surrogates here, which JSON can hold as escapes.
            self._record.write(json.dumps({"event": name, **fields}) + "\n")
