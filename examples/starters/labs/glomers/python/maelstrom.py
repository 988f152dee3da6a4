"""Messages to and from the tester: one JSON object per line on standard input and output.

Sending does not wait for the receiver. Messages between nodes may be delayed, reordered or lost, and are not
sent again. Print debug output to standard error only.
"""

from __future__ import annotations

import itertools
import json
import sys
import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, NoReturn

import loop

Body = dict[str, Any]
TIMEOUT, NOT_SUPPORTED = 0, 10  # error codes


@dataclass
class Message:
    src: str
    body: Body


class Node:
    def __init__(self) -> None:
        self.id = ""  # `init` sets both ids before any handler runs.
        self.node_ids: list[str] = []
        self._handlers: dict[str, Callable[[Message], None]] = {"init": self._on_init}
        self._calls: dict[int, Callable[[Body], None]] = {}
        self._msg_ids = itertools.count(1)

    def handle(self, message_type: str, handler: Callable[[Message], None]) -> None:
        self._handlers[message_type] = handler

    def send(self, dest: str, body: Body) -> None:
        print(json.dumps({"src": self.id, "dest": dest, "body": body}), flush=True)

    def reply(self, request: Message, **fields: object) -> None:
        """The reply's type is the request's type plus `_ok`, unless the fields have a type."""
        body = {"type": request.body["type"] + "_ok", "in_reply_to": request.body.get("msg_id"), **fields}
        self.send(request.src, body)

    def rpc(self, dest: str, body: Body, seconds: float, on_reply: Callable[[Body], None]) -> None:
        """Calls `on_reply` exactly once: with the reply, or after the given time with an error of code TIMEOUT.

        A request that has timed out may still take effect.
        """
        msg_id = next(self._msg_ids)
        self._calls[msg_id] = on_reply
        self.send(dest, {**body, "msg_id": msg_id})
        loop.after(seconds, partial(self._finish, msg_id, {"type": "error", "code": TIMEOUT}))

    def run(self) -> NoReturn:
        """Handles messages until standard input ends."""
        threading.Thread(target=self._read, daemon=True).start()
        loop.run()

    def _read(self) -> None:
        # Not sys.stdin: Python aborts if it exits while a thread is reading from that.
        with open(sys.stdin.fileno(), "rb", closefd=False) as lines:
            for line in lines:
                loop.post(partial(self._dispatch, line))
        loop.post(sys.exit)

    def _dispatch(self, line: bytes) -> None:
        fields = json.loads(line)
        message = Message(fields["src"], fields["body"])
        if "in_reply_to" in message.body:
            self._finish(message.body["in_reply_to"], message.body)
        elif handler := self._handlers.get(message.body["type"]):
            handler(message)
        else:
            self.reply(
                message, type="error", code=NOT_SUPPORTED, text=f"no handler for {message.body['type']}"
            )

    def _finish(self, msg_id: int, body: Body) -> None:
        if on_reply := self._calls.pop(msg_id, None):
            on_reply(body)

    def _on_init(self, request: Message) -> None:
        self.id, self.node_ids = request.body["node_id"], request.body["node_ids"]
        self.reply(request)
