"""No report, record or page has the value of a variable that `--env` passes."""

import base64
import dataclasses
import gzip
import json
import os
import re
import shutil
import unittest

import packages  # noqa: F401
from echo_lab import write, write_echo_lab
from grading_support import DEFAULT_CLOCK, InSandbox, grade
from systems import OVID

from ovid_grader.course.class_records import Outcome, Setup
from ovid_grader.sandbox import redaction

VALUE = "medlar-90417/zq"
DIGEST = redaction.recorded("LICENCE", VALUE)
TALKATIVE = """#!/usr/bin/python3 -S
import base64, os, socket, sys
value = os.environ["LICENCE"]
print(value, base64.b64encode(value.encode()), "x" * 270 + value, sep="\\n", file=sys.stderr, flush=True)
master = socket.create_server(("127.0.0.1", int(sys.argv[1]))).accept()[0]
for line in master.makefile():
    master.sendall(f"said {value}!\\n".encode())
"""


def unpacked(data):
    """With what a page or a record has compressed."""
    inner = re.findall(rb"H4sI[\w+/]+=*", data)
    return data + b"".join(unpacked(gzip.decompress(base64.b64decode(each))) for each in inner)


class Files(InSandbox):
    def setUp(self):
        super().setUp()
        self.lab, self.out = write_echo_lab(self.folder / "lab"), self.folder / "out"
        self.upload = write(self.folder / "export/ada", {"process": TALKATIVE, "stopall": "#!/bin/sh\n"})

    def grade(self, *words):
        words = ["--lab", self.lab, DEFAULT_CLOCK, "--env=LICENCE", "--seeds=1", "--search=0", *words]
        done = grade(*words, env={**os.environ, "OVID_BIN": OVID, "LICENCE": VALUE})
        files = {it.name: unpacked(it.read_bytes()) for it in self.out.rglob("*") if it.is_file()}
        files["output"] = (done.stdout + done.stderr).encode()
        pieces = (b"medlar-9", base64.b64encode(VALUE.encode())[:16])
        self.assertEqual([name for name, data in files.items() if any(it in data for it in pieces)], [])
        return done.returncode, files

    def test_a_single_run_has_only_a_digest(self):
        words = [f"--report={kind}={self.out}/reports/{kind}" for kind in ("json", "junit", "gradescope")]
        words += [f"--trace={self.out}/traces", f"--failures={self.out}/failures", "--shrink-seconds=0"]
        _, files = self.grade(self.upload, "--runs", self.out / "runs", *words)
        self.assertEqual(json.loads(files["json"])["conditions"]["$LICENCE"], DIGEST)
        self.assertIn(f"actual:   {DIGEST}!", files["output"].decode())
        self.assertLessEqual({"page.html", "open.html", "log.txt"}, files.keys())
        write(self.upload, {"build": "#!/bin/sh\necho $LICENCE; exit 1"})
        self.assertIn(DIGEST, self.grade(self.upload, *words)[1]["json"].decode())

    def test_a_class_has_only_a_digest(self):
        shutil.rmtree(self.lab / "reference")
        status, files = self.grade("--class", self.upload.parent, "--out", self.out, "-kopen")
        self.assertEqual(status, 0, files["output"])
        self.assertIn(DIGEST, files["ada.html"].decode())

    def test_the_verdict_rests_on_the_true_value(self):
        (self.lab / "model.py").unlink()
        write(self.lab, {"tests/open.output": f"{VALUE}!\n"})
        self.assertEqual(self.grade(self.upload, "-kopen")[0], 0)


class Values(unittest.TestCase):
    def test_settings_stay_readable(self):
        for name, value in {"GOMAXPROCS": "2", "MODE": "fast", "PYTHONPATH": "/a:/b", "TZ": "UTC"}.items():
            self.assertEqual(redaction.recorded(name, value), value)
        for name, value in {"DB_PASSWORD": "abc", "API_KEY": "/abc", "URL": "pg://a:b@c"}.items():
            self.assertRegex(redaction.recorded(name, value), redaction.DIGEST)

    def test_encodings_and_pieces_are_hidden(self):
        value = 'p"ä 7&3/k<9-long-enough'
        texts = [json.dumps(value)[1:-1], "p%22%C3%A4+7%263%2Fk%3C9-long-enough", value.encode().hex()]
        for text in (value, *texts, value[:9], value[-9:], value[3:-3]):
            hidden = redaction.text(f"a {text} b", [redaction.Secret("A", value)])
            self.assertEqual(hidden, f"a {redaction.recorded('A', value)} b")

    def test_a_record_with_the_value_equals_one_with_the_digest(self):
        def stored(value):
            conditions = {"$LICENCE": value, "$PATH": "/bin"}
            return Outcome(
                "1", "wrong", Setup("0.7.0", "a", "--env LICENCE", "b"), 1, value, conditions=conditions
            )

        for value in (VALUE, DIGEST):
            self.assertEqual(Outcome.from_json(dataclasses.asdict(stored(value))), stored(DIGEST))
