"""Messages that collide at a server, and the stories of quorum schedules."""

import shutil
import subprocess

import packages  # noqa: F401
from grading_support import CHECKOUT, grade

from ovid_grader.lab import lab_model
from scripts.test_virtual_time import InVirtualTime

# Server 1 reads two connections in two threads, and notes when each message arrives.
READERS = """
    1 do import threading, time; server, times = listen(20001), []
    0 do links = [dial(20001), dial(20001)]
    1 do links = [server.accept()[0] for _ in range(2)]; [link.settimeout(None) for link in links]
    1 do read = lambda link: [times.append(time.monotonic()) for _ in iter(lambda: link.recv(9), b"")]
    1 do [threading.Thread(target=read, args=[link]).start() for link in links]
    0 do import time
"""
PAIRS = """
    0 do [(link.send(b"x"), time.sleep(gap)) for _ in range(20) for link, gap in zip(links, (0.005, 0.05))]
    1 do together = sum(later - first < 0.0005 for first, later in zip(times, times[1:]))
"""
RAFT_THREADS = CHECKOUT / "tests/python/solutions/python/raft-threads"


class Lingering(InVirtualTime):
    def test_messages_that_are_milliseconds_apart_arrive_together_only_with_holds(self):
        self.check(f"{READERS}{PAIRS}    1 show len(times), together -> (40, 0)\n")
        # The only hold can explain one pair.
        self.check(f"{READERS}    preempt 20 1 1{PAIRS}    1 show len(times), together > 1 -> (40, True)\n")


class Stories(InVirtualTime):
    def assert_fork(self, lab, submission, servers, rounds, *seeds):
        starts = [f"{each} start {servers} 1000{each}" for each in range(servers)]
        (self.tests / "stories.output").write_text(f"{lab_model.PROMISES_ONLY}\n")
        for seed in seeds:
            lines = [
                "pace none",
                *starts,
                "preempt 40 1",
                f"quorum {rounds} {seed} msg # m#; get chatLog",
                "",
            ]
            (self.tests / "stories.input").write_text("\n".join(lines))
            said = grade(
                "--lab", lab, submission, "--tests", self.tests, "--virtual-time", "--seed", 1
            ).stdout
            if not said.startswith("stories correct"):
                break
        self.assertRegex(said, r'(?s)^stories wrong .*broken promise "One log"')

    def patched(self, name):
        copy = shutil.copytree(RAFT_THREADS, self.folder / "patched")
        subprocess.run(["patch", "-s", "-p1", "-i", f"wrong/{name}.patch"], cwd=copy, check=True)
        return copy

    def test_a_duel_makes_two_threads_vote(self):
        # Another build of Python has other holds, and may need a later seed.
        self.assert_fork("raft", self.patched("race-votes-twice"), 3, 6, *range(2, 40))

    def test_a_duel_across_a_restart_shows_a_vote_that_was_not_saved(self):
        self.assert_fork("raft", self.patched("vote-not-saved"), 3, 6, 20, 28, 38, 39)

    def test_a_backlog_fills_a_batch_with_old_entries(self):
        self.assert_fork("raft", CHECKOUT / "labs/raft/wrong/commits-full-batches.patch", 5, 14, 1)

    def test_a_relapse_shows_votes_that_a_restart_renews(self):
        self.assert_fork("paxos", CHECKOUT / "labs/paxos/wrong/restart-renews-votes.patch", 3, 8, 3)

    def test_an_old_proposal_overtakes_a_vote_without_a_promise(self):
        self.assert_fork("paxos", CHECKOUT / "labs/paxos/wrong/votes-without-promising.patch", 5, 4, 1)
