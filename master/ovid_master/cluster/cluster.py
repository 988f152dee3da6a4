"""Starts the servers and clients of a system, and reports what they do as events.

Whatever takes virtual time, such as a start or a fault, is a task: a generator that yields what it waits for.
"""

from __future__ import annotations

import math
import os
from collections import Counter
from collections.abc import Callable, Generator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from ovid_master.cluster import machine
from ovid_master.cluster.machine import Command, Machine
from ovid_master.run.network import ALL, Network, Tracing
from ovid_master.system import clock, traced_host
from ovid_master.system.process import OUT, Launcher
from ovid_master.trace.report import Report
from ovid_master.virtual_time.virtual_time import SECOND_US, VirtualTime

# The number of a client's host is this plus the id of its server.
CLIENT_HOSTS = 100
# The host of the system's setup and of the readiness checks.
CONTROL = CLIENT_HOSTS
# Any other variable of the user's terminal would change the run, if only by moving the stack.
INHERITED = ("PATH", "JAVA_HOME", "LD_LIBRARY_PATH", "OVID_RUN_DIR")
POLL_US, CHECK_US = 500_000, 10 * SECOND_US
# A check costs much more than looking for a port, so it first waits this long for one.
PORT_WAIT_US = 2 * SECOND_US
LINE_BYTES_MAX = 64 << 20
# The statuses by which a shell says that it cannot run a program.
CANNOT_RUN = ("exit status 126", "exit status 127")


class Wait(NamedTuple):
    """A task continues at this time, or after any step that makes the condition true and sets `has_news`."""

    until_us: float
    condition: Callable[[], bool] = lambda: False


Task = Generator[Wait, None, None]


class _Notices(Report):
    """Passes on the stepper's notices instead of printing them."""

    tell: Callable[[str, int | None, str], None]

    def problem(
        self, kind: str, text: str, server: int | None = None, question: int | None = None, quoted: str = ""
    ) -> None:
        self.tell("refused", server, text)

    def note(self, text: str, server: int | None = None) -> None:
        self.tell("leak", server, text)


class Cluster:
    """The machines of one run, by the numbers of their hosts."""

    def __init__(self, plan: dict[str, Any], folder: Path) -> None:
        self._system, self._folder = plan["system"], folder
        self.servers: dict[int, dict[str, Any]] = {each["id"]: each for each in self._system["servers"]}
        self._timeout_us = self._system["progress_timeout"] * SECOND_US
        self._events: list[dict[str, object]] = []
        self._tasks: dict[Task, Wait] = {}
        self._commands: dict[int, list[Command]] = {}
        self._starts: Counter[tuple[int, int]] = Counter()  # by host and line
        self.has_news = False
        program = traced_host.open_program()
        inherited = {name: os.environ[name] for name in INHERITED if name in os.environ}
        os.environ.clear()
        os.environ.update(inherited, LANG="C.UTF-8", TZ="UTC")

        # Real systems have no limit on their messages or wake-ups.
        self.virtual = clock.current = VirtualTime(plan["seed"], False, 1e12, 1e12)
        self.out = _Notices(None, folder)
        self.out.tell = self._tell
        source = Path(plan["source"]).resolve()
        self.network = Network(source, self.out, ALL, virtual=self.virtual, tracing=Tracing(program))
        (folder / "logs").mkdir()
        self._launcher = Launcher(source, "/bin/sh", output_directory=folder / "logs", is_traced=True)

        places = {number: (f"n{number}", each["address"]) for number, each in self.servers.items()}
        places |= {
            CLIENT_HOSTS + each: (f"n{each}-client", f"127.0.20.{each}")
            for each, server in self.servers.items()
            if server["client"]
        }
        places[CONTROL] = ("control", "127.0.30.1")
        self.names = {number: name for number, (name, _) in places.items()}
        self.out.event("names", names=self.names)
        seen = machine.surroundings(folder, dict(places.values()), [str(self._system).replace("\\n", " ")])
        self.machines: dict[int, Machine] = {}
        for number, (name, address) in places.items():
            made = self.machines[number] = Machine(
                name, address, program, source, folder / "hosts" / name, seen
            )
            made.host.environment.update(self._system["env"])
            self.network.add_host(number, made.host)

    @property
    def now_us(self) -> int:
        """The virtual time."""
        return round(self.virtual.now() * SECOND_US)

    def emit(self, event: str, text: str = "", **fields: object) -> None:
        """Adds an event to the next reply."""
        self._events.append({"event": event, "text": text, **fields})
        self.has_news = True

    def _tell(self, kind: str, number: int | None, text: str) -> None:
        self.emit(kind, f"{text}." if number is None else f"{self.names[number]} {text}.")

    def take_events(self) -> list[dict[str, object]]:
        """The events since the last call."""
        events, self._events = self._events, []
        return events

    def spawn(self, task: Task) -> None:
        """Starts a task."""
        self._tasks[task] = Wait(0)

    def run_until(self, end_us: int) -> None:
        """Returns earlier if there are events."""
        while True:
            self.has_news = False
            for task, wait in list(self._tasks.items()):
                if wait.until_us <= self.now_us or wait.condition():
                    self.has_news = True
                    try:
                        self._tasks[task] = next(task)
                    except StopIteration:
                        del self._tasks[task]
            if self._events or (self.now_us >= end_us and not self.has_news):
                return
            due_us = min([end_us, *(wait.until_us for wait in self._tasks.values())])
            self.virtual.run_until(int(due_us), lambda: self.has_news)

    # Servers

    def boot(self) -> Task:
        """Starts all servers, waits until they are ready, and runs the system's setup."""
        for number in self.servers:
            self.spawn(self.install(number))
        end_us = self.now_us + self._timeout_us

        def give_up_in_time(why: str) -> None:
            if self.now_us >= end_us:
                self.emit("failed", f"After {self._timeout_us // SECOND_US} s, {why}")

        yield from self.await_readiness(give_up_in_time)
        if self._system["setup"]:
            yield from self._set_up(CONTROL, self._system["setup"])
        for number in self.servers:
            self.sync(number)
        self.emit("ready")

    def install(self, number: int) -> Task:
        """Sets up a server with an empty disk, and starts it."""
        server = self.servers[number]
        self.machines[number].write_files(server["files"])
        if server["setup"]:
            yield from self._set_up(number, server["setup"])
        self.start_server(number)

    def start_server(self, number: int) -> None:
        """Starts a server that is not running."""
        server, target = self.servers[number], self.machines[number]
        self._start(number, server["run"], has_power_loss="power-loss" in server["faults"])
        target.may_exit_until_us = math.inf if target.is_disk_full else -math.inf
        target.apply_conditions()

    def is_serving(self, number: int) -> bool:
        """Whether the process on a server's host is the server."""
        return (
            self.machines[number].process is not None
            and self._commands[number] is self.servers[number]["run"]
        )

    def sync(self, number: int) -> None:
        """Makes everything that a server has written durable."""
        if process := self.machines[number].process:
            process.ask("sync")

    def power_off(self, number: int) -> list[str]:
        """Stops a server as a power loss would, and describes what it has lost."""
        target = self.machines[number]
        losses = target.process.ask("power-off") if target.process else []
        self.stop(number)
        return losses + target.clear_shared_memory()

    def stop(self, number: int) -> None:
        """Kills the process on a host, if there is one."""
        target = self.machines[number]
        process, target.process = target.process, None
        if process is not None:
            process.kill()
            self.network.kill(number)
            process.follow_errors()
            process.reap()
            self.out.event("died", server=number)
            self.network.died(number)

    def await_readiness(self, on_delay: Callable[[str], None]) -> Task:
        """Checks one server after the other, and calls `on_delay` with the reason for each failed check."""
        for number in self.servers:
            began_us = self.now_us
            while why := (yield from self._check(number, self.now_us < began_us + PORT_WAIT_US)):
                process = self.machines[number].process
                output = process.last_output() if process else ""
                on_delay(
                    f"server n{number} is not ready: {why}" + f"\nIts last output:{output}" * bool(output)
                )
                yield Wait(self.now_us + POLL_US)

    def _check(self, number: int, needs_port: bool) -> Generator[Wait, None, str]:
        server, process = self.servers[number], self.machines[number].process
        if process is None or process.has_exited or not self.is_serving(number):
            return "it is not running"
        if (needs_port or not server["ready"]) and not self.network.has_open_ports(number):
            return f"it has opened no port on {server['address']} or on 0.0.0.0"
        return (yield from self._run(CONTROL, server["ready"], CHECK_US)) if server["ready"] else ""

    def _set_up(self, number: int, command: Command) -> Task:
        if why := (yield from self._run(number, command, self._timeout_us)):
            self.emit("failed", f"The setup on {self.names[number]} has failed: {why}")
            yield Wait(math.inf)

    def _run(self, number: int, command: Command, limit_us: int) -> Generator[Wait, None, str]:
        """Runs a command to its end. Returns why it has failed, if it has."""
        target = self.machines[number]
        self._start(number, [command])
        process, target.may_exit_until_us = target.process, math.inf
        assert process is not None
        yield Wait(self.now_us + limit_us, lambda: process.has_exited)
        status = process.status() if process.has_exited else f"no end after {limit_us // SECOND_US} s"
        output = process.last_output()
        self.stop(number)
        return (
            ""
            if status == "exit status 0"
            else f"the command in line {command['line']} gave {status}{output}"
        )

    # Clients

    def start_client(self, node: int) -> None:
        """Starts the client of a server."""
        self._start(CLIENT_HOSTS + node, [self.servers[node]["client"]], is_interactive=True)

    def write(self, node: int, text: str) -> None:
        """Sends a line to a client."""
        if process := self.machines[CLIENT_HOSTS + node].process:
            self.out.event("sent", server=CLIENT_HOSTS + node, text=text)
            process.ask(f"input {text}")
            process.due_us = min(process.due_us, self.now_us)

    def _hear(self, node: int, unfinished: bytearray, data: bytes) -> None:
        unfinished += data
        if b"\n" in data:
            *lines, unfinished[:] = unfinished.split(b"\n")
            for text in (line.decode(errors="replace") for line in lines):
                self.out.event("heard", server=CLIENT_HOSTS + node, text=text)
                self.emit("line", text, node=node)
        if len(unfinished) > LINE_BYTES_MAX:
            self.emit("failed", f"The client of n{node} wrote more than 64 MiB without a newline.")

    # Processes

    def _start(
        self, number: int, commands: list[Command], has_power_loss: bool = False, is_interactive: bool = False
    ) -> None:
        target = self.machines[number]
        target.starts, target.may_exit_until_us = target.starts + 1, -math.inf
        self._commands[number] = commands
        self._starts.update((number, each["line"]) for each in commands)
        self.network.host_for_start(number, 0)
        launcher = replace(self._launcher, output_name=target.name)
        words = ["-c", target.script(commands)]
        process = self.virtual.start(
            launcher, target.host, number, target.starts, words, has_power_loss, is_interactive
        )
        target.process, process.on_exit = process, partial(self._note_exit, number)
        self.out.event("start", server=number)
        capture, unfinished = self.out.capture, bytearray()
        assert capture is not None

        def on_output(stream: str, data: bytes) -> None:
            if is_interactive and stream == OUT:
                self._hear(number - CLIENT_HOSTS, unfinished, data)
            else:
                capture.write_bulk("stderr", server=number, stream=stream, text=data.decode(errors="replace"))

        process.on_output = on_output

    def _note_exit(self, number: int) -> None:
        target, self.has_news = self.machines[number], True
        assert target.process is not None
        line, how = target.exit_of(self._commands[number])
        output = target.process.last_output()
        if how in CANNOT_RUN and self._starts[number, line] == 1:
            self.emit("error", f"the command in line {line} cannot run on {target.name}:{output}")
        elif self.now_us > target.may_exit_until_us:
            who = f"Server n{number}" if number in self.servers else f"The client of n{number - CLIENT_HOSTS}"
            self.emit("failed", f"{who} exited unexpectedly: the command in line {line} gave {how}{output}")

    def finish(self) -> None:
        """Ends the run, and leaves the servers' files in `files`."""
        self.emit("observed", f"traffic {self.virtual.fingerprint()}")
        self.out.event("finish")
        for number in self.servers:
            self.sync(number)
        self.close()
        (self._folder / "files").mkdir()
        for number in self.servers:
            self.machines[number].folder.rename(self._folder / "files" / self.names[number])

    def close(self) -> None:
        """Kills all processes. May be called again."""
        self.network.stop_relay()
        for number in self.machines:
            self.stop(number)
