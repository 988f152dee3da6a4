"""`ovid test` finds the anomalies of real systems in their unsafe configurations."""

import os
import re
import subprocess
from pathlib import Path

from systems import CHECKOUT, EXAMPLES, LOST, NOT_LINEARIZABLE, InFolder


class Anomalies(InFolder):
    def check_anomaly(self, name, finding, **variables):
        # Which seeds fail depends on the machine's programs and paths. So does whether an earlier failure is of
        # another kind, such as a server that panics on what a power loss has left.
        first = 1
        for _ in range(8):
            words = ["--seed", first, "--seeds", 200, "--shrink-limit", 0]
            report = self.report(EXAMPLES / name, *words, status=1, **variables)
            shown, first = report["shown"], report["seeds"][-1]["seed"] + 1
            if re.search(finding, "\n".join(shown["findings"])):
                break
        self.assertRegex("\n".join(shown["findings"]), finding)
        self.assertTrue(shown["repeatable"], shown["text"])
        return (Path(shown["results"]) / "trace.jsonl").read_text()

    def test_etcd(self):
        self.require("etcd")
        self.assertIn(
            '"kind":"POST /v3/kv/range"', self.check_anomaly("etcd/serializable.toml", NOT_LINEARIZABLE)
        )
        self.check_anomaly("etcd/no-fsync.toml", NOT_LINEARIZABLE)
        if os.environ.get("CI") or "3.4.16" in subprocess.check_output(["etcd", "--version"], text=True):
            self.check_anomaly("etcd/one-member.toml", NOT_LINEARIZABLE)

    def test_redis(self):
        self.require("redis-server")
        self.assertIn('"kind":"SADD","text":"SADD set ', self.check_anomaly("redis/sentinel.toml", LOST))

    def test_nats(self):
        self.require("nats-server")
        debians = CHECKOUT / "target" / "ci-nats" / "usr" / "sbin"
        self.check_anomaly("nats/lazy-sync.toml", LOST, PATH=f"{debians}{os.pathsep}{os.environ['PATH']}")
