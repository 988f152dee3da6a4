"""A model stops at an event whose outcome the assignment leaves open. No script of the search may contain one."""

import json
import os
import random
import shutil
import subprocess
import sys

from grading_support import CHECKOUT
from systems import OVID, InFolder

from labs.test_episodes import MODELS, planned
from ovid_grader.lab import search_scripts
from ovid_grader.lab.history import DIED, END, HEARD, History
from ovid_grader.lab.ranges import Dice
from ovid_master.script import labs


def scripts_of(lab):
    model = MODELS[lab]
    for seed, situations in enumerate(planned(model.episodes, 4)):
        yield f"short {seed}", model.episodes(random.Random(seed), situations).script()
    for turn in range(20):
        yield f"long {turn}", search_scripts.script(model, labs.find(lab), Dice.of(str(turn), turn))


class Ends(InFolder):
    def record(self, lab, lines):
        self.put("test.input", "\n".join(lines) + "\n")
        words = [
            sys.executable,
            CHECKOUT / "master/master.py",
            "--lab",
            lab,
            "--virtual-time",
            "--limit=2000",
        ]
        words += ["--process=./process"] * (lab != "bayou")
        subprocess.run(
            [*words, "--pace=lab", "--history", "--record=../record", "../test.input"],
            cwd=self.folder / "servers",
            env={**os.environ, "OVID_BIN": str(OVID)},
            capture_output=True,
            check=True,
        )
        return [json.loads(line) for line in (self.folder / "record").read_text().splitlines()]

    def assert_judged(self, lab):
        shutil.copytree(CHECKOUT / "labs" / lab / "reference", self.folder / "servers")
        model = MODELS[lab]
        for name, lines in scripts_of(lab):
            with self.subTest(name):
                events = self.record(lab, lines)
                self.assertIsNone(model.check(History.from_record(events)))
                end = next(place for place, event in enumerate(events) if event["event"] == END)
                last = [event for event in events[:end] if event["event"] == HEARD][-1]
                events.insert(end, {**last, "at": events[end]["at"], "event": DIED, "text": ""})
                self.assertIsNotNone(model.check(History.from_record(events)))

    def test_bayou_notices_a_death_after_the_last_line(self):
        self.assert_judged("bayou")

    def test_the_chain_notices_a_death_after_the_last_line(self):
        self.assert_judged("chain")

    def test_the_chat_room_notices_a_death_after_the_last_line(self):
        self.assert_judged("chatroom")

    def test_commit_notices_a_death_after_the_last_line(self):
        self.assert_judged("commit")
