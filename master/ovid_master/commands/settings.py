"""Turns the options into the parts of a run: its clock, its console, its output and its settings."""

from __future__ import annotations

import argparse
import atexit
import contextlib
import os
import sys
from pathlib import Path

from ovid_master.commands.isolation import isolation_level
from ovid_master.commands.lab_choice import own_servers
from ovid_master.commands.options import STATUS_USAGE, usage
from ovid_master.run import network
from ovid_master.run.connection import NEWLINE
from ovid_master.run.network import Network
from ovid_master.run.relay_control import RelayError
from ovid_master.run.runner import LIMIT_SECONDS, Settings
from ovid_master.script import survey
from ovid_master.script.lab_file import LabFile
from ovid_master.script.labs import Lab
from ovid_master.system import clock, console, own_program
from ovid_master.system.debug_flags import DebugFlags
from ovid_master.system.process import Launcher
from ovid_master.trace import report
from ovid_master.trace.report import Report
from ovid_master.virtual_time.virtual_time import VirtualTime


def virtual_time_of(
    options: argparse.Namespace, lab: Lab | LabFile, interactive: bool, script: bytes | None
) -> VirtualTime | None:
    """Installs the virtual clock if the options ask for it."""
    flags = DebugFlags.of(options)
    if mistake := flags.mistake():
        usage(mistake)
    if options.total_loss and not options.power_loss:
        usage("--total-loss needs --power-loss")
    if not options.virtual_time:
        if options.seed is not None or options.power_loss:
            usage(f"{'--power-loss' if options.power_loss else '--seed'} needs --virtual-time")
        if flags.given():
            usage(f"{flags.given()[0]} needs --virtual-time")
        if options.syscall_log or options.costs:
            usage(f"{'--costs' if options.costs else '--syscall-log'} needs --virtual-time")
        return None
    if options.syscall_log and not options.trace:
        usage("--syscall-log needs --trace, which names the folder for the log")
    if flags.looks and not options.trace:
        usage("--stop-at needs --trace, which names the folder for its files")
    if interactive:
        usage("--virtual-time needs a script; it cannot wait for typed commands")
    if options.isolate in (network.NONE, network.FOLDERS):
        usage(f"--virtual-time needs the relay, which --isolate {options.isolate} turns off")
    if sys.platform != "linux":
        usage("--virtual-time needs Linux")
    seed, limit = 1 if options.seed is None else options.seed, max(options.limit or 0, LIMIT_SECONDS)
    modes = bool(options.trace), options.power_loss, options.total_loss
    key = repr([modes, survey.opening(script or b"", lab)]) if options.engine else ""
    virtual = VirtualTime(seed, options.power_loss, lab.fault_model.messages_max, limit, options.engine, key)
    clock.current = virtual
    virtual.is_loss_total = options.total_loss
    virtual.logs_calls = options.syscall_log
    if options.line_log:
        virtual.begin_line_log(options.line_log)
    return virtual


def open_console(options: argparse.Namespace, flags: DebugFlags) -> list[int]:
    """The descriptors for a person who debugs. A `breakpoint()` needs no flag, but a terminal."""
    if options.unattended or not (flags.is_interactive or console.is_in_foreground(2)):
        return []
    stack = contextlib.ExitStack()
    atexit.register(stack.close)
    try:
        return stack.enter_context(console.opened(flags, options.script in (None, "-")))
    except console.NoPort as error:
        usage(str(error))


def open_report(options: argparse.Namespace, traces: Path | None) -> Report:
    """The output of the run, with its record and its trace."""
    try:
        return Report(options.record, traces, options.history, converts=not options.keep_capture)
    except OSError as error:
        what = "record" if error.filename == options.record else "trace"
        usage(f"cannot write the {what} {error.filename}: {error.strerror}")


def make_settings(
    options: argparse.Namespace,
    lab: Lab | LabFile,
    script: bytes | None,
    out: Report,
    virtual: VirtualTime | None,
) -> Settings:
    """`script` is as much of it as is known; None on a terminal."""
    directory = Path(options.directory or own_servers(options, lab)).absolute()
    if not directory.is_dir():
        usage(f"no such directory: {directory}")
    output = made_directory(options.server_output) if options.server_output else None
    if isinstance(lab, LabFile):
        own_program.offer()
    launcher = Launcher(
        directory, options.process, options.stopall, output, options.debug, is_traced=bool(options.trace)
    )
    try:
        launcher.command(options.process)
        launcher.command(options.stopall)
    except ValueError as error:
        usage(f"--process or --stopall is not a valid command: {error}")
    limit = options.limit or (None if script is None else LIMIT_SECONDS)
    framing = options.reply_framing or (lab.framing if isinstance(lab, LabFile) else NEWLINE)
    level, tracing, obstacle = isolation_level(options, lab, script)
    if obstacle and options.trace:
        out.note(f"the trace will not show messages between servers: {obstacle}")
    homes = made_directory(options.server_folders).resolve() if options.server_folders else None
    if homes is not None and not options.engine and any(homes.iterdir()):
        usage(f"{homes} is not empty; --server-folders needs a new or empty directory")
    try:
        servers = Network(directory, out, level, lab.ports, obstacle, homes, virtual, tracing)
    except RelayError as error:
        out.problem(report.NO_RELAY, f"--isolate {level}: namespaces are unavailable ({error})")
        sys.exit(STATUS_USAGE)
    answer_bytes = None if script is None else int(options.answer_limit)
    return Settings(launcher, servers, options.pace, framing, limit, answer_bytes)


def trace_directory(path: str) -> Path:
    """The folder of `--trace`, which the servers learn from the environment."""
    traces = made_directory(path)
    if any(traces.glob("*.jsonl")):
        usage(f"{traces} holds the traces of another run; name a new directory, or empty it")
    os.environ["OVID_TRACE_DIR"] = str(traces)
    return traces


def made_directory(path: str) -> Path:
    """The absolute path of a folder, which is created if necessary."""
    directory = Path(path).absolute()
    try:
        directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        usage(f"cannot create the directory {directory}: {error.strerror}")
    return directory
