"""Checks timeouts.txt against the kernel, in real time. `timeouts.py SECONDS` leaves out the longer cases.

Each case runs in a network namespace of its own. This needs `unshare`, `ip` and `nft`, and an idle machine.
"""

import contextlib
import errno
import select
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path

ADDRESS = ("127.0.0.1", 7000)
OPTIONS = {
    "keepalive": (socket.SOL_SOCKET, socket.SO_KEEPALIVE),
    "idle": (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE),
    "interval": (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL),
    "probes": (socket.IPPROTO_TCP, socket.TCP_KEEPCNT),
    "timeout": (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT),
    "retries": (socket.IPPROTO_TCP, socket.TCP_SYNCNT),
}
DROPPED = {"mute": ["dport"], "deafen": ["sport"], "cut": ["dport", "sport"], "heal": [], "on": []}


class Case:
    def __init__(self):
        assert socket.if_nameindex()[0][1] == "lo" and not subprocess.check_output(
            ["ip", "link", "show", "up"]
        )
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        # Since Linux 6.5, the first SYNs are a second apart by default.
        with contextlib.suppress(FileNotFoundError):
            Path("/proc/sys/net/ipv4/tcp_syn_linear_timeouts").write_text("0")
        self.listener, self.client = socket.create_server(ADDRESS), socket.socket()
        self.client.setblocking(False)
        self.server, self.is_full = None, False
        self.began = self.planned = time.monotonic()

    def step(self, word):
        name, _, value = word.partition("=")
        if value:
            self.client.setsockopt(*OPTIONS[name], int(value))
        elif word in DROPPED:
            rules = "".join(f"tcp {port} {ADDRESS[1]} drop;" for port in DROPPED[word])
            table = f"table cut {{ chain cut {{ type filter hook input priority 0; {rules} }}; }}"
            subprocess.run(["nft", f"add table cut; flush table cut; {table}"], check=True)
        elif word[0].isdigit():
            self.planned += float(word)
            time.sleep(max(0, self.planned - time.monotonic()))
        else:
            getattr(self, word)()

    def dial(self):
        self.client.connect_ex(ADDRESS)

    def connect(self):
        self.dial()
        self.server = self.listener.accept()[0]

    def abort(self):
        self.server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.server.close()
        self.server = None

    def off(self):
        self.step("cut")
        self.listener.close()
        if self.server:
            self.abort()

    def send(self):
        self.client.send(b"x")

    def reply(self):
        self.server.send(b"x")

    def drain(self):
        self.server.recv(9)

    def fill(self):
        self.is_full = True
        with contextlib.suppress(BlockingIOError):
            while True:
                self.client.send(bytes(1 << 16))

    def shutdown(self):
        self.client.shutdown(socket.SHUT_WR)

    def close(self):
        self.client.close()
        self.client = None

    def outcome(self, seconds):
        poll = select.poll()
        if self.client:
            poll.register(self.client, select.POLLERR)
        if self.server and not self.is_full:
            poll.register(self.server, select.POLLIN)
        if not poll.poll(max(0, self.began + seconds - time.monotonic()) * 1000):
            return "nothing"
        error = self.client and self.client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        return errno.errorcode[error] if error else "data"


def holds(line):
    *steps, _, expected, seconds = line.split()
    case, seconds = Case(), float(seconds)
    for word in steps:
        case.step(word)
    outcome = case.outcome(seconds if expected == "nothing" else 2 * seconds + 1)
    took = time.monotonic() - case.began
    # The kernel's timers fire up to an eighth late.
    is_right = outcome == expected and -0.1 - seconds / 30 < took - seconds < 0.15 + seconds / 8
    print("ok   " if is_right else "WRONG", f"{line} ({outcome} {took:.2f})", flush=True)
    return is_right


def main(seconds_max="inf"):
    children = []
    for line in Path(__file__).with_suffix(".txt").read_text().splitlines():
        if "=>" in line and float(line.split()[-1]) <= float(seconds_max):
            children.append(subprocess.Popen(["unshare", "-rn", sys.executable, __file__, "--case", line]))
            time.sleep(0.5)
    return max(child.wait() for child in children)


sys.exit(not holds(sys.argv[2]) if sys.argv[1:2] == ["--case"] else main(*sys.argv[1:]))
