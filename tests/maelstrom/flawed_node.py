#!/usr/bin/env python3
"""A single node for the lin-kv and transaction workloads. It is correct except for the flaw that its argument names."""

import json
import sys

FLAW = sys.argv[1]
store = {}
before_last_request = {}


def transaction(steps: list, lagging: dict) -> dict:
    source = lagging if all(kind == "r" for kind, _, _ in steps) else store
    done = []
    for kind, key, value in steps:
        if kind != "r" and FLAW != "forgets-writes":
            store[key] = [*store.get(key, []), value] if kind == "append" else value
        done.append([kind, key, source.get(key) if kind == "r" else value])
    return {"txn": done}


def serve(body: dict, lagging: dict) -> dict:
    kind, key = body["type"], body.get("key")
    if kind == "txn":
        return transaction(body["txn"], lagging)
    if kind == "read":
        return {"value": lagging[key]} if key in lagging else {"type": "error", "code": 20}
    if kind == "cas" and (FLAW == "refuses-cas" or store.get(key) != body["from"]):
        return {"type": "error", "code": 22, "text": "<script>"}
    if kind == "write" and FLAW == "refuses-writes":
        return {"type": "error", "code": 20}
    if kind in ("write", "cas"):
        store[key] = body["value" if kind == "write" else "to"]
    return {}


for line in sys.stdin:
    request = json.loads(line)
    body = request["body"]
    lagging, before_last_request = before_last_request, dict(store)
    fields = serve(body, lagging if FLAW == "lags" else store)
    reply = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"], **fields}
    print(json.dumps({"src": request["dest"], "dest": request["src"], "body": reply}), flush=True)
