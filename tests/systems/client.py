#!/usr/bin/env python3
"""client.py HOST:PORT: translates Maelstrom's lin-kv and unique-ids requests into Consul's API."""

import base64
import http.client
import json
import sys

from node import serve

server = http.client.HTTPConnection(sys.argv[1], timeout=0.5)


def call(method, path, body=None, api="kv"):
    try:
        server.request(method, f"/v1/{api}/{path}", body)
        response = server.getresponse()
        text = response.read()
    except (OSError, http.client.HTTPException) as error:
        server.close()
        raise OSError(repr(error)) from error
    if response.status not in (200, 404):
        raise OSError(text)
    return json.loads(text) if response.status == 200 else None


def take_lock():
    """Competes for the first lock that nobody has had. Returns its name and the number of this grant."""
    session = call("PUT", "create", b'{"NodeChecks": []}', "session")["ID"]
    lock = f"locks/{len(call('GET', 'locks/?keys') or [])}"
    found = call("PUT", f"{lock}?acquire={session}") and call("GET", lock)
    if not found or found[0].get("Session") != session:
        raise OSError("another session has the lock")
    return f"{lock}, grant {found[0]['LockIndex']}"


def handle(request):
    if request["type"] == "generate":
        return {"id": take_lock()}
    key = request["key"]
    if request["type"] == "write":
        if call("PUT", key, b"%d" % request["value"]) is not True:
            raise OSError("the write was not confirmed")
        return {}
    found = call("GET", key)
    value = int(base64.b64decode(found[0]["Value"])) if found else None
    if request["type"] == "read":
        return {"value": value}
    if value == request["from"] and call(
        "PUT", f"{key}?cas={found[0]['ModifyIndex']}", b"%d" % request["to"]
    ):
        return {}
    return {"type": "error", "code": 22, "text": "the key has another value or index"}


serve(handle)
