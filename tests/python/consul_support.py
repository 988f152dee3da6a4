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

# Fields that ovid lacks, or whose values are each implementation's own.
IGNORED = {"Output", "Definition", "Proxy", "Connect", "ServiceProxy", "ServiceConnect", "ContentHash"}


def comparable(value: Any) -> Any:
    """Removes empty values, order, and what exists only because Consul is a server."""
    if isinstance(value, list):
        kept = [item for item in value if not (isinstance(item, dict) and item.get("ID") == "consul")]
        return sorted(map(comparable, kept), key=lambda item: json.dumps(item, sort_keys=True))
    if not isinstance(value, dict):
        return value
    fields = {name: item for name, item in value.items() if name not in IGNORED and name != "consul"}
    if "Node" in fields and "ID" in fields:
        fields["ID"] = len(fields["ID"])
    if "Weights" in fields:
        fields.pop("Datacenter", None)
    if "CheckID" in fields and not fields["CheckID"].startswith("_"):
        # Consul 1.7 omits the type of checks from files.
        del fields["Type"]
    for name in ("CreateIndex", "ModifyIndex"):
        fields.pop(name, None)
    # An empty list of tags still shows that a service exists.
    is_kept = lambda name, item: item or (name.islower() and item == [])  # noqa: E731
    return {name: comparable(item) for name, item in fields.items() if is_kept(name, item)}


def run(*command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, env=ENVIRONMENT, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False
    )


class Agent:
    """The configuration folder and the process of one daemon. Its ports are `base` and the next three."""

    def __init__(self, case: AgentCase, ip: str, base: int, name: str) -> None:
        self.case, self.ip, self.base = case, ip, base
        self.http, self.dns_port = f"{ip}:{base + 1}", base + 2
        # What requests carry in `X-Consul-Token`.
        self.token = ""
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
        (self.folder / name).parent.mkdir(exist_ok=True)
        (self.folder / name).write_text(text + "\n")

    def start_ovid(self, *flags: str) -> None:
        self.process = self.spawn("log", OVID, "gossip", "serve", "--config-dir", self.folder, *flags)
        self.wait_for_api()

    def start_after_loss(self, notice: Path, *flags: str) -> None:
        """Starts a daemon whose log has lost records, and waits until it refuses a request."""
        self.process = self.spawn("log", OVID, "gossip", "serve", "--config-dir", self.folder, *flags)

        def refuses() -> bool:
            try:
                status, text, _ = self.exchange("GET", "agent/services")
            except OSError:
                return False
            return status == 503 and f"has lost the records listed in {notice}" in text.decode()

        self.case.assertTrue(wait_for(refuses, LIMIT_SECONDS), self.output())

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

    def exchange(
        self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None
    ) -> tuple[int, bytes, int | None]:
        """Returns the status, the body and `X-Consul-Index`. A body other than bytes is sent as JSON.

        The path is under `/v1/` unless it starts with a slash. `headers` replace the agent's token.
        """
        connection = http.client.HTTPConnection(self.http, timeout=LIMIT_SECONDS)
        if headers is None:
            headers = {"X-Consul-Token": self.token} if self.token else {}
        try:
            sent = body if body is None or isinstance(body, bytes) else json.dumps(body)
            connection.request(method, path if path.startswith("/") else f"/v1/{path}", sent, headers)
            response = connection.getresponse()
            index = response.getheader("X-Consul-Index")
            return response.status, response.read(), int(index) if index else None
        finally:
            connection.close()

    def request(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Returns the status, and the JSON of a successful response."""
        status, text, _ = self.exchange(method, path, body)
        return status, json.loads(text) if status == 200 and text else None

    def dig(self, question: str) -> list[str]:
        if not shutil.which("dig"):
            self.case.skipTest("dig is not installed")
        result = run("dig", f"@{self.ip}", "-p", str(self.dns_port), "+short", *question.split())
        return sorted(self.case.ok(result).splitlines())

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
