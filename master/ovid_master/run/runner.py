"""The run of a script: carries out its commands, one after the other, and reports what the servers answer."""

from __future__ import annotations

from dataclasses import dataclass

from ovid_master.run import inspection
from ovid_master.run.adversary import Adversary
from ovid_master.run.allowance import ANSWER_BYTES, Allowance
from ovid_master.run.connection import Question
from ovid_master.run.grid import Grid, Server
from ovid_master.run.network import Network
from ovid_master.run.readiness import Readiness, connects
from ovid_master.script.faults import KILL, PREEMPT, QUORUM
from ovid_master.script.lab_file import CRASH, START, LabFile
from ovid_master.script.labs import Lab
from ovid_master.script.script import EXIT, HURRIED, PACE, Command, Mistake, check, clean, doubt, parse
from ovid_master.script.survey import is_opening
from ovid_master.system import clock
from ovid_master.system.process import Launcher
from ovid_master.system.text import decode
from ovid_master.trace import report
from ovid_master.trace.report import Report

READY_PACE, LAB_PACE = "ready", "lab"
LIMIT_SECONDS = 120.0
ANSWER_SECONDS = 10.0
# A server that has once left a question unanswered is waited for this long only.
ANSWER_SECONDS_MUTE = 1.0
# After a line that is no answer the true one may still follow.
ANSWER_SECONDS_SPOILED = 0.5
# A message of this length may be too long for a server.
LONG_BYTES = 1 << 16


@dataclass(frozen=True)
class Settings:
    """How a run is done."""

    launcher: Launcher
    network: Network
    pace: str = READY_PACE
    framing: str = "newline"
    limit_seconds: float | None = LIMIT_SECONDS
    # None for a person at a terminal, who sees a flood and can end it.
    answer_bytes: int | None = ANSWER_BYTES


class BaseRun:
    """One script on one grid. The subclasses wait for servers in the way of their course's master."""

    # What is printed when the time of the whole run is over.
    end_of_time = ""

    def __init__(self, lab: Lab | LabFile, settings: Settings, out: Report) -> None:
        self.lab, self.pace, self.out = lab, settings.pace, out
        table = lab if isinstance(lab, Lab) else None
        self.grid = Grid(
            table,
            settings.launcher,
            settings.network,
            out,
            settings.framing,
            settings.limit_seconds,
            _allowance(lab, settings),
        )
        self.is_hurried = False  # by `pace none`
        self._is_starting = True  # whether the script has only started servers so far
        self._adversary = Adversary(self.grid, lab, self._execute_for_adversary)

    def execute(self, number: int, raw: bytes) -> bool:
        """Carries out one line of the script; False when it ends the script."""
        line = clean(raw)
        if not line:
            return True
        self._begin(number, decode(line))
        self.grid.turn(0)  # Whatever has happened since the last line is told before this one.
        try:
            command = parse(number, line, self.lab)
            self._save_after_starts(command)
            return command.word != EXIT and self._dispatch(command)
        except Mistake as mistake:
            self.out.message(mistake.message)
            self.out.problem(report.BAD_COMMAND, mistake.reason, mistake.server)
            return True

    def end(self) -> None:
        """The end of the script: a server that has died at the very end is told too."""
        self.grid.turn(0)

    def commands(self) -> list[tuple[str, str]]:
        """The form of each command, with its explanation."""
        return [(verb.usage(self.lab.has_ids), verb.help) for verb in self.lab.verbs.values()]

    def completions(self, before: list[str]) -> list[str]:
        """What may follow these words of a line."""
        if self.lab.has_ids and not before:
            return [str(each) for each in sorted(self.grid.servers)]
        has_target = len(before) == self.lab.has_ids and all(word.lstrip("-").isdigit() for word in before)
        return list(self.lab.verbs) if has_target else []

    def _save_after_starts(self, command: Command) -> None:
        if self._is_starting and not is_opening(command):
            self._is_starting = False
            if self.grid.network.virtual:
                self.grid.network.virtual.save()

    def _dispatch(self, command: Command) -> bool:
        if command.word == PACE:
            self._set_hurried(command.words[0] == HURRIED)
            return True
        if command.word == PREEMPT and command.verb is None:
            # In real time, the kernel does it.
            if self.grid.network.virtual:
                self.grid.network.virtual.preempt(*map(int, command.words))
            return True
        if command.word == QUORUM and command.fault is not None and not self.is_hurried:
            reason = f"`{PACE} {HURRIED}` must come before it, since its requests may stay unanswered"
            raise Mistake(f"Invalid command: {command.text}", reason)
        if command.fault is not None and command.fault.is_reactive():
            return self._adversary.run(command, command.fault)
        self._adversary.note(command)
        return self._execute(command)

    def _execute_for_adversary(self, text: str) -> bool:
        self.out.text = text
        self.grid.turn(0)
        return self._dispatch(parse(self.out.line, text.encode(), self.lab))

    def _set_hurried(self, is_hurried: bool) -> None:
        self.is_hurried = is_hurried

    def _begin(self, number: int, text: str) -> None:
        self.out.command(number, text)

    def _execute(self, command: Command) -> bool:
        """Whether the script can go on, or a Mistake."""
        raise NotImplementedError

    def _warn_of_text(self, server: Server, command: Command) -> None:
        warning = doubt(command)
        if warning:
            self.out.problem(report.BAD_TEXT, warning, server.id)

    def _connect(self, server: Server, ends_at: float, start_seconds: float) -> bool:
        """Connects to a server as soon as it listens; False when it does not in time, which is told."""
        if connects(self.grid, server, ends_at):
            return True
        status = server.process.status()
        if server.process.failed():
            text = f"process exited ({status}) before it listened on port {server.port}"
        else:
            text = f"nothing is listening on port {server.port} {start_seconds:g} s after the start"
            text += (
                f", and its process exited ({status})" if status and not server.process.is_running() else ""
            )
        server.lost = (report.NO_START, text)
        self.out.problem(report.NO_START, text, server.id, quoted=server.process.last_errors())
        self.grid.record_state(server)
        inspection.report_failed_calls(self.grid, server)
        self.grid.end(server)  # One that came later would disturb the others at an unknown moment.
        return False


class Run(BaseRun):
    """A script of the chat room, whose master waits for each answer before the next line."""

    lab: Lab
    end_of_time = "Timeout!"

    def _execute(self, command: Command) -> bool:
        check(command, self._ports(command))
        if command.fault is not None:
            self.grid.inject(command.fault, command.text)
            if command.fault.kind == KILL:
                del self.grid.servers[command.fault.ids()[0]]
        elif command.verb is None:
            self.grid.sleep(command.seconds)
        elif command.verb.does == START:
            self._start(command)
        elif command.verb.does == CRASH:
            self._crash(self.grid.servers[command.server])
        else:
            self._send(self.grid.servers[command.server], command)
        return True

    def _ports(self, command: Command) -> dict[int, int]:
        """The ids and ports that are taken, as this command sees it: a server that has died may be started again."""
        starts = command.verb is not None and command.verb.does == START
        return {each.id: each.port for each in self.grid.servers.values() if not (starts and each.lost)}

    def _start(self, command: Command) -> None:
        ends_at = clock.now() + self.lab.start_seconds
        for dead in [each for each in self.grid.servers.values() if each.lost and each.id == command.server]:
            self.grid.crash(dead)
            del self.grid.servers[dead.id]
        words = [str(command.server), str(command.count), str(command.port)]
        server = self.grid.start(command.server, command.port, words)
        if server is None or not self._connect(server, ends_at, self.lab.start_seconds) or self.is_hurried:
            return
        if self.pace == LAB_PACE:
            self.grid.sleep(ends_at - clock.now())
        else:
            Readiness(self.grid, self.lab.start_seconds, "after the start").wait()

    def _crash(self, server: Server) -> None:
        if server.lost is not None:
            self.out.note(f"nothing to crash: {server.lost[1]}", server.id)
        self.grid.crash(server)
        del self.grid.servers[server.id]
        if self.is_hurried:
            return
        if self.pace == LAB_PACE:
            self.grid.sleep(self.lab.crash_seconds)
        else:
            Readiness(self.grid, self.lab.crash_seconds, "after the crash").wait()

    def _send(self, server: Server, command: Command) -> None:
        assert command.verb is not None
        self._warn_of_text(server, command)
        if server.lost is not None:
            kind, words = server.lost
            question = command.line if command.verb.answer else None
            self.out.problem(kind, f"`{command.word}` was not sent: {words}", server.id, question)
        elif command.verb.answer is not None:
            question = Question(command.verb.answer_pattern(), hidden=False, line=command.line)
            self.grid.send(server, command.to_send, question)
            self._await_answer(server, question, command.word)
        else:
            self.grid.send(server, command.to_send)
            self._await_sent(server)
            if len(command.to_send) >= LONG_BYTES and self.pace == READY_PACE:
                self._await_read(server)

    def _await_sent(self, server: Server) -> None:
        connection = server.connection
        assert connection is not None
        limit = ANSWER_SECONDS_MUTE if server.mute else ANSWER_SECONDS
        if not self.grid.wait(lambda: connection.closed or not connection.has_unsent(), limit):
            server.mute = True
            self.out.problem(
                report.NO_ANSWER, f"not reading from the master's connection (waited {limit:g} s)", server.id
            )

    def _await_read(self, server: Server) -> None:
        """Gives a server time to say that a message is too long: it answers the next question behind that."""
        verb = self.lab.verbs[self.lab.alive_verb]
        if server.lost is None and not server.mute:
            question = Question(verb.answer_pattern(), hidden=True, line=self.out.line)
            self.grid.send(server, verb.name.encode(), question)
            self.grid.wait(
                lambda: question.answer is not None or question.spoiled or server.lost is not None,
                ANSWER_SECONDS_MUTE,
            )
            question.abandoned = question.answer is None
            self.grid.turn(0)

    def _await_answer(self, server: Server, question: Question, word: str) -> None:
        limit = ANSWER_SECONDS_MUTE if server.mute else ANSWER_SECONDS
        self.grid.wait(
            lambda: question.answer is not None or question.spoiled or server.lost is not None, limit
        )
        if question.spoiled:
            self.grid.wait(
                lambda: question.answer is not None or server.lost is not None, ANSWER_SECONDS_SPOILED
            )
        assert server.connection is not None
        if question.answer is not None or server.connection.settle(question):
            server.mute = False
            assert question.answer is not None
            self.out.answer(server.id, decode(question.answer), question.answered_at - question.asked_at)
            return
        if server.lost is not None:
            kind, words = server.lost
            self.out.problem(kind, f"no answer to `{word}`: {words}", server.id, question.line)
            return
        unended = server.connection.unended()
        if not question.spoiled:
            server.mute = True
            text = f"no answer to `{word}` within {limit:g} s{unended}{inspection.waits([server])}"
            self.out.problem(report.NO_ANSWER, text, server.id, question.line)
            self.grid.record_state(server)
        elif unended:
            self.out.problem(report.NO_ANSWER, f"no answer to `{word}`{unended}", server.id, question.line)


def _allowance(lab: Lab | LabFile, settings: Settings) -> Allowance | None:
    if settings.answer_bytes is None:
        return None
    if isinstance(lab, LabFile):
        words = list(lab.answers)
    else:
        words = [verb.answer for verb in lab.verbs.values() if verb.answer]
    # In real time, the lines for the longest possible run are granted at once, so that no clock decides.
    limit_seconds = None if settings.network.virtual else settings.limit_seconds
    return Allowance(words, settings.answer_bytes, max(limit_seconds or 0, LIMIT_SECONDS))
