"""Finds out, by trying, how strongly this machine can separate a submission from the grader, and its servers."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile

from ovid_grader import MASTER
from ovid_grader.lab.cases import UsageError
from ovid_grader.sandbox import environment, isolation, ovid_program
from ovid_grader.sandbox.isolation import Isolation
from ovid_grader.sandbox.order import Finished, Limits, Order
from ovid_grader.sandbox.sandbox import Sandboxes
from ovid_master import CHECKOUT
from ovid_master.run.trials import NAMESPACES, PTRACE
from ovid_master.system import own_program

AUTO, OFF = "auto", "off"
RELAYS = (AUTO, NAMESPACES, PTRACE, OFF)
TRIAL_SECONDS = 90


def choose(wanted: str | None, sandboxes: Sandboxes, relay: str = OFF) -> Isolation:
    """The wanted separation, or else the best that works. `relay` is the wanted mechanism of the relay."""
    found = sandbox(wanted, sandboxes)
    if relay == OFF or found.mode == "none":
        found.why_no_relay = "it is turned off by " + ("--relay off" if relay == OFF else "--isolation none")
        return found
    found.why_no_relay = (
        f"namespaces are unavailable ({found.why_no_namespaces or 'turned off by --isolation'})"
    )
    if relay != PTRACE and found.mode == "namespaces":
        why = trial(NAMESPACES, found, sandboxes)
        found.relay, found.why_no_relay = (
            ("", f"servers cannot have namespaces ({why})") if why else (NAMESPACES, "")
        )
    if not found.relay and relay != NAMESPACES:
        why = trial_with_build(PTRACE, found, sandboxes)
        found.relay, found.why_no_relay = ("", f"ovid cannot trace servers: {why}") if why else (PTRACE, "")
    return found


def sandbox(wanted: str | None, sandboxes: Sandboxes) -> Isolation:
    """The sandbox alone, without a relay."""
    reason = ""
    if wanted in (None, "namespaces"):
        found = isolation.base("namespaces")
        reason = _try_namespaces(found, sandboxes)
        if not reason:
            return found
        found.release()
        if wanted is not None:
            raise UsageError(f"--isolation namespaces is unavailable: {reason}")
    found = isolation.base(wanted or "processes")
    found.why_no_namespaces = reason
    return found


def trial(kind: str, found: Isolation, sandboxes: Sandboxes) -> str:
    """Has the master's code isolate a server in a real sandbox. Returns why that fails, or nothing."""
    if sys.platform != "linux":
        return "this is not Linux"
    with tempfile.TemporaryDirectory(prefix="ovid-grader-") as made:
        order = _order(found, made)
        order.trial, order.relay = kind, kind == NAMESPACES
        if kind != NAMESPACES:
            order.stepper = ovid_program.runnable(found, order.folder)
            if not order.stepper:
                return own_program.NOT_FOUND
        finished = sandboxes.run(order)
    return str(json.loads(finished.stdout)) if finished.outcome.status == 0 else _failure(finished)


def trial_with_build(kind: str, found: Isolation, sandboxes: Sandboxes) -> str:
    """Like `trial`, but builds the program if it is missing or out of date in a checkout."""
    why = trial(kind, found, sandboxes)
    needs_build = why.startswith((own_program.NOT_FOUND, own_program.TOO_OLD, own_program.OTHER_VERSION))
    return trial(kind, found, sandboxes) if needs_build and build_program() else why


def build_program() -> str | None:
    """Builds the reduced ovid if this is a checkout and no other program is named. Returns its path."""
    is_checkout = all(os.path.isfile(os.path.join(CHECKOUT, name)) for name in ("Cargo.toml", "master/build"))
    if not is_checkout or sys.platform != "linux" or own_program.VARIABLE in os.environ:
        return None
    print(
        "building ovid, which traces the servers; the first build can take several minutes", file=sys.stderr
    )
    subprocess.run([os.path.join(MASTER, "build")], stdin=subprocess.DEVNULL, stdout=sys.stderr, check=False)
    return own_program.find_any()


def _try_namespaces(found: Isolation, sandboxes: Sandboxes) -> str:
    """Starts one real sandbox that does nothing. Returns why it fails, or nothing."""
    if sys.platform != "linux":
        return "they require Linux"
    with tempfile.TemporaryDirectory(prefix="ovid-grader-") as made:
        order = _order(found, made)
        order.command = ["/bin/sh", "-c", "test ! -w / && : >written && rm written && exit 7"]
        finished = sandboxes.run(order)
    return "" if finished.outcome.status == 7 else _failure(finished)


def _order(found: Isolation, folder: str) -> Order:
    folder = os.path.realpath(folder)
    os.chmod(folder, 0o755)
    private = "" if found.mode == "namespaces" else os.path.join(folder, "private")
    if private:
        os.makedirs(os.path.join(private, "output"))
        os.chmod(private, 0o755)
    for path in filter(None, (folder, private)) if found.uid is not None else ():
        os.chown(path, found.uid or 0, found.uid or 0)
    variables = environment.for_python()
    order = Order(
        found.mode, private or folder, folder, Limits(seconds=TRIAL_SECONDS), variables, uid=found.uid
    )
    order.python, order.private, order.needed = found.python, private, [sys.prefix, sys.base_prefix, MASTER]
    order.needed += environment.library_folders()
    return order


def _failure(finished: Finished) -> str:
    said = finished.stderr.decode("utf-8", "replace").strip().splitlines()
    outcome = finished.outcome
    ending = (
        f"reached the limit on {outcome.limit}" if outcome.limit else f"ended with status {outcome.status}"
    )
    return outcome.error or (said[-1] if said else f"a trial {ending}")
