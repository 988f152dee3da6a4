"""Passes the flags for debugging to the engine, which stops the run, looks into it and serves debuggers."""

from __future__ import annotations

from ovid_master.run.grid import Grid
from ovid_master.system.debug_flags import DebugFlags
from ovid_master.trace import report
from ovid_master.virtual_time.engine import text_of
from ovid_master.virtual_time.virtual_time import Stopped, VirtualTime


class Debugging:
    """The debugging of one run. A method raises Stopped if the run must not go on, after it has said why."""

    def __init__(self, flags: DebugFlags, virtual: VirtualTime, grid: Grid) -> None:
        self._flags, self._virtual, self._grid = flags, virtual, grid
        self._engine, self._out = virtual.engine, grid.out

    def begin(self) -> None:
        """Call this before the first server starts. Without a console, `--attach` only loads the agent."""
        flags = self._flags
        if self._engine.console:
            self._engine.tell("console")
        if flags.attach is not None:
            self._engine.tell("load_agent", host=int(flags.attach), debugger=flags.debugger)
        if flags.stop_at is not None:
            self._end_on(self._engine.ask("stop_at", moment=flags.stop_at), "--stop-at")
            self._virtual.on_stop = self._stop
        elif flags.attach is not None and self._engine.console:
            self._attach(flags.attach)

    def end(self) -> None:
        """Call this before the servers are killed."""
        if self._virtual.on_stop is not None and not self._engine.is_closed:
            self._virtual.on_stop = None
            self._end_on(self._engine.ask("stop_at_end"), "--stop-at")
            self._stop()
        if self._flags.attach is None and not self._engine.console:
            return
        state = self._engine.ask("debugging") or {}
        self._end_on(state.get("failure"), f"--attach {self._flags.attach}")
        if agent := state.get("agent"):
            self._out.event(report.AGENT, debugger=agent)
            self._out.note(
                f"the agent of {agent} has changed the timing, so a run without it may end differently"
            )
        if state.get("used"):
            self._out.note("a debugger took part in this run, so it does not count as a success")
            raise Stopped
        if self._flags.attach is not None and self._engine.console:
            why = "no debugger was attached, because the server ran no program for it"
            self._end_on(why, f"--attach {self._flags.attach}")

    def _stop(self) -> None:
        if self._flags.looks:
            self._look()
        if self._flags.attach is None:
            raise Stopped
        self._attach(self._flags.attach)

    def _look(self) -> None:
        assert self._out.capture is not None
        flags = self._flags
        seen = self._engine.ask(
            "look",
            hosts=sorted(self._grid.servers),
            folder=text_of(self._out.capture.folder.absolute()),
            writes_cores=flags.writes_cores,
            commands=[{"host": int(host), "command": text_of(command)} for host, command in flags.exec],
            shell=None if flags.shell is None else int(flags.shell),
        )
        cores = [name for name in seen["files"] if name.endswith(".core")]
        self._out.stopped("\n".join(filter(None, [seen["text"].rstrip(), seen["error"]])), cores)
        self._out.note(f"the files are in {self._out.capture.folder}")

    def _attach(self, host: str) -> None:
        error = self._engine.ask("attach", host=int(host), debugger=self._flags.debugger)
        self._end_on(error, f"--attach {host}")

    def _end_on(self, error: str | None, flag: str) -> None:
        if error:
            self._out.stopped(f"{flag}: {error}", [])
            raise Stopped
