#!/usr/bin/env python3
"""Tests Consul's clients against five gossip daemons, while first the leader and then a second voter is killed.

Takes about half a minute, in namespaces like those of `overlay.py`. It needs the programs of `.ci/tools`:

    cargo build && PATH=$PWD/target/ci-bin:$PATH NODE_PATH=$PWD/target/ci-node/node_modules \\
        target/ci-python/bin/python tests/netns/consul.py --server target/debug/ovid

Exit status: 0 passed, 1 failed, 2 wrong arguments, 3 namespaces or programs are not available.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Callable

from machines import LIMIT_SECONDS, Machines, run_in_namespaces, wait
from overlay import Failed, host

CLIENTS = Path(__file__).resolve().parent / "consul_clients"
HOSTS, VOTERS = range(5), range(3)
# The hosts that never die.
FIRST, SECOND = 3, 4
TOKEN = "a-token-for-this-test"
KEY = base64.b64encode(bytes(32)).decode()
# Each contender notes when it starts and ends, and holds the lock until a file with its name exists.
JOB = "echo start {0} >> jobs; until [ -e {0} ]; do sleep 0.1; done; echo end {0} >> jobs"


class Cluster:
    def __init__(self, machines: Machines) -> None:
        self.machines, self.started = machines, time.monotonic()
        self.daemons = {number: self.start_daemon(number) for number in HOSTS}

    def start_daemon(self, number: int) -> subprocess.Popen[bytes]:
        Path(f"host{number}.d").mkdir(exist_ok=True)
        flags = f"--name host{number} --config-dir host{number}.d --data host{number} --join {host(0)} --key {KEY}"
        flags += f" --http 127.0.0.1:8500 --http {host(number)}:8500 --plain --token {TOKEN}"
        return self.machines.start(number, f"gossip serve {flags}{' --voters 3' * (number in VOTERS)}")

    def kill(self, number: int) -> None:
        """Ends a daemon as a power failure would, without closing its connections."""
        self.machines.network.pull(number)
        self.daemons.pop(number).kill()
        self.tell(f"host{number} is dead")

    def spawn(self, number: int, name: str, *words: str | Path) -> subprocess.Popen[bytes]:
        """Starts a program on a host, with its output in the file `NAME.out`."""
        with Path(f"{name}.out").open("w") as output:
            command = ["ip", "netns", "exec", f"server{number}", *words]
            return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=output, bufsize=0)

    def run(self, number: int, line: str, status: int | None = 0, part: str = "") -> str:
        """Runs a command once. It must have this exit status, and `part` in its output."""
        return finish(self.spawn(number, "command", *shlex.split(line)), "command", status, part)

    def leader(self) -> int | None:
        address = self.run(FIRST, "curl -s 127.0.0.1:8500/v1/status/leader", None)
        return next((number for number in self.daemons if f'"{host(number)}:' in address), None)

    def until(self, what: str, holds: Callable[[], bool]) -> None:
        if not wait(holds):
            outputs = "".join(f"\n{path}: {path.read_text()}" for path in Path().glob("*.out"))
            raise Failed(f"not within {LIMIT_SECONDS:g} s: {what}{outputs}")
        self.tell(what)

    def tell(self, what: str) -> None:
        print(f"{time.monotonic() - self.started:5.1f} s  {what}", flush=True)


def read(name: str) -> str:
    return Path(name).read_text() if Path(name).exists() else ""


def finish(process: subprocess.Popen[bytes], name: str, status: int | None = 0, part: str = "") -> str:
    has_ended = wait(lambda: process.poll() is not None)
    output = read(f"{name}.out")
    if not has_ended or status not in (None, process.returncode) or part not in output:
        raise Failed(f"{process.args!r} has the exit status {process.returncode} and the output: {output}")
    return output


def form(cluster: Cluster) -> None:
    for number in HOSTS:
        cluster.machines.expect(number, "gossip voters list --http 127.0.0.1:8500", 0, "leader")
    peers = "consul operator raft list-peers"
    cluster.until("three hosts vote", lambda: cluster.run(FIRST, peers).count("true") == len(VOTERS))
    cluster.until(
        "all are members", lambda: cluster.run(FIRST, "consul members").count("alive") == len(HOSTS)
    )
    cluster.run(FIRST, "consul kv put app/mode blue")
    for number in HOSTS:
        cluster.run(number, "consul kv get app/mode", part="blue")


def read_from_another_host(cluster: Cluster) -> None:
    url = f"curl -s -w %{{http_code}} {host(FIRST)}:8500"
    for path in ("v1/kv/app/mode", "v1/kv/?keys", "v1/session/list", "api/backup", "v1/txn -X PUT -d []"):
        cluster.run(SECOND, f"{url}/{path}", part="403")
    cluster.run(SECOND, f"{url}/v1/catalog/nodes", part="]200")
    get = f"consul kv get -http-addr={host(FIRST)}:8500"
    cluster.run(SECOND, f"{get} -token=wrong app/mode", 1, "403")
    cluster.run(SECOND, f"{get} -token={TOKEN} app/mode", part="blue")


def kill_the_leader(cluster: Cluster) -> None:
    def contend(number: int, name: str) -> subprocess.Popen[bytes]:
        return cluster.spawn(number, name, "consul", "lock", "jobs/nightly", JOB.format(name))

    def watched() -> list[str]:
        lines = read("watch.out").split("\n")[:-1]
        return [base64.b64decode(json.loads(line)["Value"]).decode() for line in lines]

    holder = contend(FIRST, "holder")
    cluster.spawn(SECOND, "watch", "consul", "watch", "-type=key", "-key=app/mode", "cat")
    clients = {
        "python": cluster.spawn(FIRST, "python", sys.executable, CLIENTS / "client.py", host(SECOND), TOKEN),
        "node": cluster.spawn(SECOND, "node", "node", CLIENTS / "client.js", host(FIRST), TOKEN),
    }
    cluster.until("the lock is held", lambda: read("jobs") == "start holder\n")
    waiter = contend(SECOND, "waiter")
    cluster.until(
        "the waiter has a session",
        lambda: cluster.run(FIRST, "curl -s 127.0.0.1:8500/v1/session/list").count("nightly") == 2,
    )
    cluster.until("the clients hold locks", lambda: all("locked" in read(f"{name}.out") for name in clients))
    cluster.until("the watch runs", lambda: watched() == ["blue"])

    leader = cluster.leader()
    if leader is None:
        raise Failed("there is no leader to kill")
    orphan = json.loads(cluster.run(leader, "curl -s -X PUT 127.0.0.1:8500/v1/session/create"))["ID"]
    cluster.run(leader, f"consul kv put -acquire -session={orphan} jobs/orphan")
    cluster.kill(leader)
    # No client retries, and none waits for the election.
    for client in clients.values():
        assert client.stdin is not None
        client.stdin.write(b"\n")
    cluster.run(FIRST, "consul kv put app/mode green")
    cluster.until("another voter leads", lambda: cluster.leader() is not None)
    for name, client in clients.items():
        finish(client, name)
    cluster.until("the watch has seen the change", lambda: watched() == ["blue", "green"])
    cluster.until("the old leader has failed", lambda: "failed" in cluster.run(SECOND, "consul members"))
    get = "consul kv get -detailed jobs/orphan"
    cluster.until("the old leader's lock is free", lambda: orphan not in cluster.run(SECOND, get))
    cluster.run(SECOND, "consul info", part="members = ")
    cluster.run(SECOND, f"consul rtt host{FIRST}", part=" ms")

    if read("jobs") != "start holder\n" or holder.poll() is not None:
        raise Failed(f"the holder has lost its lock: {read('jobs')}{read('holder.out')}")
    for name, contender in (("holder", holder), ("waiter", waiter)):
        Path(name).touch()
        finish(contender, name)
    if read("jobs") != "start holder\nend holder\nstart waiter\nend waiter\n":
        raise Failed(f"the jobs have not run one after the other: {read('jobs')}")


def lose_the_quorum(cluster: Cluster) -> None:
    def addresses() -> list[str]:
        return sorted(cluster.run(SECOND, "dig @127.0.0.1 -p 8600 +short web.service.consul").split())

    # The leader survives, so it has to notice that it is alone.
    cluster.kill(next(number for number in cluster.daemons if number != cluster.leader()))
    dead = [f"host{number}" for number in VOTERS if number not in cluster.daemons]
    # This error shows that the request has not waited for its timeout.
    get = "curl -s 127.0.0.1:8500/v1/kv/app/mode"
    cluster.run(FIRST, get, part="No cluster leader")
    cluster.until(
        "errors name the dead voters", lambda: all(name in cluster.run(FIRST, get) for name in dead)
    )
    cluster.run(FIRST, "consul kv put app/mode red", 1, "nothing was changed")
    cluster.run(FIRST, "consul kv get -stale app/mode", part="green")

    for number in (FIRST, SECOND):
        check = f'args = ["sh", "-c", "test ! -e broken{number} || exit 2"] interval = "1s"'
        Path(f"host{number}.d/web.hcl").write_text(f'service {{ name = "web" check {{ {check} }} }}')
        cluster.run(number, "consul reload")
    both = [host(FIRST), host(SECOND)]
    cluster.until("DNS has a new service", lambda: addresses() == both)
    Path(f"broken{FIRST}").touch()
    cluster.until("DNS omits a failing instance", lambda: addresses() == [host(SECOND)])
    Path(f"broken{FIRST}").unlink()
    cluster.until("DNS has the instance again", lambda: addresses() == both)


def main() -> int:
    def test(machines: Machines, _options: argparse.Namespace) -> None:
        for name in [name for name in os.environ if name.startswith(("CONSUL_", "OVID_GOSSIP"))]:
            del os.environ[name]
        cluster = Cluster(machines)
        for step in (form, read_from_another_host, kill_the_leader, lose_the_quorum):
            step(cluster)

    missing = [name for name in ("consul", "node", "dig", "curl") if not shutil.which(name)]
    lacking = f"not installed: {', '.join(missing)}; run .ci/tools" if missing else ""
    return run_in_namespaces(argparse.ArgumentParser(description=__doc__), test, lacking, len(HOSTS))


if __name__ == "__main__":
    sys.exit(main())
