#!/usr/bin/python3
"""client.py HOST:PORT: keeps Maelstrom's g-set in ZooKeeper, with one node per element."""

import json
import sys

from kazoo.client import KazooClient

zookeeper = KazooClient(sys.argv[1], timeout=4)
zookeeper.start_async()


def handle(request):
    if request["type"] == "add":
        zookeeper.create_async(f"/e{request['element']}").get(timeout=1)
    elif request["type"] == "read":
        zookeeper.sync_async("/").get(timeout=1)
        names = zookeeper.get_children_async("/").get(timeout=1)
        return {"value": [int(name[1:]) for name in names if name.startswith("e")]}
    return {}


for line in sys.stdin:
    message = json.loads(line)
    request = message["body"]
    try:
        reply = {"type": request["type"] + "_ok", **handle(request)}
    except Exception as error:
        reply = {"type": "error", "code": 13, "text": repr(error)}
    reply["in_reply_to"] = request["msg_id"]
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True)
