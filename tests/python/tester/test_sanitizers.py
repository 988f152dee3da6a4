"""Reports of race detectors and sanitizers in `ovid test`, `ovid maelstrom test` and the labs."""

import json
import os
import subprocess
import sys
import zipfile

from classes import test_class
from grading_support import SERVE, grade, with_small_program, write_submission, write_tests
from systems import OVID, InFolder

from labs import test_glomers_graded

HARMLESS = """panic: runtime error: index out of range
main.go:12: runtime error: recovered
10:20:30: runtime error: logged
got the message WARNING: DATA RACE
WARNING: ThreadSanitizer: memory layout is incompatible
==7==WARNING: ASan doesn't fully support makecontext
"""
FOUR_REPORTS = f"""{HARMLESS}==================
WARNING: DATA RACE
Write by <b>goroutine</b> \x1b[2J7
==================
not in the report
WARNING: ThreadSanitizer: data race (pid=3)
SUMMARY: ThreadSanitizer: data race
==3==ERROR: LeakSanitizer: detected memory leaks
a.c:3:9: runtime error: shift exponent
"""
PRINT = f"[os.write(2, bytes([byte])) for byte in {FOUR_REPORTS.encode()!r}]"
BUGS = """#include <pthread.h>
#include <stdlib.h>
int count = 2147483647;
void *add(void *unused) { count++; return unused; }
int main(void) {
    pthread_t threads[2];
    for (int i = 0; i < 2; i++) pthread_create(&threads[i], 0, add, 0);
    for (int i = 0; i < 2; i++) pthread_join(threads[i], 0);
    volatile char *small = malloc(1);
    return small[1] & 0;
}
"""


def check_text(test, text, count=4):
    test.assertIn(f"sanitizer printed {count} reports", text)
    test.assertRegex(text, r"\| WARNING: DATA RACE\n +\| Write by <b>goroutine")
    for absent in ("\x1b", "not in the report", "ThreadSanitizer"):
        test.assertNotIn(absent, text)


class Commands(InFolder):
    def test_real_sanitizers_fail_a_seed(self):
        self.put("bugs.c", BUGS)
        for name, what, command in (
            ("thread", "data race", "./bugs 2>&1 | sed 's/^/[bugs] /'"),
            ("address", "heap-buffer", "ASAN_OPTIONS=log_path=report ./bugs || true"),
            ("undefined", "integer overflow", "./bugs 2>>log"),
        ):
            with self.subTest(name):
                self.put("system.toml", f'[test]\nonce = "{command}"\n')
                build = ["cc", f"-fsanitize={name}", "-pthread", "-o", "bugs", "bugs.c"]
                subprocess.run(build, cwd=self.folder, check=True)
                shown = self.report("--seed", 1, status=1)["shown"]
                self.assertRegex(shown["findings"][0], f"printed 1 report.*\n.*{what}")
                self.assertTrue(shown["repeatable"])

    def test_a_file_can_make_them_a_note(self):
        self.put("script.py", f"import os\n{PRINT}")
        self.put("system.toml", '[test]\nonce = "python3 -S script.py"\n')
        check_text(self, self.ovid("--seeds", 2, status=1))
        self.edit("system.toml", "[test]", 'sanitizers = "note"\n[test]')
        check_text(self, self.ovid("--seeds", 2, status=0))
        for ending in ("2>/dev/null", "2>&1 | cat >/dev/null"):
            self.put("system.toml", f'sanitizers = "note"\n[test]\nonce = "python3 -S script.py {ending}"\n')
            self.assertEqual(self.ovid("--seed", 1, status=0).count("sanitizer printed 4"), 1)
        self.edit("system.toml", "note", "off")
        self.assertIn('must be "fail" or "note"', self.ovid(status=2))

    def test_maelstrom(self):
        self.put(
            "node", test_glomers_graded.NODE.format(python=sys.executable, id="random.random()", before=PRINT)
        )
        command = [
            OVID,
            "maelstrom",
            "test",
            "-w",
            "unique-ids",
            "--bin=./node",
            "--node-count=1",
            "--time-limit=1",
        ]
        for words, status in (([], 1), (["--virtual-time"], 1), (["--virtual-time", "--sanitizers=note"], 0)):
            done = subprocess.run(
                [*command, *words], cwd=self.folder, capture_output=True, text=True, check=False
            )
            self.assertEqual(done.returncode, status, done.stdout + done.stderr)
            check_text(self, done.stdout)


class Glomers(test_glomers_graded.WithNode):
    def test_they_are_a_note_unless_they_count(self):
        for words, verdict in (([], "correct"), (["--sanitizers=fail"], "wrong")):
            test = self.grade_node("--virtual-time", "--search=1", *words, before=PRINT)
            (finding,) = (each for each in test["findings"] if each["kind"] == "sanitizer")
            self.assertEqual(test["verdict"], verdict)
            check_text(self, finding["text"], 8)


class Labs(test_class.WithClass):
    def setUp(self):
        super().setUp()
        self.mine = write_submission(self.export / "ada", f"cat reports >&2\n{SERVE}")
        (self.mine / "reports").write_text(FOUR_REPORTS)

    def grade(self, *words):
        words = ["--tests", self.tests, "--virtual-time", "--jobs=1", *words]
        return grade(self.mine, *words, env={**os.environ, "OVID_BIN": OVID})

    def test_each_test_has_its_own_note(self):
        write_tests(self.tests, ["get", "restart"])
        done = self.grade("--report", f"json={self.folder}/report.json")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        tests = json.loads((self.folder / "report.json").read_text())["tests"]
        for place, count in enumerate((4, 4, 8)):
            check_text(self, tests[place]["explanation"], count)

    def test_a_hidden_test_hides_them(self):
        (self.tests / "points.json").write_text('{"visibility": {"alive": "hidden"}}')
        for effect, status in (("note", 0), ("fail", 1)):
            done = self.grade("--sanitizers", effect, "--report", f"prairielearn={self.folder}/results.json")
            self.assertEqual(done.returncode, status, done.stdout + done.stderr)
            self.assertNotIn("goroutine", done.stdout + (self.folder / "results.json").read_text())

    def test_a_class_keeps_the_option(self):
        self.run_class("--virtual-time")
        self.assertEqual(self.scores(), {"ada": "1"})
        self.assertIn("&lt;b&gt;goroutine", "".join(page.read_text() for page in self.out.rglob("*.html")))
        self.run_class("--virtual-time", "--sanitizers=fail")
        self.assertEqual(self.scores(), {"ada": "0"})

    def test_an_autograder_keeps_the_option(self):
        done = grade(
            "--tests",
            self.tests,
            "--sanitizers=fail",
            "--autograder-zip",
            self.folder / "a.zip",
            env=with_small_program(),
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        with zipfile.ZipFile(self.folder / "a.zip") as archive:
            self.assertIn(b"--sanitizers fail", archive.read("run_autograder"))

    def test_a_loop_of_redials_gets_a_note(self):
        dial = "import socket\nfor _ in range(6000): socket.socket().connect_ex(('127.0.0.1', 9))"
        write_submission(self.mine, f'python3 -S -c "{dial}" &\n{SERVE}')
        self.assertIn("note: server 0 dials a closed port in a loop", self.grade().stdout)
