"""What a student gets after a run: the run folder, the servers' output, stacks, core files and a warm build."""

import os
import re
import shutil
import subprocess
import sys

import packages  # noqa: F401
from grading_support import DEFAULT_CLOCK, WithFolder, write_submission
from scripts.test_virtual_time import InVirtualTime

from ovid_grader.judge import run_folder

THREADS = """
    0 do import logging, random, threading; order = []; sock = udp(20000)
    1 do udp(20001)
    0 do send = lambda n: (sock.sendto(b"%d" % n, ("127.0.0.1", 20001)), order.append(n))
    0 do def work(n): [(LOG, time.sleep(random.random() / 999), send(n)) for _ in range(20)]
    0 do threads = [threading.Thread(target=work, args=[n]) for n in range(3)]
    0 show [each.start() for each in threads] and [each.join() for each in threads] and order
"""


class Runs(InVirtualTime):
    def run_steps(self, steps, *words):
        done = self.grade_steps(steps, DEFAULT_CLOCK, "--runs", self.folder / "runs", *words)
        return done, self.folder / "runs" / "latest" / "test"

    def test_a_run_that_passes_leaves_its_verdict_output_log_and_page(self):
        done, files = self.run_steps("""
            1 do print("first")
            0 do print("second", file=sys.stderr)
            1 do print("third")
            1 crash
        """)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn("runs/latest", done.stderr)
        self.assertRegex((files / "verdict.txt").read_text(), r"^test correct .* virtual")
        self.assertEqual((files / "server-1-1.out").read_text(), "first\nthird\n")
        self.assertEqual((files / "server-0-1.err").read_text(), "second\n")
        printed = re.findall(r"\b(first|second|third)$", (files / "log.txt").read_text(), re.MULTILINE)
        self.assertEqual(printed, ["first", "second", "third"])
        self.assertIn("second", (files / "page.html").read_text())

    def test_a_failure_shows_standard_output_and_names_its_folder(self):
        done, files = self.run_steps("0 show print('looking' + 'here') -> 1")
        self.assertIn("standard output of server-0-1:\n      | lookinghere", done.stdout)
        self.assertIn(f"page, log and output: {files}/", done.stdout)

    def test_a_hidden_test_leaves_no_files_and_servers_cannot_read_earlier_runs(self):
        self.run_steps("0 show 1 -> 1")
        self.describe(visibility={"test": "hidden"})
        done, files = self.run_steps(f"0 show os.path.exists('{self.folder}/runs/latest') -> False")
        self.assertEqual(done.returncode, 0, done.stdout)
        self.assertFalse(files.exists())

    def test_log_lines_do_not_change_a_run(self):
        def outcome(log, seed):
            done = self.master(self.split(THREADS.replace("LOG", log))[0], f"--seed={seed}")
            return done.stdout, done.stderr.split()[-1]

        quiet = [outcome("0", seed) for seed in (1, 2)]
        self.assertNotEqual(*quiet)
        self.assertEqual([outcome("print(n), logging.error('%d', n)", seed) for seed in (1, 2)], quiet)

    def test_the_calendar_gives_unique_ids_and_a_loop_on_the_clock_ends(self):
        self.check(
            """
            0 show len({time.time() for _ in range(200)}) -> 200
            0 do exec("end = time.monotonic() + 0.1\\nwhile time.monotonic() < end: pass")
            0 do exec("end = time.monotonic() + 0.1\\nwhile time.monotonic() < end: print(end='.')")
            """,
            "--seed=1",
        )

    def test_a_server_that_does_not_answer_is_reported_with_its_waits(self):
        done, _ = self.run_steps("""
            0 do import threading; socket.setdefaulttimeout(None); lock = threading.Lock(); lock.acquire()
            0 do threading.Thread(target=listen(20000).accept).start()
            0 show lock.acquire() -> True
        """)
        self.assertIn("server 0: one thread waits for a lock, a queue or another thread\n", done.stdout)
        self.assertIn("server 0: one thread waits to accept a connection on port 20000\n", done.stdout)

    def test_a_stopped_run_has_stacks_and_core_files(self):
        steps = "0 do def stuck_here(): time.sleep(9)\n0 do stuck_here()\n0 show 1 -> 1"
        done, files = self.run_steps(steps, "--stop-at", 45)
        self.assertEqual(done.returncode, 1)
        self.assertRegex(done.stdout, r"^test not run\n    Stopped at .*\s+server 0: .*\n +thread .* sleeps")
        self.assertIn("in stuck_here", (files / "stacks.txt").read_text())
        command = re.search(r"gdb (\S+-0-1.exe) (\S+)", done.stdout)
        if not shutil.which("gdb"):
            self.skipTest("gdb is not installed")
        gdb = ["gdb", "-batch", "-nx", "-ex", "bt", *command.groups()]
        trace = subprocess.run(gdb, capture_output=True, text=True, check=False).stdout
        self.assertRegex(trace, r"(?s)#0 [^\n]*(sleep|select|syscall).*PyEval_Eval")

    def test_core_files_can_be_turned_off(self):
        _, files = self.run_steps("0 do time.sleep(9)\n0 show 1 -> 1", "--stop-at", 45, "--no-cores")
        self.assertTrue((files / "stacks.txt").exists())
        self.assertEqual([*files.glob("*.core"), *files.glob("*.exe")], [])

    def test_only_the_same_submission_gets_its_build_cache_back(self):
        def builds():
            return self.run_steps("0 show open('count').read() -> never")[0].stdout

        def hand_in():
            build = 'mkdir -p "$GOCACHE" target && printf g >>"$GOCACHE/n" && printf c >>target/n'
            process = f'exec {sys.executable} -S probe_server.py "$@"'
            write_submission(self.submission, process, f'{build} && cat "$GOCACHE/n" target/n >count')

        (self.submission / "Cargo.toml").touch()
        hand_in()
        self.assertIn("'gc'", builds())
        self.assertIn("'ggcc'", builds())
        hand_in()
        self.assertIn("'gc'", builds())


class Space(WithFolder):
    def test_old_runs_are_deleted_and_other_files_stay(self):
        for name in ["notes", *(f"2020-01-{day}_120000_x" for day in range(10, 30))]:
            (self.folder / name).mkdir()
        run_folder.RunFolder(str(self.folder))
        self.assertEqual(len(list(self.folder.glob("2020-*"))), run_folder.RUNS_MAX)
        with open(self.folder / "2020-01-28_120000_x" / "large", "wb") as file:
            os.posix_fallocate(file.fileno(), 0, run_folder.BYTES_MAX + 1)
        run_folder.RunFolder(str(self.folder))
        self.assertEqual([path.name for path in self.folder.glob("2020-*")], ["2020-01-29_120000_x"])
        self.assertTrue((self.folder / "notes").exists())
