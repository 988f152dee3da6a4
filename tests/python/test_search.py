"""The faults that react to servers, the limit on messages, and the grader's search."""

import json
import random
import shlex
import shutil
import subprocess
import sys
import unittest

import packages  # noqa: F401
from grading_support import CHECKOUT, grade
from probe_support import START
from test_relay import CONNECT
from test_virtual_time import InVirtualTime

from ovid_grader.lab import lab_folder, search_scripts
from ovid_master.script import faults, labs, survey

LABS = ["chatroom", "commit", "paxos", "raft", "chain", "bayou"]
ECHO = """
    0 do echo = lambda: [link.send(b"ping") for _ in iter(lambda: link.recv(9), b"")]
    1 do echo = lambda: [link.send(b"pong") for _ in iter(lambda: link.recv(9), b"")]
    0 do import threading; link.settimeout(None); threading.Thread(target=echo).start()
    1 do import threading; link.settimeout(None); threading.Thread(target=echo).start()
    0 do link.send(b"ping")
    sleep 60000
"""


class Scripts(unittest.TestCase):
    def test_mistakes_are_explained(self):
        for line, reason in (
            ("kill", "expected `kill <id> [after <n>]`"),
            ("kill 0,1", "expected `kill"),
            ("kill 0 after", "expected `kill"),
            ("disrupt 10 1", "expected `disrupt"),
            ("disrupt soon 1 reset", "0 to 3600000 milliseconds"),
            ("disrupt 10 1 reset,heal", "'heal' is not one of partition"),
            ("disrupt 10 1 reset clever", "'clever' is not one of rare"),
        ):
            with self.subTest(line), self.assertRaises(faults.FaultError) as caught:
                faults.parse(line.split())
            self.assertIn(reason, str(caught.exception))

    def test_a_lab_must_list_each_fault(self):
        found = survey.survey(b"addReplica 10000\nkill 0\ndisrupt 5 1 delay,pause\n", labs.find("chain"))
        self.assertEqual([text.split()[0] for text in found.objections.values()], ["`kill`", "`pause`"])

    def test_all_scripts_of_the_search_are_valid_and_within_the_fault_model(self):
        for name in LABS:
            model, lab = lab_folder.find(name).model, labs.find(name)
            for seed in range(40):
                script = "\n".join(search_scripts.script(model, lab, random.Random(seed)))
                found = survey.survey(script.encode(), lab)
                self.assertEqual((found.has_mistakes, found.objections), (False, {}), (name, seed))


class Commands(InVirtualTime):
    def test_a_killed_server_gets_no_notice_and_can_restart(self):
        self.check(f"""{CONNECT}
            0 do open("kept", "w").write("a"); late = open("lost", "w"); late.write("b")
            kill 0
            1 show link.recv(9) -> b''
            0 start 10003
            0 show open("kept").read(), open("lost").read() -> ('a', '')
        """)

    def test_a_kill_can_fall_between_a_message_and_a_write(self):
        for count, written in ((1, ""), (2, "a"), (3, "ab")):
            self.check(f"""{CONNECT}
                0 do import threading; f = os.open("log", os.O_WRONLY | os.O_CREAT)
                0 do threading.Timer(0.1, lambda: (link.send(b"yes"), os.write(f, b"a"), os.write(f, b"b"))).start()
                kill 0 after {count}
                1 show link.recv(9) -> b'yes'
                0 start 10003
                0 show open("log").read() -> {written!r}
            """)

    def test_a_kill_cuts_a_split_write(self):
        self.check(f"""{CONNECT}
            split 0 1
            0 do link.send(b"ab")
            kill 0
            sleep 100
            1 show link.recv(9), link.recv(9) -> (b'a', b'')
        """)

    def test_pace_none_leaves_out_the_pauses(self):
        self.describe(seconds={"start": 1, "line": 5, "end": 0, "ready": 0})
        steps = """
            pace none
            0 do began = time.time()
            0 show round(time.time() - began) -> 0
            pace normal
            0 show round(time.time() - began) -> 5
        """
        self.check(steps, "--pace", "lab")

    def test_reacting_needs_virtual_time(self):
        self.master_options = ()
        done = self.master(f"{START}disrupt 10 1 reset\n")
        self.assertEqual((done.returncode, "it needs --virtual-time" in done.stderr), (1, True), done.stderr)

    def test_an_endless_exchange_fails_only_where_the_lab_states_a_limit(self):
        self.describe(**{"messages per second": 100})
        done = self.grade_steps(f"{CONNECT.strip()}\n{ECHO.strip()}", "--virtual-time")
        self.assertRegex(done.stdout, r"^test wrong \(4\d\.\d s virtual")
        self.assertRegex(
            done.stdout, r"sent server \d \d+ messages in \d\.\d s, and the limit is 100 per second"
        )
        self.assertRegex(done.stdout, r"the last one: p.ng\n.* replied as often, last with: p.ng")
        self.describe()
        done = self.grade_steps(
            f"{CONNECT.strip()}\n{ECHO.strip()}".replace("60000", "9000"), "--virtual-time"
        )
        self.assertRegex(done.stdout, r"^test correct .*\n.* ran in real time .* the limit is 250 per second")

    def test_the_recorded_lines_repeat_a_disrupted_run(self):
        def run(lines):
            record = self.folder / "record"
            command = [sys.executable, CHECKOUT / "master/master.py", "--lab", "raft", "--virtual-time"]
            script = "".join(f"{line}\n" for line in lines).encode()
            subprocess.run(
                [*command, "--history", "--record", record], input=script, capture_output=True, check=True
            )
            return [json.loads(line) for line in record.read_text().splitlines()]

        start = ["pace none", *(f"{each} start 3 1000{each}" for each in range(3)), "0 msg 0 a", "1 msg 1 b"]
        kinds = [*faults.ALL_KINDS * 2, *[",".join(faults.ALL_KINDS)] * 4]
        first = run([*start, *(f"disrupt 900 {seed} {kind}" for seed, kind in enumerate(kinds))])
        lines = [line for event in first if event["event"] == "expanded" for line in event["lines"]]
        self.assertLessEqual({"sleep", "partition", "delay", "kill"}, {line.split()[0] for line in lines})
        self.assertEqual(run([*start, *lines])[-1], first[-1])


class Search(InVirtualTime):
    def mutant(self, folder, file, old, new):
        copy = shutil.copytree(CHECKOUT / "labs" / folder, self.folder / "mutant")
        text = (copy / file).read_text()
        self.assertEqual(text.count(old), 1)
        (copy / file).write_text(text.replace(old, new))
        return copy

    def search(self, lab, submission, *words):
        words = ["--virtual-time", "-k", "generated/seed-1", "--failures", self.folder / "failed", *words]
        return grade("--lab", lab, submission, *words).stdout

    def assert_found(self, promise, lab, submission):
        said = self.search(lab, submission, "--search", 30, "--shrink-seconds", 3)
        self.assertRegex(
            said, f'(?s)^generated/seed-1 wrong .*broken promise "{promise}".*the search found this'
        )
        saved = (self.folder / "failed/mutant/seed-1.input").read_text()
        self.assertNotRegex(saved, "disrupt| after ")
        command = shlex.split(said.partition("to run it: ")[2].splitlines()[0])
        again = subprocess.run(command, capture_output=True, text=True, cwd="/", check=False)
        self.assertRegex(again.stdout, f'(?s)^seed-1 wrong .*broken promise "{promise}"')

    def test_a_raft_that_saves_only_when_told_to_crash(self):
        late = self.mutant("raft/solution", "storage.py", "        self._file.flush()\n", "")
        self.assert_found("(One log|Acknowledged is final)", "raft", late)

    def test_a_raft_whose_candidates_vote_for_their_rivals(self):
        vote = "self.storage.save_vote(self.term + 1, "
        generous = self.mutant("raft/solution", "raft.py", f"{vote}self.me)", f"{vote}None)")
        self.assert_found("(One log|Acknowledged is final)", "raft", generous)

    def test_a_server_that_cannot_read_its_log_after_a_kill(self):
        careless = self.mutant("commit/reference", "state.py", 'f"{path}.new", "w"', 'path, "w"')
        state = careless / "state.py"
        state.write_text(state.read_text().replace('os.replace(f"{path}.new", path)', ""))
        self.assert_found("Restart", "commit", careless)

    def test_a_chat_room_that_strips_messages(self):
        command = 'verb, _, text = line.partition(b" ")'
        strips = self.mutant("chatroom/reference", "server.py", command, command + "; text = text.lstrip()")
        self.assert_found("Delivery", "chatroom", strips)

    def test_the_references_pass_with_power_loss(self):
        for lab in LABS:
            with self.subTest(lab):
                folder = CHECKOUT / "labs" / lab / ("solution" if lab == "raft" else "reference")
                said = self.search(lab, folder, "--search", 2, "--power-loss")
                self.assertRegex(said, r"^generated/seed-1 correct .*; searched 2 more scripts\)\n1 of 1")

    def test_a_lab_gets_a_search_from_its_generator(self):
        (self.lab / "model.py").write_text(TIRED_MODEL)
        self.assertRegex(self.search(self.lab, self.submission, "--search", 0), "^generated/seed-1 correct")
        said = self.search(self.lab, self.submission)
        self.assertRegex(
            said, r'(?s)^generated/seed-1 wrong .*broken promise "Stamina".*the search found this'
        )


# The servers count as wrong once they have run for longer than any generated script.
TIRED_MODEL = """
from history import HEARD, Violation

def check(history):
    for event in history.events:
        if event.kind == HEARD and event.text == "= True":
            return Violation("Stamina", "the server is tired", [event])

def generate(rng):
    return ["0 start 10000", "0 do began = time.time()", *["0 show time.time() - began > 4"] * 5]
"""

if __name__ == "__main__":
    unittest.main()
