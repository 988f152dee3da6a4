"""--pack: what the upload contains, and what it is worth."""

import base64
import csv
import gzip
import io
import os
import random
import re
import signal
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path
from unittest import mock

import packages  # noqa: F401
from echo_lab import write
from grading_support import GRADER, PATIENCE_SECONDS, SCRIPTS, SERVE, WithFolder, wait_for, write_submission
from systems import OVID

from grader.test_student_runs import WithHandout
from ovid_grader.commands import pack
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

    def test_ctrl_c_ends_the_packing_at_once_with_one_line(self):
        write(self.mine, {"upload.zip": "earlier"})
        (self.folder / "tmp").mkdir()
        with open(self.mine / "data.bin", "wb") as file:
            file.write(os.urandom(1 << 20))
            file.truncate(150 << 20)
        variables = {**os.environ, "OVID_BIN": OVID, "TMPDIR": str(self.folder / "tmp")}
        with self.started(GRADER, ".", "--pack", cwd=self.mine, env=variables) as grader:
            written = lambda: sum(it.stat().st_size for it in self.folder.glob("tmp/*/upload.zip"))  # noqa: E731
            self.assertTrue(wait_for(lambda: written() > 1 << 19, PATIENCE_SECONDS))
            kib = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{grader.pid}/status").read_text())[1]
            grader.send_signal(signal.SIGINT)
            said = grader.communicate()[1]
        self.assertLess(int(kib), 100 << 10)
        self.assertEqual(
            (grader.returncode, said.splitlines()[-1]), (130, "grading was interrupted by SIGINT")
        )
        self.assertNotIn("Traceback", said)
        self.assertEqual((self.mine / "upload.zip").read_text(), "earlier")
        self.assertEqual(list(self.folder.glob("tmp/*")), [])

    def test_ctrl_c_during_the_imports_gives_one_line(self):
        hook = "lambda event, words: event == 'import' and words[0] == 'ovid_grader.judge' and signal.raise_signal(2)"
        code = f"import runpy, signal, sys; sys.addaudithook({hook}); runpy.run_path('{GRADER}', None, '__main__')"
        with self.started("-c", code, "--list") as grader:
            said = grader.communicate()[1]
        self.assertEqual((grader.returncode, said), (130, "grading was interrupted by SIGINT\n"))

    @staticmethod
    def started(*words, **options):
        """A shell's background job ignores SIGINT, and so would the grader."""
        command = ["env", "--default-signal=INT", sys.executable, *words]
        return subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, **options
        )


def zipped(files):
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return data.getvalue()


def tarred(name, content):
    data, info = io.BytesIO(), tarfile.TarInfo(name)
    info.size = len(content)
    with tarfile.open(fileobj=data, mode="w:gz") as archive:
        archive.addfile(info, io.BytesIO(content))
    return data.getvalue()


class Secrets(WithFolder):
    TEXT = "# Für mich\nPORT=8080\nHOST=localhost\nAPI_TOKEN='plum+4471/x'\nPASSWORD=quince\nDB_PASSWORD=postgres\n"

    def reasons(self, files):
        for name, data in files.items():
            (self.tests / name).parent.mkdir(exist_ok=True)
            (self.tests / name).write_bytes(data.encode() if isinstance(data, str) else data)
        own, left_out = pack._sorted_out(str(self.tests), set())
        return {entry.name for entry in own}, {name: why for why in left_out for name in left_out[why]}

    def test_copies_stay_out_under_any_name_and_in_any_encoding(self):
        text, token = self.TEXT, f"ghp_{'b' * 36}"
        copies = {
            **dict.fromkeys([".env copy", ".env (1)", ".env - Kopie", "Copy of .env", ".netrc.bak"], "OLD=1"),
            "notes.txt": text,
            "windows.txt": text.replace("\n", "\r\n").encode("cp1252"),
            "wide.txt": text.encode("utf-16"),
            "coded.yaml": b"data: |\n" + base64.encodebytes(b"a" * 14 + text.encode()),
            "client.py": "URL = 'http://a/?t=plum%2B4471%2Fx'",
            "edited.txt": "PASSWORD = quince",
            "hosts.txt": "Host mine",
            "wide-token.txt": token.encode("utf-16-be"),
            "late-token.txt": " " * ((2 << 20) - 9) + token,
            "old.txt.gz": gzip.compress(text.encode()),
            "by-name.zip": zipped({"lab/.env": "OTHER=1"}),
            "by-folder.zip": zipped({".aws/config": ""}),
            "nested.dat": zipped({"inner": tarred("settings", text.encode("utf-16"))}),
            "closed.7z": b"7z\xbc\xaf\x27\x1c",
            "damaged.zip": zipped({"a": text})[:-30],
        }
        secrets = {".env": text, ".ssh/config": "Host mine\n", ".gitignore": ".env\n"}
        own, left_out = self.reasons({**secrets, **copies})
        self.assertEqual(own, {".gitignore"})
        self.assertEqual(left_out["wide.txt"], "secret: a copy of .env")
        self.assertEqual(left_out["client.py"], "secret: it has a value from .env")
        self.assertEqual(left_out["by-name.zip"], "secret: it contains lab/.env")
        self.assertEqual(left_out["closed.7z"], "an archive that cannot be checked for secrets")

    def test_files_that_only_resemble_a_secret_are_packed(self):
        template = "PORT=9000\nAPI_KEY=your-key-goes-here-1\n"
        files = {
            "empty.py": "",
            ".env.example": template,
            "environment.py": "# quince\nPORT=8080\nHOST=localhost\nos.environ['API_TOKEN']\n",
            "compose.yaml": "- DB_PASSWORD=postgres",
            "tls.jar": zipped({"Pem.class": "-----BEGIN " + "PRIVATE KEY-----\0\1", "keys/.envelope": ""}),
            "words.gz": gzip.compress(b"one two"),
        }
        own, _ = self.reasons({**files, ".env": self.TEXT, ".env.local": template, ".envrc": ""})
        self.assertEqual(own, set(files))

    def test_a_secret_that_is_kept_by_name_keeps_its_copies(self):
        files = {".env": self.TEXT, "notes.txt": self.TEXT, ".gitignore": "!.env\n"}
        self.assertEqual(self.reasons(files), (set(files), {}))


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
