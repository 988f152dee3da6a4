#!/usr/bin/env python3
"""registers.py server ADDRESS OTHERS | client ADDRESS: a store for lin-kv, with one datagram per message."""

import functools
import json
import socket
import sys
import threading
from typing import Any

from pysyncobj import SyncObj, SyncObjConf, SyncObjConsumer, replicated  # type: ignore[import-not-found]

Json = dict[str, Any]
ADDRESS = sys.argv[2], 8000
link = socket.socket(type=socket.SOCK_DGRAM)


class Store(SyncObjConsumer):  # type: ignore[misc]
    def __init__(self) -> None:
        super().__init__()
        self.registers: dict[int, int] = {}

    @replicated  # type: ignore[untyped-decorator]
    def apply(self, body: Json) -> Json:
        kind, key = body["type"], body["key"]
        if kind == "read":
            return {"type": "read_ok", "value": self.registers.get(key)}
        if kind == "cas" and self.registers.get(key) != body["from"]:
            return {"type": "error", "code": 22}
        self.registers[key] = body["to" if kind == "cas" else "value"]
        return {"type": f"{kind}_ok"}


def reply(request: Json, client: tuple[str, int], body: Json | None, error: int = 0) -> None:
    if body and not error:
        body = {**body, "in_reply_to": request["body"]["msg_id"]}
        link.sendto(
            json.dumps({"src": request["dest"], "dest": request["src"], "body": body}).encode(), client
        )


def serve() -> None:
    store = Store()
    settings = SyncObjConf(
        journalFile="journal", fullDumpFile="dump", logCompactionMinEntries=10, connectionRetryTime=0.5
    )
    SyncObj(f"{ADDRESS[0]}:4321", sys.argv[3].split(","), settings, consumers=[store])
    link.bind(ADDRESS)
    while True:
        data, client = link.recvfrom(1024)
        request = json.loads(data)
        if request["body"]["type"] == "init":
            reply(request, client, {"type": "init_ok"})
        else:
            store.apply(request["body"], callback=functools.partial(reply, request, client))


def print_replies() -> None:
    while True:
        print(link.recv(1024).decode(), flush=True)


if sys.argv[1] == "server":
    serve()
else:
    link.bind(("0.0.0.0", 0))
    threading.Thread(target=print_replies, daemon=True).start()
    for line in sys.stdin.buffer:
        link.sendto(line, ADDRESS)
