"""The kinds of scripts that the search runs against a replicated chat log.

`quorums`, `explore` and `load` know no protocol. `echoes` sets up situations that those seldom reach. None
depends on a design, such as which server leads.
"""

from __future__ import annotations

from ovid_grader.lab.chatlog_promises import CATCH_UP_ENTRIES
from ovid_grader.lab.chatlog_steps import RECOVERY_MS, Steps
from ovid_grader.lab.ranges import Range, sweep

SERVERS = Range("servers", 3, 7, is_reversed=True)
MESSAGES = Range("messages", 1, 500)
WORD_BYTES = Range("characters in a word", 1, 200)
GAP_MS = Range("milliseconds between messages", 0, 2000, is_reversed=True)
FAULT_MS = Range("milliseconds that an outage lasts after the last message", 0, 60_000)
RANGES = (SERVERS, MESSAGES, WORD_BYTES, GAP_MS, FAULT_MS)
# The master waits for acknowledgements after so many messages, and the gaps of a script add up to at most this.
WINDOW, GAPS_MS_MAX = 20, 20_000
# For `explore`: the number of rounds and of messages, and the range of a round's milliseconds.
SLOW, FAST = (50, 40, (300, 1300)), (120, 120, (20, 200))
READ_ROUNDS = 50
# A delay that keeps the last messages in flight when a client gets its answer.
WALK_DELAY_MS = 10
# The rounds of `echoes`, and the delay of the old replies.
ECHO_ROUNDS, ECHO_MS = 3, 5000
# The rounds of `_canvass`, and how long a candidate meets each voter.
CANVASS_ROUNDS, CANVASS_MS = 9, (900, 1600)
# An even number of servers shows mistakes in the size of a majority.
QUORUM_SIZES = (3, 5, 3, 4, 3, 5, 3, 5)
# A quorum schedule's rounds times the size of its majorities, and a generous mean of its messages.
QUORUM_TURNS, RACE_TURNS, MESSAGES_PER_ROUND = 240, 120, 2
SIZES = (5, 3, 4, 3, 5, 3)
# Deep bugs take several partitions in a row, which other faults only get in the way of. So half of the scripts have
# no others, and the rest has each with this chance.
OTHER_FAULTS = {"delay": 0.7, "pause": 0.3, "kill": 0.6, "split": 0.3, "merge": 0.2}
# For how long `disrupt` may hold data back.
HELD_MS = 2000


class SearchScript(Steps):
    """Each public method returns the lines of a whole script."""

    def explore(self, fast_share: float) -> list[str]:
        """A stream of messages and reads, while `disrupt` chooses the faults.

        In this share of the scripts, commands and faults follow each other faster than timeouts fire.
        """
        rng = self._rng
        self._begin(sweep(rng, SIZES, 1)[0])
        kinds = ["partition", "reset"]
        if rng.random() < 0.5:
            kinds += [kind for kind, chance in OTHER_FAULTS.items() if rng.random() < chance]
        rounds, messages, round_ms = FAST if rng.random() < fast_share else SLOW
        blackout, burst = rng.randrange(3 * rounds), rng.choice((1, 1, 3))
        for number in range(rounds):
            for server in self.servers:
                if rng.random() < messages / rounds / len(self.servers) / burst:
                    for _ in range(rng.randint(1, 2 * burst - 1)):
                        self._send_alike(server)
            self._add(f"disrupt {rng.randint(*round_ms)} {rng.randrange(10**6)} {','.join(kinds)}")
            if rng.random() < READ_ROUNDS / rounds:
                self._read(self.servers)
            if number == blackout:
                self._black_out()
        return self._settle()

    def quorums(self, count: int | None = None, turns: int = QUORUM_TURNS) -> list[str]:
        """A quorum schedule among so many servers. By default, the scripts of a grade take turns."""
        self._begin(count or sweep(self._rng, QUORUM_SIZES, 1)[0])
        rounds = turns // self._majority
        self._add(f"quorum {rounds} {self._rng.randrange(10**6)} msg # m#x; get chatLog", "pace normal")
        self._check_recovery(RECOVERY_MS * rounds * MESSAGES_PER_ROUND // CATCH_UP_ENTRIES)
        return self.lines

    def echoes(self) -> list[str]:
        """Servers get support that is out of date.

        The replies to an earlier leadership arrive when a server leads again, and lacks one acceptor for a new
        message. Afterwards, candidates collect their majorities one server at a time.
        """
        rng = self._rng
        self._begin(5)
        for number in range(ECHO_ROUNDS):
            leader, ghost, *rest = rng.sample(self.servers, 5)
            for partners in (rest[1:], [ghost, rest[0]]):
                self._meet(leader, *partners)
                self.commit(leader)
            self._meet(leader, ghost)
            self._add(f"delay {leader} {ghost} {WALK_DELAY_MS}")
            # The replies to the first half arrive in time.
            for pause_ms in (5 * WALK_DELAY_MS, WALK_DELAY_MS // 2):
                for _ in range(WINDOW // 2):
                    self._send((ghost, ghost, leader)[number % 3])
                self._add(f"sleep {pause_ms}")
            self._add(f"delay {ghost} * {ECHO_MS}", "sleep 100")
            self._add(f"delay * {ghost} {ECHO_MS}")
            for members in (rest, [leader, *rest[:2]]):
                self._partition(members, self._others([*members, ghost]))
                self.commit(members[0])
            # The only other member with the latest entry is too slow to win.
            self._partition([leader, *rest[1:]], rest[:1])
            self._add(f"pause {rest[1]}", f"sleep {HELD_MS // 2}", f"resume {rest[1]}")
            self.commit(leader)
            self._partition([leader, rest[1]], rest[::2])
            self._send(leader)
            self._add(f"sleep {ECHO_MS - HELD_MS // 2}")
            self._read([leader])
            self._add("reset * *", "heal")
            self._meet(ghost, *rest[::2])
            self.commit(ghost)
            self._read([ghost])
        self._add("heal", f"sleep {ECHO_MS}")  # Delayed datagrams are still on their way.
        for number in range(CANVASS_ROUNDS):
            self._canvass(is_late=number % 3 == 2)
        return self._settle()

    def load(self) -> list[str]:
        """Covers the ranges: a majority works while the others are away."""
        rng = self._rng
        self._begin(SERVERS.cover(rng))
        count, size = MESSAGES.cover(rng, 1500 // len(self.servers)), WORD_BYTES.cover(rng)
        gap_ms, fault_ms = GAP_MS.cover(rng, GAPS_MS_MAX // count), FAULT_MS.cover(rng)
        away = rng.sample(self.servers, rng.randint(1, (len(self.servers) - 1) // 2))
        present, is_crash = self._others(away), rng.random() < 0.5
        self.commit(rng.choice(self.servers))
        if is_crash:
            self._add(*(f"kill {server}" for server in away))
        else:
            self._partition(away, present)
        for number in range(count):
            self._words.append(f"{len(self._words)}x".ljust(size, "0")[-size:] if size > 1 else "x")
            self._open.append(self._send(rng.choice(present), len(self._words) - 1))
            if len(self._open) == WINDOW or number == count - 1:
                self._await(self._open)
            self._add(*[f"sleep {gap_ms}"] * bool(gap_ms))
        self._read(present)
        self._add(f"sleep {fault_ms}")
        # Without a reset, the held data would bring the others up to date.
        self._add(*["reset * *"] * (not is_crash), "heal")
        self.start(away if is_crash else [])
        return self._settle(may_be_lost=False)

    def race(self) -> list[str]:
        """A quorum schedule among three servers, so short that it has only stories. Most of those are duels."""
        return self.quorums(3, RACE_TURNS)

    def _canvass(self, is_late: bool) -> None:
        """A candidate meets one voter before the others commit a message, and another voter afterwards.

        With `is_late`, a partition holds back the first voter's reply until then.
        """
        candidate, first, second, leader, follower = self._rng.sample(self.servers, 5)
        self._meet(candidate, leader, follower)
        self._add("sleep 100", f"pause {second}")  # It answers the last read first.
        self.commit(leader)
        self._sleep(*CANVASS_MS)  # The first voter gives up on its leader, which may be the candidate.
        self._meet(candidate, first)
        self._add(f"delay {first} {candidate} {HELD_MS * is_late}")
        stranded = self._send(candidate)
        self._sleep(*CANVASS_MS)
        if is_late:
            # The second voter learns of a new leadership, so the candidate will have to stand again.
            self._add(f"resume {second}")
            self._partition([candidate], [leader], [first, second, follower])
            self.commit(follower)
        self._partition([candidate], [second], [first, leader, follower])
        self._add(f"sleep {HELD_MS}")  # The candidate's ballots overtake those of the majority.
        self._add(f"delay {follower} * {WALK_DELAY_MS}")
        self.commit(follower)
        self._partition([candidate, second], [first], [leader], [follower])
        self._add(*[f"resume {second}"] * (not is_late))
        self._read([follower])
        self._sleep(*CANVASS_MS)
        self._add("delay * * 0")
        self._partition([candidate, first, second], [leader], [follower])
        self._await([stranded])
        self._read([candidate])

    def _begin(self, count: int) -> None:
        """Starts so many servers."""
        self.servers, self._majority = list(range(count)), count // 2 + 1
        self._add("pace none")
        self.start(self.servers)

    def _meet(self, *members: int) -> None:
        """Lets only these servers communicate, and drops what is in flight."""
        self._partition(members, self._others(list(members)))
        self._add("reset * *")

    def _settle(self, may_be_lost: bool = True) -> list[str]:
        self._add("heal")
        # The master resends the messages that have died with their servers.
        mids = range(len(self._words) if may_be_lost else 0)
        self._add(*(f"{self._rng.choice(self.servers)} waitForAck {mid}" for mid in mids))
        self._add("pace normal")
        self._read(self.servers[:1])
        self._check_recovery(
            HELD_MS + RECOVERY_MS * max(CATCH_UP_ENTRIES, len(self._words) + 1) // CATCH_UP_ENTRIES
        )
        return self.lines

    def _send_alike(self, server: int) -> None:
        """Repeats a message, or sends a new one. To `disrupt`, words that differ only in digits look alike."""
        if self._words and self._rng.random() < 0.1:
            self._send(server, self._rng.randrange(len(self._words)))
        else:
            self._words.append(f"m{len(self._words)}x".ljust(200 * (self._rng.random() < 0.05), "0"))
            self._send(server, len(self._words) - 1)

    def _black_out(self) -> None:
        """All servers die right after an acknowledgement."""
        self._add("heal")
        self.commit(self._rng.choice(self.servers))
        self._add(*(f"kill {server}" for server in self.servers))
        self.start(self.servers)
