"""One student's upload becomes a safe folder, or is refused with its cause; --submission takes the same shapes."""

from __future__ import annotations

import gzip
import io
import json
import os
import random
import shlex
import subprocess
import tarfile
import tempfile
import unicodedata
import zipfile
from pathlib import Path
from typing import ClassVar
from unittest import mock

import packages  # noqa: F401
from class_support import EXPORTS, files_of, from_windows, tar_of, under, write_files, zip_of
from grading_support import SERVE, InSandbox, WithFolder, grade, write_submission, write_tests

from ovid_grader.intake import archives, unpacking, uploads
from ovid_grader.intake.students import Attempt

SOLUTION = {"build": b"#!/bin/sh\nexit 0\n", "process": b"#!/bin/sh\nexit 0\n"}
OTHER = {**SOLUTION, "more": b""}


class WithUpload(WithFolder):
    def prepare(self, files, programs=("process",), **facts):
        folder = write_files(tempfile.mkdtemp(dir=self.folder), files)
        self.target = folder / "target"
        attempt = Attempt("", [str(folder / name) for name in files], **facts)
        prepared = uploads.prepare(attempt, str(self.target), list(programs))
        self.assertEqual(os.listdir(self.target), ["submission"])
        return prepared

    def refuse(self, files, reason):
        with self.subTest(reason), self.assertRaisesRegex(uploads.Unusable, reason):
            self.prepare(files)
        self.assertFalse(self.target.exists())


class Shapes(WithUpload):
    def test_accents_come_out_composed_however_they_were_stored(self):
        decomposed = {**SOLUTION, unicodedata.normalize("NFD", "é/ü.py"): b""}
        composed = {**SOLUTION, "é/ü.py": b""}
        for data in (
            zip_of(decomposed),
            zip_of(decomposed, encoding="utf-8"),
            zip_of(composed, encoding="cp437"),
            tar_of(decomposed, "bz2"),
            tar_of(composed, "xz"),
        ):
            self.assertEqual(files_of(self.prepare({"a.zip": data}).folder), composed)

    def test_only_scripts_are_repaired(self):
        kept = {"data.txt": b"a\r\n", "lib.rs": b"#![no_std]\r\n", "installer": b"#!/bin/sh\r\n\0\r\n"}
        helpers = {"bin/run": b"#!/bin/sh\nexit 0\n"}
        files = {
            **from_windows({**SOLUTION, **helpers}),
            "env.sh": b"A=1\r\n",
            "stopall": b"true\r\n",
            **kept,
        }
        prepared = self.prepare({"a.zip": zip_of(files)})
        expected = {**SOLUTION, **helpers, "env.sh": b"A=1\n", "stopall": b"true\n", **kept}
        self.assertEqual(files_of(prepared.folder), expected)
        executable = {name for name in expected if Path(prepared.folder, name).stat().st_mode & 0o100}
        self.assertEqual(executable, expected.keys() - {"data.txt", "lib.rs"})
        self.assertIn("build, env.sh, process, stopall, bin/run", prepared.notes[0])

    def test_the_root_is_the_outermost_folder_with_a_build_or_a_program(self):
        files = {"server": b"", "old/server": b"1", "data.zip": b"not unpacked"}
        packed = zip_of({**under("a/b/", files), "a/node_modules/x/build": b"", "a/build/x.o": b""})
        prepared = self.prepare({"a.zip": packed}, ["server", "client"])
        self.assertEqual(files_of(prepared.folder), files)
        self.assertIn("ignored outside it: a.zip/a/build/x.o", prepared.notes[0])

    def test_another_version_inside_the_submission_is_noted(self):
        for more, rivals in (
            (under("a/mine/", OTHER), ["a/mine"]),
            ({"mine/process": b"#!/bin/sh\n"}, ["mine"]),
            ({"mine.tgz": tar_of(under("lab/", OTHER)), "damaged.zip": b"PK\3\4"}, ["mine.tgz"]),
            ({**under("copy/", SOLUTION), "copy.zip": zip_of(SOLUTION)}, []),
            ({"target/process": b"\x7fELF", "node_modules/x/build": b""}, []),
            ({"build": b"cd src && ./build", "src/build": b"make"}, []),
            ({"build": b"unzip src.zip", "src.zip": zip_of(OTHER)}, []),
        ):
            prepared = self.prepare({"a.zip": zip_of({**SOLUTION, **more})})
            self.assertEqual(prepared.rivals, rivals)
            self.assertEqual("not the other version" in str(prepared.notes), bool(rivals))

    def test_identical_copies_are_one_submission(self):
        self.assertEqual(self.prepare({"a.zip": zip_of(SOLUTION), "b.tgz": tar_of(SOLUTION)}).copies, 2)

    def test_numbers_go_unless_they_are_the_students_own(self):
        uuid = "0f8fad5b-d9cb-469f-a165-70867728950e"
        texts = {"node-1": b"cat part-1.txt node-1", f"main-{uuid}.py": b"", "part-1.txt": b""}
        prepared = self.prepare({**texts, "t-1.py": b"", "t-2.py": b""}, ["node"], is_numbered=True)
        self.assertEqual(
            set(files_of(prepared.folder)), {"node", "main.py", "part-1.txt", "t-1.py", "t-2.py"}
        )

    def test_an_archive_that_build_unpacks_stays_packed(self):
        files = {"build": b"unzip src.zip", "src.zip": zip_of(SOLUTION)}
        self.assertEqual(files_of(self.prepare(files).folder), files)

    def test_times_are_those_of_the_archive(self):
        folder = self.prepare({"a.zip": zip_of(from_windows(SOLUTION))}).folder
        self.assertEqual(Path(folder, "build").stat().st_mtime, 1790856000)

    def test_each_refusal_names_its_cause(self):
        good = zip_of(SOLUTION)
        encrypted = bytearray(good)
        encrypted[good.index(b"PK\1\2") + 8] |= 1
        bzip2 = io.BytesIO()
        with zipfile.ZipFile(bzip2, "w", zipfile.ZIP_BZIP2) as archive:
            archive.writestr("build", b"")
        self.refuse({"a.zip": bytes(encrypted)}, "a.zip: the archive is encrypted")
        self.refuse({"a.zip": bzip2.getvalue()}, "unsupported compression")
        self.refuse({"a.zip": b""}, "a.zip: it is empty")
        self.refuse({"a.zip": b"Rar!\x1a\x07\0"}, "RAR archives are not supported")
        self.refuse({"a.7z": b"7z\xbc\xaf\x27\x1c"}, "7z archives are not supported")
        self.refuse({"a.zip": good, "b.zip": good[:-30]}, "b.zip: the archive is corrupt")
        self.refuse({"a.tar": tar_of(OTHER, "")[:2048]}, "corrupt or incomplete")
        self.refuse({"a.tgz": tar_of(OTHER)[:-4]}, "corrupt or incomplete")
        self.refuse({"a.docx": good}, "no file named build or process; it contains a.docx")
        self.refuse(
            {"a.zip": zip_of({**under("v1/", SOLUTION), **under("v2/", OTHER)})}, "a.zip/v1, a.zip/v2"
        )
        self.refuse({"process": b"", "a.zip": good}, r"2 different submissions \(the loose files, a.zip\)")
        self.refuse({"a.zip": zip_of({"a\x1b[2J": b""})}, r"it contains a.zip/a\\")


class OwnOutputs(WithUpload):
    """What ovid has written into the student's folder."""

    OWN: ClassVar = {**SOLUTION, "store/store.go": b"", "store/latest/latest.go": b"", "ovid-runs.txt": b""}
    SMALL: ClassVar = {
        "ovid-runs/2026-01-01_120000_x/alive/verdict.txt": b"wrong",
        "src/ovid-failures/mine/seed-2.input": b"",
        "ovid-regressions/race.toml": b"",
        ".ovid-store/latest/results.json": b"",
        "store/echo/20260101T120000-2/nodes/n0/process": b"",
        "store/latest/node-logs/n0.log": b"",
        "store/stopped/n0-1000.core": b"",
    }
    LARGE: ClassVar = {
        "ovid-runs/latest/0-1000.core": bytes(3 << 20),
        ".devcontainer/Dockerfile": b"FROM python\n",
        ".devcontainer/renamed.whl": bytes(2 << 20),
        "ovid_toolkit_student-0.6.0-py3-none-manylinux2014_x86_64.whl": bytes(2 << 20),
        **{f"ovid-runs/.build-cache/{number}": b"" for number in range(200)},
    }

    def setUp(self):
        super().setUp()
        for patch in (
            mock.patch.object(unpacking, "BYTES_MAX", 1 << 20),
            mock.patch.object(unpacking, "FILES_MAX", 100),
        ):
            patch.start()
            self.addCleanup(patch.stop)

    def test_they_are_no_part_of_an_archive_or_of_its_size(self):
        files = under("mine/", {**self.OWN, **self.SMALL, **self.LARGE})
        for name, data in (("a.zip", zip_of(files)), ("a.tgz", tar_of(files)), ("a.tar", tar_of(files, ""))):
            with self.subTest(name):
                prepared = self.prepare({name: data})
                self.assertEqual(files_of(prepared.folder), self.OWN)
                self.assertTrue(prepared.has_outputs)

    def test_they_are_no_part_of_a_folder(self):
        folder = write_files(self.folder / "mine", {**self.OWN, **self.SMALL, **self.LARGE})
        for name, paths in (("whole", [folder]), ("loose", folder.iterdir())):
            attempt = Attempt("", list(map(str, paths)))
            prepared = uploads.prepare(attempt, str(self.folder / name), ["process"])
            self.assertEqual(files_of(prepared.folder), self.OWN)
            self.assertFalse(Path(prepared.folder, "ovid-runs").exists())

    def test_the_folder_of_an_earlier_version_can_be_restored(self):
        folder = write_files(self.folder / "mine", {**self.OWN, **self.SMALL})
        prepared = uploads.prepare(
            Attempt("", [str(folder)]), str(self.folder / "a"), ["process"], keeps_outputs=True
        )
        self.assertEqual(files_of(prepared.folder), {**self.OWN, **self.SMALL})

    def test_the_limits_hold_for_everything_else(self):
        self.refuse({"a.tar": tar_of({**SOLUTION, "core": bytes(3 << 20)}, "")}, "more than 1 MiB")
        with mock.patch.object(archives, "TAR_OUTPUT_BYTES_MAX", 1 << 20):
            self.refuse({"a.tgz": tar_of({**SOLUTION, **self.LARGE})}, "size limit")


class Safety(WithUpload):
    def test_nothing_is_written_outside(self):
        victim = write_files(self.folder / "victim", {"file": b"secret"})
        for pack in (zip_of, tar_of):
            for name in ("../../../victim/file", "a/../../x", "..\\..\\x"):
                self.refuse({"a.zip": pack({**SOLUTION, name: b""})}, "points outside")
            for files in (
                {f"{victim}/file": b""},
                {"out": str(victim), "out/file": b"", "out/new": b""},
                {"out": "../../../victim", "out/link": "x"},
                {"stopall": str(victim / "file")},
            ):
                prepared = self.prepare({"a.zip": pack({**SOLUTION, **files})})
                self.assertNotIn(b"secret", files_of(prepared.folder).values())
        self.assertEqual(os.listdir(victim), ["file"])
        self.assertEqual((victim / "file").read_bytes(), b"secret")

    def test_only_links_that_stay_inside_are_kept(self):
        kept = {
            "here": ".",
            "sub/up": "../build",
            "later": "bin/server",
            "copy": (tarfile.LNKTYPE, "lab/build"),
        }
        dropped = {
            "through": "here/../secret",
            "sibling": "../secret",
            "loop": "loop",
            "hard": (tarfile.LNKTYPE, str(self.folder / "secret")),
            "device": (tarfile.CHRTYPE, ""),
            "pipe": (tarfile.FIFOTYPE, ""),
        }
        (self.folder / "secret").write_text("secret")
        prepared = self.prepare({"a.tgz": tar_of(under("lab/", {**SOLUTION, **kept, **dropped}))})
        self.assertCountEqual(os.listdir(prepared.folder), [*SOLUTION, "here", "sub", "later", "copy"])
        self.assertEqual(Path(prepared.folder, "copy").read_bytes(), SOLUTION["build"])
        self.assertRegex(prepared.notes[0], "left out for safety: .* and 1 more")

    def test_a_link_cannot_return_through_folder_names_that_the_student_chose(self):
        # In the archive the link leads to its own folder. From the final place it would lead to the victim.
        victim = write_files(self.folder / "victim", {"file": b"secret"})
        files = under("victim/a/b/", {**SOLUTION, "link": "../../../victim/a/b/file"})
        write_files(victim, {"a/b/file": b"secret"})
        self.assertCountEqual(os.listdir(self.prepare({"a.tgz": tar_of(files)}).folder), SOLUTION)

    def test_links_move_with_an_archive_that_is_unpacked_beside_the_scripts(self):
        packed = tar_of({"src/a": b"a", "src/b": "a", "out": "..", "out/link": "x"})
        prepared = self.prepare({**SOLUTION, "src.tgz": packed})
        self.assertEqual(files_of(prepared.folder)["src/b"], b"a")
        self.assertIn("out (a link to ..)", prepared.notes[1])
        self.refuse(
            {**SOLUTION, "a": b"1", "src.zip": zip_of({"a": b"2"})}, "src.zip and another upload both have a"
        )

    def test_limits_count_what_is_really_written(self):
        big = bytes(600_000)
        with mock.patch.multiple(unpacking, BYTES_MAX=1 << 20, FILES_MAX=200):
            self.prepare({"a.zip": zip_of({**SOLUTION, "big": big})})
            self.refuse({"a.zip": zip_of({"a": big}), "b.zip": zip_of({"b": big})}, "more than 1 MiB")
            self.refuse({"a.tgz": tar_of({"a": big, "b": (tarfile.LNKTYPE, "a")})}, "more than 1 MiB")
            self.refuse({"a.tgz": tar_of({"._junk": bytes(3 << 20), **SOLUTION})}, "size limit")
            self.refuse({"a.zip": zip_of({str(n): b"" for n in range(201)})}, "more than 200 files")
            self.refuse(
                {"a.zip": zip_of({f"{n}/{'d/' * 30}f": b"" for n in range(9)})}, "more than 200 files"
            )
        self.refuse({"a.zip": zip_of({"d/" * 41 + "build": b""})}, "nested more than 40 deep")
        self.refuse({"a.zip": zip_of({"n" * 300: b""})}, "too long")
        self.refuse({"a.zip": zip_of({"a": b"", "a/b": b""})}, "both a file and a folder")
        nested = zip_of(SOLUTION)
        for _ in range(3):
            nested = zip_of({"a.zip": nested})
        self.prepare({"a.zip": nested})
        self.refuse({"a.zip": zip_of({"a.zip": nested})}, "archives are nested more than 4 deep")

    def test_a_huge_header_is_not_read_into_memory(self):
        header = tarfile.TarInfo("name")
        header.type, header.size = tarfile.GNUTYPE_LONGNAME, 4 << 30
        self.refuse({"a.tgz": gzip.compress(header.tobuf())}, "list of files is too large")

    def test_damage_is_refused_or_harmless(self):
        chance = random.Random(1)
        for good in (zip_of(OTHER), tar_of(OTHER), tar_of(OTHER, "")[:3072]):
            for _ in range(60):
                data = bytearray(good)
                data[chance.randrange(len(data))] = chance.randrange(256)
                try:
                    files = files_of(self.prepare({"a.zip": bytes(data)}).folder)
                except uploads.Unusable:
                    continue
                if not good.startswith(b"build"):  # A plain tar file has no checksum of its contents.
                    self.assertEqual(files["build"], SOLUTION["build"])


class OnTheCommandLine(InSandbox):
    def setUp(self):
        super().setUp()
        self.solution = write_submission(self.folder / "solution", SERVE)
        self.files = from_windows(files_of(self.solution))
        write_tests(self.tests, ["alive"])

    def grade(self, status, *words):
        done = grade(*words, "--tests", self.tests, "--one-pace")
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout + done.stderr

    def test_archives_nested_folders_and_one_students_export(self):
        write_files(self.folder, {"my lab.zip": zip_of(under("a/b/", self.files))})
        write_files(self.folder, under("nested/a/b/", self.files))
        write_files(self.folder, under("canvas/ada_12_34_", self.files))
        self.grade(0, self.folder / "my lab.zip")
        self.grade(0, self.folder / "nested")
        self.grade(0, "--submission", self.folder / "canvas")

    def test_a_folder_is_graded_without_the_files_of_earlier_runs(self):
        write_files(self.solution, {"ovid-runs/latest/0.core": b"", "store/echo/20260101T120000/0.core": b""})
        for core in self.solution.rglob("*.core"):
            os.truncate(core, 2 << 30)
        self.grade(0, self.solution)

    def test_the_command_to_repeat_names_the_archive(self):
        write_files(self.folder, {"my lab.tgz": tar_of(self.files)})
        (self.tests / "alive.output").write_text("alive 7\n")
        output = self.grade(1, self.folder / "my lab.tgz")
        command = next(line for line in output.splitlines() if "to repeat" in line).partition(": ")[2]
        (self.tests / "alive.output").write_text("alive 0\n")
        subprocess.run(shlex.split(command), cwd="/", check=True, capture_output=True)

    def test_an_unusable_upload_is_a_failed_build_with_a_report(self):
        write_files(self.folder, {"a.zip": zip_of(self.files)[:-30]})
        report = self.folder / "out" / "report.json"
        report.parent.mkdir()
        self.grade(3, self.folder / "a.zip", "--report", f"json={report}")
        self.assertIn("a.zip: the archive is corrupt", json.loads(report.read_text())["message"])

    def test_a_class_gets_a_pointer_to_its_option(self):
        for system, build in EXPORTS.items():
            done = grade(
                "--submission", build(self.solution, self.folder / system, 3).path, "--tests", self.tests
            )
            self.assertIn(done.returncode, (2, 3), system)
            self.assertIn("--class", done.stdout + done.stderr, system)
