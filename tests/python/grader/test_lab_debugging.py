"""A student stops a run, types at `breakpoint()` and attaches debuggers, in each kind of lab. No grade allows that."""

import json
import os
import re
import shlex
import shutil
import socket
import sys
import termios
import unittest
from unittest import mock

import packages  # noqa: F401
import tiers
from debuggers import DEBUGPY, Editor, Terminal
from echo_lab import write
from grading_support import CHECKOUT, GRADER, InSandbox
from labs.test_system_labs import ENVIRONMENT, run
from runner_support import make_runner

from labs import test_system_labs
from ovid_grader.judge import search
from ovid_grader.judge.debugging import Debugging
from ovid_grader.judge.findings import BROKEN_PROMISE, Blame, Finding
from ovid_grader.judge.tester import Attempt, Visit
from ovid_grader.lab.cases import Case
from ovid_master.system import debug_flags

GRADE = (sys.executable, GRADER, ".")
MASTER = (sys.executable, CHECKOUT / "master" / "master.py", "--virtual-time")
TEST, SCRIPT = ("-k", "broadcast-single"), "tests/broadcast-single.input"
APPEND, PROMPT = "self.log.append(message)", r"\(Pdb\) "


class Student(InSandbox):
    def setUp(self):
        super().setUp()
        self.work = self.folder / "work"

    def init(self, lab="chatroom", language="python"):
        run(sys.executable, GRADER.with_name("handout.py"), self.work, "--lab", lab, "--language", language)

    def edit(self, old, new, name="main.py"):
        text = (self.work / name).read_text()
        self.assertIn(old, text)
        (self.work / name).write_text(text.replace(old, new))

    def said(self, *command, status=1):
        done = run(*self.before, *command, folder=self.work)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stderr + done.stdout

    def terminal(self, *command, **variables):
        return Terminal(
            self, [*self.before, *command], cwd=self.work, env={**ENVIRONMENT, "NO_COLOR": "1", **variables}
        )

    def assert_ends(self, terminal, status):
        text = terminal.finish()
        self.assertEqual(terminal.process.returncode, status, text)

    def offered(self, test):
        """The command on the page of a test."""
        page = (self.work / "ovid-runs" / "latest" / test / "page.html").read_text()
        return shlex.split(json.loads(re.search(r'"python[\d.]* [^"]*grading\.py [^"]*"', page)[0]))

    def with_debugpy(self):
        """The grader's options, and the value of PYTHONPATH."""
        if not DEBUGPY.is_dir():
            self.skipTest(".ci/tools has not installed debugpy")
        copy = str(shutil.copytree(DEBUGPY, self.work / "libraries"))
        return ["--env=PYTHONPATH", "--show", copy], copy

    def assert_editor_stops(self, editor, name, line):
        editor.break_at(self.work / name, line)
        self.assertEqual(editor.run("configurationDone")["source"]["path"], str(self.work / name))

    def need(self, *programs):
        if not all(map(shutil.which, programs)):
            self.skipTest(f"needs {' and '.join(programs)}")


class Breakpoints(Student):
    def setUp(self):
        super().setUp()
        self.init()
        self.edit(APPEND, f"breakpoint()\n            {APPEND}")

    def test_what_is_typed_at_the_prompt_changes_no_verdict(self):
        self.edit(APPEND, "self.log.append(message * FACTOR)")
        self.edit("import net\n", "import net\nFACTOR = 2\n")
        grader = self.terminal(*GRADE, *TEST)
        grader.expect("broadcast-single wrong")
        grader.expect(PROMPT)
        grader.type("p message, globals().update(FACTOR=1)")
        grader.expect(r"\('one', None\)")
        grader.type("q")
        grader.expect("ended without a failure .* no verdict")
        grader.expect("0 of 1 correct, 1 wrong")
        self.assert_ends(grader, 1)

    def test_without_a_terminal_the_server_is_not_blamed(self):
        self.assertRegex(
            self.said(*GRADE, *TEST, status=0), r"server 0 calls breakpoint\(\) at \S*main.py:\d+"
        )
        self.said(*GRADE, *TEST, "--real-time", status=0)

    def test_the_master_prompts_even_if_the_script_is_its_input(self):
        master = self.terminal("sh", "-c", f'exec "$@" <{SCRIPT}', "sh", *MASTER)
        master.expect(PROMPT)
        master.type("c")
        master.expect(PROMPT)
        master.type("p self.log")
        master.expect(r"\['one'\]")
        master.type("c")
        master.expect("messages one,two")
        self.assert_ends(master, 1)

    def test_ctrl_c_ends_a_run_that_waits(self):
        for command in ([*GRADE, *TEST], [*MASTER, SCRIPT]):
            waiting = self.terminal(*command)
            waiting.expect(PROMPT)
            os.write(waiting.descriptor, b"\x03")
            self.assert_ends(waiting, 130)
            self.assertNotIn("Traceback", waiting.text)

    def test_a_hidden_test_a_report_and_a_class_never_prompt(self):
        write(self.tests, {"t.input": (self.work / SCRIPT).read_text(), "t.output": "messages one,two\n"})
        shutil.copytree(self.work, self.folder / "class" / "ada")
        lab = ["--lab=chatroom", "--tests", self.tests, "-k=t"]

        def prompts(*command):
            grader = self.terminal(*command)
            grader.expect("isolation|ada")
            grader.type("q")
            self.assert_ends(grader, 0)
            return "(Pdb)" in grader.text

        self.assertTrue(prompts(*GRADE, *lab))
        self.assertFalse(prompts(*GRADE, *lab, f"--report=gradescope={self.folder}/results.json"))
        self.assertFalse(prompts(*GRADE[:2], *lab, "--class", self.folder / "class", "--out=../out"))
        write(self.tests, {"points.json": '{"visibility": {"t": "hidden"}}'})
        self.assertFalse(prompts(*GRADE, *lab))
        for flags in (["--attach=0"], ["--stop-at=1", "--shell=0"], ["--stop-at=1", "--exec", "0", "ls"]):
            self.assertIn("one visible test", self.said(*GRADE, *lab, *flags, status=2))
            for grade in ("--class=../class", "--autograder-zip=a.zip", "--report=gradescope=r", "--check"):
                self.assertIn("cannot be used with", self.said(*GRADE[:2], *lab, grade, *flags, status=2))


class Scripts(Student):
    def test_mistakes_in_the_flags_are_explained(self):
        self.init()
        with socket.create_server(("127.0.0.1", 0)) as taken:
            for flags, text in (
                (["--cores"], "--cores needs --stop-at"),
                (["--debug-port=0"], "--debug-port needs --attach"),
                (["--stop-at=soon"], "an event of the page"),
                (["--attach=7"], "no such server; it starts 0"),
                (["--attach=0", f"--debug-port={taken.getsockname()[1]}"], "already in use"),
            ):
                for command in ([*GRADE, *TEST], [*MASTER, SCRIPT]):
                    self.assertIn(text, self.said(*command, *flags, status=2))
        self.assertIn("the run ends at", self.said(*GRADE, *TEST, "--stop-at=999"))

    def test_a_debugger_that_never_attaches_is_no_success(self):
        self.init()
        for command in ([*GRADE, *TEST], [*MASTER, SCRIPT]):
            said = self.said(*command, "--attach=0", "--debugger=jdb", "--debug-port=0")
            self.assertIn("no debugger was attached", said)

    def test_a_shell_sees_the_servers_files_and_the_terminal_is_restored_after_a_signal(self):
        self.init()
        self.edit(APPEND, "open('last', 'w').write(message.upper())")
        grader = self.terminal(*GRADE, *TEST, "--stop-at=end", "--shell=0")
        grader.expect(r"[$#] $")
        grader.type("cat last")
        grader.expect("TWO")
        self.assertFalse(termios.tcgetattr(grader.descriptor)[3] & termios.ICANON)
        grader.process.terminate()
        self.assert_ends(grader, 143)
        self.assertTrue(termios.tcgetattr(grader.descriptor)[3] & termios.ICANON)

    def test_the_page_of_a_generated_failure_offers_its_saved_script(self):
        self.init()
        said = self.said(*GRADE, "-k=generated/seed-1", "--shrink-seconds=2")
        command = self.offered("generated/seed-1")
        self.assertIn("ovid-failures/work", command)
        stopped = self.said(*command, "--stop-at=end")
        self.assertIn("so far has the " + re.search(r"hash \w+", said)[0], stopped)
        self.assertIn("main.py", stopped)

    def test_a_page_for_somebody_else_offers_no_command(self):
        self.init()
        self.said(*GRADE, "-k=alive-three", "--report=json=../r.json", "--trace=../pages")
        self.assertNotIn("grading.py", (self.folder / "pages" / "alive-three.html").read_text())


class WithAnAgent(unittest.TestCase):
    """The runs are mocks, so that no test depends on the seeds that fail."""

    def attach(self, promises):
        """Each run with the agent breaks the next of `promises`. Returns their seeds, the person's, and the notes."""

        def breaking(promise):
            findings = [Finding(BROKEN_PROMISE, "", Blame.SUBMISSION, promise=promise)] * bool(promise)
            return Attempt(not promise, 1.0, findings, agent="jdb")

        tester = make_runner(seed=1, search_scripts=1, runs=mock.MagicMock()).tester
        tester.attempt = lambda *_: breaking("Order")
        tester.visit = mock.Mock(side_effect=map(breaking, [*promises, None]))
        said, visit = [], Visit(debug_flags.DebugFlags(attach="0"), [0, 2])
        result = Debugging(tester, said.append).run(Case("t", "t", "", ""), visit, lambda: None)
        self.assertEqual(result.verdict, "not run")
        calls = [call.args for call in tester.visit.call_args_list]
        self.assertEqual([bool(each.console) for _, each in calls], [False] * len(promises) + [True])
        *seeds, attended = (case.seed for case, _ in calls)
        return seeds, attended, "\n".join(said)

    def test_a_failure_that_stays_needs_no_search(self):
        self.assertEqual(self.attach(["Order"])[:2], ([1], 1))

    def test_the_debugger_gets_the_first_seed_that_breaks_the_same_promise(self):
        seeds, attended, _ = self.attach([None, "Start", None, "Order"])
        self.assertEqual((len(set(seeds)), attended), (4, seeds[-1]))

    def test_a_failure_that_is_not_found_again_is_admitted(self):
        _, attended, said = self.attach([None] * (1 + search.SEEDS_PER_SCRIPT))
        self.assertEqual(attended, 1)
        self.assertIn("no seed has that failure", said)


class OtherLabs(Student):
    def check(self, test, words, name, line, variable, host):
        self.edit(line, f"open('seen', 'w').write('x' * 7); breakpoint(); {line}", name)
        grader = self.terminal(*GRADE, *words, "-k", test)
        grader.expect(PROMPT)
        grader.type(f"p type({variable}).__name__")
        grader.expect(r"'(dict|socket)'")
        grader.type("q")
        self.assert_ends(grader, 0)
        stopped = self.said(*self.offered(test), "--stop-at=end", "--exec", host, "cat seen")
        self.assertIn("xxxxxxx", stopped)
        self.assertIn(name, (self.work / "ovid-runs" / "latest" / test / "stacks.txt").read_text())
        self.edit("breakpoint(); ", "", name)
        options, path = self.with_debugpy()
        grader = self.terminal(
            *GRADE, *words, "-k", test, "--attach", host, "--debug-port=0", *options, PYTHONPATH=path
        )
        editor = Editor(self, grader.port())
        self.assert_editor_stops(editor, name, line)
        editor.close()
        self.assert_ends(grader, 1)

    def test_gossip_glomers(self):
        self.init("glomers")
        test = self.said(*GRADE, "--list", status=0).split()[0]
        self.check(test, [], "main.py", "node.reply(request", "request.body", "n0")

    def test_a_lab_with_a_system_file(self):
        # These servers have their own /tmp, so they find debugpy only in their copy of the submission.
        system = test_system_labs.SYSTEM.replace("[test]", 'env = {PYTHONPATH = "libraries"}\n[test]')
        lab = write(self.folder / "lab", {**test_system_labs.LAB, "system.toml": system})
        write(self.work, {"app.py": test_system_labs.APP})
        self.check(test_system_labs.SHORT, ["--lab", lab], "app.py", "connection.sendall", "connection", "n1")


@tiers.release_only
class InContainer(OtherLabs):
    before = (sys.executable, CHECKOUT / "tests" / "python" / "restricted.py", "docker")


class Starters(Student):
    """The task of VS Code runs the grader, and a debugger reads a local variable at a line of the starter."""

    def waiting(self, language, name, *words, **variables):
        self.init(language=language)
        if language == "rust":  # Root's toolchain is out of a sandbox's reach.
            self.said("./build", status=0)
            (self.work / "build").unlink()
        lines = (self.work / name).read_text().splitlines()
        line = next(number for number, text in enumerate(lines) if "TODO (promises 3 and 8)" in text)
        task = json.loads((self.work / ".vscode" / "tasks.json").read_text())["tasks"][-1]
        flags = task["command"].replace("${input:server}", "0").split()[1:]
        self.grader = self.terminal(*GRADE, *TEST, *flags, "--debug-port=0", *words, **variables)
        signs = task["problemMatcher"]["background"]
        self.grader.expect(signs["beginsPattern"])
        return line, self.grader.expect(signs["endsPattern"].replace(str(debug_flags.PORT), r"(\d+)\D"))[1]

    def assert_no_verdict(self):
        self.grader.expect("broadcast-single not run\n +the run ended without a failure")
        self.assert_ends(self.grader, 1)

    def check_gdb(self, language, name):
        line, port = self.waiting(language, name)
        steps = [
            f"target remote 127.0.0.1:{port}",
            f"break {name}:{line}",
            "continue",
            "print message",
            "detach",
        ]
        seen = self.said("gdb", "-batch", "-nx", *(f"-ex={step}" for step in steps), status=0)
        self.assertRegex(seen, rf'(?s)\n{line}\t[^\n]*message.*\$1 = [^\n]*"one')
        self.assert_no_verdict()
        self.assertEqual(len(set(re.findall(r"hash \w+", self.grader.text))), 1, self.grader.text)

    def test_python(self):
        options, path = self.with_debugpy()
        _, port = self.waiting("python", "main.py", *options, PYTHONPATH=path)
        settings = (
            (self.work / ".vscode" / "launch.json").read_text().replace("${workspaceFolder}", str(self.work))
        )
        editor = Editor(self, int(port), **json.loads(settings)["configurations"][0])
        self.assert_editor_stops(editor, "main.py", APPEND)
        self.assertEqual(editor.evaluate("message"), "'one'")
        editor.close()
        self.assert_no_verdict()

    def test_go(self):
        self.need("go", "gdb")
        self.check_gdb("go", "main.go")

    def test_rust(self):
        self.need("rustc", "gdb")
        self.check_gdb("rust", "src/main.rs")

    def test_java(self):
        self.need("jdb")
        line, port = self.waiting("java", "Main.java")
        self.assertIn("changes the run", self.grader.text)
        jdb = self.terminal("jdb", "-attach", f"127.0.0.1:{port}")
        jdb.expect(r"main\[1\]")
        jdb.type(f"stop at Main:{line}\ncont")
        jdb.expect(r"(?s)Breakpoint hit.*\[1\]")
        jdb.type("locals")
        jdb.expect('"one"')
        jdb.type("exit")
        self.assert_no_verdict()

    def test_the_students_own_settings_stay(self):
        write(self.work, {".vscode/launch.json": "mine"})
        self.init()
        self.assertEqual((self.work / ".vscode" / "launch.json").read_text(), "mine")
