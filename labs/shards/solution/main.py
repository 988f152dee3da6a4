"""A server of the sharded store.

Each move gives a shard the next epoch. The owner freezes the shard on its disk, and sends it until the receiver
acknowledges it. A server takes a shard only with a higher epoch than it has ever seen, so each epoch has one owner,
and that owner has stopped serving before the next epoch exists.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from dataclasses import dataclass, field

import disk
import web

SHARDS = 8
RETRY_SECONDS = 0.3
DONE, ACCEPTED, MISDIRECTED = (200, ""), (202, ""), (421, "")


@dataclass
class Shard:
    owner: int  # in this epoch
    epoch: int = 0
    is_leaving: bool = False  # whether the owner has yet to acknowledge it
    values: dict[str, str] = field(default_factory=dict)
    applied: dict[str, int] = field(default_factory=dict)  # the highest request number of each client


class Server:
    def __init__(self, me: int, addresses: list[str]) -> None:
        self.me, self.addresses = me, addresses
        self.lock = threading.Lock()
        self.shards = [self.load(index) for index in range(SHARDS)]
        for index, shard in enumerate(self.shards):
            if shard.is_leaving:
                self.start_transfer(index)

    def handle(self, method: str, path: list[str], query: dict[str, str], body: str) -> web.Reply:
        index = int(path[1]) % SHARDS
        with self.lock:
            shard = self.shards[index]
            if path[2:] == ["install"]:
                return self.install(index, Shard(self.me, **json.loads(body)))
            if shard.owner != self.me:
                return MISDIRECTED
            if path[2:] == ["move"]:
                return self.move(index, int(query["to"]))
            if method == "GET":
                return 200, shard.values.get(path[1], "")
            return self.append(index, path[1], body, query["client"], int(query["number"]))

    def append(self, index: int, key: str, text: str, client: str, number: int) -> web.Reply:
        shard = self.shards[index]
        if number > shard.applied.get(client, 0):
            shard.values[key] = shard.values.get(key, "") + text
            shard.applied[client] = number
            self.save(index)
        return DONE

    def move(self, index: int, to: int) -> web.Reply:
        shard = self.shards[index]
        if to != self.me:
            shard.owner, shard.epoch, shard.is_leaving = to, shard.epoch + 1, True
            self.save(index)
            self.start_transfer(index)
        return ACCEPTED

    def install(self, index: int, shard: Shard) -> web.Reply:
        if shard.epoch > self.shards[index].epoch:
            self.shards[index] = shard
            self.save(index)
        return DONE

    def start_transfer(self, index: int) -> None:
        threading.Thread(target=self.transfer, args=(index, self.shards[index]), daemon=True).start()

    def transfer(self, index: int, shard: Shard) -> None:
        body = json.dumps({"epoch": shard.epoch, "values": shard.values, "applied": shard.applied})
        address, path = self.addresses[shard.owner], f"/shards/{index}/install"
        while web.post(address, path, body) != DONE:
            time.sleep(RETRY_SECONDS)
        with self.lock:
            # The shard may have come back meanwhile.
            if self.shards[index].epoch == shard.epoch:
                self.shards[index] = Shard(shard.owner, shard.epoch)
                self.save(index)

    def load(self, index: int) -> Shard:
        saved = disk.load(f"shard-{index}.json")
        return Shard(**saved) if saved else Shard(index % len(self.addresses))

    def save(self, index: int) -> None:
        disk.save(f"shard-{index}.json", vars(self.shards[index]))


if __name__ == "__main__":
    server = Server(int(sys.argv[1]), sys.argv[2].split(","))
    web.serve(server.addresses[server.me], server.handle)
