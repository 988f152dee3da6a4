"""The first line of a failure names the usual mistake that the run shows, and no other."""

from __future__ import annotations

import json
import os
import shutil
import unittest
from pathlib import Path

import packages  # noqa: F401
from grading_support import CHECKOUT, InSandbox, grade, write_submission
from systems import OVID

from ovid_grader.judge import mistakes, stack_traces
from ovid_grader.judge.stack_traces import Error

SERVER = (CHECKOUT / "tests/python/solutions/python/chatroom-threads/main.py").read_text()
STARTERS = CHECKOUT / "examples/starters"
ALIVE = 'connection.sendall(b"alive %s\\n" % b",".join(b"%d" % peer for peer in ids))'
MASTER, DIAL = "spawn(listen, port,", "PEER_PORT + peer)"
COMMANDS = "for line in read_lines(connection):"
# Each is a script, in which N selects the edited server, and its expected output.
ONE = "0 start N 10000\n0 alive\n0 alive\n", "alive 0\nalive 0\n"
TWO = "0 start N 10000\n1 start N 10001\n1 broadcast a\nsleep 1000\n0 get\n", "messages a\n"
BACKWARDS = "1 start N 10001\n0 start N 10000\n0 alive\n", "alive 0,1\n"
AT_ONCE = "0 start N 10000\n0 alive\n0 broadcast a\n0 get\n", "alive 0\nmessages a\n"
RESTART = "0 start N 10000\n0 alive\n0 crash\n0 start N 10000\n0 alive\n", "alive 0\nalive 0\n"
CRASH = "0 start N 10000\n1 start N 10001\n1 crash\n0 alive\n", "alive 0\n"

# The script, the edit, and a pattern for the sentence.
MISTAKES = {
    "fixed-master-port": (
        TWO,
        (MASTER, "spawn(listen, 10000,"),
        "server 1 listens on port 10000, but its master port is 10001: take the port from the third argument$",
    ),
    "arguments-swapped": (
        ("0 start N 10000\n0 alive\n", "alive 0\n"),
        ("me, _, port = map(int, sys.argv[1:])", "port, _, me = map(int, sys.argv[1:])"),
        r"server 0 listens on ports 13000, \d+, but its master port is 10000",
    ),
    "peers-first": (
        ONE,
        ("spawn(listen, PEER_PORT + me,", "listen(PEER_PORT + me,"),
        "server 0 listens on port 3000, but not on its master port 10000: .* before waiting",
    ),
    "no-htons": (
        ONE,
        (MASTER, "spawn(listen, socket.htons(port),"),
        ".* 10000 with swapped bytes: use htons",
    ),
    "wrong-address": (ONE, ('"127.0.0.1"', '"127.0.1.1"'), "server 0 listens on 127.0.1.1:10000, but"),
    "fixed-peer-port": (
        BACKWARDS,
        ("PEER_PORT + me", "PEER_PORT"),
        r"a thread of server 0 ended with `.*already in use.* in main.py:\d+: give each server its own ports",
    ),
    "no-reuse": (
        RESTART,
        (
            "socket.create_server((HOST, port))",
            "socket.socket(); listener.bind((HOST, port)); listener.listen()",
        ),
        "a thread of server 0 ended with .*: set SO_REUSEADDR",
    ),
    "wrong-peer-port": (
        TWO,
        (DIAL, "4000 + peer)"),
        "no server .* server 1 connected in vain to port 4000, while server 0 listens on port 3000",
    ),
    "dials-master-port": (TWO, (DIAL, "10000 + peer)"), ".* port 10000, which only the master can reach"),
    "dials-once": (
        BACKWARDS,
        ("time.sleep(DIAL_SECONDS)", "return"),
        ".* while server 0 now listens on 127.0.0.1:3000: try again",
    ),
    "unflushed-to-peers": (TWO, ("stream.flush()", "pass"), "the servers have connected, but none has sent"),
    "no-newline": (ONE, ("alive %s\\n", "alive %s"), "server 0 sent `alive 0` without a newline"),
    "two-newlines": (ONE, ("alive %s\\n", "alive %s\\n\\n"), "server 0 sent the master an empty line"),
    "length-prefix": (ONE, ("alive %s\\n", "7-alive %s"), "server 0 sent `7-alive 0`, .* --reply-framing"),
    "no-answer-word": (ONE, ("alive %s\\n", "%s\\n"), "server 0 sent the master `0`, which answers no"),
    "unflushed": (
        ONE,
        (ALIVE, 'self.file = connection.makefile("wb"); self.file.write(b"alive 0\\n")'),
        "server 0 read `alive`, sent the master nothing, and waits for input again: .* never flushed",
    ),
    "printed": (ONE, (ALIVE, 'print("alive 0")'), "server 0 printed `alive 0` on standard output"),
    "closes": (ONE, (ALIVE, f"{ALIVE}; connection.shutdown(2)"), "server 0 closed the master's connection"),
    "reads-once": (ONE, (ALIVE, f"{ALIVE}; time.sleep(99)"), "server 0 has left `alive` unread"),
    "accepts-again": (
        ONE,
        ("spawn(listen, PEER_PORT + me,", "listen(port, lambda it: it.recv(99)); ("),
        "server 0 read `alive` without answering, and waits only for a new connection",
    ),
    "never-accepts": (
        ONE,
        ("connection, _ = listener.accept()", "time.sleep(99)"),
        "server 0 listens on port 10000, but has not accepted",
    ),
    "one-line-per-read": (
        AT_ONCE,
        (COMMANDS, 'while line := connection.recv(99).split(b"\\n")[0]:'),
        "server 0 did not answer `get`, which arrived together with `broadcast a`",
    ),
    "main-thread-ends": (
        ONE,
        ("time.sleep(PING_SECONDS)", "return"),
        r"server 0 exited .*\(exit status 0\): keep the main thread alive",
    ),
    "main-thread-raises": (
        ONE,
        ("server.send_to_all(server.ping)", "server.pong"),
        r"server 0 exited at script line 1 after printing `AttributeError: .*'pong'.*` in main.py:\d+",
    ),
    "thread-raises": (
        TWO,
        ('line.split(b" ", 2)[2]', 'line.split(b" ", 2)[3]'),
        r"a thread of server 0 ended with `IndexError: list index out of range` in main.py:\d+",
    ),
    "error-is-caught": (
        ONE,
        (ALIVE, f'try: connection.sendall("a")\n{" " * 16}except TypeError: sys.excepthook(*sys.exc_info())'),
        r"server 0 sent the master nothing, and printed `TypeError: .*` in main.py:\d+: .* use encode",
    ),
    "python-2": (ONE, (ALIVE, 'print "alive"'), "server 0 exited before it listened .* looks like Python 2"),
}
NOISE = """
    import traceback
    print("alive 0"); print("get")
    spawn(lambda: socket.create_connection((HOST, 4000)))
    try:
        int("x")
    except ValueError:
        traceback.print_exc()
    spawn(server.dial)"""
# Failures that only resemble a usual mistake.
OTHERS = {
    "noise-and-a-wrong-answer": (
        TWO,
        ("\n    spawn(server.dial)", NOISE),
        ("self.log.append(message)", "pass"),
    ),
    "deadlock": (ONE, (ALIVE, "self.log_lock.acquire(); self.log_lock.acquire()")),
    "waits-for-a-queue": (ONE, (ALIVE, "SimpleQueue().get()")),
    "hangs-in-a-handler": (ONE, (ALIVE, "time.sleep(99)")),
    "misses-a-crash": (CRASH, ("del self.peers[peer]", "pass")),
    "stuck-after-a-fault": (
        ("0 start N 10000\nmerge * *\n1 start N 10001\n1 alive\n", "alive 0,1\n"),
        ("server = Server(me)", "server = Server(me); time.sleep(99 * me)"),
    ),
    "no-peers-yet": (TWO, ("spawn(server.dial)", "pass")),
    "exits-after-a-wrong-answer": (
        AT_ONCE,
        ("alive %s", "alive 7,%s"),
        ("self.log.append(message)", "os._exit(3)"),
    ),
}


class Grades(InSandbox):
    def setUp(self) -> None:
        super().setUp()
        self.mine = write_submission(self.folder / "mine", 'exec python3 "$(dirname "$0")/$2/main.py" "$@"')
        # The trial for silent submissions uses these.
        for count in (1, 3):
            self.write_server(count)

    def write_server(self, count: int, *edits: tuple[str, str]) -> None:
        text = SERVER
        for old, new in edits:
            self.assertIn(old, text)
            text = text.replace(old, new)
        (self.mine / str(count)).mkdir()
        (self.mine / f"{count}/main.py").write_text(text)

    def add(self, name: str, test: tuple[str, str], *edits: tuple[str, str]) -> None:
        count = 10 + len(list(self.tests.glob("*.input")))
        self.write_server(count, *edits)
        (self.tests / f"{name}.input").write_text(test[0].replace("N", str(count)))
        (self.tests / f"{name}.output").write_text(test[1])

    def grade(self, submission: Path, *words: object) -> dict[str, dict]:
        report = self.folder / "out/report.json"
        done = grade(submission, f"--report=json={report}", *words, env={**os.environ, "OVID_BIN": OVID})
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.said = done.stdout
        return {test["name"]: test for test in json.loads(report.read_text())["tests"]}

    def check(self, test: dict, pattern: str) -> None:
        self.assertEqual(test["findings"][0]["kind"], "mistake", test["explanation"])
        self.assertRegex(test["explanation"].partition("\n")[0], f"^Mistake: {pattern}")

    def test_each_mistake_is_named_and_needs_no_experiments(self) -> None:
        for name, (test, edit, _) in MISTAKES.items():
            self.add(name, test, edit)
        tests = self.grade(self.mine, "--tests", self.tests, "--virtual-time", "--explain-all")
        for name, (*_, pattern) in MISTAKES.items():
            with self.subTest(name):
                self.check(tests[name], pattern)
                # Experiments still find the fault that has provoked an error.
                self.assertEqual(tests[name]["cause"] is not None, name == "no-reuse")

    def test_other_failures_get_no_such_line(self) -> None:
        for name, (test, *edits) in OTHERS.items():
            self.add(name, test, *edits)
        self.add("correct", TWO, ("\n    spawn(server.dial)", NOISE))
        for name, test in self.grade(self.mine, "--tests", self.tests, "--virtual-time").items():
            with self.subTest(name):
                self.assertEqual(test["verdict"], "correct" if name == "correct" else "wrong")
                self.assertNotIn("Mistake", test["explanation"])
                self.assertEqual("in a deadlock" in test["explanation"], name == "deadlock")

    def test_every_report_begins_with_it_unless_the_test_is_hidden(self) -> None:
        for name in ("open", "secret"):
            self.add(name, *MISTAKES["no-newline"][:2])
        (self.tests / "points.json").write_text('{"visibility": {"secret": "hidden"}}')
        junit, runs = self.folder / "out/junit.xml", self.folder / "runs"
        self.grade(
            self.mine, "--tests", self.tests, "--virtual-time", f"--report=junit={junit}", "--runs", runs
        )
        self.assertRegex(self.said, r"open wrong .*\n    Mistake: server 0 sent `alive 0`")
        self.assertEqual(self.said.count("Mistake"), 1)
        self.assertEqual(junit.read_text().count('<failure message="Mistake: server 0'), 1)
        self.assertRegex((runs / "latest/open/page.html").read_text(), r"failed: [^\\]*\\nMistake: server 0")

    def test_a_lab_folder_and_a_server_whose_idle_threads_wait_on_a_queue(self) -> None:
        script = "0 start N 10000\n0 msg 1 a\n0 waitForAck 1\n0 get chatLog\n"
        self.add("ack", (script, "a\n"), ("time.sleep(PING_SECONDS)", "SimpleQueue().get()"))
        ack = self.grade(self.mine, "--lab=paxos", "--tests", self.tests, "--virtual-time")["ack"]
        self.check(ack, "server 0 read `msg 1 a`, sent the master nothing")

    def test_real_time_shows_the_ports_too(self) -> None:
        self.add("port", ONE, (MASTER, "spawn(listen, 12345,"))
        port = self.grade(self.mine, "--tests", self.tests, "--one-pace")["port"]
        self.check(port, "server 0 listens on port 12345, but its master port is 10000")

    def test_a_node_of_gossip_glomers(self) -> None:
        node = shutil.copytree(STARTERS / "labs/glomers/python", self.folder / "node")
        for name in ("build", "loop.py"):
            shutil.copy(STARTERS / "python" / name, node)
        (unwritten,) = self.grade(node, "--lab=glomers-3b", "--virtual-time").values()
        self.assertIn("no handler for topology", unwritten["explanation"])
        self.assertNotIn("deadlock", unwritten["explanation"])
        text = (node / "maelstrom.py").read_text()
        for new, pattern in [
            ('file=vars(self).setdefault("out", open(1, "w", closefd=False))', "n0 .* never flushed"),
            ('end="", flush=True', "n0 .* lacks a newline after: {"),
            ('"hello", flush=True', "n0 wrote a line that is not a valid message"),
            ("flush=1 / 0", r"n0 exited after printing `ZeroDivisionError.* in maelstrom.py:\d+"),
        ]:
            with self.subTest(new):
                (node / "maelstrom.py").write_text(text.replace("flush=True", new))
                (test,) = self.grade(node, "--lab=glomers-1", "--virtual-time").values()
                self.check(test, pattern)


class StackTraces(unittest.TestCase):
    def test_each_runtime_names_its_error_and_the_innermost_own_line(self) -> None:
        for text, error in [
            (
                'Exception in thread "main" java.net.BindException: Address already in use\n'
                "\tat java.base/sun.nio.ch.Net.bind(Net.java:555)\n\tat Main.main(Main.java:12)",
                Error("java.net.BindException: Address already in use", "Main.java:12"),
            ),
            (
                "panic: assignment to entry in nil map\n\ngoroutine 7 [running]:\nmain.f()\n\t/a/main.go:41 +0x2c",
                Error("panic: assignment to entry in nil map", "main.go:41"),
            ),
            ("thread 'main' panicked at src/main.rs:3:5:\nno port\nnote: run", Error("no port", "main.rs:3")),
            (
                "TypeError: f is not a function\n    at g (/a/main.js:4:1)\n\nNode.js v18",
                Error("TypeError: f is not a function", "main.js:4"),
            ),
            ("./process: 2: ./server: not found", Error("./process: 2: ./server: not found")),
            ("server 0 is up", None),
        ]:
            self.assertEqual(stack_traces.last(text), error)

    def test_an_error_cannot_control_the_terminal(self) -> None:
        found = mistakes.of_nodes("n0 exited unexpectedly: exit status: 1", {"n0.log": "KeyError: \x1b[2J"})
        self.assertIn("`KeyError: \\u{1b}[2J`", found.text)
