"""Submissions that are stored as patches: the included ones apply, and a bad one is refused with its line."""

from __future__ import annotations

import codecs
import difflib
import json
import os
import random
import shutil
import subprocess
from pathlib import Path

import packages  # noqa: F401
from echo_lab import write, write_echo_lab
from grading_support import CHECKOUT, WithFolder, grade

from ovid_grader.commands import lab_check, lab_choice
from ovid_grader.lab import mutants, patches
from ovid_grader.lab.cases import UsageError

HEADER = "--- a/solution/file\n+++ b/solution/file\n"
HUNK = "@@ -1,3 +1,3 @@\n one\n-two\n+2\n three\n"
GOOD = f"Why.\n\n{HEADER}{HUNK}"
# A patch, the line that the error names, and a part of the error.
BAD = [
    ("Why.\n", 1, "no unified diff"),
    ("", 1, "no unified diff"),
    (GOOD.replace(" one", " One"), 5, "does not match solution/file"),
    (GOOD.replace("-two", "-two "), 5, "does not match"),
    (GOOD + HUNK, 10, "does not match"),
    (HEADER + "@@ -9,0 +10 @@\n+x\n", 3, "does not match"),
    (GOOD.replace(" three\n", ""), 8, "ends in the middle"),
    (GOOD.replace("+2\n", "+2\n+2\n"), 10, "number of lines"),
    (GOOD.replace(" one", "one"), 6, "number of lines"),
    (GOOD + "+more\n", 10, "line counts"),
    (GOOD.replace("-1,3", "-x"), 5, "expected a hunk header"),
    ("diff --git a/solution/file b/solution/x\nrename from solution/file\n" + HEADER + HUNK, 2, "text file"),
    (GOOD.replace("solution/file", "solution/absent"), 4, "No such file"),
    (GOOD.replace("a/solution/file", "/dev/null"), 4, "which exists"),
    (GOOD + HEADER + HUNK, 11, "only once"),
    (GOOD + HEADER.replace("solution/file", "reference/other") + HUNK, 11, "either reference/ or solution/"),
    *(
        (GOOD.replace("b/solution/file", path), 4, "the path must be")
        for path in ("b/solution/../lab.json", "b/solution//file", "/solution/file", "b/tests/file", "file")
    ),
]


class Included(WithFolder):
    def test_every_patch_gives_a_changed_program_that_compiles(self) -> None:
        paths = sorted(CHECKOUT.glob("labs/*/*/*.patch"))
        self.assertGreater(len(paths), 100)
        for path in paths:
            with self.subTest(str(path.relative_to(CHECKOUT))):
                patch = patches.read(str(path))
                for name, data in patch.files.items():
                    self.assertNotEqual(data, (patch.base / name).read_bytes())
                    if data.startswith(b"#!/bin/sh"):
                        subprocess.run(["sh", "-n"], input=data, check=True)
                    else:
                        compile(data, name, "exec")

    def test_every_explained_survivor_is_a_mutant_of_the_reference(self) -> None:
        for path in CHECKOUT.glob("labs/*/wrong/survivors.json"):
            reference = Path(lab_choice.find_lab(path.parents[1].name).reference())
            names = {mutant.name for mutant in mutants.of_folder(reference)}
            self.assertEqual(json.loads(path.read_text()).keys() - names, set())

    def test_every_wrong_submission_names_its_tests_and_has_its_programs(self) -> None:
        for home in sorted(CHECKOUT.glob("labs/*/wrong")):
            lab = lab_choice.find_lab(home.parent.name)
            rows = lab_check.wrong_ones(lab.home(), lab.cases(seeds=5))
            files = set(home.iterdir()) - {home / "survivors.json"}
            self.assertEqual([Path(row.path) for row in rows], sorted(files, key=lambda path: path.stem))
            for row in rows:
                copy = self.folder / home.parent.name / row.name
                patches.read(row.path).write(copy)
                for program in lab.programs + ["stopall"] * lab.traits.needs_stopall:
                    self.assertTrue(os.access(copy / program, os.X_OK), f"{row.path}: {program}")


class Applying(WithFolder):
    def setUp(self) -> None:
        super().setUp()
        write(self.folder, {"solution/file": "", "reference/other": "one\ntwo\nthree\n", "wrong/x.patch": ""})
        self.path = self.folder / "wrong" / "x.patch"

    def read(self, patch: str | bytes, old: bytes = b"one\ntwo\nthree\n") -> patches.Patch:
        (self.folder / "solution" / "file").write_bytes(old)
        self.path.write_bytes(patch.encode() if isinstance(patch, str) else patch)
        return patches.read(str(self.path))

    def test_any_diff_gives_the_file_that_it_was_made_from(self) -> None:
        rng = random.Random(1)
        for _ in range(300):
            old, new = (
                rng.choices(["a\n", "b\n", "\n", "-- c\n", "++ d\n"], k=rng.randrange(12)) for _ in "12"
            )
            diff = "".join(
                difflib.unified_diff(old, new, "a/solution/file", "b/solution/file", n=rng.randrange(4))
            )
            if diff:
                self.assertEqual(
                    self.read(diff, "".join(old).encode()).files, {"file": "".join(new).encode()}, diff
                )

    def test_a_hunk_moves_to_the_nearest_match(self) -> None:
        old = b"one\ntwo\nthree\n" * 2
        patch = self.read(GOOD.replace("-1,3", "-6,3"), old)
        self.assertEqual(patch.files, {"file": b"one\ntwo\nthree\none\n2\nthree\n"})
        self.assertEqual(patch.description, "Why.\n\n")

    def test_files_from_any_editor(self) -> None:
        windows = GOOD.replace("\n", "\r\n")
        for patch in (windows.encode("utf-8-sig"), windows.encode("utf-16"), GOOD.rstrip(), GOOD + "\n\n"):
            for old in (b"one\ntwo\nthree\n", codecs.BOM_UTF8 + b"one\r\ntwo\r\nthree\r\n"):
                self.assertEqual(self.read(patch, old).files, {"file": b"one\n2\nthree\n"})
        stripped = GOOD.replace(" one", "")
        self.assertEqual(self.read(stripped, b"\ntwo\nthree\n").files, {"file": b"\n2\nthree\n"})

    def test_a_last_line_without_a_newline(self) -> None:
        marker = "\\ No newline at end of file\n"
        patch = self.read(f"{HEADER}@@ -1 +1,2 @@\n-a\n{marker}+a\n+b\n{marker}", b"a")
        self.assertEqual(patch.files, {"file": b"a\nb"})

    def test_files_are_added_and_deleted(self) -> None:
        self.read(
            "diff --git a/solution/file b/solution/file\ndeleted file mode 100644\nindex 7898192..0000000\n"
            "--- a/solution/file\n+++ /dev/null\n@@ -1 +0,0 @@\n-a\n"
            "--- /dev/null\n+++ b/solution/bin/run\t2026-01-01\n@@ -0,0 +1 @@\n+#!/bin/sh\n",
            b"a\n",
        ).write(self.folder / "copy")
        self.assertEqual(os.listdir(self.folder / "copy"), ["bin"])
        self.assertTrue(os.access(self.folder / "copy" / "bin" / "run", os.X_OK))

    def test_nothing_is_written_through_a_link(self) -> None:
        (self.folder / "solution" / "link").symlink_to(self.folder / "reference")
        self.read(GOOD.replace("/file", "/link/other")).write(self.folder / "copy")
        self.assertEqual((self.folder / "copy" / "link" / "other").read_text(), "one\n2\nthree\n")
        self.assertEqual((self.folder / "reference" / "other").read_text(), "one\ntwo\nthree\n")

    def test_a_bad_patch_is_refused_with_its_line(self) -> None:
        for patch, line, reason in BAD:
            with self.subTest(patch), self.assertRaisesRegex(UsageError, f"wrong/x.patch:{line}: .*{reason}"):
                self.read(patch)


class Grading(WithFolder):
    def setUp(self) -> None:
        super().setUp()
        self.lab = write_echo_lab(self.folder / "echo")
        for name in ("reference", "wrong", "variants"):
            shutil.rmtree(self.lab / name)
        self.add_patch("wrong/shouts.patch", "Breaks: No shouting\nCaught by: open\n", "True")

    def add_patch(self, name: str, description: str, is_leaky: str) -> None:
        diff = f"@@ -6 +6 @@\n-    if False:\n+    if {is_leaky}:\n"
        write(self.lab, {name: description + HEADER.replace("file", "process") + diff})

    def test_a_patch_is_graded_with_or_without_its_suffix(self) -> None:
        for words in (["--submission", self.lab / "wrong/shouts.patch"], [self.lab / "wrong/shouts"]):
            done = grade("--lab", self.lab, "-k", "open", "--one-pace", "--failures", self.folder, *words)
            self.assertEqual(done.returncode, 1, done.stderr)
            self.assertIn("hello!", done.stdout)

    def test_an_uploaded_patch_does_not_get_the_solution(self) -> None:
        self.add_patch("alice/work.patch", "", "0")
        done = grade("--lab", self.lab, "--submission", self.lab / "alice/work.patch")
        self.assertEqual(done.returncode, 3, done.stdout + done.stderr)

    def test_a_check_takes_patches_variants_and_folders(self) -> None:
        self.add_patch("variants/same.patch", "", "0")
        files = {
            "wrong/folder/WHY.md": "Caught by: open\n",
            "wrong/folder/process": "#!/bin/sh\nsed 's/False/True/' ../../solution/process | python3 - \"$@\"\n",
            "wrong/folder/stopall": "#!/bin/sh\n",
            "wrong/folder.patch": "The folder takes precedence.",
        }
        write(self.lab, files)
        done = grade("--lab", self.lab, "--check", "--seeds", 0, "--one-pace")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertRegex(done.stdout, r"variants/same +passes 2 of 2 tests")
        self.assertRegex(
            done.stdout, r"wrong/shouts +fails 1 of 1 tests\n +breaks No shouting; caught by open\n"
        )
        self.assertNotIn("note:", done.stdout)
        self.assertIn("4 of 4 submissions behave as expected", done.stdout)

    def test_a_check_refuses_a_stale_patch_before_it_runs_a_test(self) -> None:
        for name in ("wrong/stale.patch", "variants/stale.patch"):
            write(self.lab, {name: "Caught by: open\n" + HEADER.replace("file", "process") + HUNK})
            done = grade("--lab", self.lab, "--check")
            self.assertEqual((done.returncode, done.stdout), (2, ""))
            self.assertIn(f"{name}:4: this hunk does not match solution/process", done.stderr)
            (self.lab / name).unlink()
