"""Three Herd nodes with every kind of group, direct conversations and moderation."""

from __future__ import annotations

import collections
import contextlib
import functools
import json
import subprocess

from clusters import NODES, Cluster, WaitUntil

ANN, BEN, EVE = NODES
# Ben has changed the nickname that he starts with.
NICKS = ["user0", "ben", "user2"]


class Herd(Cluster):
    """An item is a message in the open group `tea`, which all nodes follow.

    Ann has founded the public group `court` and the private group `den`, and Ben moderates both. He has muted
    Eve in the first, and removed her from the second."""

    def configure(self) -> None:
        self.court = ""
        # The messages that each node should show under each name of a group or user.
        self.logs: list[dict[str, list[str]]] = [collections.defaultdict(list) for _ in NODES]
        self.count = 0

    def arguments(self, node: int) -> str:
        host, join = self.hosts[node], f"--join {self.hosts[0]}" if node else ""
        addresses = f"--listen {host} --http {host}:8080 --irc none"
        return f"herd --nick user{node} --data data{node} --follow tea {addresses} {join}"

    def run(self, node: int, line: str) -> str:
        verb, *words = line.split()
        # After the text of `say`, --http would be a part of that text.
        command = [str(self.programs[node]), "herd", verb, "--http", f"{self.hosts[node]}:8080", *words]
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout

    def write(self, node: int, item: str) -> None:
        self.run(node, f"say tea {item}")

    def read(self, node: int, wanted: list[str]) -> list[str]:
        return [line.split()[-1] for line in self.run(node, "log tea --last 100000").splitlines()]

    def populate(self, wait_until: WaitUntil) -> None:
        def expect(node: int, line: str, part: str = "") -> None:
            wait_until(lambda: None if part in self.run(node, line) else f"`{line}` lacks {part!r}")

        expect(BEN, "tell nick ben")
        expect(ANN, "who tea", "ben")
        self.court = self.run(ANN, "found court").split()[-1]
        self.run(ANN, "found --private den")
        # Newcomers must request the key of this message.
        self.say(ANN, "den", NODES)
        invitation = self.run(ANN, "invite den")
        for group, way_in in ((self.court, self.court), ("den", invitation)):
            for node in (BEN, EVE):
                expect(node, f"follow {way_in}")
                expect(node, f"who {group}", "founder")
            wait_until(functools.partial(self.say, EVE, group, NODES))
            for node in NODES:
                expect(node, f"log {group}", f"text{self.count}")
            expect(ANN, f"tell moderator {group} ben")
            expect(BEN, f"tell topic {group} about-{group}")
            expect(EVE, "groups", f"about-{group}")
        for node in NODES:
            expect(node, "log den", "text1")
        self.run(BEN, f"tell mute {self.court} user2")
        # Eve's node knows of the mute once it has a later message.
        self.say(BEN, self.court, NODES)
        expect(EVE, f"log {self.court}", f"text{self.count}")
        self.run(BEN, "tell remove den user2")
        for node in NODES:
            expect(node, "who den", "outsider")
        self.use()
        self.is_populated = True

    def say(self, node: int, group: str, readers: range) -> None:
        self.run(node, f"say {group} text{self.count + 1}")
        self.count += 1
        for reader in readers:
            self.logs[reader][group].append(f"{NICKS[node]}: text{self.count}")

    def use(self) -> None:
        # If Eve's node accepted one of these, its log would differ from `logs`.
        for group in (self.court, "den"):
            with contextlib.suppress(subprocess.CalledProcessError):
                self.run(EVE, f"say {group} forbidden")
        for node in (ANN, BEN):
            self.say(node, self.court, NODES)
            self.say(node, "den", NODES[:EVE])
        for sender, receiver in ((ANN, BEN), (BEN, ANN), (EVE, BEN)):
            self.count += 1
            self.run(sender, f"to {NICKS[receiver]} text{self.count}")
            for node, other in ((sender, receiver), (receiver, sender)):
                self.logs[node][NICKS[other]].append(f"{NICKS[sender]}: text{self.count}")

    def state(self, node: int) -> tuple[object, object]:
        groups = json.loads(self.run(node, "groups --json"))
        found = {it["name"]: (it["is_private"], it.get("topic", "")) for it in groups}
        expected = dict.fromkeys(self.logs[node], (True, ""))
        expected.update({"tea": (False, ""), "den": (True, "about-den")})
        expected[self.court] = (False, f"about-{self.court}")
        logs = {}
        for name in self.logs[node]:
            messages = json.loads(self.run(node, f"log --json --last 1000 {name}"))
            logs[name] = sorted(f"{it['from']}: {it['text']}" for it in messages)
        # A node that is alone lists only its own user.
        roles = {
            (group, it["name"]): it["role"]
            for group in (self.court, "den")
            for it in json.loads(self.run(node, f"who --json {group}"))
            if it["name"] == NICKS[node]
        }
        own = ["founder", "moderator", "member"][node]
        expected_roles = {
            (self.court, NICKS[node]): own,
            ("den", NICKS[node]): "outsider" if node == EVE else own,
        }
        expected_logs = {name: sorted(log) for name, log in self.logs[node].items()}
        return (found, roles, logs), (expected, expected_roles, expected_logs)
