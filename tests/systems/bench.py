"""The workloads that the benchmarks and the ledger share: etcd, ZooKeeper and the labs' solutions.

The CPU time is that of the whole machine, which must be idle: the kernel does not add all traced processes to
their parents' times.
"""

from __future__ import annotations

import os
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# A saved failure would add runs to a measurement.
os.environ["OVID_SAVED_FAILURES"] = "off"
EXAMPLE = ROOT / "examples" / "systems" / "etcd"
NO_FAULTS = "--only-faults=none"
LABS = ("bayou", "chain", "chatroom", "commit", "paxos", "raft")
PAXOS = ROOT / "labs" / "paxos" / "reference"
SOLUTIONS = ROOT / "tests" / "python" / "solutions"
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


def solution(folder: Path, lab: str, language: str) -> Path:
    """A correct solution, built by the starter's script in `folder` unless it is in Python."""
    if language == "python":
        return ROOT / "labs" / lab / ("solution" if lab == "raft" else "reference")
    folder /= f"{language}-{lab}"
    handout = [sys.executable, str(ROOT / "grading/handout.py"), "--lab", lab, "--language", language]
    subprocess.run([*handout, folder], check=True, capture_output=True)
    source = SOLUTIONS / language / lab
    shutil.copytree(source if source.exists() else f"{source}-starter", folder, dirs_exist_ok=True)
    subprocess.run([folder / "build"], check=True)
    (folder / "build").unlink()
    return folder


def grade(lab: str, ovid: str, folder: Path) -> None:
    """A whole grade of the lab's solution in Python."""
    words = [ovid, "grade", "--lab", lab, str(solution(folder, lab, "python")), "--jobs=2"]
    subprocess.run(words, cwd=folder, check=True, capture_output=True)


def seeds(ovid: str, system: Path, count: int, flags: Sequence[str], folder: Path) -> None:
    """The first seeds, without crash points, since each of those is a run of its own."""
    for name in ("system.toml", "client.py"):
        shutil.copy(system / name, folder)
    words = [ovid, "test", f"--seeds={count}", "--jobs=1", "--crash-points=0", *flags]
    subprocess.run(words, cwd=folder, check=True, capture_output=True)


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
