"""`pip install .`: the three commands of the package, as a user calls them from an empty folder."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from grading_support import CHECKOUT, EXAMPLES, PATIENCE_SECONDS
from playground import free_ports

CHAT = """
import os, subprocess, sys
sys.path.insert(0, sys.argv[1])
from fake import fake_chat

def talk(user, lines):
    words = [sys.argv[2], "--user", user, "--server", chat.addresses[0]]
    subprocess.run(words, input=lines, text=True, check=True, env={**os.environ, "OVID_CHAT_PASSWORD": "secret"})

with fake_chat() as chat:
    chat.users.update(ann="secret", bob="secret")
    talk("ann", "/msg bob hello from ann\\n")
    print("-- bob", flush=True)
    talk("bob", "/msg ann\\n")
"""
"""Two users, one after the other, with the client's own stand-in for a server."""


def skip_or_fail(reason: str) -> None:
    if os.environ.get("CI") == "true":
        raise AssertionError(reason)
    raise unittest.SkipTest(reason)


class Installed(unittest.TestCase):
    folder: Path
    commands: Path
    environment: dict[str, str]

    @classmethod
    def setUpClass(cls) -> None:
        # Open to others, since the grader gives root's submissions an identity of their own.
        cls.folder = Path(tempfile.mkdtemp(prefix="ovid-pip-test-")).resolve()
        cls.folder.chmod(0o755)
        cls.addClassCleanup(shutil.rmtree, cls.folder, ignore_errors=True)
        cls.commands = cls.folder / "venv" / "bin"
        made = cls.call(sys.executable, "-m", "venv", cls.folder / "venv")
        if made.returncode != 0:
            skip_or_fail(f"no virtual environment can be made here: {made.stdout}{made.stderr}")
        pip = [cls.commands / "python", "-m", "pip", "--disable-pip-version-check"]
        reached = cls.call(*pip, "download", "--no-deps", "--dest", cls.folder / "reached", "hatchling")
        if reached.returncode != 0:
            skip_or_fail(f"pip cannot reach its index: {reached.stderr}")
        done = cls.call(*pip, "install", CHECKOUT)
        if done.returncode != 0:
            raise AssertionError(done.stdout + done.stderr)
        # The user has installed nothing else of ovid.
        path = [place for place in os.get_exec_path() if not os.path.exists(os.path.join(place, "ovid"))]
        cls.environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("OVID_") and name != "XDG_STATE_HOME"
        }
        cls.environment["PATH"] = os.pathsep.join([str(cls.commands), *path])

    @staticmethod
    def call(*words: object, **options: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [str(word) for word in words],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=PATIENCE_SECONDS,
            check=False,
            **options,
        )

    def setUp(self) -> None:
        self.empty = Path(tempfile.mkdtemp(dir=self.folder))

    def run_command(self, name: str, *words: object, **more: str) -> subprocess.CompletedProcess[str]:
        environment = {**self.environment, "HOME": str(self.empty), **more}
        return self.call(self.commands / name, *words, cwd=self.empty, env=environment)

    def test_the_grader_needs_nothing_else(self) -> None:
        done = self.run_command("ovid-grade", "--submission", EXAMPLES / "correct", "-k", "alive-three")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn("1 of 1 correct", done.stdout)

    def test_the_grader_has_all_tests_of_the_lab(self) -> None:
        done = self.run_command("ovid-grade", "--list")
        scripts = (CHECKOUT / "tests" / "chatroom").glob("*.input")
        self.assertEqual(
            [line.split()[0] for line in done.stdout.splitlines()],
            sorted(f"chatroom/{path.stem}" for path in scripts)
            + [f"generated/seed-{seed}" for seed in range(1, 6)],
        )

    def test_the_grader_has_the_other_labs(self) -> None:
        done = self.run_command("ovid-grade", "--lab", "paxos", "--list")
        scripts = (CHECKOUT / "labs" / "paxos" / "tests").glob("*.input")
        names = [*sorted(path.stem for path in scripts), *(f"generated/seed-{seed}" for seed in range(1, 6))]
        self.assertEqual([line.split()[0] for line in done.stdout.splitlines()], names)

    def test_without_a_submission_both_say_what_to_do(self) -> None:
        for name, option in (("ovid-grade", "--submission DIR"), ("ovid-master", "--directory DIR")):
            with self.subTest(name):
                done = self.run_command(name)
                self.assertEqual((done.returncode, done.stdout), (2, ""))
                self.assertIn(f"{name} {option}", done.stderr)

    def test_the_master_runs_a_script(self) -> None:
        script = self.empty / "mine.input"
        script.write_text(f"0 start 1 {free_ports(1)[0]}\n0 broadcast hello\n0 get\n")
        submission = self.empty / "submission"
        shutil.copytree(CHECKOUT / "examples" / "starters" / "python", submission)
        done = self.run_command("ovid-master", "--directory", submission, script)
        self.assertEqual((done.returncode, done.stdout), (0, "messages hello\n"), done.stderr)
        self.assertTrue((self.empty / ".local/state/ovid/run").is_dir())

    def test_records_are_kept_where_the_user_keeps_states(self) -> None:
        state = self.folder / "state"
        script = self.empty / "mine.input"
        script.write_text("sleep 0\n")
        done = self.run_command("ovid-master", "--directory", ".", script, XDG_STATE_HOME=str(state))
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertTrue((state / "ovid" / "run").is_dir())

    def test_users_chat(self) -> None:
        fake = CHECKOUT / "clients" / "python" / "tests"
        done = self.run_command("python", "-c", CHAT, fake, self.commands / "ovid-chat")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertIn("hello from ann", done.stdout.partition("-- bob")[2])

    def test_the_version_is_that_of_the_servers(self) -> None:
        ask = "from importlib.metadata import version; print(version('ovid-toolkit'))"
        found = re.search(r'^version = "(.+)"', (CHECKOUT / "Cargo.toml").read_text(), re.MULTILINE)
        self.assertIsNotNone(found)
        self.assertEqual(self.run_command("python", "-c", ask).stdout.strip(), found[1])

    def test_nothing_is_left_in_the_checkout(self) -> None:
        left = [path for name in ("*.egg-info", "build", "dist") for path in CHECKOUT.glob(name)]
        self.assertEqual(left, [])


class Dependencies(unittest.TestCase):
    def test_the_chat_client_has_the_version_of_the_servers(self) -> None:
        wanted = re.compile(r'^version = ".+"', re.MULTILINE)
        files = ("Cargo.toml", "clients/python/pyproject.toml")
        self.assertEqual(*(wanted.search((CHECKOUT / name).read_text())[0] for name in files))

    def test_they_are_those_of_the_chat_client(self) -> None:
        wanted = re.compile(r"^(?:dependencies|terminal) = .*", re.MULTILINE)
        both = [
            wanted.findall((CHECKOUT / name / "pyproject.toml").read_text())
            for name in ("", "clients/python")
        ]
        self.assertEqual(len(both[0]), 2)
        self.assertEqual(*both)
