"""Other users only read a gossip daemon's catalog until its owner admits them, and no secret leaves it."""

from __future__ import annotations

import http.client
import json
import os
import socket
import subprocess
import unittest
from pathlib import Path

from consul_support import CONSUL, ENVIRONMENT, LIMIT_SECONDS, OVID, Agent, AgentCase, needs_consul, run
from grading_support import wait_for

OWNER, OTHER = 65533, 65534
REFUSAL = "only for the daemon's user"
PRIVATE = ["kv put a b", "kv get a", "kv delete a", "event deploy", "voters list", "reload"]
ADMINISTRATIVE = [
    "keys rotate",
    "keys list",
    "keys remove 00",
    "tags --set a=b",
    "join 127.0.0.1:1",
    "force-leave ben",
    "leave",
    "voters remove anna",
    "kv backup -",
]


@unittest.skipUnless(os.geteuid() == 0, "it needs root")
class UsersTest(AgentCase):
    def start(self, *flags: str, settings: str = "") -> Agent:
        self.folder.chmod(0o755)
        agent = self.agent(1, "anna")
        agent.write("more.hcl", settings)
        os.chown(agent.home, OWNER, OWNER)
        words = [OVID, "gossip", "serve", "--config-dir", str(agent.folder), "--voters", "1", *flags]
        agent.process = self.start_as(OWNER, words, subprocess.DEVNULL)
        (agent.home / "log").touch()
        agent.token = "management"
        agent.wait_for_api()
        return agent

    def start_as(self, user: int, words: list[str], output: int) -> subprocess.Popen[bytes]:
        # Other users may not be allowed to enter the checkout, but they can run an open file.
        program = os.open(words[0], os.O_RDONLY)
        self.addCleanup(os.close, program)
        process = subprocess.Popen(
            [f"/proc/self/fd/{program}", *words[1:]],
            pass_fds=[program],
            user=user,
            group=user,
            cwd=self.folder,
            env={**ENVIRONMENT, "OVID_SERVER_USER": str(OWNER)},
            stdout=output,
            stderr=output if output == subprocess.DEVNULL else subprocess.STDOUT,
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def run_as(self, user: int, agent: Agent, command: str) -> tuple[int, str]:
        return self.finish_as(user, [OVID, "gossip", *command.split(), "--http", agent.http])

    def finish_as(self, user: int, words: list[str]) -> tuple[int, str]:
        process = self.start_as(user, words, subprocess.PIPE)
        output = process.communicate(timeout=LIMIT_SECONDS)[0].decode()
        return process.returncode, output

    def send_as_other(
        self, agent: Agent, method: str, path: str, body: str = ""
    ) -> http.client.HTTPConnection:
        """A socket belongs to the user who creates it."""
        connection = http.client.HTTPConnection(agent.http)
        self.addCleanup(connection.close)
        os.seteuid(OTHER)
        try:
            connection.sock = socket.create_connection((connection.host, connection.port), LIMIT_SECONDS)
        finally:
            os.seteuid(0)
        connection.request(method, f"/v1/{path}", body)
        return connection

    def ask_as_other(self, agent: Agent, method: str, path: str, body: str = "") -> tuple[int, str]:
        response = self.send_as_other(agent, method, path, body).getresponse()
        return response.status, response.read().decode()

    def test_another_user_only_reads_the_catalog(self) -> None:
        check = 'check { args = ["echo", "PRIVATE"] interval = "1h" status = "passing" notes = "PRIVATE" }'
        agent = self.start(settings=f'service {{ name = "web" {check} }}')
        for command in PRIVATE:
            status, output = self.run_as(OTHER, agent, command)
            self.assertTrue(status != 0 and REFUSAL in output and "--admit-all" in output, (command, output))
            self.assertEqual(self.run_as(OWNER, agent, command)[0], 0, command)
        self.assertIn(REFUSAL, self.run_as(OTHER, agent, "monitor")[1])
        self.assertEqual(self.ask_as_other(agent, "PUT", "agent/leave")[0], 403)
        for command in ["members", "services", "tags"]:
            self.assertEqual(self.run_as(OTHER, agent, command)[0], 0, command)
        status, health = self.ask_as_other(agent, "GET", "health/service/web")
        self.assertTrue(status == 200 and "service:web" in health and "PRIVATE" not in health, health)
        self.assertIn(b"PRIVATE", agent.exchange("GET", "health/service/web")[1])

    @needs_consul
    def test_consuls_command_needs_only_the_token(self) -> None:
        agent = self.start("--token", "own")

        def consul(command: str, words: str = "") -> tuple[int, str]:
            return self.finish_as(
                OTHER, [CONSUL, *command.split(), f"-http-addr={agent.http}", *words.split()]
            )

        self.assertIn("anna", consul("catalog nodes")[1])
        self.assertIn(REFUSAL, consul("kv put", "-token=wrong a b")[1])
        self.assertEqual(consul("kv put", "-token=own a b")[0], 0)

    def test_only_a_rule_admits_another_user_if_acls_allow_by_default(self) -> None:
        agent = self.start(settings='acl { enabled = true tokens { master = "management" } }')
        for key in "public/a", "vault/a":
            self.assertEqual(self.run_as(OWNER, agent, f"kv put {key} b")[0], 0)
        self.assertEqual(self.ask_as_other(agent, "GET", "kv/?recurse")[0], 403)
        agent.write("policies/public.hcl", 'key_prefix "public/" { policy = "read" }')
        agent.write("tokens/anonymous.hcl", 'secret_id = "anonymous" policies = ["public"]')
        self.assertEqual(agent.exchange("PUT", "agent/reload")[0], 200)
        self.assertEqual(json.loads(self.ask_as_other(agent, "GET", "kv/?keys")[1]), ["public/a"])
        for path in ["kv/public/a", "agent/leave", "event/fire/a"]:
            self.assertEqual(self.ask_as_other(agent, "PUT", path)[0], 403, path)

        # Without ACLs, a query that they have admitted does not get all rights.
        index = agent.exchange("GET", "kv/?recurse")[2]
        waiting = self.send_as_other(agent, "GET", f"kv/?recurse&index={index}")
        self.ask_as_other(agent, "GET", "kv/public/a")
        agent.write("more.hcl", "")
        self.assertEqual(agent.exchange("PUT", "agent/reload")[0], 200)
        agent.exchange("PUT", "kv/vault/a", b"c")
        self.assertNotIn(b"vault", waiting.getresponse().read())

    def test_with_admit_all_another_user_has_consuls_defaults_and_no_more(self) -> None:
        agent = self.start("--admit-all", "--remote-scripts")
        for command in PRIVATE:
            self.assertEqual(self.run_as(OTHER, agent, command)[0], 0, command)
        script = json.dumps({"Name": "a", "Args": ["true"], "Interval": "1h"})
        self.assertEqual(self.ask_as_other(agent, "PUT", "agent/check/register", script)[0], 403)
        self.assertEqual(agent.exchange("PUT", "agent/check/register", script.encode())[0], 200)
        for command in ADMINISTRATIVE:
            status, output = self.run_as(OTHER, agent, command)
            self.assertTrue(status != 0 and REFUSAL in output and "--token" in output, (command, output))
        for user in OWNER, 0:
            self.assertEqual(self.run_as(user, agent, "keys list")[0], 0)
        self.assertIn("new members need --key", self.run_as(OWNER, agent, "keys rotate")[1])

    def test_a_health_check_does_not_act_as_the_owner(self) -> None:
        agent = self.start()
        url = f"http://{agent.http}/api/keys/rotate"
        agent.request(
            "PUT", "agent/check/register", {"Name": "a", "HTTP": url, "Method": "POST", "Interval": "1s"}
        )

        def output() -> str:
            return str(agent.request("GET", "agent/checks")[1]["a"]["Output"])

        self.assertTrue(wait_for(lambda: output() != "", LIMIT_SECONDS))
        self.assertIn(REFUSAL, output())

    def test_a_credential_admits_another_user_but_no_acl_token_gets_the_key(self) -> None:
        acl = 'acl { enabled = true tokens { master = "management" default = "management" } }'
        agent = self.start("--token", "own", settings=acl)
        self.assertIn(REFUSAL, self.run_as(OTHER, agent, "keys list")[1])
        self.assertEqual(self.run_as(OTHER, agent, "keys list --token management")[0], 0)
        self.assertIn(REFUSAL, self.run_as(OTHER, agent, "keys rotate --token management")[1])
        self.assertIn("new members need --key", self.run_as(OTHER, agent, "keys rotate --token own")[1])


class SecretsTest(AgentCase):
    def test_no_secret_is_logged_or_shown(self) -> None:
        agent, other = self.agent(1, "anna"), self.agent(2, "ben")
        tokens = 'master = "SECRET-master" agent = "SECRET-agent" default = "SECRET-file"'
        for daemon in agent, other:
            file = daemon.folder / "consul.hcl"
            file.write_text(file.read_text().replace("encrypt =", "# encrypt ="))
            daemon.write("acl.hcl", f"acl {{ enabled = true tokens {{ {tokens} }} }}")
            daemon.write("tokens/a.hcl", 'secret_id = "SECRET-file"')
            daemon.write("web.hcl", 'service { name = "web" token = "SECRET-service" }')

        def start(daemon: Agent, *flags: str) -> None:
            command = [
                "env",
                "RUST_LOG=trace",
                OVID,
                "gossip",
                "serve",
                "-vvv",
                "--config-dir",
                str(daemon.folder),
            ]
            daemon.process = daemon.spawn("log", *command, *flags)
            daemon.wait_for_api()

        start(agent, "--voters", "1", "--token=SECRET-own", "--rest-user", "a:SECRET-password")
        key = (agent.home / "ovid/gossip.key").read_text().strip()
        start(other, "--join", agent.ip, "--key", key)
        self.assertTrue(wait_for(lambda: other.request("PUT", "kv/a", b"b")[0] == 200, LIMIT_SECONDS))
        listed = json.loads(self.ok(run(OVID, "gossip", "keys", "rotate", "--json", "--http", agent.http)))
        keys = [key, *(entry["key"] for entry in listed if "key" in entry)]
        self.assertEqual(len(keys), 2)
        agent.write("acl.hcl", 'acl { enabled = true tokens { master = ["SECRET-list"] } }')
        shown = [agent.exchange("PUT", "agent/reload")[1], other.exchange("PUT", "agent/reload")[1]]
        paths = (
            "/ /ui/state /metrics /api/keys /api/problems /api/members /api/voters agent/self agent/services"
        )
        for daemon in agent, other:
            for token in "SECRET-master", "SECRET-unknown":
                shown += [daemon.exchange("GET", f"{path}?token={token}")[1] for path in paths.split()]
            shown += [Path(f"/proc/{daemon.process.pid}/cmdline").read_bytes(), daemon.output().encode()]
        mistyped = subprocess.run(
            [OVID, "gossip", "serve", "--config-dir", self.agent(3, "cleo").folder, "--key", key[:-2]],
            capture_output=True,
            check=False,
        )
        self.assertIn(b"neither a key", mistyped.stderr)
        for text in [*shown, mistyped.stderr]:
            for secret in ["SECRET", *(it[:20] for it in keys)]:
                self.assertNotIn(secret.encode(), text)
