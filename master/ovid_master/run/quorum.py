"""Carries out the command `quorum`. The engine's schedule decides the moves, and this turns them into script lines."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Any

from ovid_master.run.grid import Grid
from ovid_master.script import faults
from ovid_master.script.lab_file import START, LabFile
from ovid_master.script.labs import Lab
from ovid_master.script.script import SLEEP, Mistake, verb_of
from ovid_master.system import clock

# A recorded `await` allows this much more time than its step took.
AWAIT_MARGIN_MS = 300
# The numbers of the requests lie above those that scripts usually have.
FIRST_NUMBER = 1001
SERVERS_MIN = 3


class Quorums:
    """Lives as long as the run, so that no two requests have the same number."""

    def __init__(
        self, grid: Grid, lab: Lab | LabFile, do: Callable[[str], bool], record: Callable[[str], None]
    ) -> None:
        """`do` records a line and carries it out, and returns whether the script can go on."""
        self._grid, self._lab, self._do, self._record = grid, lab, do, record
        self._numbers = count(FIRST_NUMBER)

    def run(self, text: str, rounds: faults.Rounds, servers: list[int]) -> bool:
        """Plays the rounds among these servers. Returns whether the script can go on."""
        virtual, allowed = self._grid.network.virtual, self._lab.fault_model.allowed
        verb = verb_of(rounds.request, self._lab)
        assert virtual is not None and verb is not None and verb.answer is not None
        if len(servers) < SERVERS_MIN or self._grid.network.paused:
            reason = f"it needs at least {SERVERS_MIN} running servers, of which none is paused"
            raise Mistake(f"Invalid command: {text}", reason)
        virtual.engine.tell(
            "quorum",
            seed=rounds.seed,
            rounds=rounds.count,
            servers=servers,
            may_reset=faults.RESET in allowed,
            may_restart=faults.KILL in allowed,
        )
        try:
            return self._play(rounds, servers, verb.answer)
        finally:
            virtual.engine.tell("quorum_end")

    def _play(self, rounds: faults.Rounds, servers: list[int], answer: str) -> bool:
        virtual, answered = self._grid.network.virtual, None
        assert virtual is not None
        while moves := virtual.engine.ask("quorum_moves", answered=answered):
            answered = None
            for name, *arguments in moves:
                if name == faults.AWAIT:
                    answered = self._await(answer, arguments[0])
                elif not all(map(self._do, self._lines(rounds, servers, name, arguments))):
                    return False
            if any(self._grid.servers[server].lost for server in servers):
                # The model decides what a death means, and needs the rest of the script for that.
                paused = sorted(self._grid.network.paused)
                return all(map(self._do, [faults.HEAL, *(f"{faults.RESUME} {each}" for each in paused)]))
        return True

    def _lines(self, rounds: faults.Rounds, servers: list[int], name: str, arguments: list[Any]) -> list[str]:
        words = [
            (",".join(map(str, each)) or "*") if isinstance(each, list) else str(each) for each in arguments
        ]
        if name == "request":
            return [f"{words[0]} {rounds.request.replace(faults.NUMBER_MARK, str(next(self._numbers)))}"]
        if name == "read":
            return [f"{words[0]} {rounds.read}"]
        if name == "restart":
            return [f"{faults.KILL} {words[0]}", f"{START} {words[0]}"]
        if name == faults.PARTITION:
            words += [str(server) for server in servers if server not in arguments[0]]
        return [" ".join([name, *words])]

    def _await(self, word: str, limit_ms: int) -> int | None:
        """Waits for the step that the schedule expects, or for an answer. Returns the server that has answered."""
        virtual, began_at, answered = self._grid.network.virtual, clock.now(), list[int]()
        assert virtual is not None

        def hear(server: int, line: str) -> None:
            answered.extend([server] if line.partition(" ")[0] == word else [])

        # While the schedule runs, the engine keeps the steps to itself.
        virtual.quorum_step, virtual.watcher, self._grid.on_heard = None, lambda _: False, hear
        try:
            self._grid.wait(lambda: bool(answered or virtual.quorum_step), limit_ms / 1000)
        finally:
            virtual.watcher = self._grid.on_heard = None
        within = f"within {int((clock.now() - began_at) * 1000) + AWAIT_MARGIN_MS}"
        if answered:
            self._record(f"{faults.AWAIT} answer {word} of {answered[0]} {within}")
        elif step := virtual.quorum_step:
            self._record(f"{faults.AWAIT} step {step[1]} of {step[0]} {within}")
        else:
            self._record(f"{SLEEP} {limit_ms}")
        return answered[0] if answered else None
