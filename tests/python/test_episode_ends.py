"""A model stops at an event whose outcome the assignment leaves open. No short script may contain one."""

import json
import os
import random
import shutil
import subprocess
import sys
import unittest

from grading_support import CHECKOUT
from systems import OVID, InFolder
from test_episodes import MODELS, planned

from ovid_grader.lab.history import DIED, END, HEARD, History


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
        for seed, situations in enumerate(planned(model.episodes, 4)):
            with self.subTest(seed):
                events = self.record(lab, model.episodes(random.Random(seed), situations).script())
                self.assertIsNone(model.check(History.from_record(events)))
                end = next(place for place, event in enumerate(events) if event["event"] == END)
                last = [event for event in events[:end] if event["event"] == HEARD][-1]
                events.insert(end, {**last, "at": events[end]["at"], "event": DIED, "text": ""})
                self.assertIsNotNone(model.check(History.from_record(events)), situations)

    def test_bayou_notices_a_death_after_the_last_line(self):
        self.assert_judged("bayou")

    def test_the_chain_notices_a_death_after_the_last_line(self):
        self.assert_judged("chain")

    def test_the_chat_room_notices_a_death_after_the_last_line(self):
        self.assert_judged("chatroom")

    def test_commit_notices_a_death_after_the_last_line(self):
        self.assert_judged("commit")


if __name__ == "__main__":
    unittest.main()
