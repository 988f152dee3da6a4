"""The results of released versions keep counting, and a regrade says what it has changed.

`released/VERSION` has the records and the gradebook that this version wrote for `write_export` and `TESTS`, in real
time and without traces.
"""

import os
import re
import shutil
import unittest
from pathlib import Path

from echo_lab import write
from grading_support import CHECKOUT, DEFAULT_CLOCK, InSandbox, grade

OVID = os.environ.get("OVID_BIN") or str(CHECKOUT / "target" / "debug" / "ovid")
# Release 0.2.0 lacks real-time-restart.
TESTS = ["-k", "*-single", "-k", "*-restart"]
# The stored runs were in real time. In virtual time, the year is 2024.
SERVER = """#!/usr/bin/env python3
import socket, sys, time
master = socket.create_server(("127.0.0.1", int(sys.argv[3]))).accept()[0]
for line in master.makefile():
    if line == "crash\\n":
        break
    master.sendall({"alive\\n": b"alive %d\\n" % (ANSWER), "get\\n": b"messages \\n"}.get(line, b""))
"""
ANSWERS = {"ada": "0", "ben": "time.gmtime().tm_year != 2024"}


def write_export(folder):
    for name, answer in ANSWERS.items():
        write(folder / name, {"process": SERVER.replace("ANSWER", answer), "stopall": "#!/bin/sh\n"})


class WithOldResults(InSandbox):
    def restore(self, version):
        self.stored, self.out = Path(__file__).with_name("released") / version, self.folder / version
        shutil.copytree(self.stored, self.out)
        write_export(self.folder / "export")

    def run_class(self, *words, status=0, out=None, tests=TESTS):
        words = [
            "--lab",
            "chatroom",
            *tests,
            "--class",
            self.folder / "export",
            "--out",
            out or self.out,
            *words,
        ]
        done = grade(DEFAULT_CLOCK, *words, env={**os.environ, "OVID_BIN": OVID})
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout

    def assert_unchanged(self, name, now=None):
        self.assertEqual((now or self.out / name).read_bytes(), (self.stored / name).read_bytes())

    def scores(self):
        return re.findall(r"^(\w+),,,\w+,,(\d*,\d+),", (self.out / "gradebook.csv").read_text(), re.MULTILINE)


class Upgrade(WithOldResults):
    def test_the_stored_verdicts_give_the_stored_gradebook(self):
        for version in ("0.2.0", "0.3.0"):
            self.restore(version)
            for words in (["--merge", self.out], ["--keep-verdicts"]):
                (self.out / "gradebook.csv").unlink()
                self.assertIn(
                    "2 of 2 students keep their verdicts from ovid 0.3.0 or", self.run_class(*words)
                )
                self.assert_unchanged("gradebook.csv")
                self.assert_unchanged("records/ben.json")
            self.run_class("--merge", self.out, out=self.folder / f"merged-{version}")
            self.assert_unchanged("gradebook.csv", self.folder / f"merged-{version}" / "gradebook.csv")

    def test_a_regrade_keeps_the_others_scores_and_the_old_records_and_lists_its_changes(self):
        self.restore("0.2.0")
        # As after a run that was killed between its two writes.
        shutil.copytree(
            self.out / "records", self.out / "records/earlier/ben", ignore=lambda *_: ["ada.json"]
        )
        (self.out / "records/earlier/ben/ben.json").rename(self.out / "records/earlier/ben/1.json")
        said = self.run_class("--student", "ben", "--one-pace")
        self.assertEqual(self.scores(), [("ada", "1,3"), ("ben", "1,3")])
        self.assertIn("Graded by ovid 0.3.0 or earlier", (self.out / "feedback/ada.html").read_text())
        for text in (said, (self.out / "index.html").read_text()):
            self.assertRegex(
                text, "(?s)from 0 to 1.*alive-single: wrong → correct.*ovid was 0.3.0 or earlier"
            )
        self.assertIn("1 of 2 submissions are graded again", self.run_class("--one-pace"))
        self.assertEqual(self.scores(), [("ada", "1,4"), ("ben", "1,4")])
        self.assertIn("Graded again because ovid was 0.3.0", (self.out / "index.html").read_text())
        for key in ANSWERS:
            self.assertEqual(os.listdir(self.out / "records/earlier" / key), ["1.json"])
            self.assert_unchanged(f"records/{key}.json", self.out / "records/earlier" / key / "1.json")

    def test_a_regrade_of_one_test_keeps_the_verdicts_of_the_others(self):
        self.restore("0.3.0")
        self.run_class("--student", "ben", tests=["-k", "chatroom/alive-single"])
        self.run_class("--merge", self.out)
        self.assertEqual(self.scores(), [("ada", "1,4"), ("ben", "1,4")])
        self.assertIn("2/2  ben", self.run_class("-k", "broadcast-single", "--jobs=1", tests=[]))


if __name__ == "__main__":
    unittest.main()
