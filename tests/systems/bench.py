#!/usr/bin/env python3
"""Measures the CPU time of etcd, ZooKeeper and the labs in virtual time, against real time or another ovid.

The CPU time is that of the whole machine, which must be idle: the kernel does not add all traced processes to
their parents' times. docs/results/costs.md and search.md have the results.
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# A saved failure would add runs to a measurement.
os.environ["OVID_SAVED_FAILURES"] = "off"
EXAMPLE = ROOT / "examples" / "systems" / "etcd"
LABS = ("bayou", "chain", "chatroom", "commit", "paxos", "raft")
PAXOS = ROOT / "labs" / "paxos" / "reference"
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


def cost(run: Callable[[Path], object]) -> float:
    with tempfile.TemporaryDirectory() as folder:
        before = cpu_seconds()
        run(Path(folder))
        return cpu_seconds() - before


def grade(lab: str, ovid: str) -> float:
    """The CPU time of a whole grade of the lab's solution in Python."""
    solution = ROOT / "labs" / lab / ("solution" if lab == "raft" else "reference")
    words = [ovid, "grade", "--lab", lab, solution, "--jobs=2"]
    return cost(lambda folder: subprocess.run(words, cwd=folder, check=True, capture_output=True))


def seeds(ovid: str, system: Path, count: int, has_faults: bool = False) -> float:
    """The CPU time of the first seeds."""
    # 0.3.0 does not know the key.
    text = (system / "system.toml").read_text().replace('network = "10.0.0.0/16"', "")
    words = [ovid, "test", f"--seeds={count}", "--jobs=1"] + ["--only-faults=none"] * (not has_faults)
    if b"--crash-points" in subprocess.check_output([ovid, "test", "--help"]):
        words.append("--crash-points=0")  # Each point is a run of its own.

    def run(folder: Path) -> None:
        (folder / "system.toml").write_text(text)
        shutil.copy(system / "client.py", folder)
        subprocess.run(words, cwd=folder, check=True, capture_output=True)

    return cost(run)


def paxos_in_virtual_time(ovid: str, folder: Path) -> None:
    lines = ["pace none", *(f"{server} start 5 {10000 + server}" for server in range(5)), "sleep 1000"]
    for number in range(100):
        lines += [f"{number % 5} msg {number} word", f"-1 waitForAck {number}", "sleep 500"]
    (folder / "script").write_text("\n".join([*lines, "0 get chatLog\n"]))
    shutil.copytree(PAXOS, folder, dirs_exist_ok=True)
    words = [ovid, "master", "--lab", "paxos", "--virtual-time", "script"]
    assert subprocess.run(words, cwd=folder, check=True, capture_output=True).stdout.count(b"word") == 100


def paxos_in_real_time(folder: Path) -> None:
    """The servers alone, without a master or a relay."""
    servers = [
        subprocess.Popen([PAXOS / "process", str(it), "5", str(10000 + it)], cwd=folder) for it in range(5)
    ]
    try:
        time.sleep(1)
        links = [socket.create_connection(("127.0.0.1", 10000 + it)).makefile("rw") for it in range(5)]
        for number in range(100):
            print(f"msg {number} word", file=links[number % 5], flush=True)
            assert links[number % 5].readline().startswith(f"ack {number} ")
            time.sleep(0.5)
    finally:
        for server in servers:
            server.kill()
            server.wait()


def etcd_in_real_time(ovid: str, folder: Path) -> None:
    client = folder / "client"
    client.write_text(CLIENT.format(client=shlex.quote(str(EXAMPLE / "client.py"))))
    client.chmod(0o755)
    peers = ",".join(f"{name}=http://{address}:2380" for name, address in SERVERS.items())
    servers = []
    try:
        for name, address in SERVERS.items():
            command = f"""etcd --name {name} --initial-cluster {peers} --data-dir {name}
                --listen-peer-urls http://{address}:2380 --initial-advertise-peer-urls http://{address}:2380
                --listen-client-urls http://{address}:2379 --advertise-client-urls http://{address}:2379"""
            servers.append(subprocess.Popen(command.split(), cwd=folder, stderr=subprocess.DEVNULL))
        for address in SERVERS.values():
            time.sleep(0.2)
            check = f"curl --fail --retry 20 --retry-delay 1 --retry-all-errors http://{address}:2379/health"
            subprocess.run(check.split(), check=True, capture_output=True)
        test = "maelstrom test -w lin-kv --node-count 3 --time-limit 20 --rate 10 --no-trace --bin"
        subprocess.run([ovid, *test.split(), str(client)], cwd=folder, check=True, capture_output=True)
    finally:
        for server in servers:
            server.kill()
            server.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=os.path.abspath, help="a release build")
    parser.add_argument("--old", type=os.path.abspath, help="another one, to measure beside it")
    parser.add_argument("--rounds", type=int, default=3, help="how often all modes take turns")
    parser.add_argument("--only", default="", help="measure only the rows that contain this text")
    options = parser.parse_args()
    zookeeper = Path(__file__).with_name("zookeeper")
    # The last function of a row measures real time.
    rows: dict[str, tuple[Callable[[str], float], Callable[[Path], None] | None]] = {
        "a seed of etcd": (
            lambda ovid: seeds(ovid, EXAMPLE, 10) / 10,
            partial(etcd_in_real_time, options.ovid),
        ),
        "the same with faults": (lambda ovid: seeds(ovid, EXAMPLE, 10, True) / 10, None),
        "a Paxos script": (lambda ovid: cost(partial(paxos_in_virtual_time, ovid)), paxos_in_real_time),
        "a further seed of ZooKeeper": (
            lambda ovid: (seeds(ovid, zookeeper, 6) - seeds(ovid, zookeeper, 2)) / 4,
            None,
        ),
        **{f"a grade of {lab}": (partial(grade, lab), None) for lab in LABS},
    }
    print("| CPU seconds: median (range) | virtual time | the other ovid | real time |\n|---|---|---|---|")
    for name, (virtual, real) in rows.items():
        if options.only in name:
            modes = [
                partial(virtual, options.ovid),
                options.old and partial(virtual, options.old),
                real and partial(cost, real),
            ]
            columns = zip(*([mode and mode() for mode in modes] for _ in range(options.rounds)))
            cells = [
                f"{statistics.median(it):.2f} ({min(it):.2f} to {max(it):.2f})" if it[0] else ""
                for it in columns
            ]
            print(f"| {name} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
