"""The autograder zip, tried as the system that takes it would: unpacked, set up, run."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import unittest
import zipfile
from pathlib import Path
from unittest import mock

from grading_support import with_small_program

CHECKOUT = Path(__file__).resolve().parents[3]
GRADER = CHECKOUT / "grading" / "grading.py"
EXAMPLES = CHECKOUT / "examples" / "submissions"


class Autograder(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="autograder-test-")).resolve()
        self.folder.chmod(0o755)
        self.addCleanup(shutil.rmtree, self.folder, ignore_errors=True)
        tests = self.folder / "tests" / "room"
        tests.mkdir(parents=True)
        (tests / "alive.input").write_text("0 start 1 10000\n0 alive\n")
        (tests / "alive.output").write_text("alive 0\n")
        (tests / "get.input").write_text("0 start 1 10000\n0 broadcast a\n0 get\n")
        (tests / "get.output").write_text("messages a\n")
        (tests.parent / "points.json").write_text(
            '{"points": {"room/get": 4}, "visibility": {"room/get": "hidden"}}'
        )

    def pretend_old_python(self, apt_offers: str) -> dict[str, str]:
        """An environment as on Ubuntu 18.04, where python3 is 3.6; apt installs what it offers as a link."""
        programs = self.folder / "programs"
        programs.mkdir()
        for name in ("env", "bash", "cat", "mkdir", "chmod", "ln", "echo"):
            (programs / name).symlink_to(shutil.which(name))
        for name, text in {
            "python3": "exit 1",
            "apt-cache": f'[ "$2" = "{apt_offers}" ]',
            "apt-get": f'[ "$1" = update ] || ln -s {sys.executable} {programs}/{apt_offers}',
        }.items():
            (programs / name).write_text(f"#!/bin/sh\n{text}\n")
            (programs / name).chmod(0o755)
        own = {"AUTOGRADER_ROOT": str(self.folder), "AUTOGRADER_PREFIX": str(self.folder / "local")}
        return {"PATH": f"{self.folder}/local/bin:{programs}", **own}

    def pretend(self, programs: dict[str, str]) -> None:
        for name, text in programs.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(f"#!/bin/sh\n{text}\n")
            (self.folder / name).chmod(0o755)

    def pretend_course(self, programs: dict[str, str]) -> None:
        """The teacher's machine has these programs."""
        self.pretend({f"course/{name}": text for name, text in programs.items()})
        patch = mock.patch.dict(os.environ, PATH=f"{self.folder}/course:{os.environ['PATH']}")
        patch.start()
        self.addCleanup(patch.stop)

    def run_script(
        self, name: str, environment: dict[str, str], languages: str = "python"
    ) -> subprocess.CompletedProcess:
        with zipfile.ZipFile(self.zip("a.zip", languages)) as archive:
            archive.extractall(self.folder / "source")
        return subprocess.run(
            ["bash", str(self.folder / "source" / name)],
            env=environment,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def zip(self, name: str, languages: str = "python", is_runnable: bool = False) -> Path:
        environment = None if is_runnable else with_small_program()
        path = self.folder / name
        words = ["--autograder-zip", path, "--tests", self.folder / "tests", "--one-pace", "--limit", "50"]
        words += ["--languages", languages] if languages else []
        subprocess.run(
            [sys.executable, GRADER, *words], check=True, capture_output=True, timeout=300, env=environment
        )
        return path

    def run_on(self, submission: Path) -> dict:
        root = self.folder / "autograder"
        root.mkdir(mode=0o755)
        with zipfile.ZipFile(self.zip("a.zip", is_runnable=True)) as archive:
            archive.extractall(root / "source")
        shutil.copy(root / "source" / "run_autograder", root / "run_autograder")
        # Uploads arrive in a folder of their own, and without their executable bits.
        shutil.copytree(submission, root / "submission" / "lab")
        for name in ("build", "process", "stopall"):
            (root / "submission" / "lab" / name).chmod(0o644)
        for script in ("source/setup.sh", "run_autograder"):
            subprocess.run(
                ["bash", str(root / script)],
                check=True,
                capture_output=True,
                timeout=120,
                cwd="/",
                env={**os.environ, "AUTOGRADER_ROOT": str(root)},
            )
        return json.loads((root / "results" / "results.json").read_text())

    def test_same_tests_same_bytes(self) -> None:
        self.assertEqual(self.zip("a.zip").read_bytes(), self.zip("b.zip").read_bytes())

    def test_contents(self) -> None:
        with zipfile.ZipFile(self.zip("a.zip")) as archive:
            modes = {info.filename: info.external_attr >> 16 & 0o777 for info in archive.infolist()}
        self.assertEqual((modes["setup.sh"], modes["run_autograder"]), (0o755, 0o755))
        self.assertIn("tests/room/alive.output", modes)
        self.assertIn("master/master.py", modes)
        self.assertIn("tests/points.json", modes)

    def test_points_travel_in_a_form_that_every_python_reads(self) -> None:
        if sys.version_info < (3, 11):
            self.skipTest("this Python reads no TOML")
        (self.folder / "tests" / "points.json").unlink()
        (self.folder / "tests" / "points.toml").write_text('[points]\n"room/get" = 2.5  # a remark\n')
        with zipfile.ZipFile(self.zip("a.zip")) as archive:
            self.assertNotIn("tests/points.toml", archive.namelist())
            self.assertEqual(json.loads(archive.read("tests/points.json")), {"points": {"room/get": 2.5}})

    def test_a_run_ends_before_gradescope_ends_it(self) -> None:
        with zipfile.ZipFile(self.zip("a.zip")) as archive:
            self.assertIn(b"--run-limit 540", archive.read("run_autograder"))

    def test_set_up_fails_loudly_without_a_python_that_is_new_enough(self) -> None:
        done = self.run_script("setup.sh", self.pretend_old_python("nothing"))
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertIn("no Python 3.9 or later", done.stderr)
        self.assertIn("Ubuntu 22.04", done.stderr)

    def test_set_up_installs_a_newer_python_beside_the_old_one(self) -> None:
        environment = self.pretend_old_python("python3.9")
        self.pretend({"programs/node": "", "programs/npm": ""})
        done = self.run_script("setup.sh", environment, "javascript")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertTrue((self.folder / "programs" / "python3.9").is_symlink())

    def test_set_up_installs_the_languages_of_the_starters(self) -> None:
        environment, programs = self.pretend_old_python("python3.9"), self.folder / "programs"
        self.pretend_course(dict.fromkeys(("python3", "go", "java", "rustc"), "exit 1"))
        for name in ("python3.9", "rustc", "cargo", "cc"):
            (programs / name).symlink_to(sys.executable)
        (programs / "apt-get").write_text(
            f'#!/bin/sh\necho "$4"; [ "$4" != golang-go ] || ln -s {sys.executable} {programs}/go\n'
        )
        done = self.run_script("setup.sh", environment, languages="")
        self.assertEqual((done.returncode, done.stdout.split()), (1, ["golang-go", "default-jdk-headless"]))
        self.assertIn("cannot install javac", done.stderr)
        self.assertEqual(self.run_script("setup.sh", environment, "Go, rust").returncode, 0)

    def test_set_up_installs_the_courses_version_or_fails(self) -> None:
        environment, programs = self.pretend_old_python("python3.9"), self.folder / "programs"
        java, go = "echo 'openjdk version \"{}.0.1\"' >&2", "echo go version go{} linux/amd64"
        course = {"java": java.format(94), "go": go.format("1.92.3"), "rustc": "echo rustc 1.290.1"}
        self.pretend_course(course)
        self.pretend({"programs/java": java.format(11), "programs/go": go.format("1.18")})
        self.pretend({"programs/javac": "", "programs/cc": "", "programs/apt-get": "exit 100"})
        self.pretend({"programs/curl": "exit 22"})
        for name in ("tar", "gzip", "cp"):
            (programs / name).symlink_to(shutil.which(name))
        (programs / "python3.9").symlink_to(sys.executable)
        done = self.run_script("setup.sh", environment, "java")
        self.assertEqual(done.returncode, 1, done.stderr)
        self.assertIn("the course uses Java 94, but this image has 11", done.stderr)

        self.pretend({"rustc/top/install.sh": 'mkdir -p "${1#*=}" && cp -r "${0%/*}/bin" "${1#*=}"'})
        for name, other in {"java": "javac", "go": "gofmt", "rustc": "cargo"}.items():
            self.pretend({f"{name}/top/bin/{name}": course[name], f"{name}/top/bin/{other}": ""})
            shutil.make_archive(str(self.folder / name), "gztar", self.folder / name, "top")
        releases = json.dumps([{"version": name} for name in ("go1.921.0", "go1.92.7", "go1.92.6")])
        archives = {"go1.92.7.": "go", "/94/": "java", "rust-1.290.0-": "rustc"}
        answers = "".join(f"*{it}*) cat {self.folder}/{name}.tar.gz ;; " for it, name in archives.items())
        self.pretend({"programs/curl": f"case \"$*\" in *json*) echo '{releases}' ;; {answers} esac"})
        done = self.run_script("setup.sh", environment, "java,go,rust")
        self.assertEqual(done.returncode, 0, done.stderr)
        homes = sorted(path.name for path in (self.folder / "local/lib").iterdir())
        self.assertEqual(homes, ["go-1.92", "java-94", "rust-1.290"])

    def test_a_run_with_an_old_python_says_whose_fault_it_is(self) -> None:
        done = self.run_script("run_autograder", self.pretend_old_python("nothing"))
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertIn("could not run: its image has no Python 3.9 or later", done.stderr)
        self.assertFalse((self.folder / "results" / "results.json").exists())

    def test_correct_submission(self) -> None:
        results = self.run_on(EXAMPLES / "correct")
        self.assertEqual(results["score"], 5, results)
        self.assertEqual([test["status"] for test in results["tests"]], ["passed", "passed"])
        self.assertEqual(results["tests"][1]["visibility"], "hidden")

    def test_wrong_submission(self) -> None:
        submission = self.folder / "mine"
        shutil.copytree(EXAMPLES / "correct", submission)
        text = (submission / "server.py").read_text()
        (submission / "server.py").write_text(text.replace('b"messages "', 'b"message "'))
        results = self.run_on(submission)
        self.assertEqual(results["score"], 1, results)
        self.assertIn("message·a", results["tests"][1]["output"])

    def test_submission_that_does_not_build(self) -> None:
        submission = self.folder / "mine"
        shutil.copytree(EXAMPLES / "correct", submission)
        (submission / "build").write_text("#!/bin/sh\necho no compiler; exit 1\n")
        results = self.run_on(submission)
        self.assertEqual(results["score"], 0)
        self.assertIn("no compiler", results["output"])
