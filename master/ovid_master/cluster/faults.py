"""Injects the faults that crates/maelstrom/src/cli/virtual_time/system/faults.rs has planned."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable
from typing import Any

from ovid_master.cluster.cluster import Cluster, Task, Wait
from ovid_master.script import faults
from ovid_master.virtual_time.virtual_time import SECOND_US, Activity

Fault = dict[str, Any]
CRASHES = ("kill", "power-loss", "wipe")
# How long a crash waits for an idle server.
CRASH_WAIT_US = SECOND_US
# A server that has seen a write fail may need this long to exit.
SHUTDOWN_US = 10 * SECOND_US
LOSSES_SHOWN = 5


class Faults:
    """Faults of different kinds overlap. All end by the time limit."""

    def __init__(self, cluster: Cluster, skews: list[Fault]) -> None:
        self._cluster, self._end_us = cluster, 0
        # For each crash that waits, its first server, the steps left to it, and whether only the disk counts.
        self._countdowns: dict[int, list[int]] = {}
        for fault in skews:
            self._announce(fault)
            self._shift_clocks(fault, 1)

    def schedule(self, planned: list[Fault], limit_us: int) -> None:
        """The load starts now."""
        now_us = self._cluster.now_us
        self._end_us = now_us + limit_us
        later = [fault for fault in planned if fault["kind"] != "clock-skew"]
        self._cluster.spawn(self._begin_in_turn(later, now_us))

    def _begin_in_turn(self, planned: list[Fault], origin_us: int) -> Task:
        for fault in planned:
            yield Wait(origin_us + fault["at_us"])
            # The planned end comes before the next fault of this kind, even if this one starts late.
            end_us = min(origin_us + fault["at_us"] + fault["duration_us"], self._end_us)
            self._cluster.spawn((self._crash if fault["kind"] in CRASHES else self._hold)(fault, end_us))
        # The other tasks come first at the time limit.
        yield Wait(self._end_us + 1)
        yield from self._cluster.await_readiness(lambda why: self._cluster.emit("unready", why))
        self._cluster.emit("ready")

    def _hold(self, fault: Fault, end_us: int) -> Task:
        switches: dict[str, Callable[[Fault, bool], None]] = {
            "partition": self._partition,
            "delay": self._delay,
            "reset": self._reset,
            "pause": self._pause,
            "disk-full": self._fill_disks,
            "clock-jump": lambda fault, is_on: self._shift_clocks(fault, 1 if is_on else -1),
        }
        self._announce(fault)
        switches[fault["kind"]](fault, True)
        yield Wait(end_us)
        switches[fault["kind"]](fault, False)
        self._cluster.emit("fault-ended")

    def _crash(self, fault: Fault, end_us: int) -> Task:
        """Strikes right after a message or before a write, where a missing sync shows."""
        cluster = self._cluster
        if fault["kind"] == "wipe":  # There is only one, so it must not miss.
            yield Wait(self._end_us, lambda: cluster.is_serving(fault["servers"][0]))
        delay_us = fault["after_disk_us"] or 0
        countdown = self._countdowns[fault["number"]] = [
            fault["servers"][0],
            fault["after"] + 1,
            bool(delay_us),
        ]
        cluster.virtual.watcher = self._count
        yield Wait(min(cluster.now_us + CRASH_WAIT_US, self._end_us), lambda: countdown[1] <= 0)
        del self._countdowns[fault["number"]]
        cluster.virtual.watcher = self._count if self._countdowns else None
        if delay_us:
            yield Wait(min(cluster.now_us + delay_us, self._end_us))
        victims = [number for number in fault["servers"] if cluster.is_serving(number)]
        self._announce(fault)
        for number in fault["servers"]:
            if fault["kind"] == "power-loss" and (number in victims or not cluster.machines[number].process):
                self._announce_losses(fault, number, cluster.power_off(number))
            elif number in victims:
                if fault["kind"] == "kill":
                    cluster.sync(number)  # The operating system outlives the process, and writes its data.
                cluster.stop(number)
        yield Wait(end_us)
        for number in victims:
            if fault["kind"] == "wipe":
                cluster.machines[number].wipe()
                yield from cluster.install(number)
            else:
                cluster.start_server(number)
        cluster.emit("fault-ended")

    def _count(self, activity: Activity) -> bool:
        for countdown in self._countdowns.values():
            if countdown[0] == activity.server and (activity.is_using_disk or not countdown[2]):
                countdown[1] -= 1
                self._cluster.has_news |= countdown[1] <= 0
        return False

    def _announce(self, fault: Fault) -> None:
        down = [f"n{number}" for number in fault["servers"] if not self._cluster.is_serving(number)]
        is_missing = down and fault["kind"] in (*CRASHES, "pause")
        text = fault["text"] + (f" (already down: {', '.join(down)})" if is_missing else "")
        self._cluster.emit("fault", text, number=fault["number"], is_hit=self._hits(fault))
        self._cluster.out.event("fault", text=text)

    def _hits(self, fault: Fault) -> bool:
        """Whether a fault that begins now concerns a running server."""
        if fault["kind"] == "clock-skew":  # It lasts from the servers' start to the end.
            return True
        hosts = itertools.chain(*fault["cuts"]) if fault["kind"] == "partition" else fault["servers"]
        cluster = self._cluster
        processes = (
            cluster.machines[each].process
            for each in hosts
            if each in cluster.servers and cluster.is_serving(each)
        )
        return any(process and not process.has_exited for process in processes)

    def _announce_losses(self, fault: Fault, server: int, losses: list[str]) -> None:
        if losses:
            more = [f"and {len(losses) - LOSSES_SHOWN} more in log.txt"] * (len(losses) > LOSSES_SHOWN)
            text = f"n{server} lost {', '.join(losses[:LOSSES_SHOWN] + more)}"
            self._cluster.emit("observed", f"fault {fault['number']}: {text}")
            self._cluster.out.event("fault", text="\n".join(f"n{server} lost {loss}" for loss in losses))

    def _partition(self, fault: Fault, is_on: bool) -> None:
        for one, cuts in itertools.groupby(fault["cuts"], key=lambda cut: cut[0]):
            self._cluster.network.set_broken(one, [other for _, other in cuts], is_on)

    def _delay(self, fault: Fault, is_on: bool) -> None:
        for number, amount_ms in zip(fault["servers"], fault["amounts_ms"]):
            self._inject(f"delay {number} * {amount_ms * is_on}")

    def _reset(self, fault: Fault, is_on: bool) -> None:
        for number in fault["servers"] * is_on:
            self._inject(f"reset {number} *")

    def _pause(self, fault: Fault, is_on: bool) -> None:
        cluster, word = self._cluster, faults.PAUSE if is_on else faults.RESUME
        for number in fault["servers"]:
            if cluster.is_serving(number) and (number in cluster.network.paused) != is_on:
                self._inject(f"{word} {number}")
                cluster.out.event("fault", text=f"{word} n{number}")
                target = cluster.machines[number]
                if target.may_exit_until_us >= cluster.now_us and not target.is_disk_full:
                    target.may_exit_until_us = math.inf if is_on else cluster.now_us + SHUTDOWN_US

    def _fill_disks(self, fault: Fault, is_on: bool) -> None:
        """A server may exit while its disk is full. It is restarted when there is space again."""
        cluster = self._cluster
        for number in fault["servers"]:
            target = cluster.machines[number]
            target.is_disk_full = is_on
            if not cluster.is_serving(number):
                continue
            target.apply_conditions()
            is_held = is_on or number in cluster.network.paused
            target.may_exit_until_us = math.inf if is_held else cluster.now_us + SHUTDOWN_US
            if not is_on:
                cluster.spawn(self._restart_if_it_exits(number))

    def _restart_if_it_exits(self, number: int) -> Task:
        cluster, target = self._cluster, self._cluster.machines[number]
        process = target.process
        if process is None:  # A crash at the same instant has stopped the server, and restarts it.
            return
        yield Wait(math.inf, lambda: target.process is not process or process.has_exited)
        if target.process is process and not target.is_disk_full:
            cluster.stop(number)
            cluster.start_server(number)

    def _shift_clocks(self, fault: Fault, sign: int) -> None:
        for number, amount_ms in zip(fault["servers"], fault["amounts_ms"]):
            self._cluster.machines[number].calendar_offset_ms += sign * amount_ms
            if self._cluster.is_serving(number):
                self._cluster.machines[number].apply_conditions()

    def _inject(self, line: str) -> None:
        self._cluster.network.inject(faults.parse(line.split()), line.split())
