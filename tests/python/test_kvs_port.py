"""Uses the client port of a sharded store with Consul's command line, over TLS and with a token."""

from __future__ import annotations

import json
import subprocess

from consul_support import CONSUL, LIMIT_SECONDS, OVID, AgentCase, needs_consul, run
from grading_support import wait_for


@needs_consul
class KvsPort(AgentCase):
    def setUp(self) -> None:
        super().setUp()
        self.host = self.agent(1, "unused")
        self.ok(run(OVID, "cert", "--out", self.folder, "--name", self.host.ip))
        box = f"{self.host.ip}:{self.host.base}"
        port = {"http": self.host.http, "tokens": ["secret"], "tls": True}
        tls = {"certificate": "certificate.pem", "key": "key.pem", "authority": "authority.pem"}
        settings = {
            "tls": tls,
            "data": str(self.folder / "data"),
            "control": f"{self.host.ip}:{self.host.base + 2}",
        }
        entries = {
            "store": {"type": "kvs", "replicas": 1, "shards": 3, "boxes": [box], "attrs": port},
            "box": {"type": "box", "box": box, "attrs": settings},
        }
        (self.folder / "grid.json").write_text(json.dumps(entries))
        self.start()

    def start(self) -> None:
        box = f"{self.host.ip}:{self.host.base}"
        self.box = self.host.spawn("log", OVID, "grid", "run", self.folder / "grid.json", box)
        is_ready = wait_for(lambda: self.consul("kv get", "-keys", "").returncode == 0, LIMIT_SECONDS)
        self.assertTrue(is_ready, self.host.output())

    def consul(self, command: str, *words: str, token: str = "secret") -> subprocess.CompletedProcess[str]:
        access = [f"-http-addr=https://{self.host.http}", f"-ca-file={self.folder / 'authority.pem'}"]
        return run(CONSUL, *command.split(), *access, f"-token={token}", *words)

    def test_keys_are_written_listed_deleted_and_survive_a_restart(self) -> None:
        self.ok(self.consul("kv put", "-flags=7", "-base64", "app/a%2Fb c", "/wAK"))
        for key in ("app/db/host", "app/db/port", "other"):
            self.ok(self.consul("kv put", key, "text"))
        self.assertIn("401", self.consul("kv get", "other", token="wrong").stderr)
        self.assertIn("CAS failed", self.consul("kv put", "-cas", "-modify-index=1", "other", "x").stderr)
        self.assertIn(
            "without sessions", self.consul("kv put", "-acquire", "-session=s", "other", "x").stderr
        )
        self.assertEqual(self.ok(self.consul("kv get", "-keys", "app/")), "app/a%2Fb c\napp/db/\n")
        details = self.ok(self.consul("kv get", "-detailed", "-recurse", "-base64", ""))
        self.box.kill()
        self.box.wait()
        self.start()
        self.assertEqual(self.ok(self.consul("kv get", "-detailed", "-recurse", "-base64", "")), details)
        self.ok(self.consul("kv delete", "-recurse", "app/db/"))
        self.ok(self.consul("kv delete", "other"))
        exported = json.loads(self.ok(self.consul("kv export")))
        self.assertEqual(exported, [{"key": "app/a%2Fb c", "flags": 7, "value": "/wAK"}])
