"""The situations of the short scripts of three-phase commit."""

from __future__ import annotations

from typing import ClassVar

from episodes import INSTANT, LARGE, NONE, SMALL, THROUGHOUT, Episodes, Situation, ids
from model_3pc_run import BEFORE_VOTE, COORDINATOR_POINTS, PARTICIPANT_POINTS, PRECOMMIT
from model_3pc_scripts import DOWN_MS, SONG_BYTES, SONGS

NEW_SONG, OVERWRITE, REFUSED = "add a song", "overwrite and delete", "add a refused URL"
COORDINATOR, PARTICIPANT = "coordinator", "participant"
PARTICIPANT_POINT, COORDINATOR_POINT = "participant's crash point", "coordinator's crash point"
RELAY, TAKEOVER = "kill another participant as it returns", "kill the coordinator as it returns"
# The victims in the order of their deaths, by their places in the succession. The coordinator has place 0.
VICTIMS = {
    NONE: (),
    "kill participant": (-1,),
    "kill coordinator": (0,),
    "kill coordinator, then successor": (0, 1),
    "kill successor, then coordinator": (1, 0),
    PARTICIPANT_POINT: (1,),
    COORDINATOR_POINT: (0,),
}
# A little more than the assignment's deadlines.
CHANGE_MS, START_MS = 2100, 3100
# Many designs log their whole playlist, so names are reused. The rush pauses for reads before that happens.
SONGS_MAX, RUSHES = 24, 3
RELAYS = 2
# Who dials whom often depends on the ids, so the roles rotate.
WITNESSES = 2


class CommitEpisodes(Episodes):
    """The master waits for each answer, so a command meets the decision and the late votes of the previous one."""

    CLUSTERS = ("4",)
    FAULTS = tuple(VICTIMS)
    TIMINGS = (*Episodes.TIMINGS, INSTANT)
    COMMANDS = (NEW_SONG, OVERWRITE, REFUSED)
    SERVERS = (PARTICIPANT, COORDINATOR)
    SIZES = (SMALL, LARGE)
    SECOND_FAULTS = (NONE, RELAY, TAKEOVER)
    SHORT_MS = (START_MS, START_MS + 500)
    LONGEST_MS: ClassVar = {"kill participant": DOWN_MS.high}
    EPISODES_MAX, BURST_COMMANDS, MOMENTS, RUSH_MOMENTS = 12, 3, 2, 6
    # The master waits for each change, so the rush takes the trickle's place.
    TRICKLE_MS = 0

    @staticmethod
    def is_possible(situation: Situation) -> bool:
        """If a coordinator or its successor returned during the takeover, either could end up coordinating."""
        return situation.fault == "kill participant" or (
            situation.timing != INSTANT and situation.second_fault == NONE
        )

    def begin(self) -> None:
        self._count = int(self.situation.cluster)
        self._victims: list[int] = []
        self._songs = [SONGS[0]]
        self._checked = self._urls = 0
        # Whether the master may still be waiting for the answer to a change.
        self._is_changing = False
        # Server 0 refuses the most, so it begins as a participant. The coordinator comes first.
        self.available = [*range(1, self._count), 0]
        for server in self.available:
            self._start(server)

    def target(self) -> int:
        return self.available[0 if self.situation.server == COORDINATOR else -1]

    def command(self, server: int) -> None:
        rng, kind = self.rng, self.situation.command
        if self.situation.fault == NONE and rng.random() < 0.4:
            kind = rng.choice(self.COMMANDS)
        song = rng.choice(SONGS) if kind == OVERWRITE else f"s{len(self._songs) % SONGS_MAX}"
        song = song.ljust(SONG_BYTES.high * (self.situation.size == LARGE), "x")
        if kind == OVERWRITE and rng.random() < 0.4:
            self._change(song, f"delete {song}")
        elif kind == REFUSED and rng.random() < 0.6:
            self._add(song, 6 + rng.choice([min(self.available), *sorted(self.available)[:2]]))
        else:
            self._add(song)

    def read(self, server: int) -> None:
        self._is_changing = False
        self.add(f"{server} get {self.rng.choice(self._songs[-2:])}")

    def harmless_reads(self, server: int) -> list[str]:
        """A read would wait for the open change, which the next fault is meant to hit. Most ask for the last song."""
        songs = [*self._songs[-4:], *self._songs[-1:] * 3]
        return [] if self._is_changing else [f"{server} get {song}" for song in songs]

    def fail(self) -> None:
        rng, fault = self.rng, self.situation.fault
        self._victims = [self.available[place] for place in VICTIMS[fault]]
        if fault in (PARTICIPANT_POINT, COORDINATOR_POINT):
            self._wait(500)  # No earlier transaction may reach the crash point.
            listed = [str(server) for server in self.available[1:] if rng.random() < 0.5]
            is_own = fault == COORDINATOR_POINT
            words = [rng.choice(COORDINATOR_POINTS), *listed] if is_own else [rng.choice(PARTICIPANT_POINTS)]
            self.add(f"{self._victims[0]} {' '.join(words)}", "sleep 100")
            self._add(rng.choice(SONGS))
        else:
            for number, victim in enumerate(self._victims):
                # The second server dies while it reacts to the first death.
                self.add(f"kill {victim}" + f" after {rng.randint(1, 6)}" * number)
        has_takeover = self.available[0] in self._victims
        self.available = [server for server in self.available if server not in self._victims]
        if has_takeover and len(self._victims) == 1 and self.situation.timing == THROUGHOUT:
            self._add(rng.choice(SONGS))  # The master sends it as soon as the new coordinator is known.
        # A new coordinator may also answer for its predecessor, which the master cannot tell apart.
        if has_takeover:
            self._sleep_through_takeover(START_MS, self.available)

    def endure(self, milliseconds: int) -> None:
        self._wait(milliseconds)
        self._read_all(self._songs[self._checked :])

    def recover(self) -> None:
        if self.situation.second_fault == RELAY:
            self._relay()
        for number, server in enumerate(self.rng.sample(self._victims, len(self._victims))):
            self.sleep(START_MS * number)
            self._start(server)
            self.watched = server

    def interrupt(self) -> None:
        if self.situation.second_fault == TAKEOVER:
            self._wait(0)
            self.hesitate()
            coordinator = self.available.pop(0)
            self.add(f"kill {coordinator}")
            self._sleep_through_takeover(START_MS + CHANGE_MS, self.available)
            self._start(coordinator)

    def settle(self) -> None:
        self._wait(START_MS if self._victims else CHANGE_MS)
        leader, self._victims = self.available[0], []
        self.available = [(leader + place) % self._count for place in range(self._count)]
        self._read_all([*self._songs[self._checked :], self.rng.choice(self._songs)])
        self._checked = len(self._songs)

    def finish(self) -> None:
        """After the rush, all servers die in a transaction, and restart with what their threads have logged."""
        for _ in range(RUSHES):
            super().finish()
        for _ in range(WITNESSES):
            self._return_with_news()
        self._abort_delete()
        self._return_during_takeover()
        rng = self.rng
        self._add(SONGS[0])
        self.add(f"await step {rng.randint(1, 12)} of {self.available[0]} within 100")
        self.add(*(f"kill {server}" for server in self.available), "pace normal")
        rng.shuffle(self.available)
        for server in self.available:
            self._start(server)
        self.add("sleep 2000", "pace none")
        self._add(SONGS[1])
        self._wait(CHANGE_MS)
        self._read_all([*self._songs[-5:], *rng.sample(self._songs, 10)])
        self._migrate()

    def _return_with_news(self) -> None:
        """The only server that got the coordinator's last message restarts before the survivors decide."""
        coordinator, *survivors, witness = self.available
        self._wait(500)
        self.add(f"delay {coordinator} {ids(survivors)} {self.DELAY_MS}")
        self.add(f"{coordinator} {PRECOMMIT} {witness}", "sleep 100")
        self._add(SONGS[0])
        self.sleep(self.rng.uniform(1.2, 1.5) * self.DELAY_MS)
        self.add(f"kill {coordinator}", f"kill {witness}", "sleep 1")
        self._start(witness)
        self._sleep_through_takeover(START_MS + CHANGE_MS, survivors)
        self.add("heal")
        self._victims = [self.available.pop(0)]
        self._read_all([SONGS[0]])
        self._start(coordinator)
        self.settle()

    def _abort_delete(self) -> None:
        """No server refuses a delete, so only a crash aborts one. The reads overtake the decision."""
        coordinator, *_, victim = self.available
        self._add(SONGS[0])
        self._wait(CHANGE_MS)
        self.add(f"delay {coordinator} * {self.DELAY_MS}", f"{victim} {BEFORE_VOTE}", "sleep 100")
        self._change(SONGS[0], f"delete {SONGS[0]}")
        self._victims = [self.available.pop()]
        self._read_all([SONGS[0]])
        self._wait(START_MS)
        self.add("heal")
        self._start(victim)
        self.settle()

    def _return_during_takeover(self) -> None:
        """The news of the coordinator's death is slower than a restart. Any server may coordinate afterwards."""
        coordinator, successor, *survivors = self.available
        self._wait(0)
        self.add(f"kill {successor}", f"sleep {START_MS}", f"delay {coordinator} * {self.DELAY_MS}")
        self._add(SONGS[0])
        self.sleep(self.rng.uniform(0, 3 * self.DELAY_MS))
        self.add(f"kill {coordinator}", "sleep 1")
        for server in (successor, coordinator):
            self._start(server)
            self._sleep_through_takeover(START_MS + CHANGE_MS, survivors)
            self.add("heal")
        self._read_all([SONGS[0]])

    def _relay(self) -> None:
        """Each change of the group arrives while the servers react to the one before."""
        for _ in range(RELAYS):
            returning, leaving = self._victims[0], self.available.pop()
            self.add(f"kill {leaving}")
            self.hesitate()
            self._start(returning)
            self._wait(START_MS)
            self.read(returning)
            self._wait(0)
            self.available.append(returning)
            self._victims = [leaving]

    def _migrate(self) -> None:
        """The playlist moves to a server that was down, and the others return first after a total failure."""
        *others, last = self.rng.sample(self.available, self._count)
        self.add("pace normal")
        for server in (last, *others):
            if server == others[-1]:
                self._start(last)
            if server in others[:-1]:
                # Its log ends in some phase of a transaction that the others complete.
                self.add(f"{server} get {SONGS[0]}", "pace none")
                self._add(SONGS[0])
                self.add(f"kill {server} after {self.rng.randint(2, 7)}", "pace normal")
            else:
                self.add(f"{server} crash")
            self.sleep(START_MS)
            self._add(SONGS[0])
        self.add(f"{last} get {SONGS[0]}", f"{last} crash")
        for server in self.rng.sample(others, len(others)):
            self._start(server)
        self._add(SONGS[1])
        self.sleep(START_MS)
        self._start(last)
        self.sleep(START_MS)
        self.add("pace none")
        self._wait(CHANGE_MS)
        self._read_all(list(SONGS[:2]))

    def _add(self, song: str, url_bytes: int = 5) -> None:
        self._urls += 1
        self._change(song, f"add {song} u{self._urls:0{url_bytes - 1}}")

    def _change(self, song: str, command: str) -> None:
        self._songs.append(song)
        self._is_changing = True
        self.add(f"-1 {command}")

    def _sleep_through_takeover(self, milliseconds: int, survivors: list[int]) -> None:
        """The master stops waiting for a change when it kills the coordinator, or hears of a new one."""
        available, self.available, self._is_changing = self.available, survivors, False
        self.sleep(milliseconds)
        self.available = available

    def _wait(self, milliseconds: int) -> None:
        self.read(self.available[0])  # Unlike `sleep`, a read waits for the answer to the change.
        self.sleep(milliseconds)

    def _read_all(self, songs: list[str]) -> None:
        self.add(*(f"{server} get {song}" for song in dict.fromkeys(songs) for server in self.available))

    def _start(self, server: int) -> None:
        self.add(f"{server} start {self._count} {10000 + len(self.lines)}")
