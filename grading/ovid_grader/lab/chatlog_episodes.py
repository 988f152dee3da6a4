"""The situations of a replicated chat log, for the short scripts of the Paxos and Raft labs."""

from __future__ import annotations

from typing import ClassVar

from ovid_grader.lab.chatlog_promises import ANSWER_SECONDS, CATCH_UP_ENTRIES
from ovid_grader.lab.chatlog_search import FAULT_MS, WINDOW, WORD_BYTES
from ovid_grader.lab.chatlog_steps import FIRST_PORT, LAG_MS, RECOVERY_MS
from ovid_grader.lab.episodes import ALONE, DURING, LARGE, NONE, SMALL, Episodes, Situation, ids

NEW, RESENT, SAME_WORD = "new message", "resent message", "repeated word"
LEADER, FOLLOWER = "leader", "follower"
# Legal words that a server may use for its own purposes.
ODD_WORDS = ("noop", "NOOP", "null", "None", "nil", "0", "007", "msg", "ack", "crash", "chatLog")
LOSSES, RESTARTS = "lose each round of the recovery", "restart around the recovery"
# The faults after which a minority has to catch up.
ABSENCES = ("lose leader", "lose follower", "kill leader", "kill follower")
# A round is so slow that the servers' own timers hardly shift it.
ROUND_MS, ROUNDS = 1000, 3
MID_MAX = 10**6
STRANDED = 12
# Most timers that a message sets have expired after this time.
TIMER_MS = 400


class ChatLogEpisodes(Episodes):
    """A partition can `stall` the data until it ends, `lose` that data then, or `cut` the connections at once.

    To `depose` the leader is to let the others commit without it, and then to elect it again. To `strand` it is
    the same with a backlog, and with a restart before each of the two majorities that depend on it.
    """

    CLUSTERS = ("3", "5")
    FAULTS = (
        *("stall leader", "lose leader", "lose follower", "cut all", "reset all", "pause leader"),
        *("kill leader", "kill follower", "kill others", "kill all", "depose leader", "strand leader"),
    )
    COMMANDS = (NEW, RESENT, SAME_WORD)
    SERVERS = (LEADER, FOLLOWER)
    SIZES = (SMALL, LARGE)
    SECOND_FAULTS = (NONE, LOSSES, RESTARTS)
    LONGEST_MS: ClassVar = {"cut all": FAULT_MS.high}
    DELAY_MS = 40  # With `merge`, the servers must still count as connected.
    # The deadline for catching up grows with the log, so long scripts would mostly wait.
    EPISODES_MAX, BURST_COMMANDS, MOMENTS, RUSH_MOMENTS = 5, 4, 2, 12
    LULLS = 14
    # The trickle outlasts the second that a server may lag.
    GLANCES_MAX, TRICKLE_MS = 3, 1500
    # Whether servers have to catch up only after a new message.
    NEEDS_MESSAGE = False

    @staticmethod
    def is_possible(situation: Situation) -> bool:
        return situation.second_fault == NONE or situation.fault in ABSENCES

    def begin(self) -> None:
        self._servers = list(range(int(self.situation.cluster)))  # the leader first
        self._victims: list[int] = []
        self._words: dict[int, str] = {}
        # The messages that the script has not waited for, each with the running servers that have got it.
        self._open: dict[int, set[int]] = {}
        self._starts = 0
        self.add("pace none")
        self._start(self._servers)

    def prepare(self) -> None:
        self.rng.shuffle(self._servers)
        self.add("heal")
        self._elect()
        self.add("heal", "sleep 500")

    def linked(self) -> list[int]:
        return self._servers

    def target(self) -> int:
        running = [server for server in self._servers if server in self.available]
        return running[0 if self.situation.server == LEADER else -1]

    def command(self, server: int) -> None:
        rng, kind = self.rng, self.situation.command
        if self.situation.fault == NONE:
            kind = rng.choice((NEW, NEW, NEW, RESENT))
            if len(self._open) >= WINDOW // 2:
                self._await()
        if kind == RESENT and rng.random() < 0.6:
            self._send(server, rng.choice(list(self._words)[-rng.choice((1, 1, 3, MID_MAX)) :]))
        elif kind == SAME_WORD:
            self._send(server, self._new(rng.choice([*ODD_WORDS, *list(self._words.values())[-1:] * 8])))
        else:
            self._send(server, self._new())

    def read(self, server: int) -> None:
        self.add(f"{server} get chatLog")

    def harmless_reads(self, server: int) -> list[str]:
        """A minority has to answer too. After `waitForAck`, a read waits only as long as the next fault does."""
        return [f"{server} get chatLog"]

    def fail(self) -> None:
        kind, who = self.situation.fault.split()
        servers, minority = self._servers, len(self._servers) // 2
        groups = {LEADER: servers[:minority], FOLLOWER: servers[-minority:], "others": servers[1:]}
        victims = self._victims = groups.get(who, servers[:])
        rest = [server for server in servers if server not in victims]
        if kind == "kill":
            self._kill(victims)
        elif kind == "pause":
            self.add(*(f"pause {server}" for server in victims))
            self.available = rest
        elif kind != "reset":
            sides = [victims, rest] if rest else [[server] for server in servers]
            self.add(f"partition {' '.join(map(ids, sides))}")
        for server in {"depose": victims, "strand": victims[:1] * STRANDED}.get(kind, ()):
            self._send(server, self._new())
        if kind in ("cut", "reset"):
            self.add(f"reset {ids(victims)} *")

    def endure(self, milliseconds: int) -> None:
        self.sleep(milliseconds)
        rest = set(self._servers).difference(self._victims)
        has_majority = len(rest) > len(self._victims) and not self.situation.fault.startswith("pause")
        if has_majority and self.situation.timing == DURING:
            self.add(*(f"-1 waitForAck {mid}" for mid, holders in self._open.items() if holders & rest))
        self._read_all()

    def recover(self) -> None:
        kind, second = self.situation.fault.split()[0], self.situation.second_fault
        if second != NONE:
            self._commit_alone(next(server for server in self._servers if server not in self._victims))
        if second == RESTARTS and kind != "kill":
            self._restart(self._victims)
        slow = [f"delay * {ids(self._victims)} {ROUND_MS}"] * (second == LOSSES)
        self.add(*slow)
        if kind == "kill":
            self._start(self.rng.sample(self._victims, len(self._victims)))
        elif kind == "pause":
            self.add(*(f"resume {server}" for server in self._victims))
            self.available += self._victims
        elif kind == "reset":
            self.add("reset * *")
        elif kind in ("depose", "strand"):
            self._commit_alone(self._servers[-1])
            self._elect(restarts=kind == "strand")
            self.set_links()
        else:
            self.add(*[f"reset {ids(self._victims)} *"] * (kind == "lose"))
            self.set_links()
        self.add(*slow)
        self.watched = self._victims[0]

    def interrupt(self) -> None:
        if self.situation.second_fault == LOSSES:
            for number in range(1, ROUNDS + 1):
                self.add(f"sleep {number * ROUND_MS - 100}", f"reset {ids(self._victims)} *")
            self.set_links()
            self.sleep(ROUND_MS)  # The deadlines begin when delayed data could have arrived.
            return
        others = [server for server in self._servers if server not in self._victims]
        for server in self.rng.sample([self._victims[0], self.rng.choice(others)], 2):
            self.add(f"await step {self.rng.randint(1, 6)} of {self._victims[0]} within {ROUND_MS}")
            self._restart([server])

    def settle(self) -> None:
        is_disturbed = self.situation.fault != NONE
        if is_disturbed and self.situation.senders != ALONE:
            # The deadline for an acknowledgement does not grow with the number of rivals on slow links.
            self.sleep(500)
            self.heal()
        elif is_disturbed:
            self.glance(self.available)
        orphans = [mid for mid, holders in self._open.items() if not holders]
        self._await()
        self.heal()
        self.sleep(100)  # Delayed data arrives.
        if self.NEEDS_MESSAGE and is_disturbed:
            self._commit(self.target())
        self.read(self.target())  # Unlike `sleep`, a read waits for the acknowledgements.
        self.sleep(RECOVERY_MS * max(1, len(self._words) / CATCH_UP_ENTRIES) if is_disturbed else LAG_MS)
        self._read_all()
        self.sleep(300)  # The model ignores a read just before a fault.
        for mid in orphans:
            self._send(self.rng.choice(self.available), mid)
        self._await()

    def lull(self) -> None:
        """A server's second message meets its work on the first, or a timer. Silence follows until the answers."""
        for server in self.rng.sample(self.available, 2):
            self._send(server, self._new())
            self.sleep(self.rng.choice((0, self.rng.uniform(0, 8), 30, 30)))
            self.await_hold(server, TIMER_MS)
            self._send(server, self._new())
        self.sleep(20)
        self._await()

    def finish(self) -> None:
        """After the rush, all servers die with messages of their own at the end of a long log.

        A bare majority restarts twice with what its threads have written to disk, and the others follow.
        """
        super().finish()
        if self.situation.cluster == self.CLUSTERS[0]:
            # The master does not wait for a second acknowledgement, so the whole deadline has to pass.
            for mid in self.rng.sample(list(self._words), 3):
                self._send(self.rng.choice(self.available), mid)
            self.sleep(1000 * ANSWER_SECONDS + 10)
        self.add(f"partition {' '.join(map(str, self._servers))}")
        for server in self._servers * 2:
            self._send(server, self._new())
        self.sleep(100)
        self._kill(self._servers)
        self.add("heal")
        order, majority = self.rng.sample(self._servers, len(self._servers)), len(self._servers) // 2 + 1
        for servers in (order[:majority], order[:majority], order[majority:]):
            self._kill([server for server in servers if server in self.available])
            self._start(servers)
            self._commit(self.target())
            self.read(self.target())
        self.sleep(RECOVERY_MS * max(1, len(self._words) / CATCH_UP_ENTRIES))
        self._read_all()

    def _elect(self, restarts: bool = False) -> None:
        """After two majorities with only one server in common, that server leads in most designs."""
        leader, *others = self._servers
        for near, far in ((others[1::2], others[::2]), (others[::2], others[1::2])):
            self.add(f"partition {ids([leader, *near])} {ids(far)}", "reset * *")
            if restarts:
                self._restart([leader])
            self._commit_alone(leader)

    def _commit_alone(self, server: int) -> None:
        """Waits for a new message, but not for earlier ones."""
        mid = self._new()
        self.add(f"{server} msg {mid} {self._words[mid]}", f"-1 waitForAck {mid}")

    def _kill(self, servers: list[int]) -> None:
        self.add(*(f"kill {server}" for server in servers))
        self.available = [server for server in self.available if server not in servers]
        for holders in self._open.values():
            holders.difference_update(servers)

    def _restart(self, servers: list[int]) -> None:
        self._kill(servers)
        self._start(servers)

    def _start(self, servers: list[int]) -> None:
        for server in servers:
            self.add(f"{server} start {len(self._servers)} {FIRST_PORT + self._starts}")
            self._starts += 1
            self.available.append(server)
            self.glance([server])

    def _new(self, word: str = "") -> int:
        """Mids have no order."""
        while (mid := self.rng.randrange(MID_MAX)) in self._words:
            pass
        size = WORD_BYTES.high * (self.situation.size == LARGE)
        self._words[mid] = word or f"w{len(self._words)}".ljust(size, "X")
        return mid

    def _send(self, server: int, mid: int) -> None:
        self._open.setdefault(mid, set()).add(server)
        self.add(f"{server} msg {mid} {self._words[mid]}")

    def _commit(self, server: int) -> None:
        self._send(server, self._new())
        self._await()

    def _await(self) -> None:
        """With the id -1, the master resends nothing."""
        self.add(*(f"-1 waitForAck {mid}" for mid, holders in self._open.items() if holders))
        self._open.clear()

    def _read_all(self) -> None:
        for server in self.available:
            self.read(server)
