"""End-to-end tests of the shop. Requests are idempotent and retried, so faults must not fail a test."""

import contextlib
import http.client
import json
import os
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

ADDRESS = os.environ.get("SHOP", "localhost:8080")


def request(method, path, body=None):
    deadline = time.monotonic() + 200
    while time.monotonic() < deadline:
        connection = http.client.HTTPConnection(ADDRESS, timeout=10)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            reply = connection.getresponse()
            if reply.status < 500:
                return reply.status, json.load(reply) if reply.status < 300 else None
        time.sleep(1)
    raise TimeoutError(f"{method} {path} was not served")


def place(item="tea", count=1, note="", path=None, status=202):
    path = path or f"/api/orders/{uuid.uuid4()}"
    assert request("PUT", path, {"item": item, "count": count, "note": note})[0] == status
    return path


def read(path):
    status, value = request("GET", path)
    assert status == 200
    return value


def test_the_proxy_serves_a_file():
    assert read("/about.json") == {"name": "shop"}


def test_a_file_that_a_layer_deletes_is_not_served():
    assert request("GET", "/index.nginx-debian.html")[0] == 404


def test_an_order_for_an_unknown_item_is_not_stored():
    assert request("GET", place("soup", status=422))[0] == 404


def test_the_total_counts_every_piece():
    assert read(place("cake", 3))["total"] == 15


def test_a_repeated_order_changes_nothing():
    assert read(place("cake", path=place("tea")))["total"] == 3


def test_a_note_larger_than_the_buffers_of_the_proxy_is_kept():
    note = "süß " * 9000
    assert read(place(note=note))["note"] == note


def test_concurrent_orders_keep_their_totals():
    with ThreadPoolExecutor(4) as pool:
        totals = pool.map(lambda count: read(place(count=count))["total"], range(1, 5))
    assert list(totals) == [3, 6, 9, 12]


def test_every_accepted_order_is_shipped():
    waiting = [place() for _ in range(10)]
    while read("/api/backlog")["jobs"]:
        time.sleep(1)
    for attempt in range(8):
        waiting = [path for path in waiting if not read(path)["shipped"]]
        if waiting:
            time.sleep(2**attempt / 4)
    assert not waiting, "an accepted order is lost"
