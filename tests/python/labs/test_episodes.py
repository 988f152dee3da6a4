"""The short scripts: what they cover, and how the models judge commands that overlap."""

import random
import re
import shutil
import unittest
from itertools import combinations, groupby, product

import packages  # noqa: F401
from grading_support import CHECKOUT, grade
from scripts.test_virtual_time import InVirtualTime

from ovid_grader.lab import episode_plan, lab_folder
from ovid_grader.lab.episodes import Situation
from ovid_grader.lab.history import DIED, END, FAULT, HEARD, READY, SENT, START, History
from ovid_master.script import labs, survey

MODELS = {
    name: lab_folder.find(name).model for name in ("chatroom", "commit", "paxos", "raft", "chain", "bayou")
}
READ = re.compile(r"(\d+ )?(get|alive|printLog)\b")


def planned(lab, search):
    return [script for test in range(5) for script in episode_plan.of_test(lab, test, search)]


class Coverage(unittest.TestCase):
    def assert_covers(self, lab, search, strength):
        def found(rows):
            return {each for row in rows for each in combinations(enumerate(row), strength)}

        factors = "CLUSTERS FAULTS TIMINGS LINKS COMMANDS SERVERS SENDERS SIZES SECOND_FAULTS"
        every = map(Situation._make, product(*(getattr(lab, name) for name in factors.split())))
        played = [row for script in planned(lab, search) for row in script]
        self.assertEqual(found(played), found(filter(lab.is_possible, every)), lab)

    def test_a_grade_covers_every_pair_and_the_printed_search_every_triple(self):
        for model in MODELS.values():
            self.assert_covers(model.episodes, 4, 2)
            said = "\n".join(episode_plan.describe(model.episodes, range(5), 4))
            self.assertNotIn("not covered", said)
            self.assert_covers(model.episodes, int(re.search(r"--search (\d+)", said)[1]), 3)

    def test_the_scripts_are_valid_and_share_their_starts(self):
        for name, model in MODELS.items():
            lab, openings = labs.find(name), set()
            for seed, situations in enumerate(planned(model.episodes, 20)):
                script = "\n".join(model.episodes(random.Random(seed), situations).script()).encode()
                found = survey.survey(script, lab)
                self.assertEqual((found.has_mistakes, found.objections), (False, {}), (name, seed))
                self.assertLess(max(found.servers), 1000 if name == "chatroom" else 16)
                openings.add(tuple(survey.opening(script, lab)))
            self.assertLessEqual(len(openings), len(model.episodes.CLUSTERS))


class HarmlessReads(unittest.TestCase):
    def scripts(self, lab):
        """The silent and the reading version of each script of a grade."""
        for seed, situations in enumerate(planned(lab, 4)):
            silent, reading = (lab(random.Random(seed), situations) for _ in range(2))
            silent.is_silent = True
            yield silent.script(), reading.script()

    def without_reads(self, script):
        """The other lines, with the total of each run of waits in tenths of a millisecond."""
        found, others = [], (line for line in script if not READ.match(line))
        for is_sleep, group in groupby(others, lambda line: line.startswith("sleep ")):
            lines = list(group)
            found += [sum(round(10 * float(line.split()[1])) for line in lines)] if is_sleep else lines
        return found

    def test_reads_change_no_other_line_and_no_wait(self):
        for name, model in MODELS.items():
            added = 0
            for silent, reading in self.scripts(model.episodes):
                self.assertEqual(self.without_reads(silent), self.without_reads(reading), name)
                added += sum(map(bool, map(READ.match, reading))) - sum(map(bool, map(READ.match, silent)))
            self.assertGreater(added, 500, name)

    def test_lulls_and_waits_at_the_normal_pace_stay_silent(self):
        class Lab(MODELS["chatroom"].episodes):
            def lull(self):
                self.add("lull")
                self.sleep(1000)

            def finish(self):
                self.add("pace normal")
                self.sleep(1000)
                self.add("pace none")
                self.sleep(1000)

        text = "\n".join(next(self.scripts(Lab))[1])
        self.assertIn("lull\nsleep 1000\npace normal\nsleep 1000\npace none\n", text)
        self.assertNotIn("pace normal\nsleep 1000\npace none\nsleep 1000\n", text)

    def test_each_cluster_with_two_scripts_has_both_kinds(self):
        for name, model in MODELS.items():
            kinds = {cluster: [] for cluster in model.episodes.CLUSTERS}
            for test in range(5):
                for number, script in enumerate(episode_plan.of_test(model.episodes, test, 4)):
                    kinds[script[0].cluster].append(episode_plan.is_silent(test, number))
            for cluster, found in kinds.items():
                self.assertEqual(len(set(found)), min(len(found), 2), (name, cluster))


class Overlaps(unittest.TestCase):
    def check(self, lab, steps, step_seconds=0.0001):
        """The broken promise. `0 get` is a command, `0> resp` an answer, and `+1.5` a wait in seconds."""
        record, now = [], 0.0
        for line, step in enumerate(f"pace none; {steps}".split("; "), 1):
            who, _, text = step.partition(" ")
            now += float(who) if who[0] == "+" else step_seconds
            events = [("command", -1, step)]
            if who[-1] == ">":
                events = [(HEARD, who[:-1], text)]
            elif text.startswith(("start", "addReplica")):
                events += [(START, who, step), (READY, who, "")]
            elif who.isdigit():
                events += [(DIED, who, "") if text == "exits" else (SENT, who, text)]
            elif who == "kill":
                events += [(DIED, text, step)]
            elif who[0] != "+" and who != "pace":
                events += [(FAULT, -1, step)]
            record += [
                {"event": kind, "at": now, "line": line, "server": int(server), "text": said}
                for kind, server, said in events
            ]
        found = MODELS[lab].check(History.from_record([*record, {"event": END, "at": now, "line": 999}]))
        return found and found.promise

    def judge(self, lab, start, cases):
        for steps, promise in cases.items():
            with self.subTest(steps):
                self.assertEqual(self.check(lab, f"{start}; {steps}"), promise)

    def test_the_chat_room_has_its_deadlines_without_the_masters_pauses(self):
        restart = "kill 1; +1; 1 start 2 1"
        cases = {
            "kill 1; +0.9; 0 alive; 0> alive 0,1": None,
            "kill 1; +1; 0 alive; 0> alive 0,1": "Crash",
            f"{restart}; +2.9; 0 alive; 0> alive 0": None,
            f"{restart}; +3; 0 alive; 0> alive 0": "Restart",
            f"{restart}; 0 broadcast a; +3; 1 get; 1> messages ": None,
            "split * *; 1 exits": "Start",
        }
        self.judge("chatroom", "0 start 2 1; 1 start 2 1; +3", cases)

    def test_a_later_answer_does_not_hide_a_missed_deadline(self):
        cases = {
            "+19; 0> ack 1 0": None,
            "+21; 0> ack 1 0": "A majority is enough",
            "+21; kill 0": "A majority is enough",
            "partition 0 1,2; +30; heal; +19; 0> ack 1 0": None,
            "0> ack 1 0; 1 msg 1 a; +21": "A majority is enough",
            "0> ack 1 0; 0 msg 1 a; +21": None,
            "0> ack 1 0; 0 get chatLog; +21; 0> chatLog a": "A majority is enough",
        }
        start, slow = "0 start 3 1; 1 start 3 1; 2 start 3 1; +4; 0 msg 1 a", "0 msg 2 b; +4; 0> ack 2 1"
        self.judge("raft", start, {**cases, f"0> ack 1 0; {slow}": None})
        cases |= {f"0> ack 1 0; {slow}": "A majority is enough", f"0> ack 1 0; reset 0 1; {slow}": None}
        self.judge("paxos", start, cases)

    def test_a_restarted_server_owes_no_answer_from_the_instant_of_its_restart(self):
        start, restart = "0 start 3 1; 1 start 3 1; 2 start 3 1; +4", "kill 0; 0 start 3 1"
        for request in ("0 get chatLog", "0 msg 1 a"):
            self.assertIsNone(self.check("raft", f"{start}; {request}; {restart}; +21", 0))
            self.assertEqual(
                self.check("raft", f"{start}; {restart}; {request}; +21", 0), "A majority is enough"
            )

    def test_a_chain_shows_prefixes_of_its_history(self):
        ack, x, y = "1> ack commit", "<add:a:x>", "<add:a:y>"
        cases = {
            "0 get a; 0> resp NONE; 0 get a; 0> resp y": None,
            "0 get a; 0> resp y; 0 get a; 0> resp x": "Order",
            f"{ack}; 0 get a; 0> resp NONE": "Order",
            f"{ack}; {ack}; +2": None,
            f"{ack}; +1.1; {ack}": "Acknowledgements",
            f"{ack}; {ack}; {ack}": "Acknowledgements",
            f"{ack}; {ack}; 0 get a; +1.1; 0> resp y": "Time",
            f"1 snapshot; 1> snapshot <{x}{y}><>; 0> snapshot <{x}><{x}>": None,
            f"1 snapshot; 0> snapshot <{y}{x}><>": "Order",
            f"1 crash; +1.1; 0 snapshot; 0> snapshot <{x}><{x}>": None,
            f"1 crash; +1.1; 0 snapshot; 0> snapshot <{y}><{y}>": "A dead head",
            f"{ack}; 1 crash; +1.1; 0 snapshot; 0> snapshot <><>": "A dead head",
            "+0.1; 2 addReplica 1; +1.1; 2 add a z; 0> ack commit; 0> ack commit; +2": None,
            "0 get a; 0 exits": "Crashes",
        }
        self.judge("chain", "0 addReplica 1; +2; 1 addReplica 1; +2; heal; 1 add a x; 1 add a y", cases)

    def test_an_acknowledgement_during_a_repair_proves_only_the_first_update(self):
        start = "0 addReplica 1; +2; 1 addReplica 1; +2; 2 addReplica 1; +2; 2 add a x; 2 add a y; 1 crash"
        cases = {
            "0 get a; 0> resp NONE": None,
            "2> ack commit; 0 get a; 0> resp NONE": "A dead server in the middle",
            "2> ack commit; 2> ack commit; 0 get a; 0> resp x": None,
        }
        self.judge("chain", start, cases)

    def test_the_tail_is_judged_while_the_head_changes(self):
        start = "0 addReplica 1; +2; 1 addReplica 1; +2; 2 addReplica 1; +2; 2 add a x; 2> ack commit; +2"
        cases = {
            "3 addReplica 1; 0 get a; 0> resp x": None,
            "3 addReplica 1; 0 get a; 0> resp NONE": "A new server",
            "2 add a y; 2 crash; 0 get a; 0> resp x; 0 get a; 0> resp y": None,
            "2 add a y; 2 crash; 0 get a; 0> resp y; 0 get a; 0> resp x": "A dead head",
            "2 crash; +1.1; 1 crash; 0 get a; 0> resp NONE": None,
            "0 get a; 3 addReplica 1; 0> resp NONE": "A new server",
        }
        self.judge("chain", start, cases)

    def test_a_get_keeps_its_deadline_when_the_chain_becomes_idle(self):
        start = "0 addReplica 1; +2; 1 addReplica 1; +2; delay * * 100; 1 add a x; +0.3; 1> ack commit; heal; +1.2"
        cases = {
            "0 get a; +1.5; 0> resp x": None,
            "0 get a; +1.7; 0> resp x": "Time",
            "0 get a; +0.2; 1 add a y; 0> resp x; +1.1": "Acknowledgements",
        }
        self.judge("chain", start, cases)

    def test_a_commit_participant_may_lag_until_the_deadline_or_the_next_commit(self):
        old = "1 get a; 1> resp NONE"
        cases = {
            f"0> ack commit; +1.9; {old}": None,
            f"0> ack commit; +2; {old}": "All or none",
            f"0> ack commit; 0 add b y; 0> ack commit; +0.3; {old}": "All or none",
            f"0> ack commit; 0 add b too-long; 0> ack abort; +0.3; {old}": None,
            f"0> ack commit; kill 0; 1> coordinator 1; +2.9; {old}": None,
            f"0> ack commit; kill 0; 1> coordinator 1; +3; {old}": "All or none",
        }
        self.judge("commit", "0 start 2 1; +4; 1 start 2 1; +4; 0 add a x", cases)

    def test_a_change_that_a_survivor_has_shown_during_a_takeover_must_commit(self):
        start = "0 start 3 1; +4; 1 start 3 1; +4; 2 start 3 1; +4; 0 add a x; kill 0; 1> coordinator 1"
        shown, old = "2 get a; 2> resp x", "1 get a; 1> resp NONE"
        cases = {
            f"{old}; +3; 1 get a; 1> resp x": None,
            f"{old}; +3; {old}": None,
            f"{shown}; {old}; +3; 1 get a; 1> resp x": None,
            f"{shown}; +3; {old}": "All or none",
            f"{shown}; kill 2; +3; {old}": None,
        }
        self.judge("commit", start, cases)

    def test_a_commit_server_may_be_joining_or_newly_dead(self):
        join = "+3; 1 start 2 1; 0 add a x"
        cases = {
            "0 add a x; 0> ack abort": None,
            "+3; 0 add a x; 0> ack abort": "All or none",
            "+3; 0 add a x; +4; 0> ack commit": "No waiting for the dead",
            f"{join}; 0> ack abort": None,
            f"{join}; 0> ack commit; +1; 1 get a; 1> resp NONE": None,
            f"{join}; 0> ack commit; +3; 1 get a; 1> resp NONE": "All or none",
        }
        self.judge("commit", "0 start 2 1; +4; 1 start 2 1; +4; kill 1", cases)

    def test_a_bayou_write_is_in_flight_until_its_deadline(self):
        start = (
            "0 startServer 1; 1 startServer 1; 2 startClient 1; 0 createConn 1; +8; 2 add a x 0; 2 add a y 0"
        )
        cases = {
            "+1; 0 printLog; 0> log CREATE:(1):TRUE": None,
            "+4; 0 printLog; 0> log CREATE:(1):TRUE,PUT:(a,y):TRUE": "All get everything",
            "2 get a 0; 2> getResp a:ERR_DEP": None,
            "+4; 2 get a 0; 2> getResp a:ERR_DEP": "A client never goes back in time",
            "2 get a 0; 2> getResp a:x": "A client never goes back in time",
            "0 breakConn 1; 2 add a z 0; 2 get a 1; 2> getResp a:z": None,
            "0 breakConn 1; +4; 2 add a z 0; 2 get a 1; 2> getResp a:z": "Only over connections",
        }
        self.judge("bayou", start, cases)

    def test_a_bayou_log_is_judged_at_any_moment_and_moves_no_deadline(self):
        start = "0 startServer 1; 1 startServer 1; 2 startClient 1; 0 createConn 1; +8"
        empty = "1 printLog; 1> log CREATE:(1):TRUE"
        cases = {
            f"2 add a x 0; +3.99; {empty}": None,
            f"2 add a x 0; +3.99; {empty}; +0.02; {empty}": "All get everything",
            f"2 add a x 0; {empty},PUT:(a,x):TRUE; {empty},PUT:(a,x):FALSE": "One server decides",
            "1 printLog; reset 0 1; 1> log CREATE:(1):FALSE; +4; 1 printLog; 1> log ": "All get everything",
            f"{empty}; 1 printLog; 3 startServer 1; 1> log CREATE:(1):TRUE,CREATE:(3):FALSE": None,
        }
        self.judge("bayou", start, cases)


class Grading(InVirtualTime):
    def short_scripts(self, lab, submission):
        """Grades with a copy of the lab whose other scripts only start a server."""
        copy = shutil.copytree(CHECKOUT / "labs" / lab, self.folder / lab)
        with open(copy / "model.py", "a") as model:
            model.write(f"generate = explore = lambda rng: {MODELS[lab].generate(random.Random(1))[:1]}\n")
        words = ["--virtual-time", "--shrink-seconds", 0, "--failures", self.folder / "failed"]
        return grade("--lab", copy, submission, "-k", "generated/seed-5", *words).stdout

    def test_silence_exposes_a_leader_that_gives_up(self):
        said = self.short_scripts("paxos", CHECKOUT / "labs/paxos/wrong/stops-retransmitting.patch")
        self.assertRegex(said, "(?s)^generated/seed-5 wrong .*was not acknowledged")

    def test_our_chain_waits_for_the_tail_when_the_heads_successor_dies(self):
        lines = [f"addReplica {10000 + server}" for server in range(4)]
        lines += ["pace none", "delay 0,1 0,1 100", "add a b", "crash 1", "sleep 50", "get a", "sleep 3000"]
        (self.folder / "repair.input").write_text("\n".join(lines) + "\n")
        (self.folder / "repair.output").write_text("(promises only)\n")
        words = ["--lab=chain", CHECKOUT / "labs/chain/solution", "--virtual-time", "--tests", self.folder]
        done = grade(*words, "-k=repair", "--repeat=5")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_a_teachers_lab_gets_short_scripts_and_a_report_of_their_gaps(self):
        (self.lab / "model.py").write_text(MODEL)
        shutil.copytree(self.submission, self.lab / "solution")
        words = ["--lab", self.lab, "--virtual-time", "--seeds", 1]
        said = grade(*words, "--check", "--search", 0).stdout
        self.assertRegex(said, 'not covered: command "b" with .*size "large"')
        self.assertIn('excluded by the lab: command "a" with size "large"', said)
        said = grade(
            *words, self.submission, "--shrink-seconds", 0, "--failures", self.folder / "failed"
        ).stdout
        self.assertRegex(said, '(?s)generated/seed-1 wrong .*"Pairs".*with its script 5')


# The servers count as wrong for one pair of values.
MODEL = """
from episodes import LARGE, PLAIN, SMALL, Episodes
from history import HEARD, Violation

def check(history):
    for event in history.events:
        if event.kind == HEARD and "b large" in event.text:
            return Violation("Pairs", "this one is wrong", [event])

def generate(rng):
    return ["0 start 10000"]

class EPISODES(Episodes):
    COMMANDS, SIZES, LINKS = ("a", "b"), (SMALL, LARGE), (PLAIN,)
    EPISODES_MAX, RUSH_MOMENTS = 20, 1

    @staticmethod
    def is_possible(situation):
        return (situation.command, situation.size) != ("a", LARGE)

    def begin(self):
        self.available = [0]
        self.add("0 start 10000")

    def command(self, server):
        self.add(f"{server} show '{self.situation.command} {self.situation.size}'")

    def read(self, server):
        self.add(f"{server} show 1")

    def settle(self):
        self.read(0)
"""
