"""Carries out a script or a session, and turns each way in which it can end into an exit status."""

from __future__ import annotations

import signal
import traceback
from collections.abc import Callable, Iterator

from ovid_master.commands.options import STATUS_OK, STATUS_PROBLEM
from ovid_master.run import inspection
from ovid_master.run.allowance import MasterFlood
from ovid_master.run.debugging import Debugging
from ovid_master.run.grid import Interrupted, LimitReached
from ovid_master.run.relay_control import RelayError
from ovid_master.run.runner import BaseRun
from ovid_master.system import clock
from ovid_master.system.traced_host import Unavailable
from ovid_master.trace import report
from ovid_master.trace.report import OutputLost
from ovid_master.virtual_time.engine import Unsupported
from ovid_master.virtual_time.virtual_time import Flood, Stopped

# How long an interrupted master waits for an engine that may be waiting for a person.
INTERRUPT_SECONDS = 1
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def debugged(run: BaseRun, debugging: Debugging, lines: Iterator[bytes]) -> int:
    """A script in virtual time. The moment of `--stop-at` may be its end, also if a problem ends it."""

    def body() -> None:
        debugging.begin()
        by_script(run, lines)

    return max(guarded(run, body), guarded(run, debugging.end))


def by_hand(run: BaseRun) -> None:
    """Carries out the commands that a person types."""
    from ovid_master.run.interactive import Session  # Only here: it may load what a plain run does not need.

    Session(run).loop()


def by_script(run: BaseRun, lines: Iterator[bytes]) -> None:
    """Carries out the lines of a script."""
    for number, raw in enumerate(lines, start=1):
        if not run.execute(number, raw):
            break
    run.end()
    inspection.report_line_log(run.grid)
    inspection.report_threads(run.grid)


def guarded(run: BaseRun, body: Callable[[], None]) -> int:
    """Carries out the script or the session; the exit status, whatever happens in it."""
    out = run.out
    try:
        body()
    except LimitReached:
        if run.end_of_time:
            out.message(run.end_of_time)
        out.problem(
            report.LIMIT, "the run reached its time limit (--limit); the rest of the script was skipped"
        )
    except RelayError as error:
        out.problem(report.NO_RELAY, f"the relay failed: {error}")
    except Unavailable as error:
        if clock.current.is_virtual:
            out.problem(report.NO_VIRTUAL_TIME, f"virtual time is not available here: {error}")
        else:
            out.problem(report.NO_RELAY, f"the relay failed: {error}")
    except Unsupported as error:
        if run.grid.interrupted_by is not None:
            raise Interrupted(run.grid.interrupted_by) from error
        out.problem(report.UNSUPPORTED, f"cannot continue in virtual time: {error}", error.server)
    except Stopped:
        return STATUS_PROBLEM
    except MasterFlood as flood:
        out.problem(report.FLOOD, str(flood), flood.server, receiver=report.MASTER)
    except Flood as flood:
        # Only an assignment that states the limit can make it a failure.
        is_stated = run.lab.fault_model.messages_max is not None
        out.problem(report.FLOOD if is_stated else report.UNSUPPORTED, str(flood), flood.server)
    except (Interrupted, OutputLost):
        raise
    except Exception as error:  # Whatever it is, the servers must be ended and the record closed.
        out.message(report.ERROR_MESSAGE)
        out.problem(report.INTERNAL, f"{type(error).__name__}: {error}")
        traceback.print_exc()
    return STATUS_PROBLEM if out.problem_count else STATUS_OK


def heeded_signals() -> list[signal.Signals]:
    """Leaves out the signals that were ignored at startup, as under nohup or in a background job."""
    return [number for number in SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]


def interrupt(run: BaseRun, number: int) -> None:
    """Asks the run to end at its next wait: an exception thrown into a start could lose what was just started."""
    run.grid.interrupted_by = number
    run.grid.wake()
    if (virtual := run.grid.network.virtual) and virtual.engine.console:
        signal.signal(signal.SIGALRM, lambda *_: virtual.engine.kill())
        signal.alarm(INTERRUPT_SECONDS)
