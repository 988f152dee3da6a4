"""Uses the client port of a sharded store with Consul's command line, over TLS and with a token."""

from __future__ import annotations

import contextlib
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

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


class LargeDeletion(AgentCase):
    """The rows of a deleted prefix take several turns, while further writes arrive."""

    def start(self, entry: dict[str, object]) -> subprocess.Popen[bytes]:
        box = f"{self.host.ip}:{self.host.base}"
        settings = {"data": str(self.folder / "data"), "control": f"{self.host.ip}:{self.host.base + 2}"}
        entries = {"store": {**entry, "box": box}, "box": {"type": "box", "box": box, "attrs": settings}}
        (self.folder / "grid.json").write_text(json.dumps(entries))
        process = self.host.spawn("log", OVID, "grid", "run", self.folder / "grid.json", box)
        self.assertTrue(wait_for(self.is_ready, LIMIT_SECONDS), self.host.output())
        return process

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError):
            return self.host.request("GET", "kv/none")[0] == 404
        return False

    def put_all(self, keys: list[str]) -> None:
        with ThreadPoolExecutor(16) as pool:
            replies = pool.map(lambda key: self.host.request("PUT", f"kv/{key}", b"x" * 64_000)[1], keys)
            self.assertEqual(set(replies), {True})

    def check(self, log: object) -> None:
        self.host = self.agent(1, "unused")
        entry: dict[str, object] = {"type": "kvs", "attrs": {"log": log, "http": self.host.http}}
        process = self.start(entry)
        keys = [f"a/{number:03}" for number in range(700)]
        self.put_all(keys)
        self.assertIs(self.host.request("DELETE", "kv/a/?recurse")[1], True)
        self.put_all(keys[::7])
        process.kill()
        process.wait()
        self.start(entry)
        self.assertEqual(self.host.request("GET", "kv/?keys")[1], keys[::7])

    def test_with_a_local_log(self) -> None:
        self.check("local")

    def test_with_a_replicated_log(self) -> None:
        self.check({"members": ["store"]})
