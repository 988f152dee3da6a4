"""Gives Consul and the gossip daemon the same files and requests, and compares their answers."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from consul_support import CONSUL, LIMIT_SECONDS, OVID, Agent, AgentCase, comparable, needs_consul, run
from grading_support import wait_for

FILES = {
    "comments.hcl": "# server = true",
    "empty.json": "{}",
    "meta.json": '{"node_meta": {"rack": "r1"}, "watches": [], "enable_local_script_checks": true}',
    "web.hcl": r"""
        /* A comment. */
        service {
          name = "web" id = "web1", port = 0x50,
          address = "127.9.9.9"
          tags = ["v1"]
          tags = ["${HOST:-"a"} %{http_code}", "\x41\u00e9",]
          meta { "team" = "blue" }
          weights = { passing = 3, warning = 2 }
          tagged_addresses "wan" { address = "127.9.9.10" port = 81 }
          check { name = "last" ttl = "1h" status = "warning" }
          checks {
            ttl = "1h" status = "passing"
            notes = <<-END
              one
                two
              END
          }
        }""",
    "more.hcl": """
        services = [{ name = "web" id = "web2" port = 010 tags = ["v2"] check { ttl = "1h" } }]
        "services"
        { name = "front" check { alias_service = "web1" } }
        services { name = "named" address = "anna.node.consul" }
        checks { name = "first" args = ["true"] interval = "1s" success_before_passing = 1000 }""",
    "db.json": '{"service": [{"name": "db", "port": 5432.0, "enable_tag_override": true}], "check": null}',
}

WRITES: list[tuple[str, Any]] = [
    ("agent/service/register", {"Name": "api", "TaggedAddresses": {"lan": {"Address": "::1", "Port": 2}}}),
    ("agent/check/register", {"Name": "beat", "ServiceID": "api", "TTL": "1h", "FailuresBeforeCritical": 3}),
    ("agent/check/warn/beat", None),
    ("agent/service/maintenance/db?enable=true&reason=disk", None),
    ("agent/service/register", {"Name": "gone"}),
    ("agent/service/deregister/gone", None),
    ("agent/service/register", {"Port": 1}),
    ("agent/service/register", {"Name": "a", "Check": {"TCP": ":1"}}),
    ("agent/service/maintenance/nothing?enable=true", None),
    ("agent/maintenance", None),
]

READS = """
    agent/services agent/checks agent/service/web1 agent/service/nothing agent/members?wan=1
    agent/health/service/id/api agent/health/service/name/named agent/health/service/name/web
    agent/health/service/id/nothing agent/health/service/name/nothing agent/reload agent/leave
    agent/service/register agent/check/pass/beat event/fire/a event/list event/list?name=a nothing
    catalog/datacenters catalog/nodes catalog/services catalog/node/anna catalog/node/nobody
    catalog/node-services/anna catalog/node-services/nobody catalog/service/web catalog/service/api
    catalog/service/web?tag=v2 catalog/service/nothing catalog/service/ catalog/node/ catalog/nodes?dc=other
    catalog/nodes?node-meta=rack:r1 catalog/nodes?node-meta=rack catalog/nodes?near=_agent
    catalog/nodes?stale catalog/nodes?consistent catalog/nodes?stale&consistent catalog/nodes?wait=x
    catalog/nodes?index=x catalog/nodes?index=1&wait=1s catalog/nodes?pretty health/node/anna health/node/
    health/checks/web health/checks/ health/service/web health/service/front health/service/db
    health/service/named?passing health/service/web?passing health/service/web?passing=x health/service/
    health/state/any health/state/warning health/state/critical health/state/unknown health/state/
    coordinate/datacenters coordinate/node/nobody
""".split()  # noqa: SIM905

FILTERS = {
    "health/service/web": [
        "Checks.Status == critical",
        "Checks.Status != passing",
        "not Checks.Status == warning",
        "v2 in Checks.ServiceTags",
        'Service.Kind == ""',
        "Service.TaggedAddresses.wan.Port == 81",
        "Service.TaggedAddresses.wan.Port != 81",
        "wan in Service.TaggedAddresses",
        "Service.Connect.Native == false",
        "Service.Proxy.DestinationServiceName == web",
        "Service.Meta.team == blue or Service.Port == 8",
    ],
    "catalog/service/web": ['ServiceKind == ""', "ServiceTaggedAddresses.wan.Port == 81"],
    "catalog/node/anna": ['Kind == ""', "Weights.Passing == 3"],
    "catalog/nodes": ["Meta.rack == r1", "lan_ipv4 in TaggedAddresses"],
    "agent/services": ['Kind != "connect-proxy"', "Tags is empty", 'Service matches "^w"'],
    "agent/checks": ["Status == warning"],
}

# The statuses of Consul and of ovid. docs/run/consul.md lists these differences.
DIFFERENT = {
    "catalog/nodes?filter=Port": (500, 400),
    "health/service/nothing?filter=Colour==red": (500, 400),
    "health/state/fine": (200, 400),
    "agent/services?dc=other": (200, 500),
    "kv/a": (404, 501),
    "session/list": (200, 501),
    "query": (200, 501),
}

QUESTIONS = [
    "web.service.consul A",
    "v1.web.service.dc1.consul SRV",
    "_web._tcp.service.consul SRV",
    "named.service.consul A",
    "db.service.consul A",
    "anna.node.consul A",
    "-x 127.9.9.9",
]


def answer(agent: Agent, path: str) -> tuple[int, Any]:
    status, body = agent.request("GET", path)
    return status, comparable(body) or None


@needs_consul
class DifferentialTest(AgentCase):
    def test_the_same_files_and_requests_give_the_same_answers(self) -> None:
        consul, ovid = both = self.agent(1, "anna", 9400), self.agent(1, "anna")
        for agent in both:
            for name, text in FILES.items():
                agent.write(name, text)
        consul.start_consul()
        ovid.start_ovid()
        for path, body in WRITES:
            with self.subTest(write=path, body=body):
                self.assertEqual(*(agent.request("PUT", path, body)[0] for agent in both))

        # Consul's catalog follows its agent with a delay.
        def has_settled(agent: Agent) -> bool:
            checks = {
                check["CheckID"]: check["Status"] for check in agent.request("GET", "health/state/any")[1]
            }
            wanted = {
                "first": "passing",
                "service:front": "warning",
                "beat": "warning",
                "serfHealth": "passing",
            }
            services = agent.request("GET", "catalog/services")[1]
            return wanted.items() <= checks.items() and len(checks) == 8 and "gone" not in services

        for agent in both:
            self.assertTrue(wait_for(lambda agent=agent: has_settled(agent), LIMIT_SECONDS), agent.output())
        filtered = [f"{path}?filter={quote(text)}" for path, texts in FILTERS.items() for text in texts]
        for path in READS + filtered:
            with self.subTest(path):
                self.assertEqual(answer(consul, path), answer(ovid, path))
        for path, statuses in DIFFERENT.items():
            with self.subTest(path):
                self.assertEqual(tuple(agent.request("GET", path)[0] for agent in both), statuses)
        for question in [*QUESTIONS, f"-x {ovid.ip}"]:
            with self.subTest(question):
                self.assertEqual(consul.dig(question), ovid.dig(question))

    def test_the_same_files_are_valid(self) -> None:
        agent = self.agent(1, "anna")
        for text, is_valid in [
            ('service = { name = "a" connect { sidecar_service {} } token = "t" }', True),
            ('acl { enabled = true } ui = true recursors = ["192.0.2.1"] telemetry { }', True),
            ('check { name = "a" tcp = ":80" interval = "1s" failures_before_critical = 2 }', True),
            ('services { name = "a" } services { name = "a" } retry_join = ["provider=aws"]', True),
            ('service "a" { port = 1 }', False),
            ('service { name = "a" port = "80" }', False),
            ("service { name = a }", False),
            ('servcie { name = "a" }', False),
            ('retry_join = "a"', False),
            ('acl { enabled = true default_polcy = "deny" }', False),
            ('acl { enabled = true tokens { mastr = "t" } }', False),
            ('http_config { allow_write_http_from = ["10.0.0.1"] }', False),
            ("deny_everyone = true", False),
        ]:
            agent.write("case.hcl", text)
            with self.subTest(text):
                results = run(CONSUL, "validate", agent.folder), run(OVID, "gossip", "validate", agent.folder)
                self.assertEqual([result.returncode == 0 for result in results], [is_valid] * 2, results)
