#!/usr/bin/env python3
"""A Raft node for the lin-kv workload. With the argument `stale`, the leader answers reads from its own state.

That is wrong, because a leader that is cut off does not know that it has been replaced. The node keeps its log in
memory, so it does not tolerate being killed.
"""

import json
import random
import sys
import threading
import time

HEARTBEAT_SECONDS = 0.2
ELECTION_SECONDS = 1.0


class Raft:
    def __init__(self, name, names, reads_locally):
        self.name, self.reads_locally = name, reads_locally
        self.peers = [peer for peer in names if peer != name]
        self.term, self.voted_for, self.votes, self.leader = 0, None, set(), None
        self.log, self.committed, self.values = [{"term": 0}], 0, {}
        self.next, self.matched = {}, {}
        self.postpone_election()

    def send(self, to, **body):
        print(json.dumps({"src": self.name, "dest": to, "body": body}), flush=True)

    def reply(self, request, **body):
        self.send(request["src"], in_reply_to=request["body"]["msg_id"], **body)

    def postpone_election(self):
        self.election_due = time.monotonic() + ELECTION_SECONDS * random.uniform(1, 2)

    def is_majority(self, count):
        return 2 * count > len(self.peers) + 1

    def tick(self):
        if self.leader == self.name:
            self.replicate()
        elif time.monotonic() > self.election_due:
            self.term, self.voted_for, self.votes, self.leader = self.term + 1, self.name, {self.name}, None
            self.postpone_election()
            for peer in self.peers:
                self.send(
                    peer, type="request_vote", term=self.term, last=[self.log[-1]["term"], len(self.log)]
                )

    def replicate(self):
        for peer in self.peers:
            start = self.next[peer]
            before, entries = self.log[start - 1]["term"], self.log[start:]
            self.send(
                peer,
                type="append",
                term=self.term,
                start=start,
                before=before,
                entries=entries,
                commit=self.committed,
            )

    def handle(self, message):
        body = message["body"]
        if body["type"] in ("read", "write", "cas"):
            return self.request(message, may_forward=True)
        if body["type"] == "forward":
            return self.request(body["request"], may_forward=False)
        if body["term"] > self.term:
            self.term, self.voted_for, self.votes, self.leader = body["term"], None, set(), None
        if body["term"] == self.term:
            getattr(self, "on_" + body["type"])(message["src"], body)

    def request(self, request, may_forward):
        if self.leader == self.name and self.reads_locally and request["body"]["type"] == "read":
            self.reply(request, **self.execute(request["body"]))
        elif self.leader == self.name:
            self.log.append({"term": self.term, "request": request})
            self.replicate()
        elif self.leader and may_forward:
            self.send(self.leader, type="forward", request=request)
        else:
            self.reply(request, type="error", code=11, text="no leader")

    def on_request_vote(self, candidate, body):
        if self.voted_for in (None, candidate) and body["last"] >= [self.log[-1]["term"], len(self.log)]:
            self.voted_for = candidate
            self.postpone_election()
            self.send(candidate, type="vote", term=self.term)

    def on_vote(self, voter, _):
        self.votes.add(voter)
        if self.leader is None and self.is_majority(len(self.votes)):
            print(f"leads term {self.term}", file=sys.stderr, flush=True)
            self.leader = self.name
            self.next, self.matched = dict.fromkeys(self.peers, len(self.log)), dict.fromkeys(self.peers, 0)
            self.log.append({"term": self.term})
            self.replicate()

    def on_append(self, leader, body):
        self.leader, start = leader, body["start"]
        self.postpone_election()
        if start > len(self.log) or self.log[start - 1]["term"] != body["before"]:
            return self.send(leader, type="appended", term=self.term, last=self.committed)
        for index, entry in enumerate(body["entries"], start):
            if index == len(self.log) or self.log[index]["term"] != entry["term"]:
                self.log[index:] = [entry]
        last = start + len(body["entries"]) - 1
        self.commit(min(body["commit"], last))
        self.send(leader, type="appended", term=self.term, last=last)

    def on_appended(self, follower, body):
        last = body["last"]
        self.next[follower], self.matched[follower] = last + 1, max(self.matched[follower], last)
        copies = 1 + sum(matched >= last for matched in self.matched.values())
        if self.is_majority(copies) and self.log[last]["term"] == self.term:
            self.commit(last)

    def commit(self, index):
        while self.committed < index:
            self.committed += 1
            request = self.log[self.committed].get("request")
            if request:
                result = self.execute(request["body"])
                if self.leader == self.name:
                    self.reply(request, **result)

    def execute(self, body):
        kind, key = body["type"], body["key"]
        if kind != "write" and key not in self.values:
            return {"type": "error", "code": 20, "text": "no such key"}
        if kind == "read":
            return {"type": "read_ok", "value": self.values[key]}
        if kind == "cas" and self.values[key] != body["from"]:
            return {"type": "error", "code": 22, "text": "another value"}
        self.values[key] = body["value" if kind == "write" else "to"]
        return {"type": kind + "_ok"}


def main():
    init, lock = json.loads(sys.stdin.readline()), threading.Lock()
    raft = Raft(init["body"]["node_id"], init["body"]["node_ids"], "stale" in sys.argv)
    raft.reply(init, type="init_ok")

    def keep_time():
        while True:
            time.sleep(HEARTBEAT_SECONDS * random.uniform(0.5, 1.5))
            with lock:
                raft.tick()

    threading.Thread(target=keep_time, daemon=True).start()
    for line in sys.stdin:
        with lock:
            raft.handle(json.loads(line))


main()
