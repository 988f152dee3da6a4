"""`--stop-at` with its stacks, commands and shell, in `ovid test` and `ovid maelstrom test`."""

import json
import os
import re
import select
import shlex
import shutil
import signal
import subprocess
import sys
import termios
from pathlib import Path

import tiers
from compose_support import WithProject
from systems import CHECKOUT, EXAMPLES, OVID, InFolder

PROGRAMS = Path(__file__).parents[1] / "programs/stacks"
SEND = "bash -c 'for it in 1 2 3; do sleep 2; echo >/dev/udp/n1/8000; done; sleep 1; false'"
ASK = "bash -c 'exec 3<>/dev/udp/n1/8000; echo >&3; echo count $(head -1 <&3)'"
TELL_OF_AGENT = """
    var maps = java.nio.file.Files.readString(java.nio.file.Path.of("/proc/self/maps"));
    try (var peer = new java.net.ServerSocket(80).accept()) {
        peer.getOutputStream().write(maps.contains("jdwp") ? '1' : '0');
    }
"""
GREEDY = """import sys, time
def exceed_limit(event, _):
    if event == "sys._current_frames":
        time.sleep(0.02)
        open("large", "w").write("x" * (4 << 20))
sys.addaudithook(exceed_limit)
time.sleep(99)
"""
# Its pool has many different stacks, and its calls are deep.
DRIVER = """import threading, time
def query(depth):
    query(depth - 1) if depth else time.sleep(99)
for number in range(20):
    threading.Thread(target=query, args=[number]).start()
"""
NODE = """#!/usr/bin/env python3
import json, sys
answered = 0
for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    answered += 1
    reply = {**body, "type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True)
"""


class WithServer(InFolder):
    def system(self, run="python3 server.py", test=SEND):
        shutil.copytree(PROGRAMS, self.folder, dirs_exist_ok=True)
        self.put("system.toml", f'faults = []\n[servers]\nrun = "{run}"\n[test]\nonce = "{test}"\n')

    def stop(self, *words, **options):
        return self.ovid("--seed", 1, "--stop-at", *words, status=2, **options)

    def attach(self, *words):
        """Returns ovid's process, what it has printed until it waits for a debugger, and the address."""
        process = subprocess.Popen(
            [OVID, "test", *words, "--debug-port=0"],
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(process.kill)
        text = ""
        while not (address := re.search(r"127\.0\.0\.1:\d+", text)):
            line = process.stdout.readline()
            self.assertTrue(line, text)
            text += line
        return process, text, address[0]

    def times(self, kind):
        """Those of n1's events in the latest trace."""
        events = map(json.loads, (self.folder / "store/latest/trace.jsonl").read_text().splitlines())
        return [
            f"{it['at_ns'] / 1e9:.9f}" for it in events if it.get("server") == "n1" and kind in it.values()
        ]


class Stacks(WithServer):
    def check(self, source, build, run, function):
        """Stops when a datagram has arrived, which the server must not take while it shows its stacks."""
        self.system(f"exec {run} >/dev/null 2>&1")
        if build:
            self.require(build.split()[0])
            subprocess.run([*build.split(), source], cwd=self.folder, check=True)
        replay = self.report("--seed", 1, status=1)["shown"]["replay"]
        text = self.stop(f"before:n1@{self.times('receive')[0]}", "--hash", replay.split()[-1])
        lines = {
            line.split()[-1]: number
            for number, line in enumerate((PROGRAMS / source).read_text().splitlines(), 1)
            if line
        }
        self.assertIn(f"    {source}:{lines['RESTS']} in {function}\n", text)
        self.assertIn(f"    {source}:{lines['RECEIVES']} in ", text)
        self.assertIn("The whole run has the expected hash", text)
        self.assertLess(len(text.splitlines()), 60)
        self.assertEqual(sorted(os.listdir(self.folder / "store/stopped")), [".gitignore", "stacks.txt"])
        return text

    def test_c_through_a_signal_handler_and_in_a_core_file(self):
        self.assertIn(
            "For gdb, add --attach n1", self.check("server.c", "cc -g -O2 -pthread", "./a.out", "rest")
        )
        self.require("gdb")
        command = re.search(r"on n1: (gdb .*)", self.stop(1, "--cores"))[1].split()
        shown = subprocess.check_output(
            [*command, "-nx", "-batch", "-ex", "bt"],
            cwd=self.folder / "store/stopped",
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.assertIn("in main () at server.c:", shown)
        self.stop(1)
        self.assertEqual(sorted(os.listdir(self.folder / "store/stopped")), [".gitignore", "stacks.txt"])

    def test_many_threads_are_cut_and_idle_ones_hide_no_deadlock(self):
        self.require("cc")
        self.system("./a.out")
        self.edit("system.toml", "[servers]", '[servers]\nready = "true"')
        subprocess.run(["cc", "-g", "-pthread", "crowd.c"], cwd=self.folder, check=True)
        text = self.ovid("--seed=1", "--shrink-limit=0", status=1)
        self.assertRegex(text, r"\(and 63 more\)\n +crowd.c:\d+ in blocked")
        self.assertIn("has more stacks than can be listed", self.stop(5))

    def test_cpp(self):
        self.check("server.cpp", "c++ -g -O2 -pthread", "./a.out", "shop::rest")

    def test_rust(self):
        self.check("server.rs", "rustc -g", "./server", "server::rest")

    def test_go_with_many_goroutines_and_its_own_use_of_sigquit(self):
        self.assertIn("[sleep] (and 499 more)", self.check("server.go", "go build", "./server", "main.rest"))
        self.assertEqual((self.folder / "store/stopped/stacks.txt").read_text().count(" in main.rest\n"), 500)

    def test_java(self):
        text = self.check("Server.java", "javac", "java Server", "Server.rest")
        self.assertRegex(text, r"(?s)locked <\w+> \(a java.lang.Class for Server\).*For jdb")

    def test_node(self):
        self.require("node")
        self.put(
            "server.js",
            "function rest() {\n Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0) }\nrest()",
        )
        self.system("node server.js")
        self.assertRegex(self.stop(1), r"server.js:2:\d+ in rest")

    def test_python_with_variables_and_tasks_on_both_sides_of_an_event(self):
        text = self.check("server.py", None, "python3 server.py", "rest")
        for part in [
            "task `Task-1`",
            "seconds = 999",
            "self.received = 0",
            "self.role = Role.LEADER",
            "self.log = [Entry(term=0), Entry(term=1), ",
            r"self.cycle = {'server': <Server>, 'text': '\x1b[2J'}",
        ]:
            self.assertIn(part, text)
        self.assertIn("self.received = 2", self.stop(f"after:n1@{self.times('send')[1]}"))
        self.assertIn("self.received = 3", self.stop("end"))

    def test_the_users_frames_come_before_those_of_packages(self):
        self.system("PYTHONPATH=lib/site-packages python3 handler.py")
        self.edit("system.toml", "[servers]", '[servers]\nready = "true"')
        self.put("lib/site-packages/driver.py", DRIVER)
        self.put("handler.py", "import driver\ndef charge(amount):\n    driver.query(150)\ncharge(250)\n")
        text = self.stop(1)
        self.assertRegex(
            text, r"driver.py:\d+ in query\n(.*\n){1,9} +handler.py:3 in charge\n +amount = 250\n"
        )

    def test_the_users_frames_come_before_those_of_go_modules(self):
        self.require("go")
        self.system("./shop")
        self.edit("system.toml", "[servers]", '[servers]\nready = "true"')
        self.put("src/go.mod", "module shop\ngo 1.18\nrequire example.com/driver v1.0.0\n")
        self.put("src/vendor/modules.txt", "# example.com/driver v1.0.0\n## explicit\nexample.com/driver\n")
        query = "func Query(depth int) { if depth > 0 { Query(depth - 1) }; time.Sleep(time.Hour) }"
        self.put("src/vendor/example.com/driver/driver.go", f'package driver\nimport "time"\n{query}\n')
        self.put(
            "src/main.go", 'package main\nimport "example.com/driver"\nfunc main() { driver.Query(20) }\n'
        )
        subprocess.run(["go", "build", "-o", "../shop"], cwd=self.folder / "src", check=True)
        self.assertIn("main.go:3 in main.main", self.stop(1))

    def test_a_dump_that_fails_leaves_the_others_and_has_its_cause(self):
        self.system("python3 server.py & python3 greedy.py")
        self.put("greedy.py", GREEDY)
        self.edit("system.toml", "faults", "disk-limit = 1\nfaults")
        text = self.stop(1)
        self.assertIn("self.received = 0", text)
        self.assertRegex(text, r"has failed to show its stacks \(.*limit on files")

    def test_a_suite_has_the_stacks_of_its_tests(self):
        self.put(
            "test_it.py",
            "import time, unittest\nclass It(unittest.TestCase):\n def test(self, left=7): time.sleep(9)",
        )
        self.assertIn("left = 7", self.stop(5, "--", "python3", "-m", "unittest"))

    def test_a_node_of_maelstrom_stops_at_an_event(self):
        self.put("node.py", NODE)

        def run(*words):
            flags = "-w echo --bin node.py --node-count 2 --time-limit 3 --seed 1"
            done = subprocess.run(
                [OVID, "maelstrom", "test", *flags.split(), *words],
                cwd=self.folder,
                capture_output=True,
                text=True,
                check=False,
            )
            return done.stdout + done.stderr

        self.assertIn("--stop-at needs --virtual-time", run("--stop-at", "1"))
        same = ["--virtual-time", "--hash", re.search(r"--hash (\S+)", run("--virtual-time"))[1]]
        for side, kind, count in [("before", "receive", 1), ("after", "send", 2)]:
            text = run(*same, "--stop-at", f"{side}:n1@{self.times(kind)[1]}")
            self.assertRegex(text, rf"(?s)\nn1: .*answered = {count}\n.*\nn0: .*has the expected hash")
        self.assertIn("\n42\n", run(*same, "--stop-at", "1", "--exec", "0", "echo $((6 * 7))"))


class Commands(WithServer):
    def test_commands_share_a_copy_that_gets_no_further_request(self):
        self.system()
        shown = self.report("--seed", 1, status=1)["shown"]
        self.assertIn("`--stop-at end`", shown["text"])
        lines = ["sleep 20; touch new", ASK, "ls new; exit 3", "seq 500", "sleep 99"]
        flags = [word for line in lines for word in ("--exec", "n1", line)]
        text = self.ovid(*shlex.split(shown["replay"])[2:], "--stop-at", 3.5, *flags, status=2)
        for part in [
            "\ncount 2\n",
            "\nnew\n(exit status 3)",
            "400 more lines in exec-4.txt",
            "killed after 60 virtual",
            "has the expected hash",
        ]:
            self.assertIn(part, text)
        self.edit("server.py", "+= 1", "+= 2")
        self.assertIn(
            "This is another run", self.ovid(*shlex.split(shown["replay"])[2:], "--stop-at", 1, status=2)
        )

    def test_a_restricted_container_has_stacks_and_commands(self):
        self.system()
        prefix = [sys.executable, Path(__file__).parents[1] / "restricted.py", "docker"]
        self.assertIn("\ncount 1\n", self.stop(1, "--exec", 1, ASK, prefix=prefix))
        self.assertIn("self.received = 0", (self.folder / "store/stopped/stacks.txt").read_text())

    def test_bad_values(self):
        self.system(test="ovid-control kill n1; sleep 3; ovid-control start n1")
        for words, message in [
            (["soon"], "expected seconds such as 2.5"),
            ([-1], "expected seconds such as 2.5"),
            (["after:db@1"], "there is no host `db`. The hosts are n1, "),
            ([1, "--shell", 2], "--shell: there is no host `2`"),
            ([9999], "before the moment of --stop-at"),
            ([2, "--exec", "n1", "ls"], "n1 is down at this moment"),
            ([1, "--seeds", 2], "--stop-at needs one run"),
        ]:
            with self.subTest(words):
                self.assertIn(message, self.stop(*words))
        self.assertIn("--attach needs one run", self.ovid("--attach", "n1", status=2))

    def test_the_grader_gets_a_mistake_after_what_was_seen(self):
        self.system(test="ovid-control kill n1; sleep 3; ovid-control start n1")
        for words, pattern in [
            (["after:db@1"], "there is no host `db`"),
            ([9999], "before the moment of --stop-at"),
            ([2, "--exec", "n1", "ls"], "(?s)Stopped at 2.*n1 is down at this moment"),
        ]:
            report = self.report("--for-grader", "--seed=1", "--stop-at", *words, status=2)
            self.assertRegex(report["stopped"], pattern)

    def test_a_build_does_not_inherit_the_console_of_the_grader(self):
        self.system()
        self.edit("system.toml", "[test]", '[test]\nbuild = "ls -l /proc/self/fd >inherited"')
        prefix = ["sh", "-c", 'OVID_TERMINAL_FD=8 OVID_LISTENER_FD=9 "$@" 8<>console 9<>console', "sh"]
        self.stop(1, "--for-grader", prefix=prefix)
        self.assertNotIn("/console", (self.folder / "inherited").read_text())


class Shell(WithServer):
    def setUp(self):
        super().setUp()
        self.system()
        self.command = [OVID, "test", "--seed=1", "--stop-at=3", "--shell=n1"]

    def open(self, prompt=r"n1\$ "):
        self.keys, self.terminal = os.openpty()
        self.addCleanup(os.close, self.keys)
        self.addCleanup(os.close, self.terminal)
        self.settings = termios.tcgetattr(self.terminal)
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], self.terminal)
        self.process = subprocess.Popen(self.command, cwd=self.folder, **streams)
        self.addCleanup(self.process.wait)
        self.addCleanup(self.process.kill)
        self.type("", prompt)

    def type(self, keys, pattern):
        os.write(self.keys, keys.encode())
        text = ""
        while not (found := re.search(pattern, text, re.DOTALL)):
            self.assertTrue(select.select([self.keys], [], [], 120)[0], text)
            text += os.read(self.keys, 4096).decode()
        return found

    def check_end(self):
        self.assertEqual(self.process.wait(120), 2)
        self.assertEqual(termios.tcgetattr(self.terminal), self.settings)

    def test_time_stands_still_at_a_prompt_and_ctrl_c_ends_a_command(self):
        self.open()
        # The person thinks.
        select.select([], [], [], 0.5)
        self.assertEqual(self.type("date +%M:%S.%1N\r", r"(\d\d:\d\d\.\d).*n1\$ ")[1], "00:03.0")
        self.type("sh -c 'echo $((6 * 7)); while sleep 1; do :; done'\r", "42")
        self.type("\x03", r"n1\$ ")
        self.type("\x1d", "Files: ")
        self.check_end()

    def test_a_signal_restores_the_terminal(self):
        self.open()
        self.process.send_signal(signal.SIGTERM)
        self.check_end()

    def test_breakpoint_needs_no_flag_and_the_verdict_is_that_without_the_prompt(self):
        self.edit("server.py", "self.received += 1", "self.received += 1; breakpoint()")
        self.command = [OVID, "test", "--seed=1"]
        self.open(r"gave exit status 1 in request.*\(Pdb\) ")
        self.type("p self.received * 42_000\r", "42000")
        self.process.send_signal(signal.SIGINT)
        self.assertEqual(self.process.wait(120), 1)

    def test_breakpoint_does_not_prompt_into_a_file_or_in_the_background(self):
        self.edit("server.py", "self.received += 1", "self.received += 1; breakpoint()")
        for rest in [">log 2>&1", ">log & wait $!"]:
            script = f'"$0" test --seed=1 --shrink-limit=0 {rest}; echo status $?'
            self.command = ["setsid", "--ctty", "bash", "-mc", script, OVID]
            self.open(r"\A(?!.*with a prompt).*status 1\r")

    def test_a_script_reaches_nested_programs(self):
        self.require("redis-cli")
        script = f"{ASK}\nredis-cli\nquit\nseq 30000\npython3 -q\nprint(6 * 7)"
        done = subprocess.run(
            self.command,
            cwd=self.folder,
            input=script,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        self.assertRegex(done.stderr, r"(?s)\ncount 2\n.*\n30000\n.*\n42\n")


class Containers(WithProject):
    def test_stacks_commands_and_a_shell_in_a_service(self):
        self.project("web: {image: app, user: app}\ndb: {image: app, hostname: store}", "sleep 9")
        command = [
            OVID,
            "test",
            "--seed=1",
            "--stop-at=5",
            "--exec",
            "web",
            "agent db 'cat /etc/hostname'",
            "--shell=web",
        ]
        done = subprocess.run(
            command,
            cwd=self.folder,
            env={**os.environ, **self.variables},
            input="id -u\n",
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        self.assertRegex(done.stderr, r"(?s)\nstore\n.*web\$ id -u\n999\n")
        self.assertRegex(
            (self.folder / "store/stopped/stacks.txt").read_text(), r"accept.*\n.*/usr/bin/agent in main"
        )


class Debuggers(WithServer):
    def test_a_failure_that_an_agent_hides_is_found_again(self):
        self.require("javac")
        # The test fails in half of the seeds, and with the agent in the other half.
        self.system("java Server", "./test.sh")
        self.edit("Server.java", "new Thread(Server::rest).start();", TELL_OF_AGENT)
        self.put(
            "test.sh", "#!/bin/bash\nexit $((($(od -An -N1 -tu1 /dev/urandom) + $(cat </dev/tcp/n1/80)) % 2))"
        )
        subprocess.run(["javac", "Server.java"], cwd=self.folder, check=True)
        seed = self.report("--seeds=40", "--jobs=1", "--shrink-limit=0", status=1)["shown"]["seed"]
        process, text, _ = self.attach(f"--seed={seed}", "--jobs=1", "--attach=n1", "--stop-at=0.1")
        self.assertRegex(
            text, r"(?s)changes the run.*searches for it again.*Found it again.*attaches at the start"
        )
        process.send_signal(signal.SIGINT)
        self.assertEqual(process.wait(120), 2)


def blocks_of(page):
    """The lines of each block that shows output."""
    text = (CHECKOUT / page).read_text()
    return [it.splitlines() for it in re.findall(r"(?s)```(?:console|text)\n(.*?)```", text)]


def pattern(lines):
    return "(?s)" + ".*".join(re.escape(it).replace(r"\.\.\.", ".*") for it in lines)


class Beanstalkd(WithServer):
    """The failure that the manual shows."""

    page = "docs/build/debugging.md"

    def setUp(self):
        super().setUp()
        self.require("beanstalkd")
        shutil.copytree(EXAMPLES / "beanstalkd", self.folder, dirs_exist_ok=True)

    @tiers.release_only
    def test_a_stripped_program_gives_the_cause_without_names_and_lines(self):
        programs = self.folder / "bin"
        programs.mkdir()
        subprocess.run(["strip", "-o", programs / "beanstalkd", shutil.which("beanstalkd")], check=True)
        shown = self.report("lost.toml", status=1, PATH=f"{programs}:{os.environ['PATH']}")["shown"]
        stripped = ["Cause: n1 was killed between two calls", "delete binlog", *blocks_of(self.page)[0][8:]]
        self.assertRegex(shown["text"], pattern(stripped))
        self.assertNotIn("moveone", shown["text"])

    def test_the_manual_takes_the_failure_to_its_line(self):
        self.require("gdb")
        if b".debug_line" not in Path(shutil.which("beanstalkd")).read_bytes():
            self.skipTest("beanstalkd is stripped; .ci/tools builds one that is not")
        report, files, attach, session = blocks_of(self.page)
        shown = self.report("lost.toml", status=1)["shown"]

        def words(block):
            rest = re.split(r"after:n1@[\d.]+", block[0])[1]
            return shlex.split(f"{shown['replay']} --stop-at {shown['cause']['moment']} {rest}")[2:]

        self.assertRegex(shown["text"], pattern(report[1:]))
        self.assertRegex(self.ovid(*words(files), status=2), pattern(files[1:]))
        process, text, address = self.attach(*words(attach))
        typed = [f"target remote {address}", *(it[6:] for it in session if it.startswith("(gdb) ")), "detach"]
        shown = subprocess.check_output(
            ["gdb", "-nx", "-batch", *(f"-ex={it}" for it in typed)], stderr=subprocess.STDOUT, text=True
        )
        self.assertRegex(shown, pattern(it for it in session if not it.startswith("(gdb) ")))
        self.assertRegex(
            text + process.stdout.read(), pattern([*attach[1:], "job 1 is gone", "has the expected hash"])
        )
