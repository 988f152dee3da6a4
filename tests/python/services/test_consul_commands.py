"""Runs Consul's command line, and ovid's commands for files and tags, against gossip daemons."""

from __future__ import annotations

import json
import signal
import socket
from collections.abc import Callable

from consul_support import CONSUL, LIMIT_SECONDS, OVID, AgentCase, needs_consul, run
from grading_support import wait_for


class CommandsTest(AgentCase):
    def setUp(self) -> None:
        super().setUp()
        self.anna = self.agent(1, "anna")
        self.anna.write("web.hcl", 'service { name = "web" check { ttl = "1h" } }')
        self.anna.start_ovid("--tag", "load=1")

    def eventually(self, condition: Callable[[], bool]) -> None:
        self.assertTrue(wait_for(condition, LIMIT_SECONDS), self.anna.output())

    def test_sighup_reloads_and_a_bad_file_changes_nothing(self) -> None:
        anna = self.anna
        anna.write("db.hcl", 'service { name = "db" }')
        anna.process.send_signal(signal.SIGHUP)
        self.eventually(lambda: anna.services() == ["db", "web"])
        (anna.folder / "web.hcl").unlink()
        anna.write("db.hcl", 'service { name = "db"')
        anna.process.send_signal(signal.SIGHUP)
        self.eventually(lambda: "previous configuration stays" in anna.output())
        failed = anna.ovid("reload")
        self.assertNotEqual(failed.returncode, 0)
        self.assertIn("db.hcl:1:9: this `{` is never closed", failed.stderr)
        self.assertEqual(anna.services(), ["db", "web"])
        anna.write("db.hcl", 'service { name = "db" } domain = "other" node_meta { load = "9", a = "b" }')
        self.assertIn("the change to domain needs a restart", anna.ovid("reload").stderr)
        self.assertEqual((anna.services(), self.ok(anna.ovid("tags"))), (["db"], "a=b\nload=1\n"))

    def test_tags_are_aggregated_and_services_deregistered(self) -> None:
        anna, ben = self.anna, self.agent(2, "ben")
        ben.write("join.hcl", f'retry_join = ["{anna.ip}", "{ben.ip}"]')
        ben.start_ovid()
        self.assertEqual(self.ok(ben.ovid("tags", "--set", "load=2.5")), "load=2.5\n")
        self.eventually(lambda: anna.ovid("aggregate", "sum", "load").stdout == "3.5\n")
        self.assertEqual(anna.ovid("aggregate", "max", "nothing").returncode, 1)
        self.assertIn("ben has no service", ben.ovid("deregister", "web").stderr)
        self.assertIn("next reload or restart will register it again", anna.ovid("deregister", "web").stderr)
        self.assertEqual(anna.services(), [])
        self.ok(ben.ovid("leave"))
        self.eventually(lambda: anna.ovid("aggregate", "count", "load").stdout == "1\n")

    def test_validation_covers_the_settings(self) -> None:
        for text, status, expected in [
            ('node_name = "a/b"', 2, "node_name: expected 1 to 128 bytes"),
            ("ports { https = 9309 }", 2, "needs cert_file"),
            ('encrypt = "" retry_join = ["a"]', 0, "encrypt is missing"),
            ('client_addr = "0.0.0.0"', 0, "other hosts, pass --token"),
        ]:
            self.anna.write("z.hcl", text)
            result = run(OVID, "gossip", "validate", self.anna.folder)
            self.assertEqual((result.returncode, expected in result.stderr), (status, True), result)

    def test_members_use_the_advertised_port(self) -> None:
        ben = self.agent(2, "ben")
        with socket.socket(type=socket.SOCK_DGRAM) as forwarded:
            forwarded.bind((ben.ip, 9310))
            forwarded.settimeout(LIMIT_SECONDS)
            ben.start_ovid("--advertise", f"{ben.ip}:9310", "--join", f"{self.anna.ip}:9300")
            self.eventually(lambda: f"{ben.ip}:9310" in self.anna.ovid("members").stdout)
            # A member is probed only when it has been silent.
            ben.process.kill()
            self.assertEqual(forwarded.recvfrom(2000)[1], (self.anna.ip, 9300))

    @needs_consul
    def test_consuls_commands_work(self) -> None:
        anna, ben = self.anna, self.agent(2, "ben")
        ben.start_ovid("--join", anna.ip)
        self.eventually(lambda: len(anna.request("GET", "catalog/nodes")[1]) == 2)
        members = [line.split() for line in self.ok(anna.consul("members")).splitlines()]
        self.assertEqual(members[2][:7], ["ben", f"{ben.ip}:9300", "alive", "client", "1.20.0", "2", "dc1"])
        self.assertIn("members = 2", self.ok(anna.consul("info")))
        self.assertRegex(self.ok(anna.consul("rtt", "ben")), r"Estimated ben <-> anna rtt: [\d.]+ ms")
        anna.write("db.hcl", "service {")
        failed = anna.consul("reload")
        self.assertEqual((failed.returncode, "db.hcl:1:9" in failed.stderr), (1, True), failed)
        anna.write("db.hcl", 'service { name = "db" }')
        self.ok(anna.consul("reload"))
        self.assertEqual(anna.services(), ["db", "web"])

    @needs_consul
    def test_consuls_watches_see_each_change(self) -> None:
        anna = self.anna

        def seen(kind: str) -> list[str]:
            return anna.output(kind).splitlines()

        for kind in ("services", "nodes", "checks", "event"):
            anna.spawn(kind, CONSUL, "watch", f"-http-addr={anna.http}", f"-type={kind}", "cat")
            self.eventually(lambda kind=kind: bool(seen(kind)))
        for count, payload in enumerate(["one", "two"], 2):
            self.ok(anna.consul("event", "-name=deploy", payload))
            self.eventually(lambda count=count: len(seen("event")) == count)
        payloads = [[event["Payload"] for event in json.loads(line)] for line in seen("event")]
        self.assertEqual(payloads, [[], ["b25l"], ["dHdv"]])
        self.ok(anna.consul("services register", "-name=api"))
        anna.request("PUT", "agent/check/warn/service:web")
        self.agent(2, "ben").start_ovid("--join", anna.ip)
        for kind, text in [("services", '"api"'), ("checks", '"warning"'), ("nodes", '"ben"')]:
            self.assertNotIn(text, seen(kind)[0])
            self.eventually(lambda kind=kind, text=text: text in seen(kind)[-1])
