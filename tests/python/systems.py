"""What the tests of `ovid test` share."""

import json
import os
import shlex
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import restricted

CHECKOUT = Path(__file__).resolve().parents[2]
OVID = os.environ.get("OVID_BIN") or str(CHECKOUT / "target" / "debug" / "ovid")
EXAMPLES = CHECKOUT / "examples" / "systems"
# Otherwise a search would write into the checkout, or begin with the failure of an earlier one.
os.environ["OVID_SAVED_FAILURES"] = "off"

# Answers everything by itself, so that a test needs no working server. It only pings its server.
ECHO = """#!/usr/bin/env python3
import json, socket, sys
ping = socket.socket(type=socket.SOCK_DGRAM)
for line in sys.stdin:
    ping.sendto(b"ping", (sys.argv[1], 8001))
    message = json.loads(line)
    body = message["body"]
    reply = {**body, "type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True)
"""
NOT_LINEARIZABLE = "The first operation below cannot be placed"
LOST = r"without \d+, which n\d had acknowledged"
LISTEN = """import os, socket, threading, time
pong = socket.socket(type=socket.SOCK_DGRAM)
pong.bind(("0.0.0.0", 8001))
threading.Thread(target=lambda: [pong.sendto(*pong.recvfrom(9)) for _ in iter(int, 1)], daemon=True).start()
listener = socket.create_server(("0.0.0.0", 8000))
"""


class InFolder(unittest.TestCase):
    program = OVID
    crash_points = ("--crash-points=0",)

    def setUp(self):
        self.folder = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.folder)

    def ovid(self, *words, status, prefix=(), **variables):
        # The sweep is most of a search's cost. One that finds nothing needs it only if it is the subject.
        if status != 1 and "--seeds" in words and not any("--crash-point" in str(it) for it in words):
            words = (*self.crash_points, *words)
        # Other tests use the other cores, and a second job would repeat the start and run seeds beyond a failure.
        flags = {str(it).partition("=")[0] for it in words}
        if "--seeds" in flags and "--jobs" not in flags:
            words = ("--jobs=1", *words)
        done = subprocess.run(
            [*prefix, self.program, "test", *map(str, words)],
            cwd=self.folder,
            env={**os.environ, **variables},
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout + done.stderr

    def report(self, *words, status, **variables):
        self.ovid("--json", "report.json", *words, status=status, **variables)
        return json.loads((self.folder / "report.json").read_text())

    def require(self, program):
        if not shutil.which(program):
            self.skipTest(f"{program} is not installed; .ci/tools installs it")

    def with_postgresql(self):
        """The options of a run that has PostgreSQL's programs, which refuse to work for root."""
        programs = next(Path("/usr/lib/postgresql").glob("*/bin"), "PostgreSQL")
        self.require(f"{programs}/initdb")
        options = {"PATH": f"{programs}:/usr/bin:/bin"}
        if os.geteuid() == 0:
            shutil.chown(self.folder, restricted.NOBODY)
            options["prefix"] = restricted.command("user")
            # That user may be unable to reach the checkout.
            (self.folder / "store").mkdir()
            shutil.chown(self.folder / "store", restricted.NOBODY)
            self.program = shutil.copy(self.program, self.folder / "store")
        return options

    def put(self, name, text):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755 if text.startswith("#!") else 0o644)

    def failure(self, *words, **variables):
        return self.report("--seeds", 40, "--shrink-limit", 0, *words, status=1, **variables)["shown"]["text"]

    def edit(self, name, old, new):
        text = (self.folder / name).read_text()
        self.assertIn(old, text)
        (self.folder / name).write_text(text.replace(old, new))

    def check_replay(self, shown, **variables):
        self.assertTrue(shown["repeatable"], shown["text"])
        again = self.report(*shlex.split(shown["replay"])[2:], status=1, **variables)["shown"]
        self.assertEqual((again["hash"], again["findings"]), (shown["hash"], shown["findings"]))
