"""A server of the sharded store. `web.post` calls another server, and disk.py keeps state across crashes."""

from __future__ import annotations

import sys
import threading

import web

SHARDS = 8
MISDIRECTED, NOT_IMPLEMENTED = (421, ""), (501, "not implemented")


class Server:
    def __init__(self, me: int, addresses: list[str]) -> None:
        self.me, self.addresses = me, addresses
        self.lock = threading.Lock()
        self.owned = {shard for shard in range(SHARDS) if shard % len(addresses) == me}
        # TODO (stage 3): load the saved state, and resume the moves that a crash has interrupted.

    def handle(self, method: str, path: list[str], query: dict[str, str], body: str) -> web.Reply:
        with self.lock:
            if path[0] == "keys" and method == "GET":
                return self.get(int(path[1]))
            if path[0] == "keys":
                return self.append(int(path[1]), body, query["client"], int(query["number"]))
            if path[2:] == ["move"]:
                return self.move(int(path[1]), int(query["to"]))
            # TODO (stage 2): handle your own requests between servers.
            return 404, ""

    def get(self, key: int) -> web.Reply:
        if key % SHARDS not in self.owned:
            return MISDIRECTED
        # TODO (stage 1): return the key's value.
        return 200, ""

    def append(self, key: int, text: str, client: str, number: int) -> web.Reply:
        # TODO (stage 1): append the text, unless this request has been applied before.
        return NOT_IMPLEMENTED

    def move(self, shard: int, to: int) -> web.Reply:
        # TODO (stage 2): stop serving the shard, and hand it over in another thread.
        return NOT_IMPLEMENTED


if __name__ == "__main__":
    server = Server(int(sys.argv[1]), sys.argv[2].split(","))
    web.serve(server.addresses[server.me], server.handle)
