#!/usr/bin/env python3
"""client.py HOST:PORT [--serializable]: translates Maelstrom's lin-kv requests into etcd's JSON API."""

import base64
import http.client
import json
import sys
from typing import Any

Body = dict[str, Any]
etcd = http.client.HTTPConnection(sys.argv[1], timeout=0.5)


def call(method: str, body: Body) -> Body:
    try:
        etcd.request("POST", f"/v3/kv/{method}", json.dumps(body).encode())
        reply: Body = json.load(etcd.getresponse())
    except (OSError, http.client.HTTPException) as error:
        etcd.close()
        raise OSError(repr(error)) from error
    if "header" not in reply:
        raise OSError(reply)
    return reply


def encode(number: int) -> str:
    return base64.b64encode(b"%d" % number).decode()


def handle(request: Body) -> Body:
    key = encode(request["key"])
    if request["type"] == "read":
        found = call("range", {"key": key, "serializable": "--serializable" in sys.argv}).get("kvs")
        return {"value": int(base64.b64decode(found[0]["value"])) if found else None}
    if request["type"] == "write":
        call("put", {"key": key, "value": encode(request["value"])})
        return {}
    compare = {"key": key, "target": "VALUE", "value": encode(request["from"])}
    put = {"request_put": {"key": key, "value": encode(request["to"])}}
    if call("txn", {"compare": [compare], "success": [put]}).get("succeeded"):
        return {}
    return {"type": "error", "code": 22, "text": "the key has another value"}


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
