"""The store with a million keys."""

from __future__ import annotations

import contextlib
import time

from probe import HOST, Bench, Web, load, until

BOX, HTTP = 14831, 14832


def measure(bench: Bench) -> None:
    entry = {"type": "kvs", "replicas": 1, "boxes": [f"{HOST}:{BOX}"], "attrs": {"http": f"{HOST}:{HTTP}"}}
    bench.configure(store={**entry, "shards": 1})
    server, web = bench.box(BOX), Web(HTTP)
    web.ok("PUT", "kv/first")
    # A third of the keys is about the largest listing.
    puts = [(f"PUT /v1/kv/k/{number % 3}/{number:07}", "value") for number in range(bench.scaled(1_000_000))]
    with bench.row("store: put a million keys", server, settle=1.5):
        load(HTTP, puts, 500)
    load(HTTP, [(f"PUT /v1/kv/large/{number}", "x" * 512 * 1024) for number in range(bench.scaled(95))], 2)
    for name, path in (
        ("list 333,000 entries", "k/0/?recurse"),
        ("list 333,000 names", "k/0/?keys"),
        ("list 48 MiB of large values", "large/?recurse"),
        ("list one folder above 333,000 keys", "k/0?keys&separator=/"),
    ):
        with bench.row(f"store: {name}", server):
            web.ok("GET", f"kv/{path}")
    with bench.row("store: 50 clients watch that folder", server), contextlib.ExitStack() as links:
        watch = f"GET /v1/kv/k/0?keys&separator=/&index={10**15} HTTP/1.1\r\nhost: {HOST}\r\n\r\n"
        for _ in range(50):
            links.enter_context(bench.connect(HTTP)).sendall(watch.encode())
        time.sleep(2.5)
    server.kill()
    server = bench.box(BOX)
    with bench.row("store: restart", server):
        until(lambda: Web(HTTP).request("GET", "kv/first")[0] == 200)
    bench.configure(store={**entry, "shards": 2})
    with bench.row("store: move half of the keys to a new shard", server, settle=1.5):
        bench.run("grid", "reload", "grid.json")
        time.sleep(2)
        # The deletion of a prefix waits for the move.
        until(lambda: web.request("DELETE", "kv/none?recurse")[0] == 200)
    with bench.row("store: list 333,000 entries of two shards", server):
        web.ok("GET", "kv/k/0/?recurse")
    with bench.row("store: delete a million keys", server, settle=4):
        web.ok("DELETE", "kv/k/?recurse")
