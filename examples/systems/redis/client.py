#!/usr/bin/env python3
"""client.py HOST [--sentinel]: keeps Maelstrom's g-set in Redis, on HOST or where its Sentinel says."""

import json
import socket
import sys
from typing import Any

Body = dict[str, Any]


def call(host: str, port: int, *words: object) -> list[str]:
    """Sends a command, and returns the strings in its reply."""
    with (
        socket.create_connection((host, port), timeout=1) as server,
        server.makefile(newline="\r\n") as reply,
    ):
        parts = "".join(f"${len(str(word))}\r\n{word}\r\n" for word in words)
        server.sendall(f"*{len(words)}\r\n{parts}".encode())
        head = reply.readline()
        count = int(head[1:]) if head.startswith("*") else 0
        lines = [head, *(reply.readline() for _ in range(2 * count))]
    if head.startswith("-") or not lines[-1].endswith("\n"):
        raise OSError(head.strip() or "the connection was closed")
    return [line.strip() for line in lines[2::2]]


def handle(request: Body) -> Body:
    host = sys.argv[1]
    if "--sentinel" in sys.argv:
        host, _ = call(host, 26379, "SENTINEL", "get-master-addr-by-name", "main")
    if request["type"] == "add":
        call(host, 6379, "SADD", "set", request["element"])
        return {}
    return {"value": [int(element) for element in call(host, 6379, "SMEMBERS", "set")]}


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
