"""--pack: what the upload contains, and what it is worth."""

import csv
import os
import random
import subprocess
import sys
import zipfile
from unittest import mock

import packages  # noqa: F401
from echo_lab import write
from grading_support import GRADER, SCRIPTS, SERVE, WithFolder, write_submission
from systems import OVID

from grader.test_student_runs import WithHandout
from ovid_grader.intake import working_folder

OWN = {"build", "process", "stopall", "server.py", "handout.json"}


class Pack(WithHandout):
    def packed(self):
        with zipfile.ZipFile(self.mine / "upload.zip") as archive:
            return {name for name in archive.namelist() if not name.startswith("tests/") and name[-1] != "/"}

    def test_results_builds_and_secrets_stay_out(self):
        write_submission(self.mine, SERVE)
        own = {".gitignore": "\ufeffout/\r\n!kept.o\r\n", "kept.o": "", "store/db.py": "", "Übung 1.txt": ""}
        others = [
            "ovid-failures/a.input",
            ".git/config",
            "__pycache__/a.pyc",
            ".server.py.swp",
            "out/a",
            "A.class",
        ]
        others += ["env/pyvenv.cfg", "target/CACHEDIR.TAG", ".env", ".ssh/config", ".devcontainer/Dockerfile"]
        secrets = {
            "key": "-----BEGIN OPENSSH " + "PRIVATE KEY-----",
            "notes.md": f"\ntoken: ghp_{'a' * 36}\n",
        }
        write(self.mine, {**own, **dict.fromkeys(others, ""), **secrets, "server": "\x7fELF"})
        (self.mine / "link.py").symlink_to("server.py")
        os.mkfifo(self.mine / "pipe")
        for _ in range(2):
            said = self.grade("--pack", "-kalive", status=0)
            self.assertEqual(self.packed(), {*OWN, *own, "link.py"})
        self.assertIn("left out (secret): .env, .ssh/\n", said)
        self.assertIn("left out (secret: line 2 has a key or a token): notes.md\n", said)
        self.assertIn("left out (generated or installed): A.class, env/, server, target/\n", said)
        self.assertIn("left out (in .gitignore): out/\n", said)
        self.assertTrue(said.endswith("upload.zip is written, but not all tests have run on it.\n"), said)

    def test_a_pattern_that_keeps_files_keeps_no_secret(self):
        rules = "*\n!*/\n!*.py\n!build\n!process\n!stopall\n!*.json\n"
        others = {"conf.py": f"ghp_{'a' * 36}", ".ssh/a.py": "", "env/pyvenv.cfg": "", "env/a.py": ""}
        write(self.mine, {".gitignore": rules, **others})
        self.grade("--pack", "-kalive", status=0)
        self.assertEqual(self.packed(), OWN)

    def test_a_class_gives_the_upload_the_same_points(self):
        said = self.grade("--pack")
        self.assertIn("upload.zip gets 1 of 3 points in your folder's tests, which may not be", said)
        self.assertNotIn("but not in", said)
        (self.folder / "export").mkdir()
        (self.mine / "upload.zip").rename(self.folder / "export/ada.zip")
        words = ["--lab=chatroom", "--tests=mine/tests", "--class=export", "--out=out"]
        subprocess.run(
            [sys.executable, GRADER, *words],
            cwd=self.folder,
            env={**os.environ, "OVID_BIN": OVID},
            capture_output=True,
            check=True,
        )
        with open(self.folder / "out/gradebook.csv", encoding="utf-8-sig") as file:
            (row,) = csv.DictReader(file)
        self.assertEqual((row["Status"], row["chatroom"]), ("graded", "1"))

    def test_a_forgotten_file_shows_and_can_be_kept(self):
        write_submission(self.mine, SERVE)
        write(self.mine, {".gitignore": "*.py\n"})
        said = self.grade("--pack", "-kalive")
        self.assertRegex(
            said, r"1-basics/alive passes in your folder, but not in upload.zip.* left out: server.py"
        )
        write(self.mine, {".gitignore": "*.py\n!server.py\n"})
        self.assertIn("upload.zip gets 3 of 3 points", self.grade("--pack", status=0))

    def test_the_upload_cannot_use_the_folder_that_it_came_from(self):
        write_submission(self.mine, SERVE, build=f"cat {self.mine}/server.py")
        said = self.grade("--pack", "-kalive", status=3)
        self.assertRegex(said, r"The build works in your folder, but not.*\nupload.zip does not build")

    def test_the_upload_cannot_use_a_virtual_environment_in_the_folder(self):
        write_submission(self.mine, SERVE, build="tool")
        write(self.mine, {"env/pyvenv.cfg": "", "env/bin/tool": "#!/bin/sh\n"})
        (self.mine / "env/bin/tool").chmod(0o755)
        with mock.patch.dict(os.environ, PATH=f"{self.mine}/env/bin:{os.environ['PATH']}"):
            self.assertRegex(
                self.grade("--pack", "-kalive", status=3), "works in your folder.*left out: env/"
            )

    def test_an_unusable_upload_is_refused_and_the_earlier_one_stays(self):
        write(self.mine, {"upload.zip": "earlier"})
        with open(self.mine / "data", "wb") as file:
            file.truncate(1 << 40)
        self.assertRegex(self.grade("--pack", status=2), "more than 512 MiB.*earlier upload.zip is unchanged")
        write(self.mine, {".gitignore": "data\nbuild\nprocess\n"})
        self.assertIn("no file named build or process", self.grade("--pack", status=2))
        self.assertEqual((self.mine / "upload.zip").read_text(), "earlier")

    def test_hidden_tests_do_not_run(self):
        write(self.mine / "tests", dict(zip(("secret.input", "secret.output"), SCRIPTS["get"])))
        write(self.mine / "tests", {"points.json": '{"visibility": {"secret": "hidden"}}'})
        self.assertIn("gets 1 of 3 points", self.grade("--pack"))
        self.assertNotIn("secret", self.ran)


class Gitignore(WithFolder):
    def test_the_patterns_mean_what_they_mean_to_git(self):
        names = ["a", "b", "ab", "a.c", "a b", "#a", "!a", "[a]"]
        parts = [*names, "*", "**", "?", "a*", "*.c", "[ab]", "[!a]", "[a-b]*", r"\#a", r"\!a", r"\[a]", "a "]
        choose = random.Random(1).choice
        root = self.folder / "work"
        folders = ["", "a/", "b/", "a/a/", "a/b/", "b/ab/"]
        write(root, {at + name: "" for at in folders for name in names if f"{at}{name}/" not in folders})
        git = ["git", "-C", root, "-c", "core.excludesFile=/dev/null"]
        subprocess.run([*git, "init", "--quiet"], check=True)

        def line():
            path = "/".join(choose(parts) for _ in range(choose([1, 1, 2, 3])))
            return choose(["", "", "!"]) + choose(["", "", "/"]) + path + choose(["", "", "/"])

        for _ in range(200):
            rules = {f"{at}.gitignore": "".join(f"{line()}\n" for _ in range(3)) for at in ("", "a/")}
            write(root, rules)
            listed = subprocess.check_output([*git, "ls-files", "-z", "-o", "--exclude-standard"], text=True)
            own = {it.name for it in working_folder.walk(root) if not it.why_not and it.name[-1] != "/"}
            self.assertEqual(own, set(listed.split("\0")[:-1]), rules)
