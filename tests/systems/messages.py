#!/usr/bin/env python3
"""messages.py chat|herd HOST [PEER...]: keeps Maelstrom's g-set as the messages of one channel.

A Herd node acknowledges and shows a message that only its own disk has, and a fault may destroy that disk.
So an element counts once a PEER's disk has it too.
"""

import http.client
import json
import random
import sys
import time

from node import serve

service, own, *peers = sys.argv[1:]
LOGIN = {"nick": "ann", "password": "long enough"} if service == "chat" else {}
MESSAGES = "channels/tea/messages"
MARKER = "marker"
tokens = {}
replicated = set()


def call(host, method, path, body=None):
    if host not in tokens and path != "session":
        tokens[host] = call(host, "POST", "session", LOGIN)["token"]
    headers = {"Content-Type": "application/json"}
    if host in tokens:
        headers["Authorization"] = f"Bearer {tokens[host]}"
    server = http.client.HTTPConnection(host, 8080, timeout=1)
    try:
        server.request(method, f"/v1/{path}", None if body is None else json.dumps(body), headers)
        response = server.getresponse()
        text = response.read()
    except http.client.HTTPException as error:
        raise OSError(repr(error)) from error
    finally:
        server.close()
    if response.status == 401:
        tokens.pop(host, None)
    if response.status >= 300:
        raise OSError(text)
    return json.loads(text)


def read(host):
    elements, before = set(), ""
    while page := call(host, "GET", f"{MESSAGES}?limit=100{before}")["messages"]:
        elements.update(int(message["text"]) for message in page if message["text"] != MARKER)
        before = f"&before={page[0]['id']}"
    return elements


def read_durable(host):
    """Herd shows a received message before syncing it, and public groups have no receipts. But the node's log
    is ordered, so the acknowledgement of a later message covers it."""
    elements = read(host)
    call(host, "POST", MESSAGES, {"text": MARKER})
    return elements


def handle(request):
    if request["type"] == "read":
        elements = read(own)
        if peers and not elements <= replicated:
            replicated.update(read_durable(own) & read_durable(random.choice(peers)))
            elements &= replicated
        return {"value": sorted(elements)}
    element = request["element"]
    call(own, "POST", MESSAGES, {"text": str(element)})
    if peers:
        time.sleep(0.1)
        if element not in read_durable(peers[element % len(peers)]):
            raise OSError("the peer lacks the message")
        replicated.add(element)
    return {}


serve(handle)
