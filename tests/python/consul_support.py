"""Runs the gossip daemon and Consul on loopback addresses of their own."""

from __future__ import annotations

import http.client
import json
import os
import shutil
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any

from grading_support import wait_for

CHECKOUT = Path(__file__).resolve().parents[2]
OVID = str(Path(os.environ.get("OVID_BIN") or CHECKOUT / "target" / "debug" / "ovid").resolve())
CONSUL = shutil.which("consul") or ""
LIMIT_SECONDS = 120
ENVIRONMENT = {
    **{name: value for name, value in os.environ.items() if not name.startswith(("CONSUL_", "OVID_GOSSIP"))},
    "CHECKPOINT_DISABLE": "1",
}

needs_consul = unittest.skipUnless(CONSUL, "consul is not installed: run .ci/tools")


def run(*command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, env=ENVIRONMENT, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False
    )


class Agent:
    """The configuration folder and the process of one daemon. Its ports are `base` and the next three."""

    def __init__(self, case: AgentCase, ip: str, base: int, name: str) -> None:
        self.case, self.ip, self.base = case, ip, base
        self.http, self.dns_port = f"{ip}:{base + 1}", base + 2
        self.home = case.folder / f"{ip}-{base}"
        self.folder = self.home / "consul.d"
        self.folder.mkdir(parents=True)
        self.write(
            "consul.hcl",
            f"""node_name = "{name}"
            data_dir = "{self.home}"
            bind_addr = "{ip}"
            client_addr = "{ip}"
            encrypt = "AAAAAAAAAAAAAAAAAAAAAA=="
            disable_update_check = true
            connect {{ enabled = false }}
            ports {{ serf_lan = {base}, http = {base + 1}, dns = {base + 2}, server = {base + 3},
                     serf_wan = -1, grpc = -1 }}""",
        )

    def write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text + "\n")

    def start_ovid(self, *flags: str) -> None:
        self.process = self.spawn("log", OVID, "gossip", "serve", "--config-dir", self.folder, *flags)
        self.wait_for_api()

    def start_consul(self) -> None:
        self.process = self.spawn("log", CONSUL, "agent", "-dev", "-config-dir", self.folder)
        self.wait_for_api()

    def spawn(self, output: str, *command: str | Path) -> subprocess.Popen[bytes]:
        with (self.home / output).open("w") as file:
            process = subprocess.Popen(
                command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )
        self.case.addCleanup(process.wait)
        self.case.addCleanup(process.kill)
        return process

    def output(self, name: str = "log") -> str:
        return (self.home / name).read_text()

    def wait_for_api(self) -> None:
        def is_ready() -> bool:
            self.case.assertIsNone(self.process.poll(), self.output())
            try:
                return self.request("GET", "agent/self")[0] == 200
            except OSError:
                return False

        self.case.assertTrue(wait_for(is_ready, LIMIT_SECONDS), self.output())

    def request(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Returns the status, and the JSON of a successful response."""
        connection = http.client.HTTPConnection(self.http, timeout=LIMIT_SECONDS)
        try:
            connection.request(method, f"/v1/{path}", None if body is None else json.dumps(body))
            response = connection.getresponse()
            text = response.read()
            return response.status, json.loads(text) if response.status == 200 and text else None
        finally:
            connection.close()

    def services(self) -> list[str]:
        return sorted(self.request("GET", "agent/services")[1])

    def consul(self, command: str, *words: str) -> subprocess.CompletedProcess[str]:
        return run(CONSUL, *command.split(), f"-http-addr={self.http}", *words)

    def ovid(self, command: str, *words: str) -> subprocess.CompletedProcess[str]:
        return run(OVID, "gossip", command, "--http", self.http, *words)


class AgentCase(unittest.TestCase):
    maxDiff = None

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        # The number of a port that this test holds makes its network unique.
        reserved = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(reserved.close)
        high, low = divmod(reserved.getsockname()[1], 256)
        self.network = f"127.{high}.{low}"

    def agent(self, host: int, name: str, base: int = 9300) -> Agent:
        return Agent(self, f"{self.network}.{host}", base, name)

    def ok(self, result: subprocess.CompletedProcess[str]) -> str:
        self.assertEqual(result.returncode, 0, result)
        return result.stdout
