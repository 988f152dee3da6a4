"""One call of the master, from its command line to its exit status."""

from __future__ import annotations

import gc
import os
import shlex
import signal
import sys
import time

from ovid_master.commands.dry_run import dry_run
from ovid_master.commands.execution import (
    SIGNALS,
    by_hand,
    by_script,
    debugged,
    guarded,
    heeded_signals,
    interrupt,
)
from ovid_master.commands.lab_choice import build_own_servers, choose_lab, find_lab
from ovid_master.commands.options import STATUS_OK, STATUS_PROBLEM, parse_options, usage
from ovid_master.commands.script_input import peek, read_whole, script_lines
from ovid_master.commands.settings import (
    make_settings,
    open_console,
    open_report,
    trace_directory,
    virtual_time_of,
)
from ovid_master.run.debugging import Debugging
from ovid_master.run.grid import Interrupted
from ovid_master.run.lab_run import LabRun
from ovid_master.run.runner import Run
from ovid_master.script import survey
from ovid_master.script.lab_file import LabFile
from ovid_master.system import console, groups, own_program
from ovid_master.system.calling import quiet_on_closed_pipe
from ovid_master.system.costs import Costs
from ovid_master.system.debug_flags import DebugFlags
from ovid_master.trace.report import OutputLost


def program() -> int:
    """The whole program, which the grader calls in its sandbox."""
    gc.set_threshold(100_000)  # A run makes many objects, and hardly any cycles.
    return quiet_on_closed_pipe(lambda: main(sys.argv[1:]))


def main(words: list[str]) -> int:
    """Runs the master with these arguments, and returns its exit status."""
    options = parse_options(words)
    choose_lab(options)
    lab = find_lab(options.lab)
    interactive = options.script in (None, "-") and sys.stdin.isatty()
    whole = None if interactive else read_whole(options.script)
    if options.dry_run:
        return dry_run(options, lab, whole)
    build_own_servers(options, lab)
    virtual = virtual_time_of(options, lab, interactive, whole)
    if virtual and whole is None:  # Virtual time cannot wait for the rest of a script.
        whole = sys.stdin.buffer.read()
    flags = DebugFlags.of(options)
    if flags.given() and (mistake := flags.unknown_host(survey.survey(whole or b"", lab).servers)):
        usage(mistake)
    own_program.add_gdb(flags)
    costs = Costs() if options.costs else None
    if virtual:
        virtual.engine.console = console.inherited() or open_console(options, flags)
        virtual.engine.costs = costs
    out = open_report(options, trace_directory(options.trace) if options.trace else None)
    head = peek() if whole is None and not interactive else b""
    settings = make_settings(options, lab, None if interactive else whole or head, out, virtual)
    run = LabRun(lab, settings, out) if isinstance(lab, LabFile) else Run(lab, settings, out)
    for number in heeded_signals():
        signal.signal(number, lambda got, _frame: interrupt(run, got))
    recorded = groups.record("master", os.getpid(), " ".join(shlex.quote(word) for word in sys.argv))
    status = STATUS_PROBLEM
    try:
        if virtual:
            status = debugged(run, Debugging(flags, virtual, run.grid), script_lines(run, whole, head))
        elif not interactive:
            status = guarded(run, lambda: by_script(run, script_lines(run, whole, head)))
        else:
            guarded(run, lambda: by_hand(run))
            status = STATUS_OK  # What went wrong was said; it is no outcome of the session.
    except Interrupted as interrupted:
        out.note(f"interrupted by {signal.Signals(interrupted.number).name}; stopping the servers")
        status = 128 + interrupted.number
    except OutputLost as lost:
        if lost.reason:
            out.note(f"cannot write the answers: {lost.reason}")
        # Nothing more can be said there, not even by the interpreter at its end.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    finally:
        for number in SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        signal.alarm(0)
        run.grid.finish()
        groups.forget(recorded)
        if virtual and not options.record:
            out.line = 0
            out.note(
                f"{virtual.now():.1f} s of virtual time, seed {virtual.seed}, hash {virtual.fingerprint()}"
            )
        out.end(status)
    if costs:
        costs.add_time("master", time.process_time())
        print(costs, file=sys.stderr, flush=True)
    return status
