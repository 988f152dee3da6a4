"""Sends Consul and a single voter the same requests for keys, sessions and external nodes, and compares."""

from __future__ import annotations

import base64
import json
import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from consul_support import LIMIT_SECONDS, Agent, AgentCase, comparable, needs_consul
from grading_support import wait_for

NOBODY = "00000000-0000-0000-0000-000000000000"
VALUE_BYTES_MAX = 512 * 1024
# Consul's namespaces, and the copies of headers in its response to a transaction without writes.
IGNORED = {"Namespace", "ConsistencyLevel", "Index", "KnownLeader", "LastContact"}
INDEX = re.compile(r'(?<=Index": )(?<!LockIndex": )(?<!OpIndex": )[1-9]\d*')


def op(verb: str, key: str, value: bytes = b"", **fields: Any) -> dict[str, Any]:
    operation = {"Verb": verb, "Key": key, "Value": base64.b64encode(value).decode() or None, **fields}
    return {"KV": operation, "Node": None, "Service": None, "Check": None}


def essential(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if name not in IGNORED}


class Client:
    """Records an agent's responses in a form that does not depend on its ids, indexes and error texts."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.sessions: list[str] = []
        self.notes: list[tuple[str, Any]] = []

    def note(self, what: str, value: Any) -> None:
        self.notes.append((what, value))

    def call(self, method: str, path: str, body: Any = None) -> Any:
        status, text, index = self.agent.exchange(method, path, body)
        is_json = status in (200, 409) and "raw" not in path
        result = (
            json.loads(text, object_hook=essential)
            if is_json
            else text.hex()
            if status == 200
            else bool(text)
        )
        if path == "session/create" and status == 200:
            self.sessions.append(result["ID"])
        if status == 409:
            result["Errors"] = [error["OpIndex"] for error in result["Errors"]]
        if path.startswith(("session/list", "session/node")) and status == 200:
            result.sort(key=lambda session: session["CreateIndex"])
        seen = [status, result]
        if method == "GET" and (is_json or status == 404):
            # A blocking query with the response's index must not return the same data at once.
            seen.append(index and index >= max(map(int, INDEX.findall(json.dumps(result))), default=1))
        self.note(f"{method} {path} {body!r:.200}", seen)
        return result

    def get(self, *paths: str) -> None:
        for path in paths:
            self.call("GET", path)

    def put(self, path: str, body: Any = None) -> Any:
        return self.call("PUT", path, body)

    def txn(self, *operations: dict[str, Any]) -> None:
        self.put("txn", list(operations))

    def session(self, **fields: Any) -> str:
        return str(self.put("session/create", {"LockDelay": "0s", **fields})["ID"])

    def index(self, path: str) -> int:
        return self.agent.exchange("GET", path)[2] or 0

    def wait(self, condition: Callable[[], object]) -> None:
        self.agent.case.assertTrue(wait_for(condition, LIMIT_SECONDS), self.agent.output())

    def wait_for_end(self, session: str) -> None:
        self.wait(lambda: not self.agent.request("GET", f"session/info/{session}")[1])

    def wakes(self, path: str, change: Callable[[], object]) -> None:
        """Records what a blocking query returns after `change`."""
        index = self.index(path)
        query = f"{path}{'&' if '?' in path else '?'}index={index}"
        started = time.monotonic()
        self.agent.exchange("GET", f"{query}&wait=50ms")
        self.note(f"{path} blocks", time.monotonic() - started >= 0.05)
        with ThreadPoolExecutor() as pool:
            blocked = pool.submit(self.agent.exchange, "GET", f"{query}&wait=10m")
            change()
            status, text, later = blocked.result()
        self.note(f"{path} wakes", [status, json.loads(text or "null"), (later or 0) > index])

    def transcript(self) -> list[tuple[str, str]]:
        """Returns the notes, with each session replaced by its number and each index by its rank."""
        notes = [(what, json.dumps(value, sort_keys=True)) for what, value in self.notes]
        indexes = sorted({int(index) for _, text in notes for index in INDEX.findall(text)})

        def plain(text: str) -> str:
            for number, session in enumerate(self.sessions):
                text = text.replace(session, f"session-{number}")
            return INDEX.sub(lambda found: f"#{indexes.index(int(found[0]))}", text)

        return [(what, plain(text)) for what, text in notes]


def keys(client: Client) -> None:
    client.get("kv/a", "kv/?keys", "kv/?recurse", "kv/a?keys", "kv/a?raw", "kv/")
    for key in ["a", "a/", "a/b", "a/c/d", "a/c/e", "ab", "x%20y%3F%25%C3%A9", "x%2Fz", "x+"]:
        client.put(f"kv/{key}", key.encode())
    client.put(f"kv/binary?flags={2**64 - 1}", bytes(range(256)))
    client.put("kv/empty")
    client.get("kv/a", "kv/a/", "kv/x/z", "kv/binary?raw", "kv/empty", "kv/empty?raw", "kv/?recurse")
    client.get("kv/a?recurse=1", "kv/a/?recurse=", "kv/no?recurse", "kv/a?stale", "kv/a?consistent&pretty")
    client.get("kv/?keys", "kv/?keys&separator=/", "kv/a/?keys&separator=/", "kv/a?keys&recurse&separator=c")
    client.get("kv/a?index=x", "kv/a?wait=x", "kv/a?stale&consistent", "kv/a?dc=dc1", "kv/a?dc=other")
    client.get("kv/a?index=&wait=", "kv/a?index=0&wait=10m", "kv/a?cached")
    index = client.index("kv/a")
    for cas in (0, index + 1, index, index):
        client.put(f"kv/a?cas={cas}&flags=1", b"changed")
    # A write that changes nothing keeps the index.
    client.put("kv/a?flags=1", b"changed")
    client.get("kv/a")
    for path in ["kv/new?cas=9", "kv/new?cas=0", "kv/new?cas=0", "kv/", f"kv/a?cas=1&acquire={NOBODY}"]:
        client.put(path, b"1")
    for size in (VALUE_BYTES_MAX, VALUE_BYTES_MAX + 1):
        client.put("kv/large", bytes(size))
    for path in ["large", "no", "no?cas=7", "a?cas=0", f"a?cas={index}", f"a?cas={client.index('kv/a')}", ""]:
        client.call("DELETE", f"kv/{path}")
    for path in ["a/?recurse&cas=1", "a/c?recurse", "no?recurse"]:
        client.call("DELETE", f"kv/{path}")
    client.call("POST", "kv/a")
    client.put("kv/a", b"again")
    client.get("kv/?recurse")
    client.wakes("kv/a", lambda: client.put("kv/a", b"news"))
    client.wakes("kv/a", lambda: client.call("DELETE", "kv/a"))
    client.wakes("kv/later", lambda: client.put("kv/later"))
    client.wakes("kv/a/?recurse", lambda: client.call("DELETE", "kv/a/b"))
    client.wakes("kv/a/?keys", lambda: client.put("kv/a/f"))
    client.wakes("kv/a/?recurse", lambda: client.call("DELETE", "kv/a/?recurse"))
    client.wakes("kv/?keys", lambda: client.call("DELETE", "kv/?recurse"))


def sessions(client: Client) -> None:
    client.get("session/list", f"session/info/{NOBODY}", "session/node/nobody", "session/info/")
    client.get("session/node/", "session/create", f"session/renew/{NOBODY}")
    for body in [
        None,
        {},
        {"name": "lower", "ttl": "3600.0s", "lockdelay": "0.001s", "behavior": "delete", "checks": []},
        {"LockDelay": 5, "Node": "anna", "Checks": ["serfHealth"], "TTL": ""},
        {"LockDelay": 2_000_000_000, "NodeChecks": ["serfHealth"], "TTL": "0s"},
        {"LockDelay": "2m", "NodeChecks": [], "TTL": "24h"},
        {"LockDelay": "15000ms", "ServiceChecks": None},
        {"TTL": "9s"},
        {"TTL": "25h"},
        {"Node": "nobody"},
        {"Checks": ["nothing"]},
        {"LockDelay": "soon"},
        b"{",
    ]:
        before = len(client.sessions)
        client.put("session/create", body)
        client.get(*(f"session/info/{session}" for session in client.sessions[before:]))
    for session in (client.sessions[0], client.sessions[2], NOBODY, ""):
        client.put(f"session/renew/{session}")
    for session in (*client.sessions[1:], client.sessions[1], NOBODY, ""):
        client.put(f"session/destroy/{session}")
    client.get("session/list", "session/node/anna")
    client.call("PUT", "session/list")
    last = client.sessions[0]
    client.wakes(f"session/info/{last}", lambda: client.put(f"session/destroy/{last}"))
    client.wakes("session/list", client.session)


def locks(client: Client) -> None:
    first, second = client.session(), client.session(Behavior="delete")
    for query, value in [
        (f"release={first}", b"missing"),
        (f"acquire={NOBODY}", b"unknown"),
        ("acquire=", b"empty"),
        (f"acquire={first}&flags=3", b"taken"),
        (f"acquire={first}&flags=3", b"taken"),
        (f"acquire={first}", b"taken again"),
        (f"acquire={second}", b"contested"),
        (f"release={second}", b"contested"),
        (f"release={NOBODY}", b"unknown"),
        (f"release={first}", b"released"),
        (f"release={first}", b"released again"),
        (f"acquire={second}", b"next"),
    ]:
        client.put(f"kv/lock?{query}", value)
        client.get("kv/lock")
    client.wakes("kv/lock", lambda: client.put(f"session/destroy/{second}"))
    # Deleting a key ends its lock.
    client.put(f"kv/lock?acquire={first}")
    client.call("DELETE", "kv/lock")
    third = client.session(LockDelay="60s")
    client.put(f"kv/lock?acquire={third}", b"kept")
    client.put(f"session/destroy/{first}")
    client.get("kv/lock")
    client.wakes("kv/lock", lambda: client.put(f"session/destroy/{third}"))

    fourth, brief = client.session(), client.session(LockDelay="500ms")
    client.put(f"kv/lock?acquire={fourth}")
    client.txn(op("lock", "lock", Session=fourth))
    client.put(f"kv/brief?acquire={brief}")
    started = time.monotonic()
    client.put(f"session/destroy/{brief}")
    client.wait(lambda: client.agent.request("PUT", f"kv/brief?acquire={fourth}")[1])
    client.note("the lock delay has passed", time.monotonic() - started >= 0.499)
    client.get("kv/brief")


def failed_checks(client: Client) -> None:
    def set_status(verb: str, status: str) -> None:
        client.agent.request("PUT", f"agent/check/{verb}/beat")
        client.wait(lambda: '"beat"' in json.dumps(client.agent.request("GET", f"health/state/{status}")))

    client.agent.request("PUT", "agent/service/register", {"Name": "web"})
    client.agent.request("PUT", "agent/check/register", {"Name": "beat", "ServiceID": "web", "TTL": "1h"})
    for fields, end in [
        ({"NodeChecks": ["serfHealth", "beat"]}, "agent/check/fail/beat"),
        ({"ServiceChecks": [{"ID": "beat"}]}, "agent/service/deregister/web"),
    ]:
        set_status("fail", "critical")
        client.put("session/create", fields)
        set_status("warn", "warning")
        session = client.session(**fields)
        client.put(f"kv/checked?acquire={session}")
        client.get(f"session/info/{session}")
        client.wakes("kv/checked", lambda end=end: client.agent.request("PUT", end))
        client.get(f"session/info/{session}")


def transactions(client: Client) -> None:
    session = client.session()
    client.txn(op("set", "t/a", b"1", Flags=7), op("set", "t/b"), op("get", "t/a"), op("get-tree", "t/"))
    index = client.index("kv/t/a")
    client.txn(op("get", "t/a"), op("check-index", "t/a", Index=index), op("check-not-exists", "t/c"))
    client.txn(op("get-tree", "no/"))
    client.txn(op("set", "t/c"), op("get", "no"), op("cas", "t/a", Index=0), op("check-not-exists", "t/b"))
    client.txn(op("check-index", "t/a", Index=1), op("check-index", "no"), op("check-session", "no"))
    client.txn(op("lock", "t/a", Session=NOBODY), op("unlock", "t/a", Session=session))
    client.txn(op("delete-cas", "t/a", Index=1), op("check-session", "t/a", Session=session))
    client.txn(op("cas", "t/a", b"2", Index=index), op("cas", "t/c", b"3"), op("delete-cas", "no", Index=1))
    client.txn(op("lock", "t/l", b"4", Session=session), op("check-session", "t/l", Session=session))
    client.txn(op("unlock", "t/l", b"5", Session=session), op("delete", "t/b"), op("get-tree", "t"))
    client.txn(op("delete-tree", "t/"), op("set", "t/a", b"6"), op("get-tree", "t"))
    client.txn(op("set", "large", bytes(VALUE_BYTES_MAX + 1)))
    client.txn(*[op("delete", "no")] * 129)
    client.txn()
    client.put("txn", [{"kv": {"verb": "set", "key": "t/lower", "value": "Nw=="}}])
    for body in [b"{", {}, [{"KV": {"Verb": "set", "Key": "t/a", "Value": "!"}}]]:
        client.put("txn", body)
    client.get("txn", "kv/t/?recurse")
    client.wakes("kv/t/?recurse", lambda: client.txn(op("set", "t/d"), op("delete", "t/a")))


def external_nodes(client: Client) -> None:
    def look() -> None:
        for path in [
            "catalog/services",
            "catalog/node/rented",
            "catalog/service/db",
            "catalog/nodes?node-meta=external-node:true",
            "health/node/rented",
            "health/service/db",
            "health/service/db?passing",
        ]:
            client.note(path, comparable(client.agent.request("GET", path)[1]))
        for question in ["db.service.consul A", "main.db.service.consul SRV", "rented.node.consul A"]:
            # Consul adds the metadata of a CNAME's target, in quotes.
            client.note(question, sorted({line for line in client.agent.dig(question) if '"' not in line}))

    # Only Consul keeps the id that a client gives a node. `comparable` compares its length.
    named = {"Node": "rented", "ID": NOBODY.replace("0", "1")}
    node = {**named, "Address": "127.9.9.1", "NodeMeta": {"external-node": "true"}}
    service = {"ID": "db1", "Service": "db", "Tags": ["main"], "Port": 5432, "Meta": {"v": "15"}}
    check = {"Node": "rented", "CheckID": "up", "Name": "Up", "Status": "passing", "ServiceID": "db1"}
    for path, body in [
        ("register", {**node, "Datacenter": "dc1", "Service": service, "Check": check}),
        ("register", {**node, "Checks": [{**check, "Status": "critical"}, {"Name": "ping"}]}),
        ("deregister", {"Node": "rented", "CheckID": "ping"}),
        ("register", {**node, "Address": "127.9.9.2", "SkipNodeUpdate": True, "Check": check}),
        ("register", {**node, "Service": {"Service": "db", "Address": "anna.node.consul", "Port": 1}}),
        ("deregister", {"Node": "rented", "ServiceID": "db1"}),
        ("register", {**named, "Address": "anna.node.consul", "Service": service}),
        ("deregister", {"Node": "nobody"}),
    ]:
        client.put(f"catalog/{path}", body)
        look()
    session = client.session(Node="rented", Checks=[])
    client.put("catalog/deregister", {"Node": "rented"})
    look()
    client.wait_for_end(session)
    client.get("catalog/register", "catalog/deregister")


def leaders(client: Client) -> None:
    leader = client.agent.request("GET", "status/leader")[1]
    client.note("status", [leader.split(":")[0], client.agent.request("GET", "status/peers")[1] == [leader]])
    (server,) = client.agent.request("GET", "operator/raft/configuration")[1]["Servers"]
    client.note("raft", {**server, "ID": len(server["ID"]), "Address": server["Address"] == leader})


# The statuses of Consul and of ovid. docs/run/consul.md lists these differences.
DIFFERENT: list[tuple[str, str, Any, tuple[int, int]]] = [
    ("PUT", "kv/a?cas=x", b"", (500, 400)),
    ("PUT", "kv/a?flags=-1", b"", (500, 400)),
    ("PUT", f"kv/{'k' * 1025}", b"", (200, 400)),
    ("GET", "session/info/x", None, (500, 200)),
    ("PUT", "session/create", {"Behavior": "keep"}, (500, 400)),
    ("PUT", "session/create", {"TTL": "soon"}, (500, 400)),
    ("PUT", "txn", [op("swap", "a")], (409, 400)),
    ("PUT", "txn", [op("set", "")], (409, 400)),
    ("PUT", "txn", [op("get-or-empty", "no")], (409, 200)),
    ("PUT", "txn", [op("delete", "no")] * 128, (413, 200)),
    ("PUT", "txn", [{"Node": {"Verb": "get", "Node": {"Node": "anna"}}}], (200, 501)),
    ("PUT", "catalog/register", {"Node": "rented"}, (500, 400)),
    (
        "PUT",
        "catalog/register",
        {"Node": "a", "Address": "::1", "Check": {"Name": "b", "ServiceID": "c"}},
        (500, 400),
    ),
    ("PUT", "catalog/deregister", {"Node": "anna", "ServiceID": "nothing"}, (200, 400)),
    ("DELETE", "operator/raft/peer?address=127.9.9.9:1", None, (500, 400)),
    ("GET", "snapshot?stale", None, (200, 501)),
]


@needs_consul
class KeysTest(AgentCase):
    def test_the_same_requests_give_the_same_answers(self) -> None:
        consul, ovid = both = self.agent(1, "anna", 9400), self.agent(1, "anna")
        consul.start_consul()
        ovid.start_ovid("--voters", "1")
        for agent in both:
            Client(agent).wait(lambda agent=agent: agent.request("GET", "health/node/anna")[1])
            Client(agent).wait(lambda agent=agent: agent.request("GET", "session/list")[0] == 200)
        for story in (keys, sessions, locks, failed_checks, transactions, external_nodes, leaders):
            clients = [Client(agent) for agent in both]
            for client in clients:
                story(client)
            for (what, expected), (_, found) in zip(*(client.transcript() for client in clients)):
                with self.subTest(story.__name__, request=what):
                    self.assertEqual(expected, found)
        for method, path, body, statuses in DIFFERENT:
            with self.subTest(path, body=body):
                self.assertEqual(tuple(agent.exchange(method, path, body)[0] for agent in both), statuses)
        with self.subTest("Terraform splits its state after this error"):
            for agent in both:
                status, text, _ = agent.exchange("PUT", "txn", [op("set", "a", bytes(380_000))] * 2)
                self.assertEqual((status, b"too large" in text), (413, True), text)
        with self.subTest("only Consul resets LockIndex on a plain write"):
            for agent in both:
                agent.request("PUT", "kv/brief", b"plain")
            entries = [agent.request("GET", "kv/brief")[1][0] for agent in both]
            self.assertEqual(
                [(entry["LockIndex"], "Session" in entry) for entry in entries], [(0, True), (2, True)]
            )
