#!/usr/bin/env python3
"""client.py HOST:PORT: translates Maelstrom's lin-kv requests into Consul's key API."""

import base64
import http.client
import json
import sys

server = http.client.HTTPConnection(sys.argv[1], timeout=0.5)


def call(method, path, body=None):
    try:
        server.request(method, f"/v1/kv/{path}", body)
        response = server.getresponse()
        text = response.read()
    except (OSError, http.client.HTTPException) as error:
        server.close()
        raise OSError(repr(error)) from error
    if response.status not in (200, 404):
        raise OSError(text)
    return json.loads(text) if response.status == 200 else None


def handle(request):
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


for line in sys.stdin:
    message = json.loads(line)
    request = message["body"]
    try:
        reply = {"type": request["type"] + "_ok", **({} if request["type"] == "init" else handle(request))}
    except (OSError, ValueError) as error:
        # Code 13 says that the request may or may not have taken effect.
        reply = {"type": "error", "code": 13, "text": str(error)}
    reply["in_reply_to"] = request["msg_id"]
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True)
