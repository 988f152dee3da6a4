"""The lab glomers: its challenges, the verdicts on runs of Maelstrom's kind, and the nodes that its page builds."""

from __future__ import annotations

import json
import os
import queue
import re
import shutil
import subprocess
import sys
import threading
import unittest
from collections.abc import Callable
from pathlib import Path

import packages  # noqa: F401
import restricted
from grading_support import CHECKOUT, PATIENCE_SECONDS, InSandbox, WithFolder, grade, wait_for

from ovid_grader.commands import lab_check
from ovid_grader.judge.maelstrom_run import judge, with_seed
from ovid_grader.lab import maelstrom_lab, maelstrom_search
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.report.reports import render
from ovid_grader.sandbox.order import Limits, Outcome
from ovid_grader.sandbox.sandbox import Finished

OVID = os.environ.get("OVID_BIN") or str(CHECKOUT / "target" / "debug" / "ovid")

LAB = CHECKOUT / "labs" / "glomers"
PAGE = CHECKOUT / "docs" / "lab" / "glomers.md"
HEREDOC = re.compile(r"^cat >>?(\S+) <<'END'\n(.*?)^END$", re.DOTALL | re.MULTILINE)
RESULTS = {
    "findings": [],
    "run": {"messages": {"servers_per_operation": 24.5}},
    "workload": {"stable_latencies_ms": {"0.5": 190, "1": 610.5}},
}
VALID = {
    "summary": "valid",
    "findings": [],
    "details": "",
    "results": RESULTS,
    "replay": None,
    "trouble": None,
    "is_interrupted": False,
    "lacks_final_reads": False,
}


class Challenges(WithFolder):
    def test_those_of_this_project(self) -> None:
        lab = maelstrom_lab.find("glomers")
        names = dict.fromkeys(case.name.partition("/")[0] for case in lab.cases())
        self.assertEqual(" ".join(names), "1 2 3a 3b 3c 3d 3e 4 5a 5b 5c 6a 6b 6c")
        self.assertEqual(len(lab_check.wrong_ones(lab.folder, lab.cases())), 4)

    def test_some_of_them(self) -> None:
        done = grade("--lab", "glomers-3d", "--list")
        self.assertEqual(done.stdout.split()[::2], ["3d/valid", "3d/messages", "3d/latency", "3d/partition"])
        done = grade("--lab", "glomers-7", "--list")
        self.assertEqual(done.returncode, 2)
        self.assertIn("unknown challenge 7; the challenges are 1, 2, 3a", done.stderr)

    def test_the_zip_needs_a_full_program_and_grades_the_chosen_challenge(self) -> None:
        words = ["--lab", "glomers-1", "--virtual-time", "--autograder-zip", self.folder / "out.zip"]
        done = grade(*words, env={**os.environ, "OVID_BIN": "/bin/true"})
        self.assertEqual(done.returncode, 2)
        self.assertIn("the zip needs a full ovid", done.stderr)
        self.assertEqual(grade(*words, env={**os.environ, "OVID_BIN": OVID}).returncode, 0)
        shutil.unpack_archive(self.folder / "out.zip", self.folder / "source")
        shutil.copytree(CHECKOUT / "labs" / "glomers" / "solution", self.folder / "submission")
        run = [*restricted.command("docker"), "bash", self.folder / "source" / "run_autograder"]
        subprocess.run(
            run, env={"PATH": os.defpath, "AUTOGRADER_ROOT": self.folder}, capture_output=True, check=True
        )
        results = json.loads((self.folder / "results" / "results.json").read_text())
        self.assertEqual([test["status"] for test in results["tests"]], ["passed"], results)

    def test_other_labs_keep_their_names(self) -> None:
        self.assertIsNone(maelstrom_lab.find("commit"))
        self.assertIsNone(maelstrom_lab.find("chatroom"))

    def test_mistakes_have_their_place(self) -> None:
        for text, wanted in (
            ('{"1": {"run": "-w echo", "test": {}}}', "1: unknown key 'test'; expected run, tests, title"),
            ('{"1": {"run": 5}}', "1/valid: `run` and `more` must be arguments"),
            (
                '{"1": {"run": "", "tests": {"a": {"below": {"speed": 1}}}}}',
                "1/a.below: unknown key 'speed'",
            ),
            ('{"1": {"run": "", "tests": {"a": {"points": "2"}}}}', "1/a: '2' must be a number"),
            ('{"1": {"run": ""}', "at line 1"),
        ):
            (self.folder / "challenges.json").write_text(text)
            with self.subTest(text), self.assertRaises(UsageError) as raised:
                maelstrom_lab.find(str(self.folder)).cases()
            self.assertIn(wanted, str(raised.exception))


class SearchRuns(unittest.TestCase):
    def runs(self, arguments: str, seed: int = 1) -> list[Case]:
        return maelstrom_search.runs(Case("1/valid", "", arguments, "", seed=seed), 4)

    def test_they_keep_the_faults_the_latency_and_the_arguments_of_the_nodes(self) -> None:
        for run in self.runs("--rate=7 --seed 3 --node-count 2 --latency 100 --nemesis kill -- --rate 9"):
            self.assertRegex(run.script, "^--node-count 2 --nemesis kill .* --latency 100 .* -- --rate 9$")
            self.assertEqual((run.script.count("--rate"), run.script.count("--seed")), (2, 0))

    def test_the_seed_decides_them_and_a_large_cluster_has_fewer(self) -> None:
        self.assertEqual(self.runs("-w echo"), self.runs("-w echo"))
        self.assertNotEqual(self.runs("-w echo"), self.runs("-w echo", seed=2))
        clusters = ("--node-count 1", "--nodes n1,n2,n3", "", "--node-count 25")
        self.assertEqual([len(self.runs(each)) for each in clusters], [4, 3, 2, 1])


class Verdicts(unittest.TestCase):
    def judge(self, status, below, **values):
        output = json.dumps({**VALID, **values}).encode()
        attempt = judge(Finished(Outcome(status), output, b"", b"", 1.0), below, Limits())
        return attempt.correct, render(attempt.findings).split("\n")

    def test_figures_are_shown_with_what_was_wanted(self) -> None:
        lines = [
            "messages between nodes per operation: 24.5 (required: less than 30)",
            "maximum latency: 610.5 ms (required: less than 600 ms)",
        ]
        self.assertEqual(self.judge(0, {"messages": 30, "maximum": 600}), (False, lines))
        self.assertTrue(self.judge(0, {"messages": 30, "median": 400})[0])

    def test_a_figure_without_a_number_decides_nothing(self) -> None:
        lines = ["messages between nodes per operation: 24.5"]
        self.assertEqual(self.judge(0, {"messages": None}), (True, lines))

    def test_a_missing_figure_is_not_below_its_limit(self) -> None:
        self.assertEqual(self.judge(0, {"median": 400}, results={}), (False, ["median latency: unknown"]))

    def test_what_was_found_comes_first(self) -> None:
        found = self.judge(1, {"messages": 30}, findings=["\n- n1 lost 5."], details="\nlost  1")
        self.assertEqual(found, (False, ["- n1 lost 5.", "lost  1"]))

    def test_nobody_can_say(self) -> None:
        self.assertEqual(self.judge(2, {}, summary="unknown: broadcast"), (False, ["unknown: broadcast"]))

    def test_a_tester_that_fails_says_nothing_about_nodes(self) -> None:
        attempt = judge(Finished(Outcome(2), b"", b"error: what?\n", b"", 1.0), {}, Limits())
        self.assertFalse(attempt.did_run)
        self.assertIn("error: what?", render(attempt.findings))

    def test_each_repeat_has_its_own_seed_unless_the_challenge_sets_one(self) -> None:
        self.assertEqual(with_seed("-w echo", 2), "--seed 2 -w echo")
        for arguments in ("-w echo --seed 7", "--seed=7 -w echo"):
            self.assertEqual(with_seed(arguments, 2), arguments)

    def test_a_limit(self) -> None:
        attempt = judge(Finished(Outcome(None, "time"), b"", b"", b"", 1.0), {}, Limits())
        self.assertTrue(attempt.did_run)
        self.assertIn("exceeding the time limit of 120 s", render(attempt.findings))


class Graded(InSandbox):
    """With a stand-in for ovid that counts its runs in its results."""

    def test_tests_with_equal_arguments_share_a_run(self) -> None:
        program = self.folder / "ovid"
        results = json.dumps({**VALID, "summary": "%s"})
        program.write_text(f"""#!/bin/sh
[ "$1 $2 $3" = "maelstrom test --bin" ] && [ -x "$4" ] || exit 9
echo oops >"$8/n1.log"
printf '{results}' "$(cat /proc/sys/kernel/random/uuid)"
""")
        program.chmod(0o755)
        report = self.folder / "report.json"
        words = ["--lab", "glomers-3d", "--submission", LAB / "solution", "--report", f"json={report}"]
        done = grade(*words, env={**os.environ, "OVID_BIN": str(program)})
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertIn("3 of 4 correct, 1 wrong; 3 of 4 points", done.stdout)
        self.assertIn("maximum latency: 610.5 ms (required: less than 600 ms)", done.stdout)
        self.assertIn("standard error of n1:\n      | oops", done.stdout)
        self.assertIn("ovid maelstrom test --bin node --seed 1 -w broadcast", done.stdout)
        valid, messages, _, partition = (test["output"] for test in json.loads(report.read_text())["tests"])
        self.assertEqual(valid, messages)
        self.assertNotEqual(valid, partition)


class Network:
    """Passes on the messages of some nodes, and may lose those between them."""

    def __init__(self, program: Path, count: int) -> None:
        self.names = [f"n{number}" for number in range(count)]
        self.is_cut = False
        self.answers: queue.Queue[dict] = queue.Queue()
        self.nodes = {
            name: subprocess.Popen(
                [sys.executable, program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1
            )
            for name in self.names
        }
        self.lock = threading.Lock()
        self.threads = [threading.Thread(target=self._carry, args=(node,)) for node in self.nodes.values()]
        for thread in self.threads:
            thread.start()
        for name in self.names:
            self.ask(name, type="init", node_id=name, node_ids=self.names)

    def _carry(self, node: subprocess.Popen) -> None:
        for line in node.stdout:
            message = json.loads(line)
            if message["dest"] not in self.nodes:
                self.answers.put(message["body"])
            elif not self.is_cut:
                self._send(message)

    def _send(self, message: dict) -> None:
        with self.lock:
            self.nodes[message["dest"]].stdin.write(json.dumps(message) + "\n")

    def ask(self, node: str, **body: object) -> dict:
        self._send({"src": "c1", "dest": node, "body": {"msg_id": 1, **body}})
        return self.answers.get(timeout=PATIENCE_SECONDS)

    def close(self) -> None:
        for node in self.nodes.values():
            node.kill()
        for thread in self.threads:
            thread.join()
        for node in self.nodes.values():
            node.wait()
            node.stdout.close()
            node.stdin.close()


class Nodes(WithFolder):
    """The page's code, put together as the page says."""

    def steps(self) -> dict[str, str]:
        """`handlers.py` as it is after each section."""
        found: dict[str, str] = {}
        handlers = ""
        for part in PAGE.read_text().split("\n## ")[1:]:
            handlers += "".join(code for name, code in HEREDOC.findall(part) if name == "handlers.py")
            found[part.partition(".")[0]] = handlers
        return found

    def start(self, code: str, count: int) -> Network:
        program = self.folder / "node"
        if code.startswith("#!"):
            program.write_text(code)
        else:
            program.write_text(dict(HEREDOC.findall(PAGE.read_text()))["node"])
            (self.folder / "handlers.py").write_text(code)
        network = Network(program, count)
        self.addCleanup(network.close)
        return network

    def test_echo_and_ids(self) -> None:
        network = self.start(self.steps()["2"], 2)
        self.assertEqual(network.ask("n0", type="echo", echo="hello")["echo"], "hello")
        ids = {network.ask(name, type="generate")["id"] for name in ["n0", "n0", "n1", "n1"]}
        self.assertEqual(len(ids), 4)

    def broadcast(self, code: str, while_cut: Callable[[Network], None]) -> None:
        network = self.start(code, 3)
        line = {"n0": ["n1"], "n1": ["n0", "n2"], "n2": ["n1"]}
        for name in network.names:
            network.ask(name, type="topology", topology=line)
        while_cut(network)
        network.is_cut = False
        network.ask("n2", type="broadcast", message=2)
        for name in network.names:
            arrived = wait_for(lambda: sorted(network.ask(name, type="read")["messages"]) == [1, 2])  # noqa: B023
            self.assertTrue(arrived, name)

    def test_broadcast(self) -> None:
        self.broadcast(
            self.steps()["3a and 3b"], lambda network: network.ask("n0", type="broadcast", message=1)
        )

    def test_broadcast_while_the_network_is_cut(self) -> None:
        def cut(network: Network) -> None:
            network.is_cut = True
            network.ask("n0", type="broadcast", message=1)

        steps = self.steps()
        solution = (LAB / "solution" / "node").read_text()
        for name, code in (*((name, steps[name]) for name in ("3c", "3d", "3e")), ("solution", solution)):
            with self.subTest(name):
                self.broadcast(code, cut)
