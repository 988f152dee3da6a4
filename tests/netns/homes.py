#!/usr/bin/env python3
"""Tests Herd between two homes: two nodes behind separate NATs, joined to a third that both can reach.

Takes a few seconds, in namespaces like those of `overlay.py`, and also needs `nft` (Debian: nftables):

    cargo build && python3 tests/netns/homes.py --server target/debug/ovid

Exit status: 0 passed, 1 failed, 2 wrong arguments, 3 namespaces or nftables are not available.
"""

from __future__ import annotations

import argparse
import shutil
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

from machines import Machines, run_in_namespaces, wait
from overlay import NETWORK, Failed, host, ip

# Machines 1 and 2 are the routers of the two homes.
HUB, ANN, BEN = 0, 3, 4
NAMES = {HUB: "hub", ANN: "ann", BEN: "ben"}
SECRET = "the-door-code"
ALL_PROTOCOLS = 3
NAT = """table ip home {
    chain out { type nat hook postrouting priority 100; oifname "eth0" masquerade; }
    chain in { type filter hook input priority 0; iifname "eth0" ct state new drop; }
}"""


class Homes:
    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        for router, machine in ((1, ANN), (2, BEN)):
            outer, inner = f"server{router}", f"server{machine}"
            ip("netns", "add", inner)
            ip("-n", outer, "link", "add", "lan", "type", "veth", "peer", "name", "eth0", "netns", inner)
            # Both homes use the same private addresses, as real ones do.
            for space, device, last in ((outer, "lan", 1), (inner, "eth0", 10)):
                ip("-n", space, "address", "add", f"192.168.1.{last}/24", "dev", device)
                ip("-n", space, "link", "set", device, "up")
            ip("-n", inner, "link", "set", "lo", "up")
            ip("-n", inner, "route", "add", "default", "via", "192.168.1.1")
            ip("netns", "exec", outer, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
            ip("netns", "exec", outer, "nft", NAT)
        self.traffic = bytearray()
        self._tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ALL_PROTOCOLS))
        self._tap.bind((f"port{HUB}", 0))
        threading.Thread(target=self._record, daemon=True).start()

    def _record(self) -> None:
        while True:
            self.traffic += self._tap.recv(1 << 17)

    def start(self, machine: int) -> None:
        name = NAMES[machine]
        others = f"--listen {host(HUB)}" if machine == HUB else f"--join {host(HUB)}"
        # After its first start, a home's node must remember its nickname and its relay.
        options = f"--nick {name} {others}" if machine == HUB or machine not in self.nodes else ""
        self.nodes[machine] = self.machines.start(machine, f"herd --data {name} {options}")
        self.expect(machine, "status", "groups=" if machine == HUB else "with 1 relay")

    def kill(self, machine: int) -> None:
        self.nodes[machine].kill()
        self.nodes[machine].wait()

    def run(self, machine: int, line: str) -> str:
        words = self.machines.words(machine, f"herd {line}")
        done = subprocess.run(words, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise Failed(f"`ovid herd {line}` of {NAMES[machine]}: {done.stderr}")
        return done.stdout.strip()

    def expect(self, machine: int, line: str, part: str) -> None:
        self.machines.expect(machine, f"herd {line}", 0, part)


def talk(homes: Homes, within_seconds: float) -> None:
    for machine in NAMES:
        homes.start(machine)
    homes.run(ANN, "found --private tea")
    homes.run(BEN, f"follow {homes.run(ANN, 'invite tea')}")
    homes.expect(ANN, "members tea", "ben")
    for number, (sender, line, receiver, log) in enumerate(
        [
            (ANN, "to ben", BEN, "ann"),
            (BEN, "to ann", ANN, "ben"),
            (ANN, "say tea", BEN, "tea"),
            (BEN, "say tea", ANN, "tea"),
        ]
    ):
        begun = time.monotonic()
        homes.run(sender, f"{line} {SECRET}-{number}")
        homes.expect(receiver, f"log {log}", f"{SECRET}-{number}")
        seconds = time.monotonic() - begun
        print(f"{seconds:5.2f} s  {NAMES[sender]}: {line}", flush=True)
        if seconds > within_seconds:
            raise Failed(f"the message took more than {within_seconds} s")


def take_turns(homes: Homes) -> None:
    homes.kill(BEN)
    for line, log in (("to ben", "ben"), ("say tea", "tea")):
        homes.run(ANN, f"{line} {SECRET}-later")
        homes.expect(ANN, f"log {log}", f"[held by a relay] ann: {SECRET}-later")
    homes.kill(ANN)
    homes.kill(HUB)
    homes.start(HUB)
    homes.start(BEN)
    for log in ("ann", "tea"):
        homes.expect(BEN, f"log {log}", f"{SECRET}-later")
    # A node that listened on loopback would have no contacts in the DHT.
    if not wait(lambda: "table_contacts=0" not in homes.run(BEN, "status")):
        raise Failed("after a restart without --join, the node reaches only its relay")
    homes.start(ANN)
    homes.expect(ANN, "log ben", f"[delivered] ann: {SECRET}-later")


def search_hub(homes: Homes) -> None:
    disk = b"".join(file.read_bytes() for file in Path("hub").rglob("*") if file.is_file())
    if b"mail/" not in disk or not wait(lambda: b"\x17\x03\x03" in homes.traffic):
        raise Failed("the relay's mail or its TLS records were not captured")
    for place, data in (("disk", disk), ("traffic", bytes(homes.traffic))):
        if SECRET.encode() in data:
            raise Failed(f"the relay's {place} has plaintext")


def follow_name(homes: Homes) -> None:
    """The hub's name does not exist at first, and later gets another address."""
    hosts, machines = Path("hosts"), homes.machines
    for name, text in (("hosts", ""), ("nsswitch.conf", "hosts: files\n")):
        Path(name).write_text(text)
        # The test has its own mount namespace.
        subprocess.run(["mount", "--bind", name, f"/etc/{name}"], check=True)
    homes.kill(ANN)
    homes.nodes[ANN] = machines.start(ANN, "herd --data ann --join hub.test")
    homes.expect(ANN, "status", "groups=")
    hosts.write_text(f"{host(HUB)} hub.test\n")
    homes.expect(ANN, "status", "with 1 relay")
    homes.kill(HUB)
    if not wait(lambda: "with 1 relay" not in homes.run(ANN, "status")):
        raise Failed("the node does not notice that its relay is gone")
    moved = f"{NETWORK}99"
    ip("-n", f"server{HUB}", "address", "add", f"{moved}/24", "dev", "eth0")
    homes.nodes[HUB] = machines.start(HUB, f"herd --data hub --listen {moved}")
    hosts.write_text(f"{moved} hub.test\n")
    homes.expect(ANN, "status", "with 1 relay")
    homes.kill(ANN)
    homes.start(ANN)
    if not wait(lambda: "table_contacts=0" not in homes.run(ANN, "status")):
        raise Failed("a node that joins by name has no contacts in the DHT")


def test(machines: Machines, options: argparse.Namespace) -> None:
    homes = Homes(machines)
    talk(homes, options.within)
    take_turns(homes)
    search_hub(homes)
    follow_name(homes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--within", type=float, default=float("inf"), metavar="SECONDS", help="limit per message"
    )
    lacking = "" if shutil.which("nft") else "`nft` was not found; install nftables"
    return run_in_namespaces(parser, test, lacking)


if __name__ == "__main__":
    sys.exit(main())
