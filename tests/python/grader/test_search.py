"""The faults that react to servers, the limit on messages, and the grader's search."""

import itertools
import json
import random
import shlex
import shutil
import subprocess
import sys
import unittest
from collections import Counter
from unittest import mock

import packages  # noqa: F401
import tiers
from grading_support import CHECKOUT, grade
from probe_support import START
from scripts.test_relay import CONNECT
from scripts.test_virtual_time import InVirtualTime

from ovid_grader.judge import smaller
from ovid_grader.judge.shrink import Shrinker
from ovid_grader.lab import lab_folder, lab_model, ranges, search_scripts
from ovid_grader.lab.history import HEARD, Event, Violation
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
            ("await step 0 of 1 within 5", "expected `await <step n | a hold | answer word> of"),
            ("await step 1 of 1 within soon", "0 to 3600000 milliseconds"),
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
                rng = ranges.Dice.of(str(seed), seed) if seed < 30 else random.Random(seed)
                script = "\n".join(search_scripts.script(model, lab, rng))
                found = survey.survey(script.encode(), lab)
                self.assertEqual((found.has_mistakes, found.objections), (False, {}), (name, seed))

    def test_each_assignment_states_its_ranges_and_every_grade_reaches_their_ends(self):
        for name in LABS:
            model, lab, values = lab_folder.find(name).model, labs.find(name), set()
            page = CHECKOUT / ("docs/lab/chatroom.md" if name == "chatroom" else f"labs/{name}/README.md")

            def cover(each, *arguments, values=values, original=ranges.Range.cover):
                values.add((each, value := original(each, *arguments)))
                return value

            with mock.patch.object(ranges.Range, "cover", cover):
                for turn in range(20):
                    search_scripts.script(model, lab, ranges.Dice.of("any seed", turn))
            for each in sys.modules[f"model_of_{name}"].RANGES:
                self.assertIn(f"| {each.name} | {each.low:,} | {each.high:,} |", page.read_text())
                drawn = [value for other, value in values if other == each]
                self.assertEqual((min(drawn), max(drawn)), (each.low, each.high), (name, each))

    def test_a_draw_reaches_every_order_of_magnitude(self):
        rng, sizes = random.Random(1), ranges.Range("size", 0, 9999)
        digits = Counter(len(str(sizes.draw(rng))) for _ in range(1000))
        self.assertEqual(sorted(digits), [1, 2, 3, 4])
        self.assertGreater(min(digits.values()), 150)

    def test_a_grade_sweeps_all_points(self):
        taken = [ranges.sweep(ranges.Dice.of("any seed", turn), range(20), 3) for turn in range(7)]
        self.assertEqual({point for points in taken for point in points}, set(range(20)))


class Reading(unittest.TestCase):
    def test_long_answers_are_shown_around_their_difference(self):
        answers = [Event(HEARD, 1, 1, 0, "chatLog " + "word," * 200 + end + ",more" * 200) for end in "AB"]
        _, first, second = lab_model.explain(Violation("One log", "they differ", answers))
        self.assertRegex(first, r"said: \[908 characters\] [a-z,]+,A,[a-z,]+ \[901 more characters\]$")
        self.assertIn("word,B,more", second)

    def test_a_race_is_found_again_with_other_seeds_and_fewer_servers(self):
        starts = [f"{server} start 5 1000{server}" for server in range(5)]
        noise = [f"{number % 5} msg {number} word" for number in range(200)]
        noise += [f"-1 waitForAck {number}" for number in range(195, 200)]
        lines = [*starts, *noise, "await step 2 of 4 within 9", "partition 0,1,2 3,4", "4 get chatLog"]

        def fails_at(failure):
            words = [line.split()[0 if line[0].isalpha() else 1] for line in failure.lines]
            has_race = words[-3:] == ["await", "partition", "get"] and words.count("msg") >= 20
            return len(words) if has_race and failure.seed % 3 == 0 else None

        shrinker = Shrinker(labs.find("raft"), None, 1, 3000, itertools.count().__next__)
        found = smaller.shortest(shrinker, smaller.Failure(lines, 3), fails_at)
        self.assertLess(len(found.lines), 30)
        sent, awaited = ({line.split()[2] for line in found.lines if it in line} for it in ("msg", "waitFor"))
        self.assertLessEqual(awaited, sent)
        self.assertTrue(fails_at(found))
        self.assertEqual(found.lines[:3], [f"{each} start 3 {found.lines[each][-5:]}" for each in range(3)])
        self.assertEqual(found.lines[-3::2], ["await step 2 of 2 within 9", "2 get chatLog"])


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

    def test_pace_none_does_not_wait_for_a_paused_server(self):
        lines = [
            "pace none",
            "0 show time.sleep(0.5)",
            "pause 0",
            "1 show 1",
            "1 show 2",
            "sleep 10",
            "resume 0",
        ]
        done = self.master(START + "\n".join([*lines, "1 show 3\n"]))
        self.assertEqual((done.stdout.split(), done.returncode), (["1", "2", "None", "3"], 0), done.stderr)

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
        self.assertLessEqual(
            {"sleep", "await", "partition", "delay", "kill", "drop", "duplicate"},
            {line.split()[0] for line in lines},
        )
        self.assertEqual(run([*start, *lines])[-1], first[-1])


class Search(InVirtualTime):
    def mutant(self, folder, file, old, new):
        copy = shutil.copytree(CHECKOUT / "labs" / folder, self.folder / "mutant")
        text = (copy / file).read_text()
        self.assertEqual(text.count(old), 1)
        (copy / file).write_text(text.replace(old, new))
        return copy

    def search(self, lab, submission, *words, test="generated/seed-1"):
        words = ["--virtual-time", "-k", test, "--failures", self.folder / "failed", *words]
        return grade("--lab", lab, submission, *words).stdout

    def assert_found(self, promise, lab, submission):
        said = self.search(lab, submission, "--search", 30, "--shrink-seconds", 3)
        self.assertRegex(
            said, f'(?s)^generated/seed-1 wrong .*broken promise "{promise}".*the search found this'
        )
        saved = (self.folder / "failed/mutant/seed-1.input").read_text()
        self.assertNotIn("disrupt", saved)
        command = shlex.split(said.partition("to run it: ")[2].splitlines()[0])
        again = subprocess.run(command, capture_output=True, text=True, cwd="/", check=False)
        self.assertRegex(again.stdout, f'(?s)^seed-1 wrong .*broken promise "{promise}"')

    @tiers.release_only
    def test_a_raft_that_saves_only_when_told_to_crash(self):
        late = self.mutant("raft/solution", "storage.py", "        self._file.flush()\n", "")
        self.assert_found("(One log|Acknowledged is final)", "raft", late)

    @tiers.release_only
    def test_a_raft_whose_candidates_vote_for_their_rivals(self):
        vote = "self.storage.save_vote(self.term + 1, "
        generous = self.mutant("raft/solution", "raft.py", f"{vote}self.me)", f"{vote}None)")
        self.assert_found("(One log|Acknowledged is final)", "raft", generous)

    @tiers.release_only
    def test_a_server_that_cannot_read_its_log_after_a_kill(self):
        careless = self.mutant("commit/reference", "state.py", 'f"{path}.new", "w"', 'path, "w"')
        state = careless / "state.py"
        state.write_text(state.read_text().replace('os.replace(f"{path}.new", path)', ""))
        self.assert_found("Restart", "commit", careless)

    @tiers.release_only
    def test_a_raft_that_sends_its_whole_backlog_in_one_datagram(self):
        greedy = self.mutant("raft/solution", "raft.py", "first + self.BATCH_MAX", "")
        said = self.search("raft", greedy, "--shrink-seconds", 0)
        self.assertRegex(said, "(?s)^generated/seed-1 wrong .*does not show.*with its script 3")

    @tiers.release_only
    def test_a_raft_whose_candidates_keep_the_votes_of_earlier_terms(self):
        kept = "None, self.votes if self.role == CANDIDATE else set(), 0.0"
        hoarder = self.mutant("raft/solution", "raft.py", "None, set(), 0.0", kept)
        said = self.search("raft", hoarder, "--shrink-seconds", 0, test="generated/seed-2")
        self.assertRegex(said, '(?s)^generated/seed-2 wrong .*"(One log|Acknowledged is final)"')

    @tiers.release_only
    def test_a_commit_server_that_writes_its_log_late(self):
        save = "self.state.save(self.log_path)"
        late = self.mutant(
            "commit/reference", "node.py", save, f"asyncio.get_running_loop().call_later(0.1, lambda: {save})"
        )
        said = self.search("commit", late, "--shrink-seconds", 0)
        self.assertRegex(said, '(?s)^generated/seed-1 wrong .*"Total failure".*with its script 1')

    def test_published_states_explain_a_failure_and_never_cause_one(self):
        state = '{"state": {"term": raft.term, "role": ROLE, "vote": VOTE}}'
        for role, vote, note in (
            ("raft.role", "raft.storage.voted_for", None),
            ('"Leader"', "-1", "has two leaders"),
            ("raft.role", "len(chat.words)", "voted twice in term"),
        ):
            shown = state.replace("ROLE", role).replace("VOTE", vote)
            printing = f"        print(__import__('json').dumps({shown}), flush=True)\n        for ack in"
            server = self.mutant("raft/solution", "server.py", "        for ack in", printing)
            words = ["-k", "1-election/three-servers", "--runs", self.folder / "runs", "--virtual-time"]
            said = grade("--lab", "raft", server, *words).stdout
            self.assertIn("1 of 1 correct", said)
            self.assertEqual("break an invariant" in said, note is not None, said)
            self.assertIn(note or "", said)
            shutil.rmtree(server)

    def test_the_search_saves_a_script_that_only_breaks_an_invariant(self):
        # Only the search's scripts have words that begin with m.
        state = '{"state": {"term": 5 - any(word[0] == "m" for word in chat.words)}}'
        printing = f"        print(__import__('json').dumps({state}), flush=True)\n        for ack in"
        server = self.mutant("raft/solution", "server.py", "        for ack in", printing)
        said = self.search("raft", server, "--search", 1, "--runs", self.folder / "runs")
        self.assertRegex(
            said, "(?s)^generated/seed-1 correct .*script 1, the published states break.*in term 4"
        )
        self.assertLess(len((self.folder / "failed/mutant/seed-1.input").read_text().splitlines()), 100)
        command = shlex.split(said.partition("to run it: ")[2].splitlines()[0])
        again = subprocess.run(command, capture_output=True, text=True, cwd="/", check=False)
        self.assertRegex(again.stdout, "(?s)^seed-1 correct .*break an invariant.*in term 4", again.stderr)

    def test_a_saved_failure_that_passes_is_tried_with_other_seeds(self):
        (self.lab / "model.py").write_text(TIRED_MODEL)
        script = "0 start 10000\n0 show os.urandom(1)[0] < {}\n"
        (self.lab / "tests/test.output").write_text("(promises only)\nfailed with the hash 123abc\n")
        for below, verdict, more in (
            (0, "correct", "searched 20 more"),
            (64, "wrong", "found this with --seed"),
        ):
            (self.lab / "tests/test.input").write_text(script.format(below))
            seeds = (
                grade(
                    "--lab", self.lab, self.submission, "--virtual-time", "-k", "test", "--seed", seed
                ).stdout
                for seed in range(20)
            )
            said = next(each for each in seeds if "proves nothing" in each)
            self.assertRegex(said, f"(?s)^test {verdict} .*{more}")

    def test_a_saved_failure_may_end_with_a_wait_that_only_a_bug_can_satisfy(self):
        tests, solution = self.folder / "saved", CHECKOUT / "labs/raft/solution"
        tests.mkdir()
        starts = "".join(f"{server} start 3 1000{server}\n" for server in range(3))
        for name, asked, rest in (
            ("minority", 0, ""),
            ("majority", 1, ""),
            ("unfinished", 0, "1 get chatLog\n"),
        ):
            script = f"{starts}partition 0 1,2\n{asked} msg 1 a\n-1 waitForAck 1\n{rest}"
            (tests / f"{name}.input").write_text(script)
            (tests / f"{name}.output").write_text(
                '(promises only)\nbroken promise "a"\nfailed with the hash 1\n'
            )
        silent = self.mutant("raft/solution", "server.py", "        for ack in", "        for ack in [] and")
        for server, verdict in ((solution, "correct"), (silent, "wrong")):
            said = grade("--lab", "raft", server, "--tests", tests, "--virtual-time", "--search", 0).stdout
            self.assertRegex(said, f"(?ms)^majority {verdict} .*^minority correct .*^unfinished wrong ")
            self.assertRegex(said, "(?ms)^minority correct .*the last line got no answer.*^unfinished")

    def test_a_change_may_be_lost_with_its_coordinator_and_may_wait_for_the_last_server(self):
        tests = self.folder / "saved"
        tests.mkdir()
        lost = "-1 add a b|-1 get a|-1 delete a|kill 0|sleep 3000|1 get a"
        for name, rest in (("lost", lost), ("waits", "kill 1|kill 0|pace normal|1 start 2 10002|-1 add a b")):
            script = f"0 start 2 10000|1 start 2 10001|pace none|{rest}|"
            (tests / f"{name}.input").write_text(script.replace("|", "\n"))
            (tests / f"{name}.output").write_text(
                '(promises only)\nbroken promise "a"\nfailed with the hash 1\n'
            )
        solution = CHECKOUT / "labs/commit/reference"
        said = grade("--lab", "commit", solution, "--tests", tests, "--virtual-time", "--search", 0).stdout
        self.assertIn("2 of 2 correct", said)

    @tiers.release_only
    def test_a_chat_room_that_strips_messages(self):
        command = 'verb, _, text = line.partition(b" ")'
        strips = self.mutant("chatroom/reference", "server.py", command, command + "; text = text.lstrip()")
        self.assert_found("Delivery", "chatroom", strips)

    @tiers.sampled
    def test_the_references_pass_with_power_loss(self):
        for lab in tiers.size(["chain"], LABS):
            with self.subTest(lab):
                folder = CHECKOUT / "labs" / lab / ("solution" if lab == "raft" else "reference")
                said = self.search(lab, folder, "--search", 2, "--power-loss")
                self.assertRegex(said, r"^generated/seed-1 correct .*; searched [23] more scripts\)\n1 of 1")

    def test_a_lab_gets_a_search_from_its_generator(self):
        (self.lab / "model.py").write_text(TIRED_MODEL)
        self.assertRegex(self.search(self.lab, self.submission, "--search", 0), "^generated/seed-1 correct")
        said = self.search(self.lab, self.submission)
        self.assertRegex(
            said, r'(?s)^generated/seed-1 wrong .*broken promise "Stamina".*the search found this'
        )

    def test_a_script_that_ends_early_is_reported(self):
        lines = ["0 start 10000", "pause 0", "0 show 1", "0 show 2", "resume 0"]
        (self.lab / "model.py").write_text(f"{TIRED_MODEL}\nexplore = lambda rng: {lines}\n")
        shutil.copytree(self.submission, self.lab / "solution")
        note = "the search's script 1 ran only to line 5 of 6: no answer to `show` of line 4"
        self.assertIn(note, self.search(self.lab, self.submission, "--search", 1))
        said = grade("--lab", self.lab, "--check", "--virtual-time", "--search", 1).stdout
        self.assertIn(f"note: in generated/seed-1, {note}", said)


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
