#!/usr/bin/env python3
"""Tests what loopback hides: a store on three machines, what crosses the network in plaintext, and a 2017 chat
client on another machine than its server.

Takes a few seconds, in namespaces like those of `overlay.py`:

    cargo build && python3 tests/netns/machines.py --server target/debug/ovid

Exit status: 0 passed, 1 failed, 2 wrong arguments, 3 namespaces are not available.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Callable

from overlay import (
    NETWORK,
    STATUS_FAILED,
    STATUS_IMPOSSIBLE,
    Failed,
    Network,
    end_with_parent,
    host,
    impossible,
    in_namespaces,
    ip,
)

LIMIT_SECONDS = 120.0
CHAT_PORT = 4201
BACKLOG = 5000
# Longer than the kernel's delay before it probes a nearly closed window with a part of a frame.
STALL_SECONDS = 0.7
TLS = {
    "certificate": "tls/certificate.pem",
    "key": "tls/key.pem",
    "authority": "tls/authority.pem",
    "links": True,
}
TOKEN = "a token that is long enough"
ETH_P_ALL = 3


class Machines:
    """Runs `ovid` in the namespaces of a network. Processes end with the namespaces."""

    def __init__(self, program: Path, count: int) -> None:
        self.program, self.network = program, Network(count)
        ip("address", "add", f"{NETWORK}1/24", "dev", "whole")
        # Deliver single segments, as a real network does.
        ip("-n", "server0", "link", "set", "eth0", "gso_max_segs", "1")

    def words(self, machine: int, line: str) -> list[str]:
        return ["ip", "netns", "exec", f"server{machine}", str(self.program), *line.split()]

    def start(self, machine: int, line: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            self.words(machine, line), stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )

    def expect(self, machine: int, line: str, status: int, part: str, text: str = "") -> None:
        """Repeats a command until it has this exit status and `part` in its output."""
        outputs = []

        def matches() -> bool:
            words = self.words(machine, line)
            done = subprocess.run(words, input=text, capture_output=True, text=True, check=False)
            outputs.append(f"{done.stdout}{done.stderr}(exit status {done.returncode})")
            return done.returncode == status and part in outputs[-1]

        if not wait(matches):
            raise Failed(f"`ovid {line}` on machine {machine}: {outputs[-1]}")


def wait(holds: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + LIMIT_SECONDS
    while not holds():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


def write_store(file: str, boxes: list[str], **settings: object) -> None:
    entries: dict[str, object] = {"store": {"type": "kvs", "replicas": len(boxes), "boxes": boxes}}
    for number, box in enumerate(boxes):
        entries[f"box-{number}"] = {"type": "box", "box": box, "attrs": {"plain": True, **settings}}
    Path(file).write_text(json.dumps(entries))


def control_from_afar(machines: Machines) -> None:
    """A control port outside loopback needs the token, even from the box's own user and machine."""
    box = f"{host(0)}:5000"
    write_store("afar.json", [box], control="0.0.0.0:5001", data="afar")
    machines.expect(0, f"grid run afar.json {box}", 2, "needs a token")
    os.environ["OVID_CONTROL_TOKEN"] = "short"
    machines.expect(0, f"grid run afar.json {box}", 2, "16 to 512 bytes")
    os.environ["OVID_CONTROL_TOKEN"] = TOKEN
    process = machines.start(0, f"grid run afar.json {box}")
    machines.expect(1, "grid reload afar.json", 0, f"{box} reloaded")
    del os.environ["OVID_CONTROL_TOKEN"]
    for machine in (0, 1):
        machines.expect(machine, "grid reload afar.json", 1, "set OVID_CONTROL_TOKEN")
    process.kill()


def write_box(file: str, machine: int, agent: dict[str, object], **settings: object) -> str:
    """Writes a grid of one box with TLS, which hosts `agent` under the name `it`. Returns the box's address."""
    box = f"{host(machine)}:6000"
    own = {"type": "box", "box": box, "attrs": {"tls": TLS, "data": "boxes", **settings}}
    where = {"boxes": [box]} if "replicas" in agent else {"box": box}
    Path(file).write_text(json.dumps({"it": {**where, **agent}, "own": own}))
    return box


def terminal(machine: int, **fields: object) -> dict[str, object]:
    overlay = {"at": f"{host(machine)}:6100", "join": [f"{host(0)}:6100"], "routes": {"app": 1}}
    return {"type": "tty", "attrs": {"overlay": {**overlay, **fields}}}


def refuse_plaintext(machines: Machines) -> None:
    """Each unencrypted port outside loopback is refused by a check, a start and a reload."""
    at, idle = f"{host(0)}:6200", {"type": "dummy"}
    log = {"jetstream": {"servers": [f"nats://{host(1)}:4222"], "stream": "s", "sync": False}}
    store = {"type": "kvs", "replicas": 1, "attrs": {"http": at, "tokens": ["t"]}}
    box = write_box("idle.json", 0, idle)
    process = machines.start(0, f"grid run idle.json {box}")
    machines.expect(0, "grid reload idle.json", 0, "reloaded")
    cases: list[tuple[dict[str, object], dict[str, object], str]] = [
        (terminal(0, tls=False), {}, 'the overlay no "tls": false'),
        (idle, {"http": at}, 'add "tls": true to its setting "http"'),
        ({"type": "irc", "attrs": {"at": at}}, {}, 'the agent the attribute "tls": true'),
        ({"type": "messenger", "attrs": {"clients": at, "log": "local"}}, {}, f"the port of it at {at}"),
        ({"type": "kvs", "attrs": {"log": log}}, {}, "write it as tls://"),
        (store, {}, 'the agent the attribute "tls": true'),
    ]
    for agent, settings, remedy in cases:
        write_box("open.json", 0, agent, **settings)
        machines.expect(0, "grid check open.json", 1, remedy)
        machines.expect(0, f"grid run open.json {box}", 2, remedy)
        machines.expect(0, "grid reload open.json", 1, 'the setting "plain": true')
        write_box("open.json", 0, agent, plain=True, **settings)
        machines.expect(0, "grid check open.json", 0, "1 box")
    machines.expect(0, "grid reload open.json", 1, "restart the box")
    process.kill()
    process.wait()

    Path("password").write_text("sesame")
    machines.expect(0, f"herd serve --data herd --password password --irc {at}", 2, "pass --plain")
    machines.expect(0, f"herd status --http {at}", 2, "on the node's machine")
    machines.expect(0, f"gossip members --http {at}", 2, "pass --plain")
    machines.expect(0, f"gossip members --http {at} --plain", 2, "no gossip daemon")
    machines.expect(0, f"server 0 2 10000 --overlay --bind {host(0)}", 2, "pass --plain")

    # No file shows the connections that an agent makes later.
    box = "127.0.0.1:6000"
    entries = {"it": {"box": box, **terminal(0, at="127.0.0.1:6100", join=[f"{host(1)}:6100"])}}
    Path("dial.json").write_text(json.dumps(entries))
    with Path("dial.log").open("w") as errors:
        process = subprocess.Popen(machines.words(0, f"grid run dial.json {box} --data dial"), stderr=errors)
    if not wait(lambda: f"{host(1)}:6100 is outside loopback" in Path("dial.log").read_text()):
        raise Failed("a box on loopback dials another machine without TLS")
    process.kill()
    entries["own"] = {"type": "box", "box": box, "attrs": {"control": at}}
    Path("dial.json").write_text(json.dumps(entries))
    machines.expect(0, "grid check dial.json", 1, f"the control port at {at}")


def overhear(machines: Machines, text: str, plain: bool) -> bytes:
    """Sends `text` through one box's control port, an overlay and another box's control port, from and to a
    third machine. Returns the packets."""
    processes = []
    for machine in (0, 1):
        agent = terminal(machine, tls=False) if plain else terminal(machine)
        box = write_box(f"{machine}.json", machine, agent, control="0.0.0.0:6001", plain=plain)
        processes.append(machines.start(machine, f"grid run {machine}.json {box}"))
    machines.expect(2, "grid status 1.json", 0, "it")
    packets, shown = [], Path("shown")
    with (
        socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL)) as tap,
        shown.open("w") as file,
    ):
        words = machines.words(2, "grid attach 1.json it")
        processes.append(subprocess.Popen(words, stdin=subprocess.PIPE, stdout=file))

        def arrives() -> bool:
            machines.expect(2, "grid attach 0.json it --linger 0", 0, "", text)
            with contextlib.suppress(BlockingIOError):
                while True:
                    packets.append(tap.recv(1 << 16, socket.MSG_DONTWAIT))
            return text in shown.read_text()

        if not wait(arrives):
            raise Failed(f"{text!r} has not crossed the overlay")
    if not plain:
        machines.expect(2, "grid reload 0.json", 0, "reloaded")
        machines.expect(0, f"cert --out other --name {host(0)}", 0, "")
        Path("other.json").write_text(Path("0.json").read_text().replace("tls/", "other/"))
        machines.expect(2, "grid status other.json", 1, "cannot be reached with TLS")
        join_without_certificate()
    for process in reversed(processes):
        process.kill()
        process.wait()
    return b"".join(packets)


def join_without_certificate() -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations("tls/authority.pem")
    with socket.create_connection((host(0), 6100), LIMIT_SECONDS) as stranger:
        try:
            context.wrap_socket(stranger, server_hostname=host(0)).recv(1)
        except ssl.SSLError as error:
            if "CERTIFICATE_REQUIRED" in str(error):
                return
            raise
    raise Failed("an overlay admits a member without a certificate")


def encrypt(machines: Machines) -> None:
    machines.expect(0, f"cert --out tls --name {host(0)} --name {host(1)}", 0, "")
    refuse_plaintext(machines)
    os.environ["OVID_CONTROL_TOKEN"] = TOKEN
    text = "meet at noon"
    for plain in (False, True):
        packets = overhear(machines, text, plain)
        for secret in (text, TOKEN):
            if (secret.encode() in packets) != plain:
                raise Failed(f"with plain={plain}, {secret!r} is {'not ' * plain}on the wire")
    del os.environ["OVID_CONTROL_TOKEN"]


def operate_stores(machines: Machines) -> None:
    boxes = [f"{host(machine)}:4000" for machine in range(3)]
    Path("grid.json").write_text(json.dumps({"store": {"type": "kvs", "replicas": 3, "boxes": boxes}}))
    machines.expect(0, f"grid run grid.json {boxes[0]}", 2, "its links are not encrypted")
    write_store("grid.json", boxes)
    running = [machines.start(machine, f"grid run grid.json {box}") for machine, box in enumerate(boxes)]
    for machine in range(3):
        machines.expect(machine, "grid status", 0, "is on another machine")
        machines.expect(machine, "grid reload", 0, f"{boxes[machine]} reloaded")
    machines.expect(0, "grid attach grid.json store --linger 0", 0, "ok", "put k first")

    # A second grid on machine 0 has the same agent names and the same default control port.
    second = f"{NETWORK}99"
    ip("-n", "server0", "address", "add", f"{second}/24", "dev", "eth0")
    write_store("second.json", [f"{second}:4000"])
    machines.expect(
        0, "grid attach second.json store --linger 0", 2, f"it identifies as box {boxes[0]}", "put k lost"
    )
    running.append(machines.start(0, f"grid run second.json {second}:4000 --data second"))
    machines.expect(0, "grid attach second.json store --linger 0", 0, "ok", "put k second")
    machines.expect(2, "grid attach grid.json store --linger 0", 0, "value first", "get k")

    machines.network.pull(2)
    machines.expect(0, "grid status", 1, f"no live link to box {boxes[2]}")
    for process in running:
        process.kill()


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number: int, value: int | bytes) -> bytes:
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


class Client:
    """A client without a password that, like the 2017 one, fails if a read ends inside a frame."""

    def __init__(self, name: bytes) -> None:
        self.name = name
        self.socket = socket.create_connection((host(0), CHAT_PORT), LIMIT_SECONDS)
        self.request(4, field(1, name) + field(5, 0))

    def request(self, number: int, payload: bytes) -> None:
        route = field(1, 1) + field(2, 3) + field(number, payload)
        self.socket.sendall(struct.pack(">I", len(route)) + route)

    def write(self, to: bytes, text: bytes) -> None:
        self.request(
            5, b"".join(map(field, (1, 2, 3, 4, 5, 7), (0, self.name, text, to, b"1490000000.00", 0)))
        )

    def read(self) -> bytes:
        data, end = self.socket.recv(4 << 20), 0
        while end + 4 <= len(data):
            end += 4 + struct.unpack_from(">I", data, end)[0]
        if not data or end != len(data):
            raise Failed(f"a read of {len(data)} bytes does not end with a frame")
        return data

    def read_through(self, text: bytes) -> Iterator[bytes]:
        while text not in (data := self.read()):
            yield data
        yield data


def read_backlog(machines: Machines) -> None:
    node = {"id": 1, "host": host(0), "internalPort": 4101, "clientPort": CHAT_PORT}
    accounts = {"registration": "open", "passwordLengthMin": 0}
    Path("nodes.conf").write_text(json.dumps({"groupTag": "east", "accounts": accounts, "nodes": [node]}))
    machines.start(0, "chat serve --id 1 --plain --class-client-quirks")
    machines.expect(0, "chat status", 0, "leader")
    bob, carol, ann = Client(b"bob"), Client(b"carol"), Client(b"ann")
    for client in (bob, carol, ann):
        client.read()
    bob.socket.close()
    for number in range(BACKLOG):
        ann.write(b"bob", b"text-%d." % number)
    ann.write(b"carol", b"all sent")
    list(carol.read_through(b"all sent"))

    def confirm(client: Client) -> None:
        """Writes lines until any read marks that the first one has caused are committed."""
        for text in (b"first line", b"second line"):
            client.write(b"carol", text)
            list(carol.read_through(text))
            time.sleep(0.1)
        client.socket.close()

    # The client's listener has died, but its user still writes.
    bob = Client(b"bob")
    bob.socket.recv(1)
    time.sleep(STALL_SECONDS)
    confirm(bob)

    bob = Client(b"bob")
    time.sleep(STALL_SECONDS)
    shown = sum(data.count(b"text-") for data in bob.read_through(b"text-%d." % (BACKLOG - 1)))
    if shown != BACKLOG:
        raise Failed(f"{shown} of {BACKLOG} messages were shown")
    confirm(bob)

    def is_read() -> bool:
        bob = Client(b"bob")
        bob.read()
        text = b"new-%d" % time.monotonic_ns()
        ann.write(b"bob", text)
        again = sum(data.count(b"text-") for data in bob.read_through(text))
        bob.socket.close()
        return again == 0

    if not wait(is_read):
        raise Failed("messages that have arrived are never marked as read")


def run_in_namespaces(
    parser: argparse.ArgumentParser,
    test: Callable[[Machines, argparse.Namespace], None],
    lacking: str = "",
    count: int = 3,
) -> int:
    """Starts this script again in new namespaces, and runs `test` there in an empty folder. `lacking` says why
    the test cannot run here, if so. Returns the exit status."""
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument("--server", type=Path, required=True, metavar="PATH")
    parser.add_argument("--inside", metavar="DIR", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.inside:
        if reason := impossible() or lacking:
            print(f"{parser.prog}: {reason}", file=sys.stderr)
            return STATUS_IMPOSSIBLE
        with tempfile.TemporaryDirectory() as folder:
            words = [sys.executable, str(Path(sys.argv[0]).resolve()), "--inside", folder, *sys.argv[1:]]
            return subprocess.Popen(in_namespaces(words), stdin=subprocess.PIPE).wait()
    threading.Thread(target=end_with_parent, daemon=True).start()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)
    try:
        machines = Machines(options.server.resolve(), count)
        os.chdir(options.inside)
        test(machines, options)
    except (Failed, OSError) as error:
        print(f"FAILED: {error}", file=sys.stderr, flush=True)
        return STATUS_FAILED
    print("passed", flush=True)
    return 0


def main() -> int:
    def test(machines: Machines, _options: argparse.Namespace) -> None:
        read_backlog(machines)
        control_from_afar(machines)
        encrypt(machines)
        operate_stores(machines)

    return run_in_namespaces(argparse.ArgumentParser(description=__doc__), test)


if __name__ == "__main__":
    sys.exit(main())
