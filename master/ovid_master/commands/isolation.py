"""Chooses how the servers are isolated, from the options, the script and what the machine allows."""

from __future__ import annotations

import argparse

from ovid_master.commands.options import AUTO, usage
from ovid_master.run import network, trials
from ovid_master.run.network import Tracing
from ovid_master.script import survey
from ovid_master.script.lab_file import LabFile
from ovid_master.script.labs import Lab
from ovid_master.system import traced_host
from ovid_master.system.traced_host import Unavailable


def isolation_level(
    options: argparse.Namespace, lab: Lab | LabFile, script: bytes | None
) -> tuple[str, Tracing | None, str]:
    """How the servers are isolated, and why there is no relay although one was wanted."""
    level, found = options.isolate, survey.survey(script or b"" if options.isolate == AUTO else b"", lab)
    if level == AUTO and (found.faults or options.virtual_time):
        level = network.ALL if lab.separate else network.NETWORK
    elif level == AUTO:
        level = network.NETWORK if script is None or options.trace else network.NONE
    if level in (network.NONE, network.FOLDERS):
        return level, None, ""
    tracing, obstacle = mechanism(options, level)
    if len(found.servers) > network.SERVERS_MAX:
        obstacle = f"it supports at most {network.SERVERS_MAX} servers"
    if obstacle and (options.virtual_time or options.isolate != AUTO):
        usage(
            f"{'--virtual-time' if options.virtual_time else f'--isolate {level}'} needs the relay, but {obstacle}"
        )
    if obstacle and found.faults:
        line, fault = next(iter(found.faults.items()))
        usage(f"line {line}: `{fault.kind}` needs the relay, but {obstacle}")
    return (network.NONE if obstacle else level), tracing, obstacle


def mechanism(options: argparse.Namespace, level: str) -> tuple[Tracing | None, str]:
    """How to trace the servers, unless they get namespaces, and why neither works."""
    if options.virtual_time and options.relay == trials.NAMESPACES:
        usage("--virtual-time always isolates with ptrace; leave out --relay")
    is_free = options.relay == AUTO and not options.virtual_time
    no_namespaces = trials.of_namespaces(level) if is_free else ""
    if options.relay == trials.NAMESPACES or (is_free and not no_namespaces):
        return None, ""
    try:
        program = traced_host.open_program()
    except Unavailable as error:
        why = str(error)
    else:
        why = trials.of_tracing(program) if is_free else ""
        if not why:
            return Tracing(program, options.surroundings), ""
    return None, f"namespaces are unavailable ({no_namespaces}), and so is ptrace ({why})" if is_free else why
