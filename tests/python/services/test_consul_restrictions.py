"""A setting that restricts access is obeyed, or the gossip daemon does not start."""

from __future__ import annotations

from consul_support import OVID, AgentCase, run

ACL = "acl { enabled = true }"
# Each case is a setting or several files, and a part of the error.
REFUSED: list[tuple[str | dict[str, str], str]] = [
    *((f"{name} = true", name) for name in ["verify_incoming", "verify_incoming_https", "verify_outgoing"]),
    ('tls { defaults { verify_incoming = true } } tls { defaults { ca_path = "a" } }', "verify_incoming"),
    ("tls { internal_rpc { verify_server_hostname = true } }", "cannot be obeyed"),
    ('TLS { HTTPS { tls_min_version = "TLSv1_3" } }', "cannot be obeyed"),
    ('verify_incoming = "true"', "cannot be obeyed"),
    ('serf_lan_allowed_cidrs = ["10.0.0.0/8"]', "use a firewall"),
    ("auto_config { enabled = true }", "cannot be obeyed"),
    ('partition = "team"', "cannot be obeyed"),
    ('addresses { http = "unix:///run/consul.sock" }', "or pass --http"),
    ('bind_addr = "{{ GetPrivateIP }}"', "or pass --bind"),
    ('client_addr = "{{ GetPrivateIP }}"', "client_addr: templates"),
    ('acl_default_policy = "deny"', "set acl.enabled"),
    ('acl { enabled = true default_policy = "Deny" }', "expected allow or deny"),
    ('http_config { block_endpoint = ["/"] }', "do you mean `http_config.block_endpoints`"),
    ("a_restriction_of_a_later_version = true", "unknown"),
    ('enable_local_script_checks = false check { name = "a" args = ["true"] interval = "1s" }', "forbid"),
    (
        'enable_script_checks = false service { name = "a" check { args = ["true"] interval = "1s" } }',
        "forbid",
    ),
    ({"acl.hcl": ACL, "policies/a.hcl": 'key_prefx "" { policy = "deny" }'}, "a.hcl:1:1: key_prefx: unknown"),
    ({"acl.hcl": ACL, "policies/a.hcl": 'key "a" { policy = "deny" policy = "read" }'}, "set twice"),
    ({"acl.hcl": ACL, "policies/a.json": '{"key": {"a": {"policy": "read", "sentinel": {}}}}'}, "sentinel"),
    ({"acl.hcl": ACL, "tokens/a.hcl": 'secret_id = "SECRET" policies = ["b"]'}, "add policies/b.hcl"),
    ({"acl.hcl": ACL, "tokens/a.json": '{"SecretID": "SECRET", "ExpirationTime": "2020"}'}, "ExpirationTime"),
    (
        {"acl.hcl": ACL, "tokens/a.hcl": 'secret_id = "SECRET"', "tokens/b.hcl": 'SecretID = "SECRET"'},
        "same secret",
    ),
]


class RestrictionsTest(AgentCase):
    def test_what_cannot_be_obeyed_is_refused(self) -> None:
        for number, (files, expected) in enumerate(REFUSED, 1):
            agent = self.agent(number, "anna")
            for name, text in ({"z.hcl": files} if isinstance(files, str) else files).items():
                agent.write(name, text)
            for command in (["validate"], ["serve", "--config-dir"]):
                with self.subTest(files, command=command):
                    result = run(OVID, "gossip", *command, agent.folder)
                    self.assertNotEqual(result.returncode, 0)
                    self.assertIn(expected, result.stderr)
                    self.assertNotIn("SECRET", result.stderr)

    def test_a_restriction_that_is_off_or_overridden_does_not_stop_the_daemon(self) -> None:
        agent = self.agent(1, "anna")
        off = 'verify_incoming = false tls { defaults { tls_min_version = "TLSv1_2" } } partition = "default"'
        agent.write("z.hcl", f'{off} bind_addr = "{{{{ GetPrivateIP }}}}"')
        agent.start_ovid("--bind", agent.ip)

    def test_the_legacy_names_of_acls_are_obeyed(self) -> None:
        agent = self.agent(1, "anna")
        agent.write(
            "z.json", '{"acl_datacenter": "dc1", "acl_default_policy": "deny", "acl_master_token": "t"}'
        )
        agent.token = "t"
        agent.start_ovid("--voters", "1")
        self.assertEqual(agent.exchange("GET", "kv/a", None, {})[0], 403)

    def test_blocked_endpoints_stay_blocked_in_any_spelling_and_through_ovids_api(self) -> None:
        agent = self.agent(1, "anna")
        agent.write("a.hcl", 'ui = false http_config { block_endpoints = ["/v1/kv/a/b", "/v1/event"] }')
        agent.write("b.json", '{"http_config": {"block_endpoints": ["/v1/agent/service/de", "/v1/catalog"]}}')
        agent.start_ovid("--voters", "1")
        for path in [
            "kv/a/bc",
            "kv/a%2Fb",
            "kv//a//b",
            "kv/c/../a/./b",
            "kv/%61/b",
            "catalog/nodes",
            "/api/services",
            "/ui/state",
        ]:
            self.assertEqual(agent.exchange("GET", path)[0], 403, path)
        for path in ["/api/event/a", "/api/deregister?id=a"]:
            self.assertEqual(agent.exchange("POST", path)[0], 403, path)
        self.assertEqual([agent.exchange("GET", path)[0] for path in ("health/state/any", "/")], [200, 404])

    def test_only_the_listed_networks_write(self) -> None:
        agent = self.agent(1, "anna")
        agent.write("a.hcl", 'http_config { allow_write_http_from = ["127.0.0.0/8"] }')
        agent.start_ovid()
        agent.write("a.hcl", 'http_config { allow_write_http_from = ["192.0.2.0/24", "::1/128"] }')
        self.assertEqual(agent.exchange("PUT", "agent/reload")[0], 200)
        for method, path in [("PUT", "event/fire/a"), ("POST", "/api/event/a"), ("DELETE", "kv/a")]:
            self.assertEqual(agent.exchange(method, path)[0], 403, path)
        self.assertEqual(agent.exchange("GET", "event/list")[0], 200)
