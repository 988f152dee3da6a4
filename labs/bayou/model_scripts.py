"""Generates scripts for the Bayou lab: connect, split, write on both sides, rejoin, and compare.

At the lab's pace every command costs four seconds, so a script has a fixed budget of commands.
"""

from __future__ import annotations

import random

from ranges import Range, nearest

SERVERS, CLIENTS = (0, 1, 2), (3, 4)
# Mostly one song, so that changes conflict.
SONGS = ("river", "river", "river", "hill")
IDS = 16
COMMANDS_MAX = 20
# Rejoining, retiring and the final reads take at most this many.
CLOSING_COMMANDS = 7
SETTLE = "sleep 4000"
LINE = Range("servers in a line", 3, IDS - 2)
WRITES = Range("writes while a link is cut", 2, 8, is_reversed=True)
CUT_MS = Range("milliseconds that a link stays cut after the last write", 0, 40_000, is_reversed=True)
RANGES = (LINE, WRITES, CUT_MS)


def generate(rng: random.Random) -> list[str]:
    """The lines of one script."""
    script = Script(rng)
    script.connect()
    if rng.random() < 0.7:
        script.write(rng.choice(CLIENTS), rng.choice(SERVERS))
    script.slow_down()
    script.separate()
    script.work()
    script.rejoin()
    script.finish()
    return script.lines


def explore(rng: random.Random) -> list[str]:
    """A script for the search: a long line of servers is cut at a random link, and both sides get writes."""
    size = nearest(LINE.cover(rng), (3, 4, 8, LINE.high))
    line, clients = [0, *rng.sample(range(1, size), size - 1)], (size, size + 1)
    lines = [f"{server} startServer {10000 + server}" for server in range(size)]
    lines += [f"{client} startClient {10000 + client}" for client in clients]
    for at in range(1, size, 2):
        lines.append(" ".join(map(str, [line[at], "createConn", *line[at - 1 : at + 2 : 2]])))
    lines += [f"{clients[0]} add river url0 {line[-1]}", "0 printLog", f"{line[-1]} printLog"]
    cut = rng.randrange(1, size)
    is_partitioned = rng.random() < 0.5
    sides = line[:cut], line[cut:]
    lines.append(
        f"partition {ids(sides[0])} {ids(sides[1])}"
        if is_partitioned
        else f"{line[cut]} breakConn {line[cut - 1]}"
    )
    for number in range(1, 1 + WRITES.cover(rng, 32 // size)):
        client, song = rng.choice(clients), rng.choice(SONGS)
        server = rng.choice(sides[client - size])
        lines.append(f"{client} {rng.choice([f'add {song} url{number}'] * 3 + [f'delete {song}'])} {server}")
        if number % 2 == 0:
            lines.append(f"{client} get {song} {rng.choice(line)}")
    lines.append(f"sleep {CUT_MS.cover(rng, 120_000 // size)}")
    lines += ["heal" if is_partitioned else f"{line[-1]} createConn {rng.choice(sides[0])}", SETTLE]
    return [*lines, f"{clients[0]} get river {line[-1]}", "0 printLog", f"{line[-1]} printLog"]


class Script:
    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.lines = [f"{server} startServer {10000 + server}" for server in SERVERS]
        self.lines += [f"{client} startClient {10000 + client}" for client in CLIENTS]
        self.commands = 0
        self.hub = rng.choice(SERVERS)
        self.loner = rng.choice(SERVERS)
        self.is_partitioned = rng.random() < 0.5
        self.added: set[tuple[str, int]] = set()  # songs with a server that has them
        self.urls = 0

    def send(self, receiver: int, *words: object) -> None:
        self.lines.append(" ".join(map(str, (receiver, *words))))
        self.commands += 1

    def connect(self) -> None:
        self.send(self.hub, "createConn", *others(self.hub))

    def cut_links(self) -> list[int]:
        """The servers whose connections to the separated one are cut."""
        return others(self.hub) if self.loner == self.hub else [self.hub]

    def slow_down(self) -> None:
        fault = self.rng.choice(("", "", "split * *", "merge * *", f"delay * * {self.rng.randint(20, 100)}"))
        self.lines += [fault] if fault else []

    def separate(self) -> None:
        if self.is_partitioned:
            self.lines.append(f"partition {self.loner} {ids(others(self.loner))}")
        else:
            self.send(self.loner, "breakConn", *self.cut_links())

    def write(self, client: int, server: int) -> None:
        song = self.rng.choice(SONGS)
        if (song, server) in self.added and self.rng.random() < 0.4:
            self.added = {each for each in self.added if each[0] != song}
            self.send(client, "delete", song, server)
        else:
            self.added.add((song, server))
            self.urls += 1
            self.send(client, "add", song, f"url{self.urls}", server)

    def work(self) -> None:
        """Each client writes on its own side of the cut, and reads on both."""
        homes = dict(zip(CLIENTS, ([self.loner], others(self.loner))))
        for client in self.rng.sample(CLIENTS, len(CLIENTS)):
            self.write(client, self.rng.choice(homes[client]))
        while self.commands < COMMANDS_MAX - CLOSING_COMMANDS:
            client, server, roll = self.rng.choice(CLIENTS), self.rng.choice(SERVERS), self.rng.random()
            if roll < 0.3:
                self.write(client, self.rng.choice(homes[client]))
            elif roll < 0.8:
                self.send(client, "get", self.rng.choice(SONGS), server)
            else:
                self.send(server, "printLog")

    def rejoin(self) -> None:
        if self.rng.random() < 0.6:
            self.lines.append(f"reset {self.loner} {ids(others(self.loner))}")
        self.lines.append("heal")
        if not self.is_partitioned:
            # Not always over the links that were cut.
            links = others(self.loner) if self.rng.random() < 0.5 else self.cut_links()
            self.send(self.loner, "createConn", *links)
        self.lines.append(SETTLE)

    def finish(self) -> None:
        staying = list(SERVERS)
        if self.rng.random() < 0.5:
            # Never the hub, so that the other two stay connected.
            leaver = self.rng.choice(others(self.hub))
            staying.remove(leaver)
            self.send(leaver, "retire")
            self.write(self.rng.choice(CLIENTS), self.rng.choice(staying))
            self.lines.append(SETTLE)
        for client, server in zip(CLIENTS, self.rng.sample(staying, 2)):
            self.send(client, "get", SONGS[0], server)
        for server in staying:
            self.send(server, "printLog")


def others(server: int) -> list[int]:
    return [other for other in SERVERS if other != server]


def ids(servers: list[int]) -> str:
    return ",".join(map(str, servers))
