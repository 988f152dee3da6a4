"""A Bayou client. For each song, it remembers the writes that it has made or read."""

from __future__ import annotations

import json
import sys
from collections import defaultdict
from contextlib import closing
from threading import Event, Lock

from wire import Connection, connect, listen

lock = Lock()
seen: dict[str, set[tuple[int, ...]]] = defaultdict(set)


def on_command(master: Connection, line: str) -> None:
    command, song, *url, server = line.split()
    with lock, closing(connect(int(server))) as connection:
        connection.send(json.dumps({"kind": command, "arguments": [song, *url], "seen": sorted(seen[song])}))
        reply = json.loads(connection.receive())
        if "stamp" in reply:
            seen[song].add(tuple(reply["stamp"]))
    if command == "get":
        master.send(f"getResp {song}:{reply['value']}")


if __name__ == "__main__":
    listen(int(sys.argv[2]), on_command)
    Event().wait()
