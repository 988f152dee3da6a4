"""ACLs: the same tokens get the same answers from Consul and the gossip daemon, and no route is a way around."""

from __future__ import annotations

import base64
import http.client
import json
import re
import subprocess
from typing import Any

from consul_support import (
    ENVIRONMENT,
    LIMIT_SECONDS,
    OVID,
    Agent,
    AgentCase,
    comparable,
    needs_consul,
    run,
)
from grading_support import wait_for

ROOT, RECOVERY = "root-secret", "recovery-secret"
POLICIES = {
    "web.hcl": """
        key_prefix "web/" { policy = "write" }
        key_prefix "web/private/" { policy = "deny" }
        key "web/private/open" { policy = "read" }
        key_prefix "web/fixed" { policy = "read" }
        key_prefix "shared/" { policy = "list" }
        key "service" { policy = "read" }
        key "twice" { policy = "deny" }
        key "twice" { policy = "write" }
        service "web" { policy = "write" intentions = "read" }
        service_prefix "d" { policy = "read" }
        event_prefix "web" { policy = "write" }""",
    "nodes.json": json.dumps(
        {
            "node_prefix": {"": {"policy": "read"}, "hidden": {"policy": "deny"}},
            "session": [{"anna": [{"policy": "write"}]}],
            "key_prefix": {"web/fixed": {"policy": "write"}, "shared/": {"policy": "read"}},
        }
    ),
    "operator.hcl": """operator = "read" agent_prefix "" { policy = "read" } node "anna" { policy = "write" }
        session_prefix "" { policy = "read" } service "vault" { policy = "deny" }""",
    "public.hcl": """node "anna" { policy = "read" } service "db" { policy = "read" }
        service "vault" { policy = "deny" } key_prefix "vault/" { policy = "deny" }""",
}
# Consul accepts only UUIDs as secrets.
WEB, WEB_AND_NODES, OPERATOR, PUBLIC, UNKNOWN = (f"{n}0000000-0000-0000-0000-000000000000" for n in "12345")
TOKENS = {WEB: ["web"], WEB_AND_NODES: ["web", "nodes"], OPERATOR: ["operator"], PUBLIC: ["public"]}
SERVICES = f"""
    services {{ name = "web" token = "{ROOT}" port = 80 check {{ id = "web" %s }} }}
    services {{ name = "db" token = "{ROOT}" port = 81 }}
    services {{ name = "vault" token = "{ROOT}" address = "127.9.9.9" check {{ id = "vault" %s }} }}
    checks {{ id = "host" token = "{ROOT}" %s }}""".replace("%s", 'name = "up" ttl = "1h" status = "passing"')
KEYS = "web/a web/fixed/a web/private/a web/private/open web/z/a shared/a/b vault/a service twice".split()  # noqa: SIM905

READS = """
    kv/web/a kv/web/a?raw kv/web/none kv/web/private/a kv/web/private/open kv/vault/a kv/vault/none kv/twice
    kv/service kv/?recurse kv/?keys kv/?keys&separator=/ kv/web/?keys&separator=/ kv/web/?recurse&pretty
    kv/vault/?recurse kv/vault/?keys kv/shared/?keys&separator=/ kv/web/private/?keys&index=1&wait=1s
    kv/vault/a?index=1&wait=1s kv/?recurse&stale
    agent/members agent/services agent/checks agent/service/web agent/service/vault agent/service/none
    agent/health/service/id/db agent/health/service/id/vault agent/health/service/name/vault
    catalog/datacenters catalog/nodes catalog/services catalog/service/web catalog/service/vault catalog/service/db
    catalog/node/anna catalog/node/hidden catalog/node-services/anna health/node/anna health/node/hidden
    health/checks/vault health/checks/web health/service/web health/service/vault?index=1&wait=1s health/service/db
    health/state/any event/list session/list session/node/anna
""".split()  # noqa: SIM905
# Of these, only a refusal is comparable.
OWN_BODIES = """
    agent/self agent/metrics status/leader status/peers operator/raft/configuration operator/autopilot/health
""".split()  # noqa: SIM905


def txn(*operations: str) -> list[dict[str, Any]]:
    pairs = [operation.split(" ") for operation in operations]
    return [
        {"KV": {"Verb": verb, "Key": key, "Value": base64.b64encode(b"v").decode()}} for verb, key in pairs
    ]


def external(node: str, **fields: Any) -> dict[str, Any]:
    return {"Node": node, "Address": "127.8.8.8", **fields}


WRITES: list[tuple[str, str, Any]] = [
    *(("PUT", f"kv/{key}", b"v") for key in KEYS),
    ("DELETE", "kv/vault/none", None),
    *(
        ("DELETE", f"kv/{prefix}?recurse", None)
        for prefix in ["web/none/", "web/private/none", "web/fixed/n"]
    ),
    ("PUT", "txn", txn("get web/a", "get vault/a", "get-tree web/")),
    ("PUT", "txn", txn("set web/a", "get vault/a")),
    ("PUT", "txn", txn("set web/a", "set vault/a", "delete-tree web/private/n")),
    ("PUT", "txn", txn("check-not-exists shared/none")),
    ("PUT", "txn", txn("check-index vault/a")),
    ("PUT", "agent/service/register", {"Name": "web", "ID": "web2"}),
    ("PUT", "agent/service/register", {"Name": "db", "ID": "db2"}),
    ("PUT", "agent/service/register", {"Name": "web", "ID": "victim"}),
    ("PUT", "agent/service/deregister/doomed", None),
    ("PUT", "agent/service/maintenance/web?enable=false", None),
    ("PUT", "agent/service/maintenance/vault?enable=false", None),
    ("PUT", "agent/maintenance?enable=false", None),
    *(("PUT", f"agent/check/pass/{check}", None) for check in ["web", "vault", "host"]),
    ("PUT", "agent/check/register", {"Name": "new", "TTL": "1h"}),
    ("PUT", "agent/check/register", {"Name": "new-web", "TTL": "1h", "ServiceID": "web"}),
    ("PUT", "agent/check/register", {"Name": "doomed", "TTL": "1h", "ServiceID": "web"}),
    ("PUT", "agent/check/deregister/doomed", None),
    ("PUT", "event/fire/web-deploy", None),
    ("PUT", "event/fire/other", None),
    ("PUT", "catalog/register", external("other")),
    ("PUT", "catalog/register", external("rented", Service={"Service": "web"})),
    ("PUT", "catalog/register", external("rented", Service={"Service": "web", "ID": "vault"})),
    ("PUT", "catalog/register", external("rented", Address="127.7.7.7", Service={"Service": "web"})),
    ("PUT", "catalog/register", external("rented", Check={"Name": "up"})),
    ("PUT", "catalog/deregister", {"Node": "rented", "ServiceID": "web"}),
    ("PUT", "catalog/deregister", {"Node": "rented", "ServiceID": "vault"}),
    ("PUT", "catalog/deregister", {"Node": "rented"}),
]


def bearing(token: str) -> dict[str, str]:
    return {"X-Consul-Token": token} if token else {}


def answer(agent: Agent, token: str, method: str, path: str, body: Any = None) -> tuple[int, Any]:
    status, text, _ = agent.exchange(method, path, body, bearing(token))
    if path in OWN_BODIES:
        return status == 403, None
    # Consul reports an unknown token with status 500 when it fires an event.
    if b"ACL not found" in text:
        return 403, "unknown"
    if status not in (200, 409) or not text.startswith((b"[", b"{")):
        return status, None
    value = json.loads(text)
    if path == "txn":
        denied = [error["OpIndex"] for error in value["Errors"] or [] if "denied" in error["What"]]
        return status, ([result["KV"]["Key"] for result in value["Results"] or []], denied)
    if path.startswith(("agent/members", "event/list", "session/")):
        return status, sorted(item["Name"] for item in value) if isinstance(value, list) else None
    return status, (comparable(value) or None) if method == "GET" else None


class AclCase(AgentCase):
    def configure(self, agent: Agent, settings: str) -> Agent:
        agent.token = ROOT
        tokens = f'master = "{ROOT}" agent = "{ROOT}" agent_master = "{RECOVERY}"'
        agent.write("acl.hcl", f"acl {{ enabled = true {settings % tokens} }}")
        agent.write("services.hcl", SERVICES + 'node_meta { rack = "r1" }')
        for name, rules in POLICIES.items():
            agent.write(f"policies/{name}", rules)
        for secret, names in TOKENS.items():
            token = {"SecretID": secret, "Policies": [{"Name": name} for name in names]}
            agent.write(f"tokens/{'-'.join(names)}.json", json.dumps(token))
        return agent

    def fill(self, agent: Agent) -> None:
        self.assertTrue(wait_for(lambda: agent.request("PUT", "kv/web/a", b"v")[0] == 200, LIMIT_SECONDS))
        hidden = external(
            "hidden", ID=UNKNOWN, Service={"Service": "db"}, Check={"Name": "up", "Status": "passing"}
        )
        writes: list[tuple[str, Any]] = [(f"kv/{key}", b"v") for key in KEYS]
        writes += [("catalog/register", hidden), ("event/fire/web-old", None), ("event/fire/vault-old", None)]
        for path, body in writes:
            self.assertEqual(agent.request("PUT", path, body)[0], 200, path)

        # Consul's catalog follows its agent with a delay.
        def has_settled() -> bool:
            lists = [agent.request("GET", path)[1] for path in ("health/node/anna", "event/list")]
            return [len(found) for found in lists] == [4, 2] and "db" in agent.request(
                "GET", "catalog/services"
            )[1]

        self.assertTrue(wait_for(has_settled, LIMIT_SECONDS), agent.output())


@needs_consul
class DifferentialTest(AclCase):
    def start(self, settings: str) -> tuple[Agent, Agent]:
        consul, ovid = (self.configure(self.agent(1, "anna", base), settings) for base in (9400, 9300))
        consul.start_consul()
        ovid.start_ovid("--voters", "1")
        # Consul starts with legacy ACLs, and takes its tokens through the API.
        self.assertTrue(wait_for(lambda: consul.request("GET", "acl/token/self")[0] == 200, LIMIT_SECONDS))
        for name, rules in POLICIES.items():
            policy = {"Name": name.split(".")[0], "Rules": rules}
            self.assertEqual(consul.request("PUT", "acl/policy", policy)[0], 200, name)
        for file in (consul.folder / "tokens").iterdir():
            self.assertEqual(consul.request("PUT", "acl/token", file.read_bytes())[0], 200, file)
        for agent in consul, ovid:
            self.fill(agent)
        return consul, ovid

    def compare(self, both: tuple[Agent, Agent], tokens: list[str]) -> None:
        sessions = [agent.request("PUT", "session/create", {"Name": "old"})[1]["ID"] for agent in both]
        for token in tokens:
            for path in READS + OWN_BODIES + ["session/info/%s"]:
                with self.subTest(path, token=token):
                    paths = [path.replace("%s", session) for session in sessions]
                    self.assertEqual(*(answer(agent, token, "GET", it) for agent, it in zip(both, paths)))
        for question in ["db.service", "web.service", "vault.service", "anna.node", "hidden.node"]:
            with self.subTest(question):
                self.assertEqual(*(agent.dig(f"{question}.consul") for agent in both))
        self.assertEqual(*(agent.dig("-x 127.9.9.9") for agent in both))
        for token in tokens:
            theirs_and_ours = [self.write(agent, token) for agent in both]
            for (write, theirs), (_, ours) in zip(*theirs_and_ours):
                with self.subTest(write, token=token):
                    self.assertEqual(theirs, ours)

    def write(self, agent: Agent, token: str) -> list[tuple[str, Any]]:
        for path, body in [
            ("agent/service/register", {"Name": "vault", "ID": "victim"}),
            ("agent/service/register", {"Name": "vault", "ID": "doomed"}),
            ("agent/check/register", {"Name": "doomed", "TTL": "1h"}),
            ("catalog/register", external("rented", Service={"Service": "vault"})),
            ("catalog/register", external("rented", Service={"Service": "web"})),
        ]:
            self.assertEqual(agent.request("PUT", path, body)[0], 200)
        session = agent.request("PUT", "session/create")[1]["ID"]
        of_sessions = [
            ("PUT", f"session/{it}", None) for it in ("create", f"renew/{session}", f"destroy/{session}")
        ]
        trees = [("DELETE", f"kv/{prefix}?recurse", None) for prefix in ("web/", "web/private/o", "")]
        answers = [(str(write), answer(agent, token, *write)) for write in WRITES + of_sessions + trees]
        agent.request("PUT", "txn", txn(*(f"set {key}" for key in KEYS)))
        return answers

    def test_with_the_default_policy_deny(self) -> None:
        both = self.start('default_policy = "deny" tokens { %s }')
        self.compare(both, ["", WEB, WEB_AND_NODES, OPERATOR, UNKNOWN, ROOT])
        for path in ["agent/self", "agent/members", "agent/services"]:
            self.assertEqual(*(agent.exchange("GET", path, None, bearing(RECOVERY))[0] for agent in both))
        for path, headers in [
            (f"kv/web/a?token={WEB}", bearing(OPERATOR)),
            (f"kv/web/a?token={OPERATOR}", bearing(WEB)),
            ("kv/web/a?token=", {"Authorization": f"bearer {WEB}"}),
            ("kv/web/a", {"Authorization": f"Bearer {WEB}", **bearing(OPERATOR)}),
            ("kv/web/a", bearing("anonymous")),
        ]:
            theirs, ours = (agent.exchange("GET", path, None, headers)[0] for agent in both)
            self.assertEqual(theirs, ours, (path, headers))

    def test_with_a_default_token_and_guarded_lists(self) -> None:
        settings = (
            f'default_policy = "deny" enable_key_list_policy = true tokens {{ %s default = "{PUBLIC}" }}'
        )
        both = self.start(settings)
        self.assertEqual(both[1].dig("db.service.consul"), [both[1].ip])
        self.compare(both, ["", WEB_AND_NODES])

    def test_with_the_default_policy_allow(self) -> None:
        self.compare(self.start(f'tokens {{ %s default = "{PUBLIC}" }}'), ["", WEB_AND_NODES])


class OwnRoutesTest(AclCase):
    def start(self, *flags: str) -> Agent:
        agent = self.configure(self.agent(1, "anna"), 'default_policy = "deny" tokens { %s }')
        agent.start_ovid("--voters", "1", *flags)
        self.fill(agent)
        return agent

    def begin(self, agent: Agent, path: str, token: str) -> http.client.HTTPConnection:
        """Sends a request that waits. The daemon has taken it once it has answered a later one."""
        connection = http.client.HTTPConnection(agent.http, timeout=LIMIT_SECONDS)
        self.addCleanup(connection.close)
        connection.request("GET", path, headers=bearing(token))
        agent.request("GET", "kv/web/a")
        return connection

    def block(self, agent: Agent, path: str, token: str) -> http.client.HTTPConnection:
        index = agent.exchange("GET", path, None, bearing(token))[2]
        return self.begin(agent, f"/v1/{path}&index={index}", token)

    def test_no_route_shows_or_changes_more_than_consuls_api(self) -> None:
        agent = self.start()
        stream = self.begin(agent, f"/ui/events?token={WEB_AND_NODES}", "").getresponse()
        for path in ["agent/check/fail/vault", "event/fire/vault-new", "event/fire/web-new"]:
            agent.request("PUT", path)
        events = b""
        while b"web-new" not in events:
            events += stream.readline()
        self.assertNotIn(b"vault", events)
        for path in ["/ui/state", "/ui/member?name=anna", "/api/services", "/api/members", "/sd/prometheus"]:
            with self.subTest(path):
                self.assertEqual(agent.exchange("GET", path, None, {})[0], 403)
                status, text, _ = agent.exchange("GET", path, None, bearing(WEB_AND_NODES))
                self.assertEqual((status, re.findall(rb"vault|hidden|anna", text)[0:1]), (200, [b"anna"]))
                self.assertNotRegex(text, rb"vault|hidden")
        posts = (
            "tags leave join/a force-leave/a event/a query/a deregister?id=vault keys/rotate restore voters"
        )
        requests = [("POST", f"/api/{path}") for path in posts.split()]
        requests += [("GET", path) for path in ("/metrics", "/api/keys", "/api/backup", "/api/voters")]
        requests += [("PUT", f"agent/{path}") for path in ("reload", "leave", "join/a", "force-leave/a")]
        for method, path in [*requests, ("DELETE", "operator/raft/peer?id=a")]:
            with self.subTest(path):
                self.assertEqual(agent.exchange(method, path, None, bearing(WEB_AND_NODES))[0], 403)
        for definition in ['name = "vault"', 'name = "web" check { alias_service = "vault" }']:
            (agent.home / "new.hcl").write_text(f"service {{ {definition} }}")
            result = agent.ovid("register", str(agent.home / "new.hcl"), "--token", WEB)
            self.assertIn("Permission denied", result.stderr)

    def test_what_consul_has_gained_since_the_version_of_the_other_tests(self) -> None:
        agent = self.start()
        for path in ["web/../vault/a", "web/%2e%2e/vault/a"]:
            self.assertEqual(agent.exchange("PUT", f"kv/{path}", b"v", bearing(WEB))[0], 403, path)

        agent.write("tokens/reader.hcl", 'secret_id = "reader" policies = ["builtin/global-read-only"]')
        self.ok(agent.ovid("reload", "--token", ROOT))
        statuses = [agent.exchange(it, "kv/vault/a", None, bearing("reader"))[0] for it in ("GET", "PUT")]
        self.assertEqual(statuses, [200, 403])

        def is_filtered(path: str, token: str) -> bool:
            response = self.begin(agent, f"/v1/{path}", token).getresponse()
            self.assertEqual(response.getheader("X-Consul-Default-ACL-Policy"), "deny", path)
            return response.getheader("X-Consul-Results-Filtered-By-ACLs") == "true"

        lists = """catalog/nodes catalog/services catalog/node/anna health/node/anna health/service/db
            health/state/any agent/services agent/checks event/list kv/?keys kv/vault/?recurse"""
        for path in lists.split():
            found = [is_filtered(path, token) for token in (WEB_AND_NODES, "reader", "")]
            self.assertEqual(found, [True, False, False], path)
        for path in ["health/service/web", "agent/members", "kv/web/z/?recurse", "kv/vault/a"]:
            self.assertFalse(is_filtered(path, WEB_AND_NODES), path)

    def test_commands_take_consuls_variable(self) -> None:
        agent = self.start()
        command = [OVID, "gossip", "kv", "get", "web/a", "--http", agent.http]
        self.assertIn(
            'key:read on "web/a"; pass a token with --token or CONSUL_HTTP_TOKEN', run(*command).stderr
        )
        self.assertEqual(
            subprocess.check_output(command, env={**ENVIRONMENT, "CONSUL_HTTP_TOKEN": WEB}), b"v"
        )

    def test_waiting_clients_get_their_own_results_and_lose_revoked_rights(self) -> None:
        agent = self.start()
        waiting = [self.block(agent, "health/state/any?wait=2m", token) for token in (ROOT, WEB_AND_NODES)]
        waiting += [self.block(agent, "kv/?recurse", token) for token in (ROOT, WEB_AND_NODES)]
        agent.request("PUT", "agent/check/warn/vault")
        agent.request("PUT", "kv/vault/a", b"new")
        self.assertEqual([b"vault" in it.getresponse().read() for it in waiting], [True, False, True, False])

        revoked = [
            self.block(agent, path, WEB_AND_NODES) for path in ("health/service/web?wait=2m", "kv/web/a?raw")
        ]
        stream = self.begin(agent, "/ui/events", WEB_AND_NODES).getresponse()
        narrowed = self.block(agent, "kv/web/?recurse", WEB)
        (agent.folder / "tokens/web-nodes.json").unlink()
        agent.write("policies/web.hcl", 'key_prefix "web/z/" { policy = "read" }')
        self.ok(agent.ovid("reload", "--token", ROOT))
        agent.request("PUT", "agent/check/warn/web")
        agent.request("PUT", "kv/web/a", b"new")
        self.assertEqual([it.getresponse().status for it in revoked], [403, 403])
        self.assertEqual([entry["Key"] for entry in json.load(narrowed.getresponse())], ["web/z/a"])
        self.assertIn(b"hello", stream.read())

        agent.write("policies/web.hcl", 'key_prefix "" { policy = "wrte" }')
        self.assertIn("expected read, list, write or deny", agent.ovid("reload", "--token", ROOT).stderr)
        self.assertEqual(agent.exchange("GET", "kv/web/z/a", None, bearing(WEB))[0], 200)

    def test_a_daemon_without_the_voters_acls_serves_nobody(self) -> None:
        voter, other = self.start(), self.agent(2, "ben")
        command = [OVID, "gossip", "serve", "--config-dir", str(other.folder), "--join", voter.ip]
        other.process = other.spawn("log", *command)
        self.assertTrue(wait_for(lambda: "serves no client" in other.output(), LIMIT_SECONDS), other.output())
        self.assertIn(b"the voter anna has ACLs", other.exchange("GET", "/api/problems")[1])
        for path in ["kv/vault/a", "catalog/services", "/ui/state", "/api/backup"]:
            self.assertEqual(other.exchange("GET", path)[0], 403, path)
        self.assertEqual(other.dig("vault.service.consul"), [])
        self.configure(other, 'default_policy = "deny" tokens { %s }')
        other.process.send_signal(1)
        self.assertTrue(wait_for(lambda: other.request("GET", "kv/vault/a")[0] == 200, LIMIT_SECONDS))
        self.assertEqual(other.exchange("GET", "kv/vault/a", None, bearing(WEB))[0], 403)
