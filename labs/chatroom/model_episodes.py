"""The situations of the chat room's short scripts."""

from __future__ import annotations

from episodes import ALONE, BEFORE, BURST, LARGE, NONE, PLAIN, SLOW, SMALL, Episodes, Situation
from model_scripts import DOWN_MS, MASTER_BASE_PORT, ODD_TEXTS, WORDS

NEW, REPEATED = "new text", "repeated text"
LOWEST, HIGHEST = "lowest id", "highest id"
HUGE = "more than a socket buffers"
AGAIN = "a kill during the restart"
# Ids that neither sort as text nor fit into a byte.
SPARSE, SPARSE_IDS = "3 with large ids", [9, 10, 300]
# The places of the victims among the ids, in the order of their restarts.
VICTIMS = {
    NONE: (),
    "kill lowest": (0,),
    "kill middle": (1,),
    "kill highest": (-1,),
    "kill two, restart upwards": (0, 1),
    "kill two, restart downwards": (-1, 0),
}
# The deadlines under faults.
QUIET_MS, START_MS = 1500, 3500
# Every `get` repeats the whole log, so an episode has few large messages. Five huge ones exceed 4 MiB.
LARGE_BYTES, HUGE_BYTES, LARGE_COUNT = (4100, 10_000), 900_000, 5
# Beyond this size of a script, its episodes have even fewer.
SCRIPT_BYTES = 30_000
# How late the others hear of a server that restarts during the rush.
JOIN_DELAY_MS = 30
LONG_BURST = 120


class ChatEpisodes(Episodes):
    """Servers dial the lower ids, so the lowest and the highest one play different parts."""

    CLUSTERS = ("3", "4", "2", SPARSE)
    FAULTS = tuple(VICTIMS)
    COMMANDS = (NEW, REPEATED)
    SERVERS = (LOWEST, HIGHEST)
    SIZES = (SMALL, LARGE, HUGE)
    SECOND_FAULTS = (NONE, AGAIN)
    SHORT_MS = (QUIET_MS, QUIET_MS + 200)
    EPISODES_MAX, MOMENTS, RUSH_MOMENTS = 5, 8, 40
    LULLS, STREAM_COMMANDS = 24, 12

    @staticmethod
    def is_possible(situation: Situation) -> bool:
        """Huge messages have a script to themselves, because a test may print only 16 MiB."""
        if situation.cluster == "2" or situation.size == HUGE:
            return situation == ("2", NONE, BEFORE, SLOW, NEW, LOWEST, BURST, HUGE, NONE)
        if situation.cluster == SPARSE:
            # Dialling the absent servers is expensive.
            return situation == (SPARSE, "kill highest", BEFORE, PLAIN, NEW, HIGHEST, ALONE, SMALL, NONE)
        return situation.second_fault == NONE or len(VICTIMS[situation.fault]) == 1

    def begin(self) -> None:
        cluster = self.situation.cluster
        self._ids = SPARSE_IDS if cluster == SPARSE else list(range(int(cluster)))
        self._count, self._has_rush = self._ids[-1] + 1, cluster not in ("2", SPARSE)
        self._victims: list[int] = []
        self._text, self._large_left = "first", 0
        self.available = self._ids[:]
        self._start(self.available)

    def prepare(self) -> None:
        has_room = sum(map(len, self.lines)) < SCRIPT_BYTES
        self._large_left = (LARGE_COUNT if has_room else 2) * (self.situation.size != SMALL)

    def target(self) -> int:
        return min(self.available) if self.situation.server == LOWEST else max(self.available)

    def command(self, server: int) -> None:
        rng, name = self.rng, f"m{len(self.lines)}"
        if self._large_left:
            self._large_left -= 1
            is_huge = self.situation.size == HUGE
            filling = "x" * HUGE_BYTES if is_huge else "abcdefgü" * (rng.randint(*LARGE_BYTES) // 9)
            self.add(f"{server} broadcast {name} {filling}")
            return
        if self.situation.command == NEW:
            self._text = f"{name} {rng.choice(WORDS[:-1])}" if rng.random() < 0.3 else name
        elif rng.random() < 0.3:
            self._text = rng.choice(ODD_TEXTS)
        self.add(f"{server} broadcast {self._text}")

    def read(self, server: int) -> None:
        is_get = self._count > 2 and self.rng.random() < 0.5
        self.add(f"{server} {'get' if is_get else 'alive'}")

    def harmless_reads(self, server: int) -> list[str]:
        """`get` would repeat the whole log each time. The clusters without a rush are expensive already."""
        return [f"{server} alive"] * self._has_rush

    def fail(self) -> None:
        self._kill([self._ids[place] for place in VICTIMS[self.situation.fault]])

    def endure(self, milliseconds: int) -> None:
        self.sleep(QUIET_MS)
        self._ask_all("alive")
        self.sleep(milliseconds - QUIET_MS)

    def recover(self) -> None:
        self._start(self._victims)
        self.watched = next(iter(self._victims), None)

    def interrupt(self) -> None:
        self.volley()
        self.hesitate()
        self.add(f"await step {self.rng.randint(1, 3)} of {self._victims[0]} within 50")
        victim = self.rng.choice([*self._victims, self.rng.choice(self.available)])
        self._kill([victim])
        self.moments(2)
        self.endure(QUIET_MS)
        self._start([victim])

    def settle(self) -> None:
        self.sleep(QUIET_MS)
        if self._count == 2:
            self.add("1 get")
            return
        self._ask_all("get")
        if self._victims:
            self.sleep(START_MS - QUIET_MS)
            self.available, self._victims = self._ids[:], []
            self._ask_all("alive")
            # A connection may work in only one direction.
            for server in self.available:
                self.command(server)
            self.settle()

    def lull(self) -> None:
        """Only the reader is asked again, because each answer has the whole log."""
        if self._has_rush:
            sender, reader = self.rng.sample(self.available, 2)
            self._large_left = 0
            actions = [reader, sender, None]
            for number, server in enumerate(self.rng.sample(actions, len(actions))):
                if number == 1:
                    self.await_hold(reader, 5)
                if server is None:
                    self.add(f"{reader} get")
                else:
                    self.command(server)
            self.add(f"sleep {QUIET_MS}", f"{reader} get")

    def finish(self) -> None:
        """In the rush, a server also leaves and joins."""
        if not self._has_rush:
            return
        self._large_left, victim = 0, self.rng.randrange(1, self._count)
        super().finish()
        self.volley()
        self._kill([victim])
        self.moments(2)
        self.add(f"delay {victim} * {JOIN_DELAY_MS}")
        self.endure(QUIET_MS)
        self._start([victim])
        for _ in range(JOIN_DELAY_MS // 2):
            self.volley()
            self.add(f"{self.rng.choice(self.available)} alive", "sleep 2")
        self.settle()
        self._desert()

    def script(self) -> list[str]:
        """After the trickle, the servers die one by one while a sender is held. That costs no restart."""
        lines, count = super().script(), len(self.lines)
        self._large_left = 0
        while self._has_rush and len(self.available) > 1:
            sender, victim = self.rng.sample(self.available, 2)
            for server in self.available * self.BURST_COMMANDS:
                self.command(server)
            self.await_hold(sender, 5)
            self._kill([victim])
            self.moments(2)
            self.endure(QUIET_MS)
        if self._has_rush:
            # A server that batches its sends must not postpone its own log.
            for _ in range(LONG_BURST):
                self.command(self.available[0])
            self._ask_all("get")
        return [*lines, *self.lines[count:]]

    def _desert(self) -> None:
        """One server waits long for the others. Each returns at another point of its period for dialling."""
        self.add("heal")
        self._kill(self._ids[:-1])
        self.sleep(DOWN_MS.high - 2 * START_MS * len(self._victims))
        for server in self._victims:
            self.sleep(self.rng.uniform(0, START_MS))
            self._start([server])
            self.sleep(START_MS)
            self.available.append(server)
            self._ask_all("alive")
        self._victims = []

    def _kill(self, victims: list[int]) -> None:
        self._victims = victims
        self.available = [server for server in self.available if server not in victims]
        self.add(*(f"kill {server}" for server in victims))

    def _start(self, servers: list[int]) -> None:
        self.add(*(f"{server} start {self._count} {MASTER_BASE_PORT + server}" for server in servers))

    def _ask_all(self, verb: str) -> None:
        self.add(*(f"{server} {verb}" for server in self.available))
