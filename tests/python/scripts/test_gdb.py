"""The real GDB against `ovid engine` and the commands. Every run with GDB is compared with the same run without it."""

import contextlib
import functools
import json
import os
import platform
import re
import shlex
import shutil
import signal
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path

import restricted
from compose_support import WithImages, image
from images import Layer, save
from systems import OVID

PROGRAMS = Path(__file__).parents[1] / "programs" / "gdb"
COMPILERS = {
    ".c": ["gcc", "-g", "-pthread"],
    ".cc": ["g++", "-g", "-pthread"],
    ".go": ["go", "build", "-gcflags=-N -l"],
    ".rs": ["rustc", "-g"],
}
GDB = ["timeout", "--foreground", "-sKILL", "300", "gdb", "-batch", "-nx", "-l", "300"]
GDB += ["-iex", "set debug-file-directory /nonexistent", "-iex", "set breakpoint pending on"]
ON_X86 = unittest.skipUnless(platform.machine() == "x86_64", "it needs x86-64")


def setUpModule():
    if not shutil.which("gdb"):
        raise unittest.SkipTest("gdb is not installed; .ci/tools installs it")


@functools.cache
def built(source):
    """A folder with the program `server`, and a script `start` that runs other tools first."""
    compiler = COMPILERS[Path(source).suffix]
    if not shutil.which(compiler[0]):
        raise unittest.SkipTest(f"{compiler[0]} is not installed")
    folder = Path(tempfile.mkdtemp())
    unittest.addModuleCleanup(shutil.rmtree, folder)
    subprocess.run([*compiler, "-o", folder / "server", PROGRAMS / source], check=True)
    (folder / "start").write_text('#!/bin/sh\ncd "$(dirname "$0")" && sleep 0.01 && ./server "$@"\nexit $?\n')
    for path in folder, folder / "start":
        path.chmod(0o755)
    return folder


def start_gdb(connection, commands, output):
    """The commands are separated by semicolons."""
    words = [word for it in commands.split(";") for word in ("-ex", it.strip())]
    return subprocess.Popen(
        [*GDB, *connection, *words], stdin=subprocess.DEVNULL, stdout=output, stderr=output
    )


def values(text):
    return re.findall(r"\$\d+ = (.*)", text)


class Run(contextlib.ExitStack):
    """An engine. With `commands`, GDB attaches to its host 0 and writes `text`."""

    def __init__(self, commands, ovid, seed):
        super().__init__()
        self.commands, self.events, self.gdb = commands, [], None
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.folder.chmod(0o777)
        self.output = self.enter_context((self.folder / "output").open("a+"))
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port, files = listener.getsockname()[1], [self.output.fileno(), listener.fileno()]
            variables = {**os.environ, "OVID_TERMINAL_FD": str(files[0]), "OVID_LISTENER_FD": str(files[1])}
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "pass_fds": files}
            self.engine = self.enter_context(
                subprocess.Popen(["timeout", "300", *ovid, "engine"], env=variables, **pipes)
            )
        self.ask("begin", key="", seed=seed, steps_max=10**9)
        for host in range(3):
            self.ask("host", host=host)
        if commands:
            self.ask("console")
            self.ask("load_agent", host=0)

    def ask(self, request, **fields):
        self.engine.stdin.write(json.dumps([{request: fields} if fields else request]).encode() + b"\n")
        self.engine.stdin.flush()
        reply = json.loads(self.engine.stdout.readline())
        self.events += reply["events"]
        self.now_us, self.hash = reply["now_us"], reply["hash"]
        return reply["result"]

    def attach(self):
        if self.commands:
            self.gdb = start_gdb(["-ex", f"target remote 127.0.0.1:{self.port}"], self.commands, self.output)
            assert self.ask("attach", host=0) is None

    def start(self, host, source, argument, mounts=()):
        """The program exists only in its host's view."""
        temporary = self.folder / str(host)
        temporary.mkdir(exist_ok=True)
        temporary.chmod(0o777)
        mounts = [["/", "/", False], ["/app", str(built(source)), True], *mounts]
        program = {
            "words": ["/app/start", argument],
            "folder": str(built(source)),
            "mounts": [dict(zip(("shown", "real", "is_writable"), mount)) for mount in mounts],
            "temporary": str(temporary),
            "environment": [["PATH", "/usr/bin:/bin"]],
            "power_loss": False,
        }
        error = self.ask("start", host=host, program=program)
        assert error is None, error

    def until(self, seconds):
        while self.now_us < int(seconds * 1e6):
            self.ask("run", until_us=int(seconds * 1e6), is_watching=False, is_listening=False)

    def finish(self):
        self.engine.stdin.close()
        if self.gdb:
            self.gdb.wait()
        return self.engine.wait(), self.hash, self.events

    @property
    def text(self):
        return (self.folder / "output").read_text(errors="replace")


def election(run, attach_at=0.0, holds=False):
    if holds:
        run.ask("preempt", longest_us=20_000, seed=1)
    for host in range(3):
        run.start(host, "election.c", str(host))
    run.until(attach_at)
    run.attach()
    run.until(1.5)
    if holds:
        run.events.append(run.ask("last_hold"))


def alone(run, case="", source="cases.c"):
    run.ask("preempt", longest_us=20_000, seed=1)
    run.attach()
    run.start(0, source, case)
    run.until(2)


class WithGdb(unittest.TestCase):
    ovid, seed = (OVID,), 1

    def debug(self, commands, expected, scenario=election, **options):
        """Checks the values that GDB prints and that the run is unchanged. Returns GDB's output."""
        results = []
        for script in None, commands:
            with Run(script, self.ovid, self.seed) as run:
                scenario(run, **options)
                results.append(run.finish())
                text = run.text
        self.assertEqual(values(text), [str(it) for it in expected], text)
        self.assertEqual(*results, text)
        self.events = run.events
        return text

    def printed(self, word):
        return [
            it["host"]
            for it in self.events
            if it and it.get("event") == "out" and it["data"].startswith(word)
        ]


class ForwardTest(WithGdb):
    def test_a_long_stop_in_a_handler_causes_no_election(self):
        text = self.debug(
            "break on_append_entries if heartbeats == 5; continue; monitor time; shell sleep 1.5; monitor time;"
            "print message->from; info threads; thread 2; backtrace; continue",
            [2],
        )
        self.assertEqual(self.printed("election"), [2])
        self.assertRegex(text, r"(0\.\d{9} s\n)\1")
        self.assertRegex(
            text, r"(?s)target remote 127.0.0.1:\d+.*\(timers\).* in run_timers .*the run is over"
        )

    def test_steps_into_over_and_out_of_functions_and_across_a_wait(self):
        text = self.debug(
            "tbreak handle if heartbeats == 3; continue; next 2; step; next 2; print heartbeats; finish;"
            "next 5; print message.kind; next; print heartbeats; detach",
            [4, 4, "APPEND_ENTRIES", 5],
            holds=True,
        )
        self.assertIn("detached", text)

    def test_each_hit_is_counted_once_among_holds(self):
        lines = "".join(f"break election.c:{line}; ignore $bpnum 9999;" for line in (34, 35, 36))
        for self.seed in range(3):
            text = self.debug(
                lines + "break usleep if 0; break write if 0; continue; info breakpoints", [], holds=True
            )
            self.assertEqual(re.findall(r"hit (\d+) times", text), 3 * [str(self.printed("beat").count(0))])
            self.assertEqual(self.events[-1] is not None, platform.machine() == "x86_64")

    def test_writes_and_calls_happen_in_a_copy(self):
        text = self.debug(
            'tbreak spoil; continue; print scale(1.5, "half"); print rounds; set var rounds = 50;'
            'print scale(2, "two"); next; print rounds; print scale(1, (char *) 8); tbreak note; continue;'
            "print value; kill",
            [10.5, 8, 100, 7, 8],
            alone,
        )
        self.assertRegex(text, r"(?s)scaling by half.*without your changes.*SIGSEGV.*killed")

    def test_crashes_stop_before_the_process_dies(self):
        for case, name, code in [
            ("fault", "SEGV", "0213"),
            ("handled", "SEGV", "013"),
            ("abort", "ABRT", "0206"),
        ]:
            commands = "continue; backtrace; tbreak spoil; reverse-continue; print rounds;"
            commands += "continue; print rounds; continue"
            text = self.debug(commands, [7, 20], alone, case=case)
            self.assertRegex(text, rf"(?s)signal SIG{name}.*main .*signal SIG{name}.*exited with code {code}")

    def test_a_forked_child_stops_too(self):
        commands = "break note if value > 20; continue; print rounds; continue; print rounds; continue"
        self.debug(commands, [100, 20], alone, case="fork")

    def test_a_library_that_is_loaded_later(self):
        compiler = ["gcc", "-g", "-shared", "-fPIC", "-xc", "-", "-o", built("cases.c") / "plugin.so"]
        subprocess.run(compiler, input=b"int twice(int half) { return 2 * half; }", check=True)
        commands = "break twice; continue; print half; tbreak spoil; reverse-continue; print rounds;"
        self.debug(commands + "continue; finish; continue", [21, 7, 42], alone, case="library")

    def test_a_breakpoint_in_a_spin_loop_does_not_keep_other_threads_waiting(self):
        self.debug("break is_raised if flag; continue; print flag; continue", [1], alone, case="spin")

    def test_breakpoints_outlast_a_restart(self):
        def scenario(run):
            election(run)
            run.ask("kill", host=0)
            run.start(0, "election.c", "0")
            run.until(2)

        commands = "break on_append_entries if heartbeats == 9; continue; print term; continue; print term;"
        text = self.debug(commands + "condition 1; reverse-continue; print heartbeats", [1, 1, 8], scenario)
        self.assertRegex(text, "was killed.\n.*starts again")

    def test_ctrl_c_stops_a_server_that_gets_no_steps(self):
        def scenario(run):
            election(run)
            run.ask("pause", host=0, is_paused=True)
            if run.gdb:
                run.gdb.send_signal(signal.SIGINT)
                while run.gdb.poll() is None:
                    run.ask("run", until_us=run.now_us, is_watching=False, is_listening=False)
            run.ask("pause", host=0, is_paused=False)
            run.until(2)

        self.assertIn("SIGINT", self.debug("continue; print term", [1], scenario))

    def test_other_connections_and_the_death_of_gdb_do_no_harm(self):
        def scenario(run):
            bodies = "G00 m@,@ m0,0 M@,1:00 X@,0: Z0,@,1 Z2,@,@ z2,0,8 Hg@ T@ qThreadExtraInfo,@ qRcmd,f "
            bodies += "qXfer:auxv:read::@,@ vFile:pread:1,@,@ vFile:open:,0,0 vFile:open:2f00,0,0"
            packets = [
                b"$%s#%02x" % (it, sum(it) % 256) for it in bodies.replace("@", 16 * "f").encode().split()
            ]
            socket.create_connection(("127.0.0.1", run.port)).close()
            for junk in b"", b"GET / HTTP/1.1\r\n\r\n", b"$g#00", *packets, None:
                peer = run.enter_context(socket.create_connection(("127.0.0.1", run.port)))
                if junk is not None:  # The last one stays, and says nothing.
                    peer.sendall(junk)
                    peer.shutdown(socket.SHUT_WR)
            election(run)

        text = self.debug("break on_append_entries; continue; print term; shell kill -9 $PPID", [1], scenario)
        self.assertIn("continues without GDB: ", text)

    @ON_X86
    def test_a_discarded_change_to_a_vector_register_is_announced(self):
        for change, count in ("set var $xmm1.v2_int64[0] = 5", 1), ("output scale(1.5, (char *) &flag)", 0):
            text = self.debug(f"tbreak spoil; continue; {change}; continue", [], alone)
            self.assertEqual(text.count("without your changes"), count, text)


class ReverseTest(WithGdb):
    def test_goes_back_to_earlier_hits_and_forward_past_the_present(self):
        text = self.debug(
            "tbreak on_append_entries if heartbeats == 30; continue; break on_append_entries;"
            + 3 * "reverse-continue; print heartbeats;"
            + 5 * "continue; print heartbeats;"
            + "condition 2 heartbeats == 25; reverse-continue; print heartbeats; delete;"
            "tbreak send_to; reverse-continue; print kind; reverse-continue; print term; continue",
            [29, 28, 27, 28, 29, 30, 31, 32, 25, "VOTE", 0],
            holds=True,
        )
        self.assertIn("No more reverse-execution history", text)

    def test_the_past_reaches_back_before_the_attachment(self):
        self.debug("print term; break main; reverse-continue; print term; detach", [1, 0], attach_at=1.2)

    def test_steps_backwards(self):
        self.debug(
            "tbreak spoil; continue; reverse-finish; print rounds; reverse-next 2; print rounds;"
            "set $here = $pc; stepi 150; reverse-stepi 150; print $pc == $here; continue",
            [7, 6, 1],
            alone,
        )

    def test_leaves_a_function_without_stepping_through_the_computation_before_it(self):
        self.debug(
            "tbreak spoil if rounds > 7; continue; reverse-finish; print rounds",
            [5000000],
            alone,
            case="compute",
        )

    def test_a_replay_that_differs_is_reported_and_not_shown(self):
        with tempfile.TemporaryDirectory() as folder:
            commands = f"tbreak exit; continue; break spoil; shell touch {folder}/slow; reverse-continue; print rounds"
            self.assertIn(
                "its replay differs from the run", self.debug(commands, [20], alone, case=f"{folder}/slow")
            )

    @ON_X86
    def test_a_watchpoint_leads_from_a_crash_to_its_cause(self):
        text = self.debug(
            "continue; watch pointer; reverse-continue; print rounds; print pointer != 0; delete;"
            "watch rounds; continue; continue; print rounds; reverse-continue; print rounds; detach",
            [7, 1, 9, 8],
            alone,
            case="fault",
        )
        self.assertRegex(text, r"New value = .*<rounds>\n.*spoil")


class FilesTest(WithGdb):
    """In its round 5, the server does something to a file, which is outside its folders unless it is `own`."""

    def use(self, case, commands, expected, own=False):
        def scenario(run):
            folder = run.folder / "shared"
            folder.mkdir()
            (folder / "file").write_text("a")
            run.commands = run.commands and run.commands.format(file=folder / "file")
            run.attach()
            shown = "/own" if own else str(folder)
            run.start(0, "files.c", f"{case} {shown}", [[shown, str(folder), True]])
            run.until(1)
            run.events.append({it.name: it.is_file() and it.read_text() for it in folder.iterdir()})

        return self.debug("tbreak tick if rounds == 7; continue; break tick;" + commands, expected, scenario)

    def test_the_past_begins_after_the_last_change(self):
        for case in "append", "shorten", "empty", "create", "rename", "chmod":
            with self.subTest(case):
                text = self.use(
                    case, 2 * "reverse-continue; print rounds;" + "reverse-continue; print rounds", [6, 5, 5]
                )
                self.assertRegex(text, r"cannot go back further, because it has changed \S+/shared/")

    def test_there_is_no_past_with_a_mapping_a_lock_or_a_socket(self):
        for case, why in ("map", "has mapped"), ("lock", "has locked"), ("bind", "uses a Unix socket"):
            with self.subTest(case):
                self.assertIn(why, self.use(case, "reverse-continue; print rounds", [7]))

    def test_own_files_and_calls_that_change_nothing_keep_the_past(self):
        for case in "append", "map", "lock", "unlink", "nothing":
            with self.subTest(case):
                commands = "condition 2 rounds == 2; reverse-continue; print rounds; print letter + 0"
                self.use(case, commands, [2, ord("a")], own=case != "nothing")

    def test_a_file_that_has_changed_since_is_not_shown_in_the_past(self):
        commands = "shell printf bb > {file}; reverse-continue; print rounds; print letter + 0; shell printf a > {file}"
        self.assertRegex(
            self.use("nothing", commands, [7, ord("a")]), r"does not find \S+/file as the run did"
        )


class PlatformTest(WithGdb):
    def check_rounds(self, source, line):
        self.debug(
            f"break {source}:{line} if round == 30; continue; next; print square; condition 1;"
            "reverse-continue; reverse-continue; print round; continue; continue; print round; delete; continue",
            [900, 29, 31],
            alone,
            source=source,
        )
        self.assertIn(("exited", 0), [(it.get("event"), it.get("code")) for it in self.events])

    def test_cpp(self):
        self.check_rounds("rounds.cc", 8)

    def test_rust(self):
        self.check_rounds("rounds.rs", 6)

    def test_go(self):
        self.check_rounds("rounds.go", 7)

    @ON_X86
    def test_go_has_watchpoints_on_locations_in_the_language_c(self):
        self.debug(
            "break rounds.go:8 if round == 30; continue; delete; set language c; watch -l square;"
            "reverse-continue; delete; print square != 900; detach",
            [1],
            alone,
            source="rounds.go",
        )

    @ON_X86
    def test_an_ordinary_user_and_a_restricted_container(self):
        with tempfile.TemporaryDirectory() as folder:
            Path(folder).chmod(0o755)
            program = shutil.copy(OVID, folder)
            for way in "user", "docker,no-set-mm,no-vm-calls":
                with self.subTest(way):
                    self.ovid = [*restricted.command(way), program]
                    self.check_rounds("rounds.cc", 8)
                    ForwardTest.test_breakpoints_outlast_a_restart(self)


class CommandTest(WithImages):
    def debug(self, words, commands, expected):
        """Connects with the command that ovid prints, and returns the rest of ovid's output."""
        words = ["timeout", "300", OVID, *words.split(), "--seed", "1", "--debug-port", "0"]
        pipes = {
            "stdin": subprocess.DEVNULL,
            "stdout": subprocess.PIPE,
            "stderr": subprocess.STDOUT,
            "text": True,
        }
        with subprocess.Popen(words, cwd=self.folder, env={**os.environ, **self.variables}, **pipes) as ovid:
            lines = [""]
            while "target remote" not in lines[-1]:
                lines.append(ovid.stdout.readline())
                self.assertTrue(lines[-1], "".join(lines))
            gdb = start_gdb(shlex.split(lines[-1])[1:], commands.format(ovid=ovid.pid), subprocess.PIPE)
            text, rest = b"".join(gdb.communicate()).decode(), ovid.stdout.read()
        self.assertEqual([it.split(",")[0] for it in values(text)], expected, text)
        return rest

    def echo(self):
        node = built("echo.cc") / "start"
        return f"maelstrom test --virtual-time -w echo --bin {node} --node-count 1 --time-limit 5 --attach n0"

    def test_a_program_in_an_image(self):
        self.require("musl-gcc")
        server = "image = 'app'\nrun = \"sh -c '/server 2; exit'\"\nready = 'true'"
        self.put("system.toml", f"images = ['images.tar']\n[servers]\n{server}\n[test]\nonce = 'sleep 3'")
        for flag, musl in ("-pie", False), ("-pie", True), ("-static", False):
            layer = Layer().compiled(
                "/server", (PROGRAMS / "election.c").read_text(), "-g", "-O0", flag, musl=musl
            )
            save(self.folder / "images.tar", image(layer))
            commands = "tbreak sendto if term == 3; continue; print term; tbreak broadcast if term == 1;"
            text = self.debug(
                "test --attach n1", commands + "reverse-continue; print kind; continue", ["3", "REQUEST_VOTE"]
            )
            self.assertIn("has the expected hash", text)

    def test_a_node_goes_back_from_a_stop_and_shows_its_containers(self):
        words = self.echo() + " --stop-at 4"
        commands = (
            "break main; reverse-continue; tbreak answer; ignore 2 2; continue; print requests; continue"
        )
        self.assertIn("has the expected hash", self.debug(words, commands, ["std::vector of length 2"]))

    def test_ovid_can_be_interrupted_while_gdb_looks(self):
        wait = "shell until grep -q zombie /proc/{ovid}/status\ndo sleep 0.1\ndone"
        commands = "break answer; continue; print requests; shell kill -INT {ovid};" + wait
        self.assertNotIn("expected hash", self.debug(self.echo(), commands, ["std::vector of length 0"]))
