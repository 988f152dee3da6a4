"""Looks into servers in virtual time: what their threads wait for, and their failed calls."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from ovid_master.run.grid import Grid, Server
from ovid_master.trace import report

SERVERS_MAX = 5


def waits(servers: Iterable[Server]) -> str:
    """Lines that say what the threads of the servers wait for, to append to a problem. Empty in real time."""
    lines = []
    for server in list(servers)[:SERVERS_MAX]:
        counts = Counter(server.process.waits())
        lines += [
            f"server {server.id}: {'one thread' if count == 1 else f'each of {count} threads'} {text}"
            for text, count in counts.items()
        ]
    return "".join(f"\n    {line}" for line in lines)


def report_failed_calls(grid: Grid, server: Server) -> None:
    """Shows the last failed system calls of a server that has not started, or says how to get them."""
    virtual = grid.network.virtual
    if virtual is None:
        return
    if not virtual.logs_calls:
        grid.out.note("to see its last failed system calls, add --syscall-log and --trace DIR", server.id)
    elif calls := virtual.engine.ask("failed_calls", host=server.id):
        grid.out.event(report.FAILED_CALLS, server=server.id, calls=calls)
        grid.out.note("\n    | ".join(["its last failed system calls:", *calls]), server.id)


def report_line_log(grid: Grid) -> None:
    """At the end of a run with `--line-log`, records the lines of code that each step has run."""
    virtual = grid.network.virtual
    if virtual is not None and virtual.has_line_log:
        grid.out.event(report.LINE_LOG, steps=virtual.engine.ask("end_line_log"))


def report_threads(grid: Grid) -> None:
    """At the end of a run, tells of the last hold of a thread, and of threads that are blocked on locks."""
    virtual, out = grid.network.virtual, grid.out
    if virtual is None:
        return
    last = virtual.engine.ask("last_hold") if virtual.is_preempted else None
    if last:
        began = last["at_us"] / 1e6
        out.event(
            report.LAST_HOLD, server=last["host"], number=last["number"], began=began, text=last["text"]
        )
    # The search traces a script again when it has failed.
    if out.problem_count or (last and out.capture):
        found = virtual.engine.ask("deadlocks") or []
        if isinstance(found, str):
            out.note(f"the run cannot be copied to look for deadlocks: {found}")
            return
        for deadlock in found:
            out.event(report.DEADLOCK, server=deadlock["host"], text=deadlock["text"])
            out.note(deadlock["text"], deadlock["host"])
