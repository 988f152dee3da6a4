"""The run of a script of a lab that is a folder, in the way of the master that its course had.

Answers are known by their first word and printed as they come. A line may wait for the answer to an earlier one,
while a line that starts a server never does: some transactions can only end once another server is back.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass

from ovid_master.run import inspection
from ovid_master.run.grid import SURVIVAL_SECONDS, Interrupted, Server
from ovid_master.run.runner import READY_PACE, BaseRun, Settings
from ovid_master.script import faults, lab_file
from ovid_master.script.lab_file import LabFile, LabVerb
from ovid_master.script.script import LEADER_ID, NUMBER, SLEEP, Command, Mistake, check
from ovid_master.system import clock
from ovid_master.system.process import Launcher
from ovid_master.system.text import decode
from ovid_master.trace import report
from ovid_master.trace.report import Report

# A server that was told to crash has so long to do it by itself.
CRASH_SECONDS = 1.0
# On a busy machine a server may begin to listen a little late.
LATE_SECONDS = 3.0
# At the pace `ready` a pause grows by this many times the longest injected delay: a protocol takes several hops.
DELAYED_HOPS = 6
POLL_SECONDS = 0.01


@dataclass(eq=False)
class Pending:
    """A question whose answer has not come."""

    verb: LabVerb
    line: int
    server: int
    left: int = 1
    asked_at: float = dataclasses.field(default_factory=clock.now)


class LabRun(BaseRun):
    """A script of a lab folder. At its time limit the master prints nothing, and the answers so far count."""

    lab: LabFile

    def __init__(self, lab: LabFile, settings: Settings, out: Report) -> None:
        super().__init__(lab, settings, out)
        self.launcher, self.seconds = settings.launcher, lab.seconds
        self.grid.on_line = self._hear
        # Who lives as the script has it. A server may die a little earlier or later.
        self.living: set[int] = set()
        self.leader: int | None = None
        # The process that leads, and an earlier leader that was still alive when it took over.
        self._claimant: Server | None = None
        self._rival: Server | None = None
        self._conflict = ""
        self._started: set[int] = set()
        self._doomed: set[int] = set()
        self._pending: list[Pending] = []
        # Lines that a script may have repeated, by the word of their answer and their first argument.
        self._messages: dict[tuple[str, str], bytes] = {}
        self._acknowledged: set[tuple[str, str]] = set()
        # The messages that later lines wait for, with the server that gets each of them once more.
        self._awaited: dict[tuple[str, str], int] = {}
        self._last_verb: LabVerb | None = None
        self._is_over = False

    @property
    def is_quick(self) -> bool:
        """Whether the master goes on as soon as the servers are ready."""
        return self.is_hurried or self.pace == READY_PACE

    def _set_hurried(self, is_hurried: bool) -> None:
        was_hurried, self.is_hurried = self.is_hurried, is_hurried
        if was_hurried and not is_hurried:
            self._follow()

    def _begin(self, number: int, text: str) -> None:
        self.grid.awaited_line = self.out.line
        super()._begin(number, text)

    def _execute(self, command: Command) -> bool:
        if command.word == SLEEP or command.port:
            self.grid.awaited_line = 0
        if command.word == SLEEP:
            self.grid.sleep(command.seconds)
            return True
        try:
            is_done = self._carry_out(command)
        except Interrupted:
            self._forget_questions()
            raise
        self._last_verb = command.verb
        self._is_over = not is_done
        return is_done

    def end(self) -> None:
        """The end of the script: the last answers may still be on their way."""
        self.grid.awaited_line = 0
        if not self._is_over and self._hold():
            self._pause(self.seconds.end)
        self.grid.turn(0)

    def _carry_out(self, command: Command) -> bool:
        """Whether the script can go on."""
        verb = command.verb
        self._check_leaders()
        if command.fault is not None:
            if not self._hold(is_eager=True):
                return False
            self.grid.inject(command.fault, command.text)
            if command.fault.kind == faults.KILL:
                self.living.difference_update(command.fault.ids())
                if self.is_hurried:  # It has not waited for the victim's answers, which can no longer come.
                    self._pending = [each for each in self._pending if each.server not in command.fault.ids()]
            return True
        assert verb is not None
        if verb.does == lab_file.START:
            return self._start(command, verb)
        if verb.does == lab_file.AWAIT:
            assert verb.answer is not None
            key = (verb.answer, command.words[0])
            if key not in self._messages:
                raise Mistake(f"Invalid command: {command.text}", f"no earlier line sent {command.words[0]}")
            if key not in self._acknowledged:
                self._awaited[key] = command.server
            return True
        if not self._hold():
            return False
        if verb.pause_seconds and self._last_verb != verb:
            self._pause(verb.pause_seconds)
        server = self._target(command)
        if server is None:
            return False
        self.grid.awaited_line = 0
        others = [int(word) for word in command.words if NUMBER.fullmatch(word)]
        if verb.links == lab_file.RESTORE:
            self.grid.network.set_broken(server.id, others, False)
        if verb.does == lab_file.CRASH:
            self._crash(server, command)
        else:
            self._send(server, command, verb)
        self._follow()
        if verb.links == lab_file.CUT:
            # Only now, since the server may have to tell the others.
            self.grid.network.set_broken(server.id, others, True)
        return True

    def _check_leaders(self) -> None:
        """Reports two living leaders. Waiting for the next line gives the earlier one time to be found dead."""
        rival, self._rival = self._rival, None
        if rival is not None and rival.lost is None and not rival.may_end:
            self._conflict = f"servers {rival.id} and {self.leader} are both alive and both claim to lead"
            self.out.problem(report.TWO_LEADERS, f"{self._conflict}; id -1 now means server {self.leader}")

    # Waiting

    def _hold(self, is_eager: bool = False) -> bool:
        """Waits for what earlier lines have left open; False when it does not come.

        `is_eager` ends the wait at the answer at either pace, so that a fault can strike right after it. After
        `pace none`, a fault waits only for what an `await` verb names.
        """
        if self._awaited:
            if self.is_quick or is_eager:
                self._await(lambda: not self._awaited, self.seconds.repeat)
            else:
                self.grid.sleep(self.seconds.repeat)
            for key, server in self._awaited.items():
                if server != LEADER_ID and server in self.grid.servers:
                    self._transmit(self.grid.servers[server], self._messages[key])
            if not self._await(lambda: not self._awaited, self.seconds.answer):
                missing = ", ".join(f"`{word} {name}`" for word, name in self._awaited)
                self._give_up(f"no answer {missing} {self._waited()}")
                return False
        if is_eager and self.is_hurried:
            return True
        if not self._await(lambda: not self._holding(), self.seconds.answer):
            open_ = self._holding()[0]
            text = f"no answer to `{open_.verb.name}` of line {open_.line} {self._waited()}"
            self._give_up(text, open_.server, self._question(open_.verb, open_.line))
            return False
        return True

    def _await(self, condition: Callable[[], bool], limit_seconds: float) -> bool:
        """Waits for something that a server has to say, but only while any of them is running."""
        self.grid.wait(lambda: condition() or not self._is_any_running(), limit_seconds)
        return condition()

    def _is_any_running(self) -> bool:
        return any(server.lost is None for server in self.grid.servers.values())

    def _waited(self) -> str:
        return f"within {self.seconds.answer:g} s" if self._is_any_running() else "(no server is running)"

    def _holding(self) -> list[Pending]:
        """After `pace none`, a server can be paused before it answers. The script then goes on without it."""
        excused = self.grid.network.paused if self.is_hurried else ()
        awaited = (each for each in self._pending if each.verb.wait == lab_file.UNTIL_ANSWER)
        return [each for each in awaited if each.server not in excused]

    def _give_up(self, text: str, server: int | None = None, question: int | None = None) -> None:
        """The course's master would wait until its time is over, so nothing of the script follows."""
        unended = ""
        if server in self.grid.servers and (connection := self.grid.servers[server].connection) is not None:
            unended = connection.unended()
        silent = [each for each in self.grid.servers.values() if server in (None, each.id)]
        waits = inspection.waits(silent)
        self.out.problem(report.NO_ANSWER, f"{text}; the script ends here{unended}{waits}", server, question)
        for each in silent:
            if each.lost is None:
                self.grid.record_state(each)
        self._forget_questions()

    def _question(self, verb: LabVerb, line: int) -> int | None:
        """The line, if the output lacks an answer when this verb gets none."""
        is_printed = self.lab.answers.get(verb.answer or "") not in (
            None,
            lab_file.PRINT_NOTHING,
            lab_file.LEADER,
        )
        return line if is_printed and verb.wait == lab_file.UNTIL_ANSWER else None

    def _forget_questions(self) -> None:
        self._pending.clear()
        self._awaited.clear()

    def _pause(self, seconds: float) -> None:
        if self.is_hurried:
            return
        if self.is_quick and seconds > self.seconds.ready:
            seconds = min(seconds, self.seconds.ready + DELAYED_HOPS * self.grid.network.delay_seconds())
        self.grid.sleep(seconds)

    def _follow(self) -> None:
        """The pause after a line. At the pace `ready` it is over soon after the answer."""
        if self.is_hurried:
            return
        if self.is_quick:
            self._await(lambda: not self._pending, self.seconds.line)
        self._pause(self.seconds.line)
        # What has not come by now is waited for no longer, unless the next line has to.
        self._pending = self._holding()

    # Starting and ending

    def _start(self, command: Command, verb: LabVerb) -> bool:
        """Whether the script can go on."""
        values = command.values(verb)
        server_id = command.server if self.lab.has_ids else len(self._started)
        values[lab_file.ID] = str(server_id)
        earlier = self.grid.servers.get(server_id)
        if earlier is not None and server_id in self.living and not (earlier.lost or earlier.may_end):
            if self._conflict:
                text = f"still running: {self._conflict}, so the crash went to the wrong one"
                self.out.problem(report.BAD_ANSWER, f"{text}; the script ends here", server_id)
                return False
            check(command, {server_id: earlier.port})
        if server_id in self._started:
            self._clear(server_id)
            self.grid.network.record_traffic()
        program, *words = (word.format_map(values) for word in verb.run.split())
        server = self.grid.start(server_id, command.port, words, self._launcher(program))
        if server is None:
            return True
        ends_at = clock.now() + self.seconds.start + LATE_SECONDS
        self._started.add(server_id)
        self.living.add(server_id)
        if self.leader is None:
            self.leader, self._claimant = server_id, server
        if not self.is_quick:
            self.grid.sleep(self.seconds.start)
            ends_at = clock.now() + LATE_SECONDS
        if self._connect(server, ends_at, self.seconds.start):
            # The first thing that a server says may be that it leads.
            self._pause(self.seconds.ready if self.seconds.listening is None else self.seconds.listening)
        return True

    def _launcher(self, program: str) -> Launcher:
        """`--process` of the command line replaces the program of the same name."""
        if program == "./process":
            return self.launcher
        return dataclasses.replace(self.launcher, process=program)

    def _clear(self, server_id: int) -> None:
        """Before a restart: the server of before has ended, or is ended now."""
        earlier = self.grid.servers.get(server_id)
        if earlier is not None and not self.grid.wait(lambda: bool(earlier.lost), self.seconds.restart):
            self.out.note("still running at its restart; killing the old process", server_id)
        if not self.is_quick:
            self.grid.sleep(self.seconds.restart)
        if earlier is not None:
            self.grid.end(earlier)
            earlier.may_end = True
            del self.grid.servers[server_id]

    def _crash(self, server: Server, command: Command) -> None:
        """The server gets the line and ends itself; one that does not is killed."""
        server.may_end = True
        self.living.discard(server.id)
        if server.lost is None and server.id not in self.grid.network.paused:
            self._transmit(server, command.to_send)
            if self.grid.network.has_relay:
                self._expect_exit(server)
            elif not self.grid.wait(lambda: server.lost is not None, CRASH_SECONDS):
                self.out.note(
                    f"still running {CRASH_SECONDS:g} s after `{command.word}`; killing it", server.id
                )
        self.grid.end(server)
        server.lost = server.lost or (report.DIED, "crashed by the script")

    def _expect_exit(self, server: Server) -> None:
        """A server has exited when its connection to the master and all its ports are closed."""
        ends_at = clock.now() + SURVIVAL_SECONDS
        self.grid.wait(lambda: server.lost is not None, SURVIVAL_SECONDS)
        while server.lost is None or self.grid.network.has_open_ports(server.id):
            if clock.now() >= ends_at:
                self.grid.survived(server)
                return
            self.grid.sleep(POLL_SECONDS)

    # Sending and hearing

    def _target(self, command: Command) -> Server | None:
        """Who gets the line; None when nobody does in time, which is told."""
        verb = command.verb
        assert verb is not None
        if verb.to != lab_file.BY_ID:
            chain = sorted(self.living, reverse=True)
            place = {lab_file.HEAD: 0, lab_file.TAIL: -1}.get(verb.to)
            place = int(command.words[-1]) if place is None else place
            if place >= len(chain) or not chain:
                raise Mistake(f"Invalid command: {command.text}", f"only {len(chain)} servers are running")
            return self.grid.servers[chain[place]]
        if command.server != LEADER_ID:
            if command.server not in self.grid.servers:
                reason = f"server {command.server} was not started"
                raise Mistake(f"Invalid pid: {command.server}", reason, command.server)
            return self.grid.servers[command.server]
        if not self._await(lambda: self.leader in self.living, self.seconds.answer):
            last = "no server was started" if self.leader is None else f"server {self.leader} has crashed"
            self._give_up(f"{last}, and no server announced itself as coordinator {self._waited()}")
            return None
        assert self.leader is not None
        return self.grid.servers[self.leader]

    def _send(self, server: Server, command: Command, verb: LabVerb) -> None:
        if server.id in self._doomed:
            self.grid.network.record_traffic()
        if verb.does == lab_file.CRASH_LATER:
            self._doomed.add(server.id)
            server.may_end = True
        if verb.answer is not None and command.words:
            self._messages[verb.answer, command.words[0]] = command.to_send
        self._warn_of_text(server, command)
        if server.lost is not None:
            text = f"`{command.word}` was not sent: {server.lost[1]}"
            self.out.problem(server.lost[0], text, server.id, self._question(verb, command.line))
            return
        if verb.answer is not None and verb.wait != lab_file.NOT_AT_ALL:
            count = len(self.living) if verb.from_all else 1
            self._pending.append(Pending(verb, command.line, server.id, count))
        self._transmit(server, command.to_send)
        if verb.name in self.lab.crash_at:
            self.living.difference_update(self._doomed)
            self._doomed.clear()

    def _transmit(self, server: Server, text: bytes) -> None:
        if server.lost is None and server.connection is not None and not server.connection.closed:
            self.grid.send(server, text)

    def _hear(self, server: Server, line: bytes) -> None:
        """A line that a server has said."""
        text = decode(line)
        word, _, rest = text.partition(" ")
        what = self.lab.answers.get(word)
        if what is None:
            self.out.message(f"Invalid Response: {text}")
            self.out.problem(
                report.BAD_ANSWER, "this line does not begin with any of the lab's answer words", server.id
            )
            return
        if what == lab_file.LEADER:
            if rest.strip().isdigit():
                self.leader = int(rest)
                claimant = self.grid.servers.get(self.leader)
                if claimant is not self._claimant:
                    self._rival, self._claimant = self._claimant, claimant
                self._pending.clear()  # Who had to answer before may have died of it.
            return
        matching = (each for each in self._pending if each.verb.is_answered_by(word))
        asked = min(matching, key=lambda each: each.server in self.grid.network.paused, default=None)
        if asked is not None:
            asked.left -= 1
            if asked.left <= 0:
                self._pending.remove(asked)
        name = rest.split()[0] if rest.split() else ""
        for answer in self.lab.awaited_as(word):
            self._acknowledged.add((answer, name))
            self._awaited.pop((answer, name), None)
        if what != lab_file.PRINT_NOTHING:
            seconds = clock.now() - asked.asked_at if asked else 0.0
            shown = {lab_file.PRINT_LINE: text, lab_file.PRINT_WORD: name}.get(what, rest.strip())
            self.out.answer(server.id, shown, seconds, asked.line if asked else None)
