"""Shards whose machines have different runtimes."""

import os

from echo_lab import write
from grading_support import SERVE, InSandbox, grade, write_submission, write_tests
from systems import OVID


class Runtimes(InSandbox):
    def run_class(self, out, *more, version=3, status=0):
        tools = self.folder / "bin"
        write(tools, {"ruby": f"#!/bin/sh\necho ruby {version}.0\n"})
        words = ["--lab=chatroom", "--tests", self.tests, "--class", self.folder / "export", "--virtual-time"]
        variables = {**os.environ, "OVID_BIN": OVID, "PATH": f"{tools}:{os.environ['PATH']}"}
        done = grade(*words, "--show", tools, "--out", out, "--accept-failures", *more, env=variables)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout + done.stderr

    def test_a_merge_names_the_versions_and_needs_consent(self):
        write_tests(self.tests, ["alive"])
        for name in ("ada", "ben"):
            write_submission(self.folder / "export" / name, f'[ "$(ruby)" = "ruby 3.0" ] && {SERVE}')
        first, second, out = (self.folder / name for name in ("first", "second", "out"))
        self.assertIn("ada: 1 of 1", self.run_class(first, "--shard=1/2"))
        self.assertIn("ben: 0 of 1", self.run_class(second, "--shard=2/2", version=2))
        versions = "ruby was ruby 3.0 for ada\n    ruby was ruby 2.0 for ben\n"
        self.assertIn(versions, self.run_class(out, "--merge", first, second, status=2))
        self.assertFalse(out.exists())

        concern = "ruby was ruby 2.0, but ruby 3.0"
        self.assertIn(f"ben: {concern}", self.run_class(out, "--merge", first, second, "--accept-weaker"))
        self.assertIn(concern, (out / "index.html").read_text())
        # As for shards that share a folder.
        self.assertIn(versions, self.run_class(out, "--merge", out, status=2))

        self.assertIn("ben: 1 of 1", self.run_class(out, "--student=ben"))
        self.assertNotIn(concern, self.run_class(out, "--merge", first, second))
