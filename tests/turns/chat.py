"""The chat with 100,000 users. The user u0 has 10,000 conversations, 500 of them groups of 999 members."""

from __future__ import annotations

import collections
import contextlib
import json
import socket
import time
from collections.abc import Iterable, Iterator

from probe import HOST, Bench, Server, Web, irc, is_open, read_until, until

BOX, CLIENTS, HTTP, IRC = 14840, 14850, 14860, 14861
TIME = "2026-01-01T00:00:00.000Z"
CHEAP_PASSWORDS = {"memory_kib": 8, "passes": 1}
# Values of chat.proto.
ACCESS, DELETE = 1, 2


def measure(bench: Bench) -> None:
    ports = {"clients": CLIENTS, "http": HTTP, "irc": IRC}
    addresses = {name: [f"{HOST}:{port}", f"{HOST}:{port + 2}"] for name, port in ports.items()}
    attrs = {**addresses, "password": CHEAP_PASSWORDS}
    entry = {
        "type": "messenger",
        "replicas": 1,
        "boxes": [f"{HOST}:{BOX}", f"{HOST}:{BOX + 1}"],
        "attrs": attrs,
    }
    bench.configure(chat=entry)
    other, server = bench.box(BOX + 1), bench.box(BOX)
    with bench.row("chat: import", server, settle=1.5):
        password = load(bench, bench.scaled(100_000), conversations(bench))["u0"]
    measure_requests(bench, server, password)
    for name, more in (("restart", {}), ("restart with two shards", {"shards": 2})):
        server.kill()
        other.kill()
        bench.configure(chat={**entry, **more})
        other, server = bench.box(BOX + 1), bench.box(BOX)
        body = json.dumps({"nick": "u0", "password": password}).encode()
        with bench.row(f"chat: {name}", server, settle=1):
            while Web(HTTP).request("POST", "session", body)[0] >= 300:
                time.sleep(0.2)
    link = log_in(bench, CLIENTS, "u0", password)
    with bench.row("chat: delete the user", server, settle=2), contextlib.suppress(ConnectionResetError):
        link.sendall(account("u0", password, DELETE))
        while link.recv(1 << 20):
            pass


def measure_requests(bench: Bench, server: Server, password: str) -> None:
    web = Web(HTTP)
    with bench.row("chat: log in on the page", server):
        web.log_in(nick="u0", password=password)
    for path in ("conversations", "channels", "people", "people/u1/messages", "search?q=absent"):
        with bench.row(f"chat: `GET /v1/{path}`", server):
            web.ok("GET", path)
    with bench.connect(IRC) as link:
        with bench.row("chat: log in by IRC, with 9,500 unread conversations", server):
            link.sendall(f"PASS {password}\r\nNICK u0\r\nUSER u0 0 * u0\r\n".encode())
            read_until(link, b"the last one")
        with bench.row("chat: IRC's `LIST`, `WHO` and `WHOIS`", server):
            irc(link, "LIST", "WHO *", "WHO #g1", "WHOIS u1")
        with bench.row("chat: 200 IRC commands at once", server):
            irc(link, *["LUSERS", "WHOIS u1"] * 100)
    with log_in(bench, CLIENTS, "u0", password) as link:
        read_until(link, b"the last one")
        for name, request in (
            ("4 searches", frame(8, field(115, field(1, b"absent"))) * 4),
            ("100 requests for presence", frame(8, field(105, b"")) * 100),
            ("100 requests for the conversations", frame(8, field(107, b"")) * 100),
        ):
            with bench.row(f"chat: {name} at once", server, settle=1):
                link.sendall(request)


def measure_presence(bench: Bench) -> None:
    """Three servers, two of which have half of the members of each group."""
    boxes, clients = ([f"{HOST}:{first + rank}" for rank in range(3)] for first in (BOX, CLIENTS))
    attrs = {"clients": clients, "password": CHEAP_PASSWORDS}
    bench.configure(chat={"type": "messenger", "replicas": 3, "boxes": boxes, "attrs": attrs})
    servers, size = [bench.box(BOX + rank) for rank in range(3)], bench.scaled(1000)
    groups = (conversation(it + 1, range(it * size, (it + 1) * size), []) for it in range(3))
    passwords = load(bench, 3 * size, (line for group in groups for line in group))
    for rank in range(2):
        for name in list(passwords)[rank::2]:
            log_in(bench, CLIENTS + rank, name, passwords[name])
    time.sleep(1)
    with bench.row("chat: a server with 1,500 users fails", servers[0], settle=4):
        servers[1].kill()


def conversations(bench: Bench) -> Iterator[dict[str, object]]:
    groups, count = bench.scaled(500), bench.scaled(10_000)
    for number in range(1, groups + 1):
        yield from conversation(number, range(999), [])
    yield from conversation(groups + 1, (0, 1), ["hello"] * bench.scaled(1_000_000), is_read=True)
    for number in range(groups + 2, count + 1):
        yield from conversation(number, (0, number), ["the last one" if number == count else "Grüße " * 50])


def conversation(
    number: int, users: Iterable[int], texts: list[str], is_read: bool = False
) -> Iterator[dict[str, object]]:
    names = [f"u{user}" for user in users]
    members = [{"name": name, "read": len(texts) if is_read else 0} for name in names]
    head: dict[str, object] = {"type": "conversation", "id": number, "members": members}
    if len(names) == 2:
        yield {**head, "kind": "direct", "people": names}
    else:
        yield {**head, "kind": "group", "name": f"g{number}", "maker": names[0]}
    message = {"type": "message", "conversation": number, "time": TIME, "from": names[1]}
    for place, text in enumerate(texts, 1):
        yield {**message, "number": place, "text": text}


def load(bench: Bench, users: int, lines: Iterable[dict[str, object]]) -> dict[str, str]:
    """Imports a chat, and returns the users' passwords."""
    counts = collections.Counter(users=users, messages=0)
    with (bench.folder / "chat.jsonl").open("w") as file:
        head = {"type": "export", "format": "ovid-chat", "version": 1, "time": TIME, "cluster": "bench"}
        print(json.dumps(head), file=file)
        for user in range(users):
            print(json.dumps({"type": "user", "id": user + 1, "name": f"u{user}"}), file=file)
        for line in lines:
            counts[f"{line['type']}s"] += 1
            print(json.dumps(line), file=file)
        print(json.dumps({"type": "end", **counts}), file=file)
    until(lambda: is_open(CLIENTS))
    bench.run(
        "chat", "import", "chat.jsonl", "--all-users", "--nodes", "grid.json", "--passwords", "passwords"
    )
    return dict(line.split() for line in (bench.folder / "passwords").read_text().splitlines())


def log_in(bench: Bench, port: int, name: str, password: str) -> socket.socket:
    link = bench.connect(port)
    link.sendall(account(name, password, ACCESS))
    link.recv(1)
    return link


def account(name: str, password: str, action: int) -> bytes:
    user = field(1, name.encode()) + field(3, password.encode()) + field(5, action)
    return frame(2, field(4, user) + field(100, b""))


def frame(path: int, fields: bytes) -> bytes:
    route = field(1, 1) + field(2, path) + fields
    return len(route).to_bytes(4, "big") + route


def field(number: int, value: int | bytes) -> bytes:
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)
