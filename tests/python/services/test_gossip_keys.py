"""Operates the gossip daemon's keys, on real processes."""

from __future__ import annotations

import http.client
import json
import subprocess

from consul_support import LIMIT_SECONDS, OVID, Agent, AgentCase, run
from grading_support import wait_for


def kv(agent: Agent, *words: str) -> subprocess.CompletedProcess[str]:
    return run(OVID, "gossip", "kv", *words, "--http", agent.http)


class OperatorTest(AgentCase):
    def voters(self, count: int) -> list[Agent]:
        agents = [self.agent(host, f"n{host}") for host in range(1, count + 1)]
        for agent in agents:
            join = [] if agent is agents[0] else ["--join", agents[0].ip]
            agent.start_ovid("--voters", str(count), *join)
        self.assertTrue(wait_for(lambda: agents[0].request("GET", "kv/?keys")[0] == 200, LIMIT_SECONDS))
        return agents

    def test_slashes_and_dots_in_a_path_are_resolved(self) -> None:
        (agent,) = self.voters(1)
        agent.request("PUT", "kv/a//b", 1)
        agent.request("PUT", "kv/%2Fliteral", 2)
        self.assertEqual(agent.request("GET", "kv//a/b?raw"), (200, 1))
        for method, path in [("DELETE", "kv/a//?recurse"), ("DELETE", "kv//?recurse"), ("PUT", "kv//")]:
            self.assertEqual(agent.request(method, path)[0], 400, path)
        self.assertEqual(agent.request("GET", "kv/c/.././a/b?raw"), (200, 1))
        for method, path in [("DELETE", "kv/a/c/../?recurse"), ("PUT", "kv/../a"), ("PUT", "kv/a%2F..%2Fb")]:
            self.assertEqual(agent.request(method, path)[0], 400, path)
        for key in "/c", "c//d", "c/../d":
            self.assertIn("slash", kv(agent, "put", key, "3").stderr)
        exported = json.loads(self.ok(kv(agent, "export", "/")))
        self.assertEqual([entry["key"] for entry in exported], ["/literal", "a/b"])

    def test_an_import_keeps_flags_and_never_merges_namespaces(self) -> None:
        (agent,) = self.voters(1)
        file = self.folder / "keys.json"
        for entries, status in [
            ([{"key": "a", "Flags": 7, "value": "aG\nk=\n"}, {"Key": "b", "Value": None}], 0),
            ([{"key": "c", "value": ""}, {"key": "a", "value": "", "namespace": "other"}], 2),
            ([{"key": "a", "valeu": "aGk="}], 2),
        ]:
            file.write_text(json.dumps(entries))
            self.assertEqual(kv(agent, "import", str(file)).returncode, status, entries)
        self.assertEqual(
            [{**entry, "check": len(entry["check"])} for entry in json.loads(self.ok(kv(agent, "export")))],
            [
                {"key": "a", "flags": 7, "value": "aGk=", "check": 8},
                {"key": "b", "flags": 0, "value": "", "check": 8},
            ],
        )

    def test_groups_restored_from_one_file_issue_different_fencing_tokens(self) -> None:
        file, indexes = self.folder / "keys.json", []
        for host in 1, 2:
            agent = self.agent(host, "n1")
            agent.start_ovid("--voters", "1")
            self.assertTrue(wait_for(lambda it=agent: kv(it, "put", "a", "b").returncode == 0, LIMIT_SECONDS))
            if not file.exists():
                self.ok(kv(agent, "backup", str(file)))
            self.ok(kv(agent, "restore", str(file)))
            indexes.append(agent.request("GET", "kv/a")[1][0]["ModifyIndex"])
        self.assertLess(indexes[0] + 1000, indexes[1])

    def test_a_damaged_file_is_refused_and_one_without_checksums_is_not(self) -> None:
        (agent,) = self.voters(1)
        file = self.folder / "keys.json"
        agent.request("PUT", "catalog/register", {"Node": "far", "Address": "192.0.2.1"})
        for save, load, field, changes in [
            (["backup", "-"], "restore", "sha256", [("192.0.2.1", "192.0.2.3"), ('"index": ', '"index": 1')]),
            (["export"], "import", "check", []),
        ]:
            agent.request("PUT", "kv/limit", 100000)
            text = self.ok(kv(agent, *save))
            agent.request("PUT", "kv/limit", 1)
            for change in [
                ("MTAwMDAw", "OTAwMDAw"),
                ("limit", "mimit"),
                ('"flags": 0', '"flags": 1'),
                *changes,
            ]:
                file.write_text(text.replace(*change))
                self.assertIn("is damaged", kv(agent, load, str(file)).stderr, change)
            self.assertEqual(agent.request("GET", "kv/limit?raw"), (200, 1))
            file.write_text(json.dumps(json.loads(text), sort_keys=True))
            self.ok(kv(agent, load, str(file)))
            self.assertEqual(agent.request("GET", "kv/limit?raw"), (200, 100000))
            file.write_text(text.replace("MTAwMDAw", "OTAwMDAw").replace(field, "unknown"))
            self.ok(kv(agent, load, str(file)))
            self.assertEqual(agent.request("GET", "kv/limit?raw"), (200, 900000))

    def test_a_stale_read_without_a_leader_reports_its_age(self) -> None:
        survivor, other = self.voters(2)
        other.process.kill()
        self.assertTrue(wait_for(lambda: survivor.request("GET", "kv/a")[0] == 500, LIMIT_SECONDS))
        connection = http.client.HTTPConnection(survivor.http, timeout=LIMIT_SECONDS)
        self.addCleanup(connection.close)
        connection.request("GET", "/v1/kv/a?stale")
        self.assertGreaterEqual(int(connection.getresponse().getheader("X-Consul-LastContact", "")), 3000)

    def test_a_voter_that_restarts_without_its_flag_warns(self) -> None:
        (agent,) = self.voters(1)
        agent.process.kill()
        agent.process.wait()
        agent.start_ovid()
        self.assertIn("does not vote", agent.output())

    def test_registering_a_member_succeeds_only_if_it_changes_nothing(self) -> None:
        (agent,) = self.voters(1)
        for change, status in [({}, 200), ({"Address": "::1"}, 400), ({"Service": {"Service": "db"}}, 400)]:
            body = {"Node": "n1", "Address": agent.ip, **change}
            self.assertEqual(agent.request("PUT", "catalog/register", body)[0], status, change)
