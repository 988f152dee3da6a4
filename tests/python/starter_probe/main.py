"""Exposes the starters' helpers as commands, and reports their events. test_starters.py drives it."""

import sys

import loop
import net
from journal import Journal
from peers import Peers


class Probe:
    def __init__(self, own_id, port):
        self.journal = Journal(own_id)
        self.peers = Peers(own_id, self)
        self.master = net.Master(port, self.on_command)
        self.master.send("recovered " + "|".join(self.journal.recovered))

    def on_command(self, line):
        name, number, text = line.split(" ", 2)
        if name == "send":
            self.peers.send(int(number), text)
        elif name == "append":
            self.journal.append(text)
        elif name == "after":
            loop.after(int(number) / 1000, lambda: self.master.send("timer " + text))
        elif name == "cancel":
            loop.after(int(number) / 1000, lambda: self.master.send("timer " + text)).cancel()
        elif name == "peers":
            self.master.send("peers " + ",".join(map(str, self.peers.up())))
        elif name == "crash":
            self.peers.send(int(number), text)
            net.crash()

    def on_message(self, sender, message):
        self.master.send(f"message {sender} {message}")

    def on_peer_up(self, peer):
        self.master.send(f"up {peer}")

    def on_peer_down(self, peer):
        self.master.send(f"down {peer}")


Probe(int(sys.argv[1]), int(sys.argv[2]))
loop.run()
