"""The results of released versions keep counting, and a regrade says what it has changed.

`released/VERSION` has the records and the gradebook that this version wrote for `write_export` and `TESTS`, in real
time and without traces.
"""

import json
import os
import re
import shutil
from pathlib import Path

from echo_lab import write
from grading_support import CHECKOUT, DEFAULT_CLOCK, InSandbox, grade

OVID = os.environ.get("OVID_BIN") or str(CHECKOUT / "target" / "debug" / "ovid")
# Release 0.2.0 lacks real-time-restart.
TESTS = ["-k", "*-single", "-k", "*-restart"]
ALIVE = ["-k", "chatroom/alive-single"]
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
        self.stored, self.out = Path(__file__).parents[1] / "released" / version, self.folder / version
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
            "--accept-failures",  # Otherwise each regrade would wait for the solution too.
            *words,
        ]
        done = grade(DEFAULT_CLOCK, *words, env={**os.environ, "OVID_BIN": OVID})
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout + done.stderr

    def assert_unchanged(self, name, now=None):
        self.assertEqual((now or self.out / name).read_bytes(), (self.stored / name).read_bytes())

    def scores(self):
        return re.findall(r"^(\w+),,,\w+,,(\d*,\d+),", (self.out / "gradebook.csv").read_text(), re.MULTILINE)


class Upgrade(WithOldResults):
    def test_the_stored_verdicts_give_the_stored_gradebook(self):
        for version in ("0.2.0", "0.3.0"):
            self.restore(version)
            for words in ([], ["--merge", self.out], ["--keep-verdicts"]):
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
        self.assertIn("1 of 2 submissions are graded again", self.run_class("--one-pace", "--regrade"))
        self.assertEqual(self.scores(), [("ada", "1,4"), ("ben", "1,4")])
        self.assertIn("the tests are worth 4 points instead of 3", (self.out / "ledger.jsonl").read_text())
        for key in ANSWERS:
            self.assertEqual(os.listdir(self.out / "records/earlier" / key), ["1.json"])
            self.assert_unchanged(f"records/{key}.json", self.out / "records/earlier" / key / "1.json")

    def test_a_regrade_of_one_test_keeps_the_verdicts_of_the_others(self):
        self.restore("0.3.0")
        said = self.run_class("--student", "ben", tests=ALIVE, status=2)
        self.assertIn("the score of ada would be out of 1 instead of 4", said)
        self.run_class()
        self.run_class("--student", "ben", tests=ALIVE)
        self.run_class("--merge", self.out)
        self.assertEqual(self.scores(), [("ada", "1,4"), ("ben", "1,4")])
        self.assertIn("2/2  ben", self.run_class("-k", "broadcast-single", "--jobs=1", tests=[]))


class CountingRecords(WithOldResults):
    def setUp(self):
        super().setUp()
        self.restore("0.3.0")
        # These tests change the records, which then no longer give it.
        (self.out / "gradebook.csv").unlink()
        self.shard = self.folder / "shard"

    def record(self, key):
        return json.loads((self.out / f"records/{key}.json").read_text())

    def add(self, folder, key, **fields):
        """Adds a later variant of the stored record."""
        record = json.loads((self.stored / f"records/{key}.json").read_text())
        record.update(fields, graded_at=record["graded_at"] + 1)
        path = folder / f"records/{key}.json"
        if path.exists():
            write(folder, {f"records/earlier/{key}/1.json": path.read_text()})
        write(folder, {f"records/{key}.json": json.dumps(record)})

    def assert_stored_scores(self):
        self.assertEqual(self.scores(), [("ada", "1,4"), ("ben", "0,4")])

    def test_a_weaker_shard_replaces_old_verdicts_only_with_consent(self):
        self.run_class("--shard", "2/2", out=self.shard, tests=ALIVE)
        path = self.shard / "records/ben.json"
        record = json.loads(path.read_text())
        checks, setup = (record["outcomes"][ALIVE[1]][name] for name in ("checks", "setup"))
        for lacking, lab, reason in (
            ([], "other", "description and model was other"),
            (["virtual_time"], setup["lab"], "fell back to real time"),
        ):
            setup.update(lab=lab)
            checks.update(planned=["script", *lacking], finished=["script"], unavailable=lacking)
            path.write_text(json.dumps({**record, "graded_at": 2e10}))
            self.assertIn(reason, self.run_class("--merge", self.shard, status=2, tests=ALIVE))
            self.assert_unchanged("records/ben.json")
        self.run_class("--merge", self.shard, "--accept-weaker", tests=ALIVE)
        self.assertEqual(self.scores(), [("ada", "1,1"), ("ben", "1,1")])

    def test_a_carried_verdict_outlives_the_upgrades_changes_to_the_tests(self):
        outcomes = self.record("ben")["outcomes"]
        outcomes["chatroom/broadcast-single"]["test_hash"] = "as before the upgrade"
        del outcomes["chatroom/real-time-restart"]
        self.add(self.out, "ben", outcomes=outcomes)
        (self.out / "records/ada.json").unlink()
        self.run_class("--merge", self.out, status=1)
        self.run_class("--student", "ben", status=1, tests=ALIVE)
        self.run_class("--merge", self.out, status=1)
        self.assertIn(("ben", "1,3"), self.scores())

    def test_a_failed_regrade_loses_no_score_in_a_merge_or_with_keep_verdicts(self):
        self.add(self.out, "ben", outcomes={}, problem="no compiler")
        self.assertNotIn("1/1", self.run_class("--keep-verdicts", status=1))
        self.assert_stored_scores()
        source, self.out = self.out, self.folder / "merged"
        self.assertIn("no compiler", self.run_class("--merge", source, status=1))
        self.assert_stored_scores()

    def test_a_new_member_of_a_group_gets_the_kept_verdicts(self):
        shutil.rmtree(self.folder / "export/ada")
        (self.out / "records/ada.json").unlink()
        roster = "Student,ID,SIS User ID,SIS Login ID,Section\nAda,1,,ada,A\nBen,2,,ben,A\n"
        write(self.folder, {"roster.csv": roster, "groups.csv": "login_id,group\nada,red\nben,red\n"})
        files = ["--roster", self.folder / "roster.csv", "--groups", self.folder / "groups.csv"]
        self.assertIn("1 of 1 submissions are already graded", self.run_class("--keep-verdicts", *files))
        self.assert_unchanged("records/ben.json")
        self.assertEqual(self.record("ada-1")["outcomes"][ALIVE[1]]["verdict"], "wrong")

    def test_a_partial_old_record_does_not_replace_a_complete_one(self):
        self.add(self.shard, "ben", outcomes={ALIVE[1]: self.record("ben")["outcomes"][ALIVE[1]]})
        self.run_class("--merge", self.shard)
        self.assert_stored_scores()

    def test_what_keep_verdicts_adds_with_other_options_does_not_pass_for_the_original_setup(self):
        self.run_class("--regrade", tests=ALIVE)
        record = self.record("ben")
        record["outcomes"][ALIVE[1]]["test_hash"] = "as before the teacher's edit"
        (self.out / "records/ben.json").write_text(json.dumps(record))
        self.assertIn("1/1  ben", self.run_class("--keep-verdicts", "--search", 0, tests=ALIVE))
        usual = ["--unset", "search", "--unset", "keep-verdicts"]
        said = self.run_class("--merge", self.out, *usual, out=self.shard, status=2, tests=ALIVE)
        self.assertRegex(said, "ben in .*options was --search 0")
        self.assertIn("1/1  ben", self.run_class("--shard", "2/2", *usual, tests=ALIVE))
