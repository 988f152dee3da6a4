"""The bugs of the wrong submissions. Each is explained in ../wrong/<name>/WHY.md. See switches.py."""

from __future__ import annotations

from collections import Counter
from typing import Any

from network import Message
from raft import LEADER, Raft
from server import Chat
from storage import Entry, Storage
from variants import Tcp

# Leader election


class HalfIsAMajority(Raft):
    def is_majority(self, count: int) -> bool:
        return count >= self.n / 2


class VotesTwice(Raft):
    def may_vote_for(self, candidate: int) -> bool:
        return True


class CountsLateVotes(Raft):
    def is_current(self, message: Message) -> bool:
        return message["kind"] == "vote" or super().is_current(message)


class NeverSuspectsTheLeader(Raft):
    def become_follower(self, leader: int | None) -> None:
        super().become_follower(leader)
        if leader is not None:
            self.election_at += 3600


class SkipsUpToDateCheck(Raft):
    def is_up_to_date(self, request: Message) -> bool:
        return True


class LongestLogWins(Raft):
    def is_up_to_date(self, request: Message) -> bool:
        return bool(request["last_index"] >= self.last_index)


class ComparesOnlyLastTerms(Raft):
    def is_up_to_date(self, request: Message) -> bool:
        return bool(request["last_term"] >= self.log[-1].term)


# Log replication


class CommitsOldTerms(Raft):
    def may_commit(self, index: int) -> bool:
        return True


class CountsRepliesTwice(Raft):
    def begin_term(self) -> None:
        self.replies: Counter[int] = Counter()
        super().begin_term()

    def on_appended(self, reply: Message) -> None:
        if self.role == LEADER and self.is_current(reply) and reply["success"]:
            self.replies.update(range(self.commit_index + 1, reply["next_index"]))
        super().on_appended(reply)

    def count_replicas(self, index: int) -> int:
        return 1 + self.replies[index]


class KeepsMatchIndex(Raft):
    def count_vote(self, voter: int) -> None:
        earlier = self.match_index
        super().count_vote(voter)
        self.match_index = earlier or self.match_index


class ObeysOldLeaders(Raft):
    def is_current(self, message: Message) -> bool:
        return message["kind"] == "append_entries" or super().is_current(message)


class SkipsConsistencyCheck(Raft):
    def on_append_entries(self, request: Message) -> None:
        if request["prev_index"] <= self.last_index:
            request["prev_term"] = self.log[request["prev_index"]].term
        super().on_append_entries(request)


class KeepsConflictingEntries(Raft):
    def store(self, first: int, entries: list[Entry]) -> None:
        if new := entries[self.last_index + 1 - first :]:
            self.storage.save_entries(self.last_index + 1, new)


class AlwaysTruncates(Raft):
    def store(self, first: int, entries: list[Entry]) -> None:
        if self.log[first:] != entries:
            self.storage.save_entries(first, entries)


class CommitsPastNewEntries(Raft):
    def follow_commit(self, leader_commit: int, last_new_index: int) -> None:
        super().follow_commit(leader_commit, self.last_index)


class NeverRetransmits(Raft):
    def send_heartbeat(self, peer: int) -> None:
        self.send_entries(peer, 0)


# Persistence


class ForgetsVote(Storage):
    def recover(self, record: dict[str, Any]) -> None:
        super().recover(record)
        self.voted_for = None


class ForgetsTerm(Storage):
    def recover(self, record: dict[str, Any]) -> None:
        super().recover(record)
        self.term = 0


class ForgetsLog(Storage):
    def recover(self, record: dict[str, Any]) -> None:
        if "entries" not in record:
            super().recover(record)


class ForgetsTruncation(Storage):
    def recover(self, record: dict[str, Any]) -> None:
        super().recover({**record, "first": len(self.log)})


# The chat log


class AcksBeforeCommit(Chat):
    def is_done(self, mid: str) -> bool:
        return any(entry.command == self.waiting[mid] for entry in self.raft.log)


class AcksByIndex(Chat):
    def __init__(self, raft: Raft) -> None:
        super().__init__(raft)
        self.indexes: dict[str, int] = {}

    def add(self, mid: str, word: str) -> None:
        super().add(mid, word)
        if self.raft.role == LEADER:
            self.indexes[mid] = self.raft.last_index

    def is_done(self, mid: str) -> bool:
        return self.indexes[mid] <= self.last_applied if mid in self.indexes else super().is_done(mid)


class ShowsUncommitted(Chat):
    def read(self) -> list[str]:
        commands = dict.fromkeys(entry.command for entry in self.raft.log if entry.command)
        return [command.split()[1] for command in commands]


class AppliesDuplicates(Chat):
    def apply(self, mid: str, word: str) -> None:
        self.positions[mid] = len(self.words)
        self.words.append(word)


class ForwardsOnce(Chat):
    def __init__(self, raft: Raft) -> None:
        super().__init__(raft)
        self.unsent: list[str] = []

    def add(self, mid: str, word: str) -> None:
        self.waiting[mid] = f"{mid} {word}"
        self.unsent.append(self.waiting[mid])
        self.tick()

    def tick(self) -> None:
        while self.unsent and self.raft.leader is not None:
            self.raft.submit(self.unsent.pop(0))


# The network


class OneRecvOneMessage(Tcp):
    def frame(self, data: bytes) -> tuple[list[bytes], bytes]:
        return super().frame(data)[0], b""


MISTAKES: dict[str, type] = {
    "acks-before-commit": AcksBeforeCommit,
    "acks-by-index": AcksByIndex,
    "always-truncates": AlwaysTruncates,
    "applies-duplicates": AppliesDuplicates,
    "commits-old-terms": CommitsOldTerms,
    "commits-past-new-entries": CommitsPastNewEntries,
    "compares-only-last-terms": ComparesOnlyLastTerms,
    "counts-late-votes": CountsLateVotes,
    "counts-replies-twice": CountsRepliesTwice,
    "forgets-its-log": ForgetsLog,
    "forgets-its-term": ForgetsTerm,
    "forgets-its-vote": ForgetsVote,
    "forgets-truncation": ForgetsTruncation,
    "forwards-once": ForwardsOnce,
    "half-is-a-majority": HalfIsAMajority,
    "keeps-conflicting-entries": KeepsConflictingEntries,
    "keeps-match-index": KeepsMatchIndex,
    "longest-log-wins": LongestLogWins,
    "never-retransmits": NeverRetransmits,
    "never-suspects-the-leader": NeverSuspectsTheLeader,
    "obeys-old-leaders": ObeysOldLeaders,
    "one-recv-one-message": OneRecvOneMessage,
    "shows-uncommitted": ShowsUncommitted,
    "skips-consistency-check": SkipsConsistencyCheck,
    "skips-up-to-date-check": SkipsUpToDateCheck,
    "votes-twice": VotesTwice,
}
