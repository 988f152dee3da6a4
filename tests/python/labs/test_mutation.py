"""Mechanical mutants of a lab's reference, and the check that grades them."""

import json

import packages  # noqa: F401
from echo_lab import write
from grading_support import CHECKOUT, DEFAULT_CLOCK, WithFolder, grade
from scripts.test_virtual_time import InVirtualTime

from ovid_grader.lab import lab_folder, mutants

SERVER = """import socket, sys

def answer(word, heard):
    heard.append(word)
    return "said " + (word if len(word) < 3 else "long") + " " * (word == "a")

master = socket.create_server(("127.0.0.1", int(sys.argv[1]))).accept()[0]
for line in master.makefile():
    master.sendall(f"{answer(line.split()[1], [])}\\n".encode())
"""
LAB = {
    "verbs": {
        "start": {"does": "start", "arguments": ["port"], "run": "./process {port}"},
        "say": {"arguments": ["word"], "answer": "said"},
    },
    "answers": {"said": "print word"},
}


class Mutants(WithFolder):
    def test_each_operator_changes_one_place(self):
        source = "def f(é, b):\n    assert é > b\n    é.x = 'é' if é <= b + 1 and (\n b) else 0\n    y = 1\n"
        (self.folder / "a.py").write_text(source, encoding="utf-8")
        found = mutants.of_folder(self.folder)
        self.assertEqual(
            [
                mutant.source.decode().split("\n", 2)[2].removesuffix("\n    y = 1\n").strip()
                for mutant in found
            ],
            [
                "pass",
                "é.x = 'é' if (b) else 0",
                "é.x = 'é' if (é <= b + 1) else 0",
                "é.x = 'é' if (é < b + 1) and (\n b) else 0",
                "é.x = 'é' if é <= (b) and (\n b) else 0",
            ],
        )

    def test_the_labs_mutants_compile_and_each_reason_names_one(self):
        for name in ("chatroom", "commit", "paxos", "raft", "chain", "bayou"):
            found = mutants.of_folder(CHECKOUT / lab_folder.find(name).reference())
            for mutant in found:
                compile(mutant.source, mutant.name, "exec")
            path = CHECKOUT / "labs" / name / "wrong" / "survivors.json"
            reasons = json.loads(path.read_text()) if path.exists() else {}
            self.assertEqual(set(reasons) - {mutant.name for mutant in found}, set())


class Check(InVirtualTime):
    def test_a_survivor_needs_a_reason(self):
        files = {
            "lab.json": json.dumps(LAB),
            "solution/process": '#!/bin/sh\nexec python3 -S server.py "$@"\n',
            "solution/stopall": "#!/bin/sh\n",
            "solution/server.py": SERVER,
            "tests/one.input": "0 start 10000\n0 say abc\n",
            "tests/one.output": "long\n",
        }
        words = [DEFAULT_CLOCK, "--lab", write(self.folder / "echo", files), "--check", "--mutants", 9]
        done = grade(*words)
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertIn("killed     server.py answer: len(word) < 3 -> len(word) <= 3", done.stdout)
        self.assertIn("unchanged  server.py answer: heard.append(word) -> pass", done.stdout)
        survivor = "server.py answer: word == 'a' -> word != 'a'"
        self.assertIn(f"survived   {survivor}", done.stdout)
        write(self.folder / "echo", {"wrong/survivors.json": json.dumps({survivor: "Spaces are ignored."})})
        done = grade(*words)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn("3 of 3 mutants: 2 change the messages, of which 1 were killed", done.stdout)
