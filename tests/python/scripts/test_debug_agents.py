"""The real pdb, debugpy and jdb stop a server while virtual time stands still, and leave the run as it was."""

import os
import platform
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

import restricted
from debuggers import DEBUGPY, Editor, Terminal
from grading_support import copy_checkout
from systems import CHECKOUT, OVID, InFolder

SOLUTIONS = CHECKOUT / "tests" / "python" / "solutions"
# Longer than any election timeout of these servers.
PAUSE_SECONDS = 1.2
SCRIPT = """0 start 3 10000
1 start 3 10001
2 start 3 10002
sleep 2000
0 msg 0 river
-1 waitForAck 0
sleep 2000
0 msg 1 hill
-1 waitForAck 1
sleep 700
2 get chatLog
"""
ATTACH = ("--attach", 0, "--debug-port", 0)
ANSWER = "river,hill"
SAME_RUN = "The whole run has the expected hash"
# Its clients give up after a virtual second.
ASYNCIO = """import asyncio

async def serve(reader, writer):
    word = await reader.readline()
    await asyncio.sleep(0.01)
    writer.write(word)
    writer.close()

async def main():
    await (await asyncio.start_server(serve, port=8000)).serve_forever()

asyncio.run(main())
"""
CLIENT = """import socket
connection = socket.create_connection(("n1", 8000), 1)
connection.sendall(b"river\\n")
assert connection.recv(9) == b"river\\n"
"""
CHANGED = "loading it has changed this run"
JOURNAL = """import os, time
with open("journal", "wb", buffering=0) as journal:
    for number in range(20):
        if number == 3:
            STATEMENT
        if number == 9:
            import dataclasses, json, traceback
        journal.write(b"entry")
        os.fsync(journal.fileno())
"""
# It fails in half of the seeds, and with pdb in the other half.
NOTICES_PDB = "import os, sys\nsys.exit((os.urandom(1)[0] + ('pdb' in sys.modules)) % 2)\n"
THREADS = """import threading, time
def work():
    for number in range(200):
        time.sleep(0.001 * len(str(number)))
threading.Thread(target=work).start()
work()
STATEMENT
"""
needs_debugpy = unittest.skipUnless(DEBUGPY.is_dir(), "debugpy is not installed; .ci/tools installs it")
needs_jdb = unittest.skipUnless(shutil.which("jdb"), "the JDK is not installed; .ci/tools installs it")


def compile_java(folder):
    subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-g", "Main.java"], cwd=folder, check=True)


def stop_with_jdb(test, run, method):
    """Uses the command that ovid prints. jdb must find the source."""
    jdb = Terminal(test, ["sh", "-c", run.expect(r"(jdb -attach [^\n]*)\n")[1]])
    jdb.expect(r"\[1\] ")
    jdb.type(f"stop in {method}", f"breakpoint {method}")
    jdb.type("cont", r"Breakpoint hit.*\n\d+ +\w.*\[1\] ")
    return jdb


def hash_of(text):
    return re.findall(r"hash (\w+)", text)[-1]


class Raft(InFolder):
    """Server 0 has the shortest timeout, so it leads. The others print ELECTION if they miss it."""

    seed, prefix = 1, ()
    checkout, debugpy = CHECKOUT, DEBUGPY

    def setUp(self):
        super().setUp()
        self.folder.chmod(0o755)
        self.put("script", SCRIPT)
        self.put("stopall", "#!/bin/sh\n")

    def enter_container(self):
        """Further commands run as an ordinary user, under Docker's restrictions."""
        self.prefix = restricted.command("docker,user")
        copy = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, copy)
        copy.chmod(0o755)
        self.checkout, self.program = copy_checkout(copy, "labs/raft"), shutil.copy(OVID, copy)
        if DEBUGPY.is_dir():
            self.debugpy = shutil.copytree(DEBUGPY, copy / "packages")

    def options(self):
        variables = {"OVID_BIN": self.program, "PYTHONPATH": str(self.debugpy)}
        return {"cwd": self.folder, "env": os.environ | variables}

    def command(self, *words):
        master = [
            sys.executable,
            self.checkout / "master" / "master.py",
            "--lab=raft",
            "--virtual-time",
            "--debug",
        ]
        return [*self.prefix, *master, f"--seed={self.seed}", *map(str, words), "script"]

    def start(self, *words):
        return Terminal(self, self.command(*words), **self.options())

    def unattended(self, *words):
        return self.start("--unattended", *words).finish()

    def check_undisturbed(self, text, usual):
        self.assertIn(ANSWER, text)
        self.assertNotIn("ELECTION", text)
        self.assertEqual(hash_of(text), hash_of(usual))


class PythonRaft(Raft):
    HANDLER = "self.pending[arguments[0]] = arguments[1]"

    def setUp(self):
        super().setUp()
        for name in ("main.py", "wire.py"):
            shutil.copy(SOLUTIONS / "python" / "raft-threads" / name, self.folder)
        self.put("process", f'#!/bin/sh\n{sys.executable} -c pass\n{sys.executable} main.py "$@"\n')
        self.edit(
            "main.py", "random.uniform(*ELECTION_SECONDS)", "random.uniform(0.2, 0.3) * (3 if self.me else 1)"
        )
        election = "self.enter_term(self.term + 1, self.me)"
        self.edit("main.py", election, f"{election}; self.me and print('ELECTION', flush=True)")

    def add_to_handler(self, statement):
        self.edit("main.py", self.HANDLER, f"{statement}\n{' ' * 16}{self.HANDLER}")


class Pdb(PythonRaft):
    def test_no_election_follows_a_long_stop_and_the_hash_is_that_without_the_breakpoint(self):
        usual = self.unattended()
        self.add_to_handler("breakpoint()")
        run = self.start()
        run.expect(r"Server 0 has stopped at .*main\.py\(\d+\)on_command.*\(Pdb\) ")
        clocks = run.pdb("p time.time(), time.monotonic()")
        time.sleep(PAUSE_SECONDS)
        self.assertEqual(run.pdb("print(arguments[1], self.leader)"), "river 0")
        run.pdb("!time.sleep(60); os.urandom(9); import decimal")
        self.assertEqual(run.pdb("p time.time(), time.monotonic()"), clocks)
        self.assertNotIn("\x1b", run.pdb(r"print('\x1b[2J')"))
        for command in "nsn":
            run.pdb(command)
        run.pdb("c")
        self.assertEqual(run.pdb("p arguments[1]"), "'hill'")
        run.type("c")
        self.check_undisturbed(run.finish(), usual)
        self.assertEqual(run.process.returncode, 1)

    def test_an_election_does_follow_if_the_same_time_passes(self):
        self.add_to_handler(f"time.sleep({PAUSE_SECONDS})")
        self.assertIn("ELECTION", self.unattended())

    def test_without_a_terminal_it_leaves_a_note(self):
        usual = self.unattended()
        self.add_to_handler("import pdb; pdb.set_trace()")
        done = subprocess.run(self.command(), capture_output=True, text=True, check=True, **self.options())
        self.check_undisturbed(done.stdout + done.stderr, usual)
        self.assertRegex(done.stderr, r"breakpoint\(\) at main\.py:\d+ without a terminal")

    def test_without_a_terminal_a_server_can_neither_stop_its_clock_nor_read_input(self):
        requests = [
            "setpriority(pdb._MAGIC, pdb._STOP, 0)",
            "setpriority(pdb._MAGIC, pdb._STARTING, 0)",
            "read(pdb._MAGIC, 1)",
        ]
        for request in requests:
            self.add_to_handler(f"with suppress(PermissionError): import pdb; os.{request}; os.abort()")
        self.assertIn(ANSWER, self.unattended())

    def test_quitting_spares_the_server_also_while_threads_are_held(self):
        self.edit("script", "sleep", "preempt 20 7\nsleep")
        self.add_to_handler("breakpoint()")
        for key in ("q", "\x04"):
            run = self.start()
            run.expect(r"\(Pdb\) ")
            self.assertEqual(run.pdb("p sum(n for n in range(100_000))"), "4999950000")
            run.type(key)
            self.assertIn(ANSWER, run.finish())

    def test_an_expression_that_blocks_lets_time_pass_with_a_warning(self):
        self.add_to_handler("breakpoint()")
        run = self.start()
        run.expect(r"\(Pdb\) ")
        run.type("p self.lock.acquire(timeout=0.01)", "so time passes.*False")

    def test_it_attaches_at_the_first_line_in_a_container_and_ctrl_c_ends_the_run(self):
        self.enter_container()
        run = self.start("--attach", 1, "--debugger", "pdb")
        run.expect(r"Server 1 has stopped at .*main\.py\(\d\)<module>.*\(Pdb\) ")
        run.type("\x03")
        self.assertNotIn(ANSWER, run.finish())
        self.assertEqual(run.process.returncode, 130)


@needs_debugpy
class Debugpy(PythonRaft):
    def stop_in_handler(self, port):
        editor = Editor(self, port)
        editor.break_at(self.folder / "main.py", self.HANDLER)
        self.assertEqual(editor.run("configurationDone")["name"], "on_command")
        return editor

    def test_no_election_follows_a_long_stop_and_the_hash_is_that_without_a_person(self):
        run = self.start(*ATTACH)
        editor = self.stop_in_handler(run.port())
        clocks = editor.evaluate("time.time(), time.monotonic()")
        time.sleep(PAUSE_SECONDS)
        self.assertEqual(editor.evaluate("arguments[1], self.leader"), "('river', 0)")
        editor.evaluate("time.sleep(0.05), os.urandom(9)")
        self.assertEqual(editor.evaluate("time.time(), time.monotonic()"), clocks)
        for thread in editor.ask("threads")["threads"][:2]:
            self.assertTrue(editor.ask("stackTrace", threadId=thread["id"])["stackFrames"])
        self.assertIn("save", (editor.run("stepIn")["name"] for _ in range(50)))
        editor.run("stepOut")
        editor.run("continue")
        self.assertEqual(editor.evaluate("arguments[1]"), "'hill'")
        editor.ask("disconnect")
        self.check_undisturbed(run.finish(), self.unattended(*ATTACH))

    def test_it_attaches_later_in_a_container_and_outlasts_strangers_and_a_lost_editor(self):
        self.enter_container()
        run = self.start(*ATTACH, "--stop-at", 3.5)
        address = ("127.0.0.1", run.port())
        for junk in (b"POST / HTTP/1.1\r\n", b"Content-Length: 1\r\n\r\n7", b"JDWP-Handshake"):
            with socket.create_connection(address) as stranger:
                stranger.sendall(junk)
                self.assertEqual(stranger.recv(1), b"")
        with socket.create_connection(address):
            editor = self.stop_in_handler(address[1])
        self.assertEqual(editor.evaluate("arguments[1]"), "'hill'")
        editor.close()
        self.check_undisturbed(run.finish(), self.unattended(*ATTACH))

    def test_a_restarted_server_waits_again_and_breakpoint_stops_in_the_editor(self):
        self.edit("script", "0 msg 1", "0 crash\n0 start 3 10000\n0 msg 1")
        self.add_to_handler("breakpoint()")
        run = self.start(*ATTACH)
        for word in ANSWER.split(","):
            editor = Editor(self, run.port())
            editor.run("configurationDone")
            self.assertEqual(editor.evaluate("arguments[1]"), repr(word))
            editor.ask("continue", threadId=editor.thread)
        self.assertIn(ANSWER, run.finish())


@needs_jdb
class Jdb(Raft):
    def setUp(self):
        super().setUp()
        starters = CHECKOUT / "examples" / "starters"
        for path in [
            *starters.glob("java/*.java"),
            *starters.glob("helpers/*/*.java"),
            SOLUTIONS / "java/raft/Main.java",
        ]:
            shutil.copy(path, self.folder)
        self.edit("Main.java", "ELECTION_MILLIS + random", "(id == 0 ? 100 : 750) + random")
        self.edit(
            "Main.java", "startElection() {", 'startElection() { if (id > 0) System.out.println("ELECTION");'
        )
        compile_java(self.folder)
        self.put("process", '#!/bin/sh\nexec java -Xmx64m -XX:TieredStopAtLevel=1 Main "$@"\n')

    def test_no_election_follows_a_long_stop_and_the_hash_is_that_without_a_person(self):
        run = self.start(*ATTACH)
        jdb = stop_with_jdb(self, run, "Main.onCommand")
        clock = jdb.type("print java.lang.System.nanoTime()", r"= (\d+)\n")[1]
        time.sleep(PAUSE_SECONDS)
        jdb.type("print line.toUpperCase() + leader", "RIVER0")
        self.assertEqual(jdb.type("print java.lang.System.nanoTime()", r"= (\d+)\n")[1], clock)
        for command in ("next", "step", "step up"):
            jdb.type(command, r"Step completed.*\[1\] ")
        jdb.type("cont", r"Breakpoint hit.*\[1\] ")
        jdb.type("locals", "hill")
        jdb.type("cont")
        self.check_undisturbed(run.finish(), self.unattended(*ATTACH))

    def test_it_attaches_later_in_a_container_in_place_of_the_servers_own_agent_and_leaves(self):
        self.enter_container()
        self.edit(
            "process", "Main", "-agentlib:jdwp=transport=dt_socket,server=y,suspend=n,address=500$1 Main"
        )
        run = self.start(*ATTACH, "--stop-at", 3.9)
        jdb = stop_with_jdb(self, run, "Main.onCommand")
        jdb.type("locals", "hill")
        jdb.type("exit")
        self.check_undisturbed(run.finish(), self.unattended(*ATTACH))


class PdbAndTheRun(InFolder):
    def write(self, statement, program=JOURNAL):
        self.put("system.toml", '[test]\nonce = "python3 journal.py"\n')
        self.put("journal.py", program.replace("STATEMENT", statement))

    def attach(self, seed):
        words = [OVID, "test", "--jobs=1", f"--seed={seed}", "--attach=test-1", "--debugger=pdb"]
        run = Terminal(self, words, cwd=self.folder)
        run.expect(r"\(Pdb\) ")
        return run

    def test_syncs_and_later_imports_keep_their_times(self):
        self.write("pass")
        usual = self.report("--seed=1", status=0)["seeds"][0]["hash"]
        run = self.attach(1)
        for command in ("break 8", "c", "where", "next", "clear 1"):
            run.pdb(command)
        run.type("c")
        self.assertIn(f"{SAME_RUN}, {usual}", run.finish())
        self.assertNotIn(CHANGED, run.text)
        for statement in ("breakpoint()", "import pdb; pdb.set_trace()"):
            self.write(statement)
            run = Terminal(self, [OVID, "test", "--seed=1"], cwd=self.folder)
            run.expect(r"\(Pdb\) ")
            for command in ("where", "next", "p number"):
                run.pdb(command)
            run.type("c")
            self.assertIn(f"{SAME_RUN}, {usual}", run.finish())

    def test_a_failure_that_pdb_hides_is_found_again(self):
        self.write("", NOTICES_PDB)
        seed = self.report("--seeds=99", "--shrink-limit=0", status=1)["shown"]["seed"]
        run = self.attach(seed)
        self.assertRegex(run.text, f"(?s){CHANGED}.*searches for it again.*Found it again")
        run.type("c")
        self.assertIn("INVALID", run.finish())

    @unittest.skipUnless(platform.machine() == "x86_64", "threads are held only on x86-64")
    def test_a_breakpoint_among_holds_gets_a_note(self):
        self.write("breakpoint()", THREADS)
        texts = (self.ovid(f"--seed={seed}", status=0) for seed in range(1, 40))
        self.assertTrue(any("breakpoint() moves the holds" in text for text in texts))


class OtherPrograms(InFolder):
    def start(self, *words):
        return Terminal(self, [OVID, *words, "--seed", 1], cwd=self.folder)

    def start_node(self, workload, *words):
        options = ("--virtual-time", "--bin", "node", "--time-limit", 4, "--rate", 5, "--concurrency", "2n")
        return self.start("maelstrom", "test", "-w", workload, *options, *words)

    def write_system(self, command):
        self.put("server.py", ASYNCIO)
        self.put("client.py", CLIENT)
        servers = f'[servers]\ncount = 1\nrun = "{command} server.py"'
        self.put(
            "system.toml", f'faults = []\ntime-limit = 1\n{servers}\n[test]\nrun = "python3 client.py"\n'
        )

    def test_pdb_steps_over_an_await_and_spares_the_real_modules_bytecode(self):
        self.write_system(f"{sys.executable} -I -X pycache_prefix=cache")
        self.edit("server.py", "    await asyncio.sleep", "    breakpoint()\n    await asyncio.sleep")
        run = self.start("test")
        run.expect(r"n1 has stopped.*\(Pdb\) ")
        self.assertIn("writer.write", run.pdb("until 7") + run.pdb("where"))
        self.assertIn("river", run.pdb("p word"))
        cached = run.pdb("!import glob; print(glob.glob('cache/**/*.pyc', recursive=True))")
        self.assertEqual(("asyncio" in cached, "/pdb." in cached), (True, False))
        run.type("q")
        self.assertNotIn("INVALID", run.finish())

    def test_pdb_leaves_the_protocol_of_a_node_alone(self):
        self.put("node", (CHECKOUT / "tests/maelstrom/raft_node.py").read_text())
        self.edit("node", "def replicate(self):", "def replicate(self):\n        breakpoint()")
        run = self.start_node("lin-kv", "--node-count", 3)
        name = run.expect(r"(n\d) has stopped.*\(Pdb\) ")[1]
        self.assertEqual(run.pdb("print(self.name)"), name)
        self.assertIn("--Return--", run.pdb("return"))
        self.assertIn("has stopped", run.pdb("c"))
        run.type("q")
        self.assertNotIn("INVALID", run.finish())

    @needs_debugpy
    def test_debugpy_has_the_users_paths_and_the_port_of_the_servers_command_line(self):
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        shutil.copytree(DEBUGPY, self.folder / "packages")
        self.write_system(f"PYTHONPATH=$PWD/packages {sys.executable} -m debugpy --listen 0.0.0.0:{port}")
        run = self.start("test", "--attach", "n1")
        self.assertEqual(run.port(), port)
        self.assertIn(f"0100007F:{port:04X} 00000000:0000 0A", Path("/proc/net/tcp").read_text())
        editor = Editor(
            self, port, pathMappings=[{"localRoot": str(self.folder), "remoteRoot": str(self.folder)}]
        )
        editor.break_at(self.folder / "server.py", "await asyncio.sleep")
        self.assertEqual(editor.run("configurationDone")["source"]["path"], str(self.folder / "server.py"))
        self.assertEqual(editor.run("next")["line"], 6)
        editor.ask("disconnect")
        self.assertIn(SAME_RUN, run.finish())

    def test_a_python_without_debugpy_gets_advice(self):
        self.write_system(f"PYTHONPATH=broken {sys.executable}")
        self.put("broken/debugpy.py", "raise ImportError")
        self.assertIn("-m pip install", self.ovid("--seed", 1, "--attach", "n1", status=2))

    @needs_jdb
    def test_jdb_reaches_a_node_that_has_no_network_and_ctrl_c_ends_the_run(self):
        starters = CHECKOUT / "examples" / "starters"
        for path in [starters / "java/Loop.java", *starters.glob("labs/glomers/java/*.java")]:
            shutil.copy(path, self.folder)
        compile_java(self.folder)
        self.put("node", f"#!/bin/sh\nexec java -XX:TieredStopAtLevel=1 -cp {self.folder} Main\n")
        run = self.start_node("echo", "--node-count", 1, *ATTACH)
        stop_with_jdb(self, run, "Node.reply").type("print request.body", "init")
        run.type("\x03")
        self.assertNotIn(SAME_RUN, run.finish())
