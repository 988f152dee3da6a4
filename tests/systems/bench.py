#!/usr/bin/env python3
"""Measures the etcd example in virtual time, and the same servers, client and workload in real time.

The CPU time is that of the whole machine, which must be idle: the kernel does not add all traced processes to
their parents' times. docs/results/systems.md has the results.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "systems" / "etcd"
SERVERS = {f"n{number}": f"127.0.10.{number}" for number in (1, 2, 3)}
# A node learns its name from its first request.
CLIENT = """#!/bin/bash
read -r init
[[ $init =~ \\"dest\\":\\ ?\\"n([0-9]+) ]]
exec {client} "127.0.10.${{BASH_REMATCH[1]}}:2379" < <(echo "$init"; exec cat)
"""


def cpu_seconds() -> float:
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def in_virtual_time(ovid: str, folder: Path, runs: int, has_faults: bool) -> float:
    """Returns the virtual seconds of all runs."""
    words = [ovid, "test", str(EXAMPLE / "system.toml"), f"--seeds={runs}", "--jobs=1", "--json=report.json"]
    subprocess.run(
        words + ["--only-faults=none"] * (not has_faults), cwd=folder, check=True, capture_output=True
    )
    return sum(seed["virtual_seconds"] for seed in json.loads((folder / "report.json").read_text())["seeds"])


def in_real_time(ovid: str, folder: Path, runs: int) -> float:
    """Returns the seconds of all runs."""
    began, client = time.monotonic(), folder / "client"
    client.write_text(CLIENT.format(client=shlex.quote(str(EXAMPLE / "client.py"))))
    client.chmod(0o755)
    peers = ",".join(f"{name}=http://{address}:2380" for name, address in SERVERS.items())
    for run in range(runs):
        servers = []
        try:
            for name, address in SERVERS.items():
                command = f"""etcd --name {name} --initial-cluster {peers} --data-dir {run}-{name}
                    --listen-peer-urls http://{address}:2380 --initial-advertise-peer-urls http://{address}:2380
                    --listen-client-urls http://{address}:2379 --advertise-client-urls http://{address}:2379"""
                servers.append(subprocess.Popen(command.split(), cwd=folder, stderr=subprocess.DEVNULL))
            for address in SERVERS.values():
                time.sleep(0.2)
                check = (
                    f"curl --fail --retry 20 --retry-delay 1 --retry-all-errors http://{address}:2379/health"
                )
                subprocess.run(check.split(), check=True, capture_output=True)
            test = "maelstrom test -w lin-kv --node-count 3 --time-limit 20 --rate 10 --no-trace --bin"
            subprocess.run([ovid, *test.split(), str(client)], cwd=folder, check=True, capture_output=True)
        finally:
            for server in servers:
                server.kill()
                server.wait()
    return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=os.path.abspath, help="a release build")
    parser.add_argument("--seeds", type=int, default=10, help="the runs in virtual time")
    parser.add_argument("--real-runs", type=int, default=2, help="the runs in real time")
    options = parser.parse_args()
    ovid, seeds, real_runs = options.ovid, options.seeds, options.real_runs
    modes: list[tuple[str, int, Callable[[Path], float]]] = [
        ("real time, no faults", real_runs, lambda folder: in_real_time(ovid, folder, real_runs)),
        ("virtual time, no faults", seeds, lambda folder: in_virtual_time(ovid, folder, seeds, False)),
        ("virtual time, with faults", seeds, lambda folder: in_virtual_time(ovid, folder, seeds, True)),
    ]
    print(
        "| mode | seconds tested | wall time | CPU time | seconds tested per CPU second |\n|---|---|---|---|---|"
    )
    for name, runs, run in modes:
        if runs:
            with tempfile.TemporaryDirectory() as folder:
                wall, cpu = time.monotonic(), cpu_seconds()
                tested = run(Path(folder))
                wall, cpu = time.monotonic() - wall, cpu_seconds() - cpu
            per_run = " | ".join(f"{seconds / runs:.2f} s" for seconds in (tested, wall, cpu))
            print(f"| {name} | {per_run} | {tested / cpu:.1f} |", flush=True)


if __name__ == "__main__":
    main()
