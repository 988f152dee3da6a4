#!/usr/bin/env python3
"""client.py HOST [--create REPLICAS]: keeps Maelstrom's g-set in a JetStream stream, one subject per element."""

import json
import os
import socket
import sys
from typing import Any

Body = dict[str, Any]


def call(subject: str, body: Body) -> Body:
    """Publishes a message, and waits for the reply."""
    inbox, text = "inbox." + os.urandom(8).hex(), json.dumps(body)
    with socket.create_connection((sys.argv[1], 4222), timeout=1) as server, server.makefile() as lines:
        hello = f'CONNECT {{"verbose":false}}\r\nSUB {inbox} 1\r\n'
        server.sendall(f"{hello}PUB {subject} {inbox} {len(text)}\r\n{text}\r\n".encode())
        while (line := lines.readline()) and not line.startswith("MSG"):
            pass
        reply: Body = json.loads(lines.readline())
    if "error" in reply:
        raise OSError(reply["error"]["description"])
    return reply


def handle(request: Body) -> Body:
    if request["type"] == "add":
        call(f"set.{request['element']}", {})
        return {}
    subjects = call("$JS.API.STREAM.INFO.set", {"subjects_filter": ">"})["state"].get("subjects", {})
    return {"value": [int(subject.removeprefix("set.")) for subject in subjects]}


if "--create" in sys.argv:
    call(
        "$JS.API.STREAM.CREATE.set", {"name": "set", "subjects": ["set.*"], "num_replicas": int(sys.argv[3])}
    )
    sys.exit()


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
