"""The commands that react to what the servers do: `disrupt`, `quorum`, `await` and `kill ID after N`.

The adversary acts only through ordinary script lines, and only between the steps of virtual time. It records these
lines, so a lab's model sees familiar events, and a script with them in place of `disrupt` gives the same run. A fault
that follows a message is recorded after an `await` for that message, so it still does if the servers' timing changes.

It does not know the wire format. A step's *behaviour* is the shape that the engine gives its messages, together with
that of the server's previous step. Every behaviour gets about the same number of faults. Most of them therefore follow
rare messages, such as votes, rather than heartbeats.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Hashable
from dataclasses import dataclass

from ovid_master.run.grid import Grid
from ovid_master.run.quorum import AWAIT_MARGIN_MS, Quorums
from ovid_master.run.strikes import Cluster, Strikes, spread
from ovid_master.script import faults
from ovid_master.script.faults import Disruption, Fault
from ovid_master.script.lab_file import PORT, START, LabFile
from ovid_master.script.labs import Lab
from ovid_master.script.script import SLEEP, Command, Mistake
from ovid_master.system import clock
from ovid_master.virtual_time.virtual_time import Activity

# Each `disrupt` aims at a number of faults from this range.
STRIKES = (1.2, 8.0)
CHANCE_MAX = 0.5
# A deep bug takes several faults of one style, so consecutive commands mostly keep theirs.
STYLE_CHANGE = 0.08
# A cluster that only repeats itself is disturbed after a multiple of the command's duration in this range.
CALM = (0.4, 2.5)
FIRST_RESTART_PORT = 12000


@dataclass(order=True)
class _Planned:
    due: float
    number: int
    line: str


class Adversary:
    """Lives as long as the run, and so knows which behaviours it has seen."""

    def __init__(self, grid: Grid, lab: Lab | LabFile, execute: Callable[[str], bool]) -> None:
        """`execute` carries out a line, and returns whether the script can go on."""
        self._grid, self._lab, self._execute = grid, lab, execute
        self._starts: dict[int, Command] = {}
        self._restarts = 0
        self._groups: tuple[tuple[int, ...], ...] = ()
        self._seen: Counter[Hashable] = Counter()
        self._previous: dict[int, int] = {}
        self._share = 0.0  # the number of faults that all commands so far have aimed at
        self._style_seed: int | None = None
        self._lines: list[str] = []
        # The time since the last of those lines, and each server's steps in it.
        self._waited_ms = 0.0
        self._steps: Counter[int] = Counter()
        self._quorums = Quorums(grid, lab, self._do, self._record)

    def note(self, command: Command) -> None:
        """Remembers how each server was started, and the partition."""
        if command.fault is not None and command.fault.kind in (faults.PARTITION, faults.HEAL):
            self._groups = command.fault.groups
        if command.verb is not None and command.verb.does == START:
            self._starts[command.server] = command

    def run(self, command: Command, fault: Fault) -> bool:
        """Carries out a command. Returns whether the script can go on."""
        if self._grid.network.virtual is None:
            raise Mistake(f"Invalid command: {command.text}", "it needs --virtual-time")
        self._grid.check_fault(fault, command.text)
        if fault.answer:
            self._await_answer(fault.ids()[0], fault.answer, fault.limit_ms / 1000)
            return True
        if fault.kind == faults.AWAIT and not fault.after:
            self._await_hold(fault.ids()[0], fault.limit_ms / 1000)
            return True
        if fault.after:
            server, left = fault.ids()[0], iter(range(fault.after - 1, -1, -1))
            self._wait(fault.limit_ms / 1000, lambda activity: activity.server == server and not next(left))
            return fault.kind == faults.AWAIT or self._execute(f"{faults.KILL} {server}")
        self._lines, self._waited_ms, self._steps = [], 0.0, Counter()
        try:
            if fault.rounds:
                return self._quorums.run(command.text, fault.rounds, sorted(self._cluster().running))
            assert fault.disruption is not None
            return self._disrupt(fault.disruption)
        finally:
            self._record_wait(None)
            self._grid.out.event("expanded", lines=self._lines)

    def _await_answer(self, server: int, word: str, seconds: float) -> None:
        heard: set[tuple[int, str]] = set()
        self._grid.on_heard = lambda sender, line: heard.add((sender, line.partition(" ")[0]))
        try:
            self._grid.wait(lambda: (server, word) in heard, seconds)
        finally:
            self._grid.on_heard = None

    def _await_hold(self, server: int, seconds: float) -> None:
        virtual = self._grid.network.virtual
        assert virtual is not None
        virtual.await_hold(server, True)
        self._grid.wait(lambda: not virtual.is_hold_awaited, seconds)
        if virtual.is_hold_awaited:
            virtual.await_hold(server, False)

    def _disrupt(self, disruption: Disruption) -> bool:
        rng = random.Random(disruption.seed)
        kinds = [kind for kind in disruption.kinds if kind != faults.KILL or self._lab.has_ids]
        if self._style_seed is None or rng.random() < STYLE_CHANGE:
            self._style_seed = rng.getrandbits(32)
        style = random.Random(self._style_seed)
        wanted = spread(style, *STRIKES)
        strikes = Strikes(rng, style, kinds, disruption.milliseconds, self._lab.fault_model.delay_ms_max)
        self._share += wanted
        ends_at, agenda = clock.now() + disruption.milliseconds / 1000, list[_Planned]()
        calm_until = clock.now() + self._calm_seconds(rng, disruption, wanted)
        while clock.now() < ends_at:
            due = min(ends_at, calm_until, *(each.due for each in agenda))
            trigger = self._wait(
                due - clock.now(), lambda seen: rng.random() < self._chance(seen, disruption)
            )
            now = clock.now() + clock.current.resolution_seconds * 2
            if trigger or now >= calm_until:
                calm_until = now + self._calm_seconds(rng, disruption, wanted)
                plan = strikes.choose(self._cluster(), trigger)
                if plan and trigger:
                    self._record_wait(trigger)
                for seconds, line in plan:
                    agenda.append(
                        _Planned(now + seconds if seconds else 0.0, len(self._lines) + len(agenda), line)
                    )
                agenda.sort()
            while agenda and agenda[0].due <= now:
                if not self._do(agenda.pop(0).line):
                    return False
            if now >= ends_at:
                break
        # Later lines of the script expect the servers to run.
        return all(self._do(each.line) for each in agenda)

    @staticmethod
    def _calm_seconds(rng: random.Random, disruption: Disruption, wanted: float) -> float:
        factor = rng.expovariate(wanted) if disruption.strategy == faults.BLIND else rng.uniform(*CALM)
        return factor * disruption.milliseconds / 1000

    def _chance(self, activity: Activity, disruption: Disruption) -> float:
        if disruption.strategy == faults.BLIND:
            return 0.0
        behaviour: Hashable = None
        if disruption.strategy == faults.RARE:
            behaviour = self._previous.get(activity.server), activity.shape
            self._previous[activity.server] = activity.shape
        self._seen[behaviour] += 1
        return min(CHANCE_MAX, self._share / len(self._seen) / self._seen[behaviour])

    def _cluster(self) -> Cluster:
        """The servers. Programs that another verb has started, such as Bayou's clients, are left alone."""
        first = next(iter(self._starts.values()), None)
        clients = {each for each, start in self._starts.items() if first and start.verb != first.verb}
        servers = [each for each in self._grid.servers.values() if each.id not in clients]
        running = [each.id for each in servers if each.lost is None]
        killable = [each.id for each in servers if each.lost is None and not each.may_end]
        cut = {
            server: [each for other in self._groups if other != group for each in other]
            for group in self._groups
            for server in group
        }
        return Cluster(sorted(each.id for each in servers), running, killable, self._grid.network.paused, cut)

    def _wait(self, seconds: float, is_trigger: Callable[[Activity], bool]) -> Activity | None:
        """Like a `sleep` that ends early at a trigger."""
        virtual, began_at, found = self._grid.network.virtual, clock.now(), list[Activity]()
        assert virtual is not None

        def watch(activity: Activity) -> bool:
            if not found:
                self._steps[activity.server] += 1
                found.extend([activity] if is_trigger(activity) else [])
            return bool(found)

        virtual.watcher = watch
        try:
            self._grid.wait(lambda: bool(found), seconds)
        finally:
            virtual.watcher = None
            self._waited_ms += (clock.now() - began_at) * 1000
        return found[0] if found else None

    def _record_wait(self, trigger: Activity | None) -> None:
        if trigger is not None:
            count, limit_ms = self._steps[trigger.server], int(self._waited_ms) + AWAIT_MARGIN_MS
            self._lines.append(f"{faults.AWAIT} step {count} of {trigger.server} within {limit_ms}")
        elif self._waited_ms:
            self._lines.append(f"{SLEEP} {self._waited_ms:.3f}".removesuffix(".000"))
        self._waited_ms, self._steps = 0.0, Counter()

    def _record(self, line: str) -> None:
        self._lines.append(line)

    def _do(self, line: str) -> bool:
        word, _, server = line.partition(" ")
        if word == START:
            line = self._restart_line(self._starts[int(server)])
        self._record_wait(None)
        self._lines.append(line)
        return self._execute(line)

    def _restart_line(self, start: Command) -> str:
        assert start.verb is not None
        self._restarts += 1
        words = list(start.words)
        words[start.verb.arguments.index(PORT)] = str(FIRST_RESTART_PORT + self._restarts % 1000)
        return " ".join([str(start.server), start.word, *words])
