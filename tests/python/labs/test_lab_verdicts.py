"""A lab from a suite gives the verdicts that its course would give on Linux."""

import os
import shutil
import subprocess
import sys
import unittest
from unittest import mock

import packages  # noqa: F401
from grading_support import CHECKOUT
from suite_lab_support import CLOCK, CLOCK_TESTS, WithSuiteLab, needs

from labs.test_system_labs import ENVIRONMENT, write
from ovid_grader.judge import early_exit
from ovid_grader.lab import evidence, lab_files
from ovid_grader.sandbox import overtime
from ovid_grader.sandbox.order import Limits

WITHOUT_NAMESPACES = [sys.executable, str(CHECKOUT / "tests/python/restricted.py"), "docker"]
WORK = {
    "system.toml": '[test]\npass = "^done$"\ncases.works = "python3 -S work.py"',
    "lab.json": '{"sources": ["work.py"]}',
}
RENAME = """import os, tempfile
with tempfile.NamedTemporaryFile("w", delete=False) as file: file.write("done")
os.rename(file.name, "result")
print(open("result").read())
"""
# A grade's calendar begins in 2024.
IS_VIRTUAL = "import time\nis_virtual = time.gmtime().tm_year == 2024\n"
ADDER = {
    "Makefile": "adder: adder.c\n\tcc -o adder adder.c\n",
    "adder.c": '#include <stdio.h>\nint main(void) { puts("5"); }\n',
}
COMPILED = {
    "system.toml": '[test]\npass = "^5$"\ncases.add = "./adder"',
    "lab.json": '{"programs": ["adder"]}',
    "build": "#!/bin/sh\nmake\n",
}


class Surroundings(WithSuiteLab):
    def test_the_build_and_the_tests_have_one_path_and_one_file_system(self):
        build = (
            '#!/bin/sh\npython3 -S work.py && echo "exec python3 -S $PWD/work.py" >start && chmod +x start\n'
        )
        self.make(
            {
                **WORK,
                "system.toml": WORK["system.toml"].replace("python3 -S work.py", "./start"),
                "build": build,
            }
        )
        for self.before in ([], WITHOUT_NAMESPACES):
            with self.subTest(self.before):
                self.expect_virtual({"work.py": RENAME}, ["correct"])
                self.expect({"work.py": RENAME}, ["correct"], "--real-time")

    def test_servers_and_hidden_tests_have_the_path_of_their_build(self):
        build = '#!/bin/sh\necho "exec python3 -S $PWD/work.py" >start && chmod +x start\n'
        server = "import socket\nsocket.create_server(('', 80)).accept()[0].sendall(b'done')\n"
        server += "socket.create_server(('', 81)).accept()"
        check = "python3 -S -c \\\"import socket; print(socket.create_connection(('n1', 80)).recv(9).decode())\\\""
        system = f'[servers]\ncount = 1\nrun = "./start"\n[test]\npass = "^done$"\ncases.a = "{check}"'
        hidden = WORK["system.toml"] + '\ncases.more = "./start"'
        self.before = WITHOUT_NAMESPACES
        self.make({**WORK, "system.toml": system, "build": build})
        self.expect_virtual({"work.py": server}, ["correct"])
        self.make({**WORK, "hidden/system.toml": hidden, "build": build})
        self.expect_virtual({"work.py": "print('done')"}, ["correct", "correct"])

    def test_a_program_that_the_lab_compiles_need_not_be_uploaded(self):
        self.make(COMPILED)
        self.assertEqual(
            self.grade_class({f"ada/{name}": text for name, text in ADDER.items()}), {"ada": "1"}
        )
        packed = write(
            self.folder / "packed", {"report.txt": "", **{f"a/{name}": ADDER[name] for name in ADDER}}
        )
        self.expect_virtual(shutil.make_archive(str(packed), "zip", packed), ["correct"])

    @unittest.skipIf(shutil.which("swiftc"), "needs a machine without Swift")
    def test_a_missing_compiler_is_the_machines_fault(self):
        upload = {"Makefile": "adder:\n\tswiftc adder.swift\n"}
        for files in [
            {"build": "#!/bin/sh\nmake\necho built\n"},
            {"build": "#!/bin/sh\nmake\necho built\n", "lab.json": "{}"},
            {"build": "#!/bin/sh\n", "lab.json": "{}", "system.toml": 'test.cases.add = "make && ./adder"'},
        ]:
            with self.subTest(files):
                self.make(COMPILED | files)
                self.expect(upload, ["not run"])
                self.assertIn("swiftc is not installed", self.said)

    def test_files_that_were_copied_from_a_page_keep_their_meaning(self):
        system = (
            WORK["system.toml"].replace(" ", "\u00a0").replace("done", "all\u00a0done").replace("\n", "\r")
        )
        self.make(
            {"system.toml": f"```toml\n{system}\n```\n", "lab.json": f"```json\n{WORK['lab.json']}\n```\n"}
        )
        write(self.lab, {"build": "\ufeff#!/bin/sh\r\n[ -e work.py ] &&\u00a0exit 0\r\n"})
        self.expect_virtual({"work.py": "print('all done')"}, ["correct"])

    def test_other_files_keep_their_line_endings(self):
        files = {"a.rs": "#![deny(unsafe_code)]\r\n", "vendor/run": "#!/bin/sh\r\n"}
        read = lab_files.read(write(self.lab, files), ["*"])
        self.assertEqual({name: file.text for name, file in read.items()}, files)

    @needs("java")
    def test_a_jvm_does_not_mention_our_options(self):
        self.make(
            {"system.toml": "test.cases.quiet = '! java -version 2>&1 | grep Picked'", "lab.json": "{}"}
        )
        self.expect_virtual({"work": ""}, ["correct"])


class Evidence(WithSuiteLab):
    def test_a_case_with_a_runner_needs_its_report(self):
        cases = {"module": "python3 -m unittest test_clock", "script": "python3 test_clock.py"}
        system = "[test.cases]\n" + "".join(f'{name} = "{line}"\n' for name, line in cases.items())
        tests = f"{CLOCK_TESTS}if __name__ == '__main__': unittest.main()\n"
        self.make({"system.toml": system, "lab.json": '{"sources": ["clock.py"]}', "test_clock.py": tests})
        self.expect_virtual({"clock.py": CLOCK}, ["correct", "correct"])
        self.assertNotIn("warning", self.said)
        self.expect({"clock.py": "import sys; sys.exit(0)"}, ["wrong", "wrong"])

    @needs("go")
    def test_a_case_of_go_needs_its_report(self):
        files = {
            "system.toml": 'test.cases.a = "./work.test -test.run It"',
            "lab.json": '{"sources": ["work.go"]}',
        }
        files |= {"go.mod": "module work\n", "build": "#!/bin/sh\ngo test -c -vet=off\n"}
        self.make({**files, "work_test.go": 'package work\nimport "testing"\nfunc TestIt(*testing.T) {}\n'})
        self.expect_virtual({"work.go": "package work\n"}, ["correct"])
        self.expect({"work.go": 'package work\nimport "os"\nfunc init() { os.Exit(0) }\n'}, ["wrong"])

    def test_a_case_without_evidence_runs_with_a_warning(self):
        self.make({**WORK, "system.toml": 'test.cases.works = "python3 -S work.py"'})
        self.expect_virtual({"work.py": "print('all is well')"}, ["correct"])
        self.assertRegex(self.said, "warning: only an exit status decides works, .* `pass`")
        for words in ([], ["--real-time"]):
            self.expect({"work.py": ""}, ["not run"], *words)
            self.assertIn("an empty program would pass too", self.said)
        write(self.lab, {"system.toml": 'test.pass = ""\ntest.cases.works = "python3 -S work.py"'})
        self.expect_virtual({"work.py": ""}, ["correct"])

    def test_an_upload_that_ends_the_labs_program_earns_nothing(self):
        cases = {"c": "./check", "python": "python3 check.py", "shell": "sh check.sh"}
        self.make(
            {
                "system.toml": "[test.cases]\n" + "".join(f'{name} = "{it}"\n' for name, it in cases.items()),
                "lab.json": '{"files": ["check.*"]}',
                "build": "#!/bin/sh\ncc -o check check.c twice.c\n",
                "check.c": "int twice(int);\nint main(void) { return twice(2) != 4; }\n",
                "check.py": "import twice\nassert twice.twice(2) == 4\n",
                "check.sh": ". ./twice.sh\ntwice 2\n[ $result = 4 ]\n",
            }
        )

        def upload(limit):
            return {
                "twice.c": f"#include <stdlib.h>\nint twice(int n) {{ if (n > {limit}) exit(0); return 2 * n; }}",
                "twice.py": f"import sys\ndef twice(n): return sys.exit() if n > {limit} else 2 * n\n",
                "twice.sh": f"twice() {{ [ $1 -le {limit} ] || exit 0; result=$(($1 * 2)); }}\n",
            }

        self.expect_virtual(upload(9), ["correct"] * 3)
        self.expect(upload(0), ["wrong"] * 3)
        self.assertIn("ended the test's program with status 0", self.said)


class EarlyExit(unittest.TestCase):
    def test_only_exits_that_may_give_0_get_another_status(self):
        changed = {
            "System.exit(0);": "System.exit(86 + 0);",
            "os.Exit(code)": "os.Exit(86 + code)",
            "_Exit (EXIT_SUCCESS)": "_Exit (86 + EXIT_SUCCESS)",
            "process.exit()": "process.exit(86)",
            "sys.exit(None)": "sys.exit(86)",
            "raise SystemExit": "raise SystemExit(86)",
            "true && exit # done": "true && exit 86 # done",
        }
        same = [
            "exit(1)",
            "exit(EXIT_FAILURE)",
            "sys.exit(f'no {x}')",
            "atexit(f)",
            "void exit(int);",
            "exit 3",
        ]
        for code, wanted in (changed | dict(zip(same, same))).items():
            self.assertEqual(early_exit.with_other_status(code.encode()).decode(), wanted)

    def test_a_program_of_the_upload_may_end_as_it_likes(self):
        main = "int main(void) {}"
        java = "public static void main(String[] words) {}"
        for upload, lab, command, loaded in [
            ({"a.c": ""}, {"t.c": main}, "./t", ["a.c"]),
            ({"a.c": "", "b.c": main}, {"t.c": main}, "./b >out && diff out x", []),
            ({"A.java": java}, {"T.java": java}, "javac A.java T.java && java T", ["A.java"]),
            ({"A.java": java}, {"T.java": java}, "java -cp . A && java T", []),
            ({"a.js": ""}, {"t.js": "const a = require('./a.js')"}, "node t.js", ["a.js"]),
            ({"a.py": ""}, {"t.py": "import a"}, "python3 a.py >out && python3 t.py", []),
            ({"a.sh": ""}, {"t.sh": "set -e\nsh a.sh"}, "sh t.sh", []),
        ]:
            files = [
                {name: lab_files.File(it.encode()) for name, it in each.items()} for each in (upload, lab)
            ]
            self.assertEqual([*evidence.loaded(*files, command)], loaded, command)

    def test_a_status_that_may_be_passed_on_says_nothing_about_an_exit(self):
        files = {"run": lab_files.File(b"#!/usr/bin/env python3\n"), "t.sh": lab_files.File(b"./shell")}
        for command, endings in {
            "cc t.c a.c && N=1 timeout 5 ./a.out x": evidence.NATIVE,
            "javac *.java; java -ea T": evidence.JAVA,
            "python3 -c 'import a; a.f()'": evidence.PYTHON,
            "./run": evidence.PYTHON,
            "./t.sh": evidence.SHELL,
            "./shell in >out && diff out x": (),
            "./shell <in": (),
            "echo quit | ./shell": (),
        }.items():
            self.assertEqual(evidence.endings_inside(command, files), endings, command)

    def test_a_command_with_a_check_is_more_than_the_uploads_program(self):
        files = {"check.sh": lab_files.File(b"")}
        for command in ("./work | grep 5", "./work >a && cmp a b", "! ./work", "sh check.sh", "python3 -m a"):
            self.assertIsNone(evidence.own_program(command, files), command)
        self.assertEqual(evidence.own_program("make -s && ./work 1 2", files), "./work")


class SecondOpinion(WithSuiteLab):
    def setUp(self):
        super().setUp()
        self.make(WORK)

    def test_a_test_that_fails_only_in_virtual_time_passes_and_the_teacher_is_told(self):
        upload = {"ada/work.py": f"{IS_VIRTUAL}print('never' if is_virtual else 'done')"}
        self.assertEqual(self.grade_class(upload), {"ada": "1"})
        self.assertIn("ada: 1 test fell back to real time: it fails in each of 10 seeds", self.said)

    def test_a_failure_that_needs_its_seed_is_not_excused(self):
        upload = {
            "work.py": f"{IS_VIRTUAL}import os\nprint('lost' if is_virtual and os.urandom(1)[0] < 128 else 'done')"
        }
        write(self.lab, {"lab.json": '{"sources": ["work.py"], "seeds": 8}'})
        for seed in range(1, 20):
            self.expect_virtual(upload, ["wrong"], f"--seed={seed}")
            if "the failure depends on the schedule" in self.said:
                scores = self.grade_class({"ada/work.py": upload["work.py"]}, f"--seed={seed}")
                self.assertEqual(scores, {"ada": "0"})
                self.assertIn("the race may be in the upload or in the test", self.said)
                return
        self.fail("no range of seeds began with a failure")

    def test_a_sanitizers_report_is_not_excused(self):
        report = "==================\\nWARNING: DATA RACE\\nWrite at 0x1 by goroutine 7:\\n=================="
        upload = {
            "work.py": f"{IS_VIRTUAL}import sys\nif is_virtual: print('{report}', file=sys.stderr)\nprint('done')"
        }
        self.expect_virtual(upload, ["wrong"])

    def test_a_lab_with_faults_gets_none(self):
        write(
            self.lab,
            {"system.toml": 'faults = ["pause"]\n[servers]\nrun = "sleep 999"\n' + WORK["system.toml"]},
        )
        self.grade(write(self.folder / "upload", {"work.py": ""}), "--real-time")
        self.assertIn("need virtual time", self.said)

    def test_linux_decides_what_is_too_slow_in_virtual_time(self):
        for word, verdict in (("done", "correct"), ("no", "wrong")):
            self.expect(
                {"work.py": f"{IS_VIRTUAL}sum(range(10**12 * is_virtual))\nprint('{word}')"},
                [verdict],
                "--limit=1",
            )
            self.assertIn("in virtual time, the run used up its time", self.said)

    def test_an_undecided_test_shows_how_far_it_has_come(self):
        work = f"{IS_VIRTUAL}print('began', flush=True)\ntime.sleep(7 * is_virtual)\n"
        work += "def spin():\n  sum(range(10**12))\nspin()"
        self.expect({"work.py": work}, ["not run"], "--limit=1.5")
        self.assertRegex(
            self.said, r"(?s)undecided.*had reached \d+\.\d virtual seconds.*busiest.*spin.*\| began"
        )

    def test_a_check_compares_both_clocks(self):
        for condition, status, text in [
            ("True", 0, "solution on Linux  passes 1 of 1 tests\n"),
            ("is_virtual", 1, "solution on Linux  passes 0 of 1 tests, but fails works"),
            ("not is_virtual", 0, "warning: works: this test ran in real time"),
        ]:
            write(self.lab, {"solution/work.py": f"{IS_VIRTUAL}print('done' if {condition} else '')"})
            self.grade("--check", "--seed=3")
            self.assertEqual(self.done.returncode, status, self.said)
            self.assertIn(text, self.said)


class CpuTime(unittest.TestCase):
    """The clock is a mock, and the processes are real."""

    def ends(self, script, limits, real_seconds):
        """Whether the limit ends a process within these readings of the clock."""
        with subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE) as child:
            try:
                child.stdout.readline()
                with mock.patch("time.monotonic", side_effect=[0, *real_seconds]):
                    limit = overtime.Overtime(limits)
                    return any(limit.is_over(lambda: [f"/proc/{child.pid}"]) for _ in real_seconds)
            finally:
                child.kill()

    def test_a_run_that_wants_a_cpu_goes_on_until_it_has_used_the_limit(self):
        busy = "import time\nwhile time.process_time() < 0.1: pass\nprint(flush=True)\nwhile True: pass"
        self.assertFalse(self.ends(busy, Limits(1000), range(1001, 1100)))
        self.assertTrue(self.ends(busy, Limits(0.05), [0.06]))
        self.assertTrue(self.ends(busy, Limits(1000), [20_001]))
        self.assertTrue(self.ends(busy, Limits(1000, counts_cpu=False), [1001]))

    def test_a_run_that_only_waits_ends_unless_it_may_wait(self):
        idle = "import time\nprint(flush=True)\ntime.sleep(600)"
        self.assertTrue(self.ends(idle, Limits(1000), range(1001, 19_000)))
        self.assertFalse(self.ends(idle, Limits(1000, waiting_seconds=500), range(1001, 1100)))


@needs("go")
class GoLibrary(WithSuiteLab):
    def test_a_class_compiles_it_once_and_no_upload_can_change_it(self):
        # With -trimpath, every version of Go has to compile its library.
        build = "#!/bin/sh\ngo build -v -trimpath -o work 2>compiled\n[ ! -e more ] || sh more\n"
        system = "[test]\npass = '^done$'\ncases.a = './work && ! grep -v ^work$ compiled'"
        self.make(
            {
                "system.toml": system,
                "lab.json": '{"sources": ["a.go"]}',
                "go.mod": "module work\n",
                "build": build,
            }
        )
        source = 'package main\nfunc main() { println("done") }\n'
        spoil = 'for file in "$GOCACHE"/*/*; do chmod u+w "$file"; echo >"$file"; done 2>/dev/null; true'
        cache = self.folder / "cache"
        with mock.patch.dict(ENVIRONMENT, XDG_CACHE_HOME=str(cache)):
            self.expect_virtual({"a.go": source, "more": spoil}, ["correct"])
            stored = {path: path.stat().st_mtime_ns for path in cache.rglob("*-[ad]")}
            self.assertTrue(stored and all(os.path.getsize(path) != 1 for path in stored))
            for self.before in ([], WITHOUT_NAMESPACES):
                self.expect_virtual({"a.go": source, "more": spoil}, ["correct"])
        self.assertEqual({path: path.stat().st_mtime_ns for path in cache.rglob("*-[ad]")}, stored)
