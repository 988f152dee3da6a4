#!/usr/bin/env python3
"""The driver of `ovid test`: runs the servers and clients of one seed in virtual time. Users do not call it.

`cluster.py run FOLDER` talks to crates/maelstrom/src/cli/virtual_time/system/host.rs in JSON lines. The first line
has the seed and the system. Each further line has `actions` and `until_us`. The driver carries out the actions, runs
until that time or until it has events, and replies with `now_us` and the `events`.

`cluster.py convert FOLDER` turns the capture of a finished run into a trace and a log.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
from pathlib import Path
from typing import Any

from ovid_master.cluster.cluster import Cluster
from ovid_master.cluster.faults import Faults
from ovid_master.run.relay_control import RelayError
from ovid_master.system import linux
from ovid_master.system.traced_host import Unavailable
from ovid_master.virtual_time.stepped_process import Unsupported


def run(folder: Path) -> None:
    """Serves requests until the input ends."""
    plan = json.loads(sys.stdin.buffer.readline())
    cluster = None
    # A killed server's children would otherwise stay zombies in a container whose first process reaps none.
    with contextlib.suppress(OSError):
        linux.control(linux.PR_SET_CHILD_SUBREAPER, 1)
    try:
        for line in sys.stdin.buffer:
            request = json.loads(line)
            try:
                if cluster is None:
                    cluster = Cluster(plan, folder)
                    faults = Faults(cluster, plan["skews"])
                    cluster.spawn(cluster.boot())
                _serve(cluster, faults, request)
                events = cluster.take_events()
            except Unavailable as error:
                events = [{"event": "error", "text": f"virtual time is not available here: {error}"}]
            except (RelayError, OSError) as error:
                events = [{"event": "error", "text": f"cannot run the servers: {error}"}]
            sys.stdout.write(
                json.dumps({"now_us": cluster.now_us if cluster else 0, "events": events}) + "\n"
            )
            sys.stdout.flush()
    finally:
        if cluster is not None:
            cluster.close()
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass


def _serve(cluster: Cluster, faults: Faults, request: dict[str, Any]) -> None:
    try:
        for action in request["actions"]:
            if action["action"] == "start":
                cluster.start_client(action["node"])
            elif action["action"] == "write":
                cluster.write(action["node"], action["text"])
            elif action["action"] == "count":
                cluster.emit("traffic", links=cluster.network.traffic())
            elif action["action"] == "inject":
                faults.schedule(action["faults"], action["limit_us"])
            else:
                cluster.finish()
                return
        cluster.run_until(request["until_us"])
    except Unsupported as error:
        cluster.emit("abandoned", f"{cluster.names[error.server]} cannot continue in virtual time: {error}.")


if __name__ == "__main__":
    command, path = sys.argv[1:]
    if command == "run":
        run(Path(path).resolve())
    else:
        from ovid_master.trace import tracing

        tracing.convert(Path(path))
