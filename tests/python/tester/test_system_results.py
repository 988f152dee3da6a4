"""What `ovid test` leaves behind: no secret, no files of killed commands, and nothing for Git to add."""

import base64
import re
import shlex
import subprocess
import sys
from xml.etree import ElementTree

from compose_support import WithProject
from systems import InFolder

UNITTEST = ["--", sys.executable, "-m", "unittest"]
SEARCH = ["--seeds=4", "--shrink-limit=0", "--saved-failures=on", "--junit=junit.xml"]
# No canary may be a constant, because the results have the host's bytecode cache.
LEAKS = """import os, random, unittest
PASSWORD, WORD = os.environ["DB_PASSWORD"], os.environ["MAIL_PASS"]
class Leaks(unittest.TestCase):
    pass
def leak(self):
    print(f"password={PASSWORD} got {WORD} and a {WORD}monger", flush=True)
    print("curl -u ann:" + "U5ERU5ER".lower(), "-H 'X-Api-Key: " + "K3YK3YK3Y".lower() + "'", flush=True)
    open("session", "w").write(PASSWORD)
    self.assertTrue(random.randrange(2), f"cannot log in with {PASSWORD}")
setattr(Leaks, "test_" + PASSWORD, leak)
for name in "test[token=a]", "test[token=b]":
    setattr(Leaks, name, lambda self: None)
"""
# A server that cannot restart, and that logs in again and again.
LOGINS = """faults = ["kill"]
time-limit = 2
fault-interval = 0.3
env = { DB_PASSWORD = "%s" }
[servers]
count = 1
ready = "true"
run = "sh server"
[test]
once = "sleep 2"
"""
SERVER = """test -e started && echo "cannot use $DB_PASSWORD" && exit 3
while :; do echo >>started; echo >>"user-$DB_PASSWORD"; rm user-*; sleep 0.3; done
"""


class Secrets(InFolder):
    def check_hidden(self, canaries, text, inputs=()):
        """No canary is in the text, or in the name or the contents of any file."""
        files = [it for it in self.folder.rglob("*") if it.is_file() and it not in inputs]
        for name, data in [
            ("the terminal", text.encode()),
            *((it, bytes(it) + it.read_bytes()) for it in files),
        ]:
            self.assertEqual(re.findall(f".{{0,60}}(?:{canaries})".encode(), data), [], name)


class Suites(Secrets):
    def test_no_file_has_a_secret_and_every_test_keeps_its_identity(self):
        self.put("test_leaks.py", LEAKS)
        subprocess.run(["git", "init", "-q"], cwd=self.folder, check=True)
        variables = {"DB_PASSWORD": "hunter2", "MAIL_PASS": "fish"}
        words = [*SEARCH, "--syscall-log", "--json=report.json", *UNITTEST]
        text = self.ovid(*words, status=1, **variables)
        self.check_hidden(r"hunter|\bfish\b|u5eru5er|k3yk3y", text)
        log = (self.folder / ".ovid-store/latest/log.txt").read_text()
        self.assertIn("password=(hidden) got (hidden) and a fishmonger", log)
        status = subprocess.check_output(["git", "status", "--porcelain"], cwd=self.folder, text=True)
        self.assertNotIn("store", status)

        report = self.report(
            "--merge", (self.folder / "report.json").rename(self.folder / "1.json"), status=1
        )
        names = sorted(it["name"].rpartition(".")[2] for it in report["tests"])
        self.assertEqual(names, ["test[token=a]", "test[token=b]", "test_@hidden:DB_PASSWORD@"])
        cases = ElementTree.parse(self.folder / "junit.xml").getroot()[1]
        self.assertEqual(sorted(it.get("name").rpartition(".")[2] for it in cases), names)
        one = ["--seed", report["shown"]["seed"], "--test", report["tests"][0]["name"], *UNITTEST]
        (self.folder / "1.json").unlink()
        self.assertIn("cannot log in with (hidden)", self.ovid(*one, status=1, **variables))
        saved = ["--saved=ovid-regressions", "--jobs=1", *UNITTEST]
        self.assertIn("still fails", self.ovid(*saved, status=1, **variables))

    def test_a_command_with_secrets_is_hidden_but_can_be_repeated(self):
        variables = {"API_TOKEN": "it's-t0ken"}
        script = 'echo "$@" | base64; test $(od -An -N1 -tu1 /dev/urandom) -lt 128'
        command = ["--", "sh", "-c", script, "-", variables["API_TOKEN"]]
        shown = self.report(*SEARCH, *command, status=1, **variables)["shown"]
        self.check_hidden("t0ken|" + base64.b64encode(b"it's-t0ke").decode(), "")
        self.check_replay(shown, **variables)
        self.assertIn("the variable API_TOKEN", self.ovid(*shlex.split(shown["replay"])[2:], status=2))
        renewed = ["--saved=ovid-regressions", "--jobs=1", *command[:-1], "n3w-value"]
        self.assertIn("still fails", self.ovid(*renewed, status=1, API_TOKEN="n3w-value"))

        # No variable has this one, so only the command on the terminal can repeat the run.
        text = self.ovid(
            "--seed=1",
            "--json=r.json",
            "--",
            "sh",
            "-c",
            "! A_KEY=k3y-value echo curl -u ann:pa55word",
            status=1,
        )
        (replay,) = {line.strip() for line in text.splitlines() if "pa55word" in line}
        self.check_hidden("pa55word|k3y-value", "")
        self.assertNotIn("NOT THE SAME", self.ovid("--json=r.json", *shlex.split(replay)[2:], status=1))
        self.assertIn(
            "put it back", self.ovid(*shlex.split(replay.replace("pa55word", "(hidden)"))[2:], status=2)
        )


class Systems(Secrets):
    def test_a_trigger_has_no_secret_and_fires_with_another(self):
        self.put("system.toml", LOGINS % "swordfish")
        self.put("server", SERVER)
        text = self.ovid(*SEARCH, "--json=report.json", status=1)
        self.check_hidden("swordfish", text, [self.folder / "system.toml"])
        self.assertIn('user"', next(self.folder.glob("ovid-regressions/*")).read_text())
        self.put("system.toml", LOGINS % "marlin")
        self.edit("server", "exit 3", ":")
        self.assertIn(
            "each fault or hold happened", self.ovid("--saved=ovid-regressions", "--attempts=4", status=0)
        )


class Compose(WithProject, Secrets):
    def test_the_variables_of_a_service_are_known(self):
        command = "sh -c 'echo got $$DB_PASSWORD; exit 1'"
        self.project(f'web: {{image: app, environment: {{DB_PASSWORD: swordfish}}, command: "{command}"}}')
        inputs = list(self.folder.rglob("*"))
        text = self.ovid("--seed=1", status=2) + self.ovid("--init", "new.toml", status=0)
        self.assertIn("got (hidden)", text)
        self.check_hidden("swordfish", text, inputs)


class Store(InFolder):
    def test_a_killed_command_leaves_nothing_after_the_next_and_a_living_one_is_spared(self):
        words = [self.program, "test", "--jobs=1", "--seeds=999999", "--", "true"]
        with subprocess.Popen(words, cwd=self.folder, stderr=subprocess.PIPE) as living:
            try:
                while b"seed" not in living.stderr.readline():
                    self.assertIsNone(living.poll())
                (running,) = self.folder.glob(".ovid-store/.running-*")
                self.ovid("--seeds=2", "--", "true", status=0)
                self.assertTrue((running / ".gitignore").exists())
            finally:
                living.kill()
        # Its programs die with it, but may still share its lock for a moment.
        subprocess.run(["flock", running / ".ovid-lock", "true"], check=True)
        self.ovid("--seeds=2", "--", "true", status=0)
        self.assertEqual(list(self.folder.glob(".ovid-store/.running-*")), [])
