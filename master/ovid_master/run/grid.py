"""The started servers, and all waiting for them.

All waiting goes through `Grid.wait`, which serves every connection meanwhile, ends at the limit of the whole
run, and notices servers that die. So no server, however it misbehaves, can hold a run up or block on a pipe
that nobody reads.
"""

from __future__ import annotations

import contextlib
import selectors
import socket
from collections.abc import Callable
from dataclasses import dataclass, replace

from ovid_master.run.allowance import Allowance, MasterFlood, Meter
from ovid_master.run.connection import Connection, Question
from ovid_master.run.network import Network
from ovid_master.script import faults
from ovid_master.script.labs import Lab
from ovid_master.script.script import Mistake
from ovid_master.system import clock
from ovid_master.system.hosts import Host
from ovid_master.system.process import Launcher, ServerProcess
from ovid_master.system.text import decode
from ovid_master.trace import report
from ovid_master.trace.report import Report

ADDRESS = "127.0.0.1"
TURN_SECONDS_MAX = 0.25
CONNECT_SECONDS = 0.25
# How long the end of a connection waits for the end of the process that explains it.
DIAGNOSIS_SECONDS = 0.3
CRASH_SECONDS = 0.5
# With the relay, a server that is alive this long after it was told to crash fails the run.
SURVIVAL_SECONDS = 3.0
# How often a traced run in real time reads the files with the servers' output.
FOLLOW_SECONDS = 0.02
PORT_FREE_SECONDS = 1.0
PORT_POLL_SECONDS = 0.02
# No signal has this number.
WAKE = 255
WAKES_MAX = 4096


class Interrupted(Exception):
    """A signal asked the master to end."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


class LimitReached(Exception):
    """The whole run took longer than it may."""


@dataclass
class Server:
    """A server that the script has started."""

    id: int
    port: int
    process: ServerProcess
    host: Host
    arguments: list[str]
    connection: Connection | None = None
    # Why it cannot be asked any more: the kind of the problem and the words for it.
    lost: tuple[str, str] | None = None
    # It has left a question unanswered and has answered none since.
    mute: bool = False
    # It was told to crash, so its end is no problem.
    may_end: bool = False
    is_death_recorded: bool = False


class Grid:
    """The servers of one run, by id."""

    def __init__(
        self,
        lab: Lab | None,
        launcher: Launcher,
        network: Network,
        out: Report,
        framing: str,
        limit_seconds: float | None,
        allowance: Allowance | None,
    ) -> None:
        self.lab, self.launcher, self.network, self.out = lab, launcher, network, out
        # The servers that have spoken since the relay last caught up.
        self._heard: set[int] = set()
        # While a line waits for earlier ones, what the servers say belongs to the line before it.
        self.awaited_line = 0
        # What is done with a line of a server that answers no question.
        self.on_line: Callable[[Server, bytes], None] = self._complain
        # Sees each line of each server, while it is set.
        self.on_heard: Callable[[int, str], None] | None = None
        self.servers: dict[int, Server] = {}
        self.interrupted_by: int | None = None
        self._framing, self._allowance = framing, allowance
        self._ends_at = None if limit_seconds is None else clock.now() + limit_seconds
        self._start_counts: dict[int, int] = {}
        self._ports_used: set[int] = set()
        self._selector = clock.current.selector()
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._wakes = b""
        for end in (self._wake_reader, self._wake_writer):
            end.setblocking(False)
        self._selector.register(self._wake_reader, selectors.EVENT_READ, self._take_wake)

    # Waiting

    def wait(self, condition: Callable[[], bool], limit_seconds: float) -> bool:
        """Serves all connections until the condition holds or the time is over; whether it holds."""
        ends_at = clock.now() + max(0.0, limit_seconds)
        while not condition():
            left = ends_at - clock.now()
            if left <= clock.current.resolution_seconds:
                return False
            self.turn(left if self.network.virtual else min(left, TURN_SECONDS_MAX))
        return True

    def sleep(self, seconds: float) -> None:
        self.wait(lambda: False, seconds)

    def turn(self, limit_seconds: float) -> None:
        """Waits for the next event, at most so long, and handles all that are there."""
        if self.interrupted_by is None:
            if self._ends_at is not None:
                if clock.now() >= self._ends_at:
                    raise LimitReached
                limit_seconds = min(limit_seconds, self._ends_at - clock.now())
            if self.out.capture and not self.network.virtual:
                limit_seconds = min(limit_seconds, FOLLOW_SECONDS)
                for server in self.servers.values():
                    server.process.follow_errors()
            for key, _ in clock.current.select(self._selector, limit_seconds):
                key.data()
            if self.network.virtual:  # There is no pipe that the selector could report.
                for server in self.servers.values():
                    self._tell_refusals(server)
        if self.interrupted_by is not None:
            raise Interrupted(self.interrupted_by)

    def wait_readable(self, descriptor: int) -> None:
        """Serves all connections until there is something to read."""
        ready: list[bool] = []
        self._selector.register(descriptor, selectors.EVENT_READ, lambda: ready.append(True))
        try:
            while not ready:
                self.turn(TURN_SECONDS_MAX)
        finally:
            self._selector.unregister(descriptor)

    def wake(self) -> None:
        """Ends the current wait early; the one thing here that a signal handler or another thread may call."""
        with contextlib.suppress(OSError):  # Full: then a wake is on its way already.
            self._wake_writer.send(bytes([WAKE]))

    def wake_descriptor(self) -> int:
        """Where a signal may write its number, to end the wait."""
        return self._wake_writer.fileno()

    def take_wakes(self) -> bytes:
        """What has ended waits since this was last called: numbers of signals, and others that mean nothing."""
        self._take_wake()
        wakes, self._wakes = self._wakes, b""
        return wakes

    def _take_wake(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._wakes = (self._wakes + self._wake_reader.recv(WAKES_MAX))[-WAKES_MAX:]

    # Starting and ending

    def start(
        self, server_id: int, port: int, words: list[str], launcher: Launcher | None = None
    ) -> Server | None:
        """Starts the process of a server; None when that cannot be done, which is told."""
        host = self.network.host_for_start(server_id, port)
        if not wait_for_free_port(port, PORT_FREE_SECONDS, host):
            text = f"port {port} is in use by another process, so the server cannot be started"
            self.out.problem(report.NO_START, text, server_id)
            return None
        launcher = launcher or self.launcher
        number = self._start_counts[server_id] = self._start_counts.get(server_id, 0) + 1
        self._ports_used.add(port)
        try:
            process = self.network.start(launcher, host, server_id, number, words)
        except (OSError, ValueError) as error:
            reason = f"{error.strerror}: {error.filename}" if isinstance(error, OSError) else str(error)
            self.out.problem(report.NO_START, f"cannot run {launcher.process}: {reason}", server_id)
            return None
        server = self.servers[server_id] = Server(server_id, port, process, host, words)
        if self._allowance:  # Answers may list the servers.
            self._allowance.grant(b"")
        self.out.event("start", server=server_id, port=port, text=self.out.text)
        capture = self.out.capture
        if capture:
            process.on_output = lambda stream, data: capture.write_bulk(
                "stderr",
                line=self.out.line,
                server=server_id,
                stream=stream,
                text=data.decode("utf-8", "replace"),
            )
        if process.error_pipe >= 0:
            self._selector.register(process.error_pipe, selectors.EVENT_READ, lambda: self._drain(server))
        return server

    def adopt(self, server: Server, sock: socket.socket) -> None:
        """Takes over the connection to a server."""
        meter = Meter(self._allowance) if self._allowance else None
        server.connection = Connection(sock, self._framing, meter, takes_unasked=self.lab is None)
        self._selector.register(sock, selectors.EVENT_READ, lambda: self._serve(server))
        self._heard.add(server.id)
        self.out.event("ready", server=server.id)

    def send(self, server: Server, line: bytes, question: Question | None = None) -> None:
        assert server.connection is not None
        # On a direct connection, what a server sent to a peer before it answered would have arrived by now.
        while self._heard and not self.network.virtual:
            self.network.has_open_ports(self._heard.pop())
        if question is None or not question.hidden:
            self.out.event("sent", server=server.id, text=decode(line))
            if self._allowance:
                self._allowance.grant(line)
        if self.network.virtual:
            self.network.virtual.engine.tell("command")
        if question is None:
            server.connection.send(line)
        else:
            server.connection.ask(line, question)
        self._watch(server.connection)

    def inject(self, fault: faults.Fault, text: str) -> None:
        """Carries out the fault command `text`."""
        self.check_fault(fault, text)
        if fault.kind == faults.KILL:
            self.kill(self.servers[fault.ids()[0]])
        else:
            self.network.inject(fault, text.split())
            self.out.event("fault", text=text)

    def check_fault(self, fault: faults.Fault, text: str) -> None:
        """Raises a Mistake if the fault cannot be injected now."""
        if not self.network.has_relay:
            reason = f"`{fault.kind}` needs the relay: {self.network.why_no_relay}"
            raise Mistake(f"Invalid command: {text}", reason)
        if fault.kind in (faults.PARK, faults.UNPARK) and not self.network.virtual:
            raise Mistake(f"Invalid command: {text}", "it needs --virtual-time")
        if fault.kind in (faults.PAUSE, faults.RESUME, faults.KILL) and fault.ids()[0] not in self.servers:
            raise Mistake(f"Invalid pid: {fault.ids()[0]}", "this server is not running", fault.ids()[0])

    def end(self, server: Server) -> None:
        """Kills the server and waits until it has ended."""
        self._kill(server)
        self._record_death(server, self.out.text)

    def kill(self, server: Server) -> None:
        """Ends a server without notice, possibly in the middle of a write."""
        if server.lost is None:
            server.may_end, server.lost = True, (report.DIED, "killed by the script")
            self.network.interrupt_writes(server.id)
            self.end(server)

    def survived(self, server: Server) -> None:
        """Reports that a server has ignored the command to crash."""
        text = f"was told to crash but is still alive {SURVIVAL_SECONDS:g} s later"
        self.out.problem(report.SURVIVED, text, server.id)

    def record_state(self, server: Server) -> None:
        """Follows a problem of a server with the facts from which a grader can name the mistake."""
        process, connection = server.process, server.connection
        is_running = process.is_running()
        self.out.event(
            report.STATE,
            server=server.id,
            arguments=server.arguments,
            port=server.port,
            exit=None if is_running else process.status(),
            has_spoken=connection is not None and connection.has_spoken,
            unended=connection.unended_head() if connection else "",
            waits=process.waits(),
            **(self.network.sockets(server.id) if is_running else {}),
        )

    def _kill(self, server: Server) -> None:
        if server.process.is_reaped:
            return
        server.process.kill()
        self.network.kill(server.id)
        self._disconnect(server)
        server.process.follow_errors()
        self._forget_errors(server.process)
        server.process.reap()

    def _record_death(self, server: Server, text: str = "") -> None:
        if not server.is_death_recorded:
            server.is_death_recorded = True
            self.out.event("died", server=server.id, text=text)
        self.network.died(server.id)

    def crash(self, server: Server) -> None:
        """Ends the server at once; one that has left its process group is asked to end itself."""
        connection = server.connection
        server.process.kill()
        if connection is not None and not connection.closed:
            self._selector.unregister(connection.sock)
            if not _wait_for_end(connection, DIAGNOSIS_SECONDS):
                assert self.lab is not None
                self.out.note("left its process group and cannot be killed; sending it `crash`", server.id)
                connection.send(self.lab.crash_line)
                if self.network.has_relay:
                    if not _wait_for_end(connection, SURVIVAL_SECONDS):
                        self.survived(server)
                elif not _wait_for_end(connection, CRASH_SECONDS):
                    self.out.note("still running; only stopall can stop it", server.id)
            connection.close()
        server.connection = None
        self.end(server)

    def finish(self) -> None:
        """Ends everything that was started, and says what could not be ended. May be called again."""
        self.out.event("finish")
        is_sharing_ports = not self.network.has_relay
        self.network.stop_relay()
        for server in self.servers.values():
            server.process.kill()
        for server in self.servers.values():
            self._kill(server)
        self.servers.clear()
        directories = self.network.directories()
        # Before stopall, which may kill the master by name.
        self.network.close_hosts()
        self.out.write_trace()
        for directory in directories if self._ports_used else []:
            trouble = self.network.run_stopall(replace(self.launcher, directory=directory))
            if trouble:
                self.out.note(trouble)
        self.network.close()
        for port in sorted(self._ports_used) if is_sharing_ports else []:
            if not wait_for_free_port(port, PORT_FREE_SECONDS):
                self.out.note(
                    f"port {port} is still in use after stopall: a server has escaped its process group"
                )
        self._ports_used.clear()

    # Events

    def _serve(self, server: Server) -> None:
        connection = server.connection
        if connection is None or connection.closed:
            return  # ended earlier in the same turn
        connection.flush()
        connection.receive()
        self._heard.add(server.id)
        for line in connection.heard:
            if self.on_heard:
                self.on_heard(server.id, decode(line))
            self.out.event(
                "heard", line=self.awaited_line or self.out.line, server=server.id, text=decode(line)
            )
        connection.heard.clear()
        for line in connection.rubbish:
            self.on_line(server, line)
        for question in connection.late:
            self.out.note(f"the answer to line {question.line} arrived too late", server.id)
        connection.rubbish.clear()
        connection.late.clear()
        if connection.flood:
            self._disconnect(server)
            raise MasterFlood(server.id, connection.flood)
        if connection.closed:
            self._disconnect(server)
            self._record_death(server)
            self._diagnose(server)
            self.network.died(server.id)
        else:
            self._watch(connection)

    def _complain(self, server: Server, line: bytes) -> None:
        self.out.message(f"Invalid Response: {decode(line)}")
        self.out.problem(
            report.BAD_ANSWER, "sent a line that is not the answer to any pending command", server.id
        )

    def _watch(self, connection: Connection) -> None:
        if connection.closed:
            return
        key = self._selector.get_key(connection.sock)
        events = selectors.EVENT_READ | (selectors.EVENT_WRITE if connection.has_unsent() else 0)
        if key.events != events:
            self._selector.modify(connection.sock, events, key.data)

    def _diagnose(self, server: Server) -> None:
        """Finds out why a connection has ended, and tells it once."""
        ends_at = clock.now() + DIAGNOSIS_SECONDS
        while server.process.is_running() and clock.now() < ends_at:
            clock.current.sleep(0.005)
        if server.process.is_running():
            server.lost = (report.CLOSED, "closed its connection to the master")
        else:
            status = server.process.status()
            server.lost = (
                report.DIED,
                f"process died ({status})" if server.process.failed() else "process died",
            )
            if status == "exit status 0":
                server.lost = (report.DIED, "process exited on its own")
        kind, words = server.lost
        if not server.may_end:
            self.out.problem(kind, words, server.id, quoted=server.process.last_errors())
            self.record_state(server)

    def _drain(self, server: Server) -> None:
        if not server.process.drain_errors():
            self._forget_errors(server.process)
        self._tell_refusals(server)

    def _tell_refusals(self, server: Server) -> None:
        for words in server.process.take_refusals():
            self.out.problem(report.REFUSED, "refused a broadcast", server.id, quoted=f"\n    | {words}")

    def _forget_errors(self, process: ServerProcess) -> None:
        if process.error_pipe >= 0 and process.error_pipe in self._selector.get_map():
            self._selector.unregister(process.error_pipe)

    def _disconnect(self, server: Server) -> None:
        if server.connection is not None and server.connection.sock.fileno() >= 0:
            self._selector.unregister(server.connection.sock)
            server.connection.close()


def _wait_for_end(connection: Connection, limit_seconds: float) -> bool:
    """Whether the other end of the connection goes away in time; what still comes is of no interest."""
    ends_at = clock.now() + limit_seconds
    while not connection.closed and clock.now() < ends_at:
        connection.receive()
        if not connection.closed:
            clock.current.sleep(0.002)
    return connection.closed


def wait_for_free_port(port: int, limit_seconds: float, host: Host | None = None) -> bool:
    """Whether nothing listens on the port; it may be busy for a moment after its server was killed."""
    ends_at = clock.now() + limit_seconds
    while True:
        sock = connect(port, host)
        if sock is None:
            return True
        sock.close()
        if clock.now() >= ends_at:
            return False
        clock.current.sleep(PORT_POLL_SECONDS)


def connect(port: int, host: Host | None = None) -> socket.socket | None:
    """A connection to a server on this machine, or None when nothing listens there."""
    sock = host.socket() if host else socket.socket()
    sock.settimeout(CONNECT_SECONDS)
    try:
        sock.connect((ADDRESS, port))
        # A dial to a free port can meet itself when the system has chosen just this port for its own end.
        if sock.getsockname() != sock.getpeername():
            return sock
    except OSError:
        pass
    sock.close()
    return None
