"""One client of the Bayou lab: `client <id> <port>`.

Clients and servers share one range of ids, so a client reaches a server like any other peer.
"""

from __future__ import annotations

import sys

import net
from peers import Peers


class Client:
    def __init__(self, own_id: int, port: int) -> None:
        self.id = own_id
        self.peers = Peers(own_id, self)
        self.master = net.Master(port, self.on_command)

    def on_command(self, line: str) -> None:
        name, *args = line.split(" ")
        if name == "add":
            self.write(int(args[2]), args[0], args[1])
        elif name == "delete":
            self.write(int(args[1]), args[0], None)
        elif name == "get":
            self.read(int(args[1]), args[0])
        else:
            # The grader shows standard error when a test fails, so log anything unexpected.
            print(f"client {self.id}: unknown command {line!r}", file=sys.stderr)

    def write(self, server: int, song: str, url: str | None) -> None:
        """Adds the song, or deletes it if the URL is None."""
        # TODO (promise 3): Send the write to the server, and remember what this client has written.

    def read(self, server: int, song: str) -> None:
        # TODO (promise 3): Ask the server, and answer `getResp <song>:<url>`, with ERR_KEY or ERR_DEP in
        # place of the URL where the assignment says so.
        self.master.send(f"getResp {song}:ERR_KEY")  # placeholder

    def on_message(self, sender: int, message: str) -> None:
        # TODO (promise 3): Handle the server's reply. Finish one request before you send the next, so
        # that a read knows about the write before it.
        pass

    def on_peer_up(self, peer: int) -> None:
        # TODO: A message to a server that is not up yet is dropped. Send a waiting request now.
        pass

    def on_peer_down(self, peer: int) -> None:
        # TODO ("Fault model"): The request or its reply may be lost. A server must log a repeated write
        # only once.
        pass
