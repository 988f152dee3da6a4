"""Labs in virtual time: servers see the same network as in real time, and a seed repeats a run."""

import ast
import json
import os
import platform
import shlex
import shutil
import subprocess
import sys
import unittest
from pathlib import Path
from unittest import mock

import tiers
from grader import test_grading_generated
from grading_support import CHECKOUT, DEFAULT_CLOCK, grade, write_submission
from probe_support import START, WithProbes

from ovid_grader.judge.power_loss import other_extremes
from scripts import test_relay
from scripts.test_relay import CONNECT

OVID = os.environ.get("OVID_BIN") or str(CHECKOUT / "target" / "debug" / "ovid")
# Virtual time cannot wait for a lease on a file to end.
BLOCK = """0 do import fcntl; leased = open(path := f"/dev/fd/{os.memfd_create('leased')}")
0 do fcntl.fcntl(leased, fcntl.F_SETLEASE, fcntl.F_RDLCK); fcntl.fcntl(leased, fcntl.F_SETOWN, 0)
0 do open(path, 'w')"""


@unittest.skipUnless(platform.machine() in ("x86_64", "aarch64"), "virtual time needs x86-64 or aarch64")
class InVirtualTime(WithProbes):
    master_options = ("--virtual-time",)

    def setUp(self):
        super().setUp()
        # A version manager's wrapper around Python would start a dozen programs under ptrace.
        write_submission(self.submission, f'exec {sys.executable} -S probe_server.py "$@"')
        patch = mock.patch.dict(os.environ, OVID_BIN=OVID)
        patch.start()
        self.addCleanup(patch.stop)


class Transparency(InVirtualTime, test_relay.Transparency):
    def test_leaked_connections_are_reported_and_do_not_stop_the_relay(self):
        """The engine needs no descriptors for connections."""
        steps = """
            1 do server = listen(20001, backlog=500)
            0 do links = [dial(20001) for _ in range(150)]
            1 show len([server.accept() for _ in range(150)]) -> 150
        """
        done = self.master(self.split(steps)[0], "--isolate", "all", before=["prlimit", "--nofile=256"])
        self.assertEqual((done.stdout, done.returncode), ("150\n", 0), done.stderr)

    def test_a_restarted_server_needs_so_reuseaddr_for_a_port_in_time_wait(self):
        self.check(f"""{CONNECT}
            1 crash
            0 show link.recv(9), link.close() -> (b'', None)
            1 start 10001
            1 show socket.socket().bind(("127.0.0.1", 20001)) -> OSError
            1 show listen(20001).close() -> None
        """)

    def test_a_refusal_across_a_partition_takes_a_round_trip(self):
        self.check("""
            1 do server = listen(20001)
            partition 0 1
            0 do began = time.time()
            0 do for _ in range(100): socket.socket().connect_ex(("127.0.0.1", 20001))
            0 show time.time() - began > 100 * 0.00006 -> True
        """)


class Faults(InVirtualTime, test_relay.Faults):
    def test_without_the_relay_a_fault_is_an_error(self):
        done = self.master("heal\n", "--isolate", "none")
        self.assertEqual(done.returncode, 2)
        self.assertIn("--virtual-time needs the relay", done.stderr)


class Sockets(InVirtualTime):
    def test_blocking_calls_wait_in_virtual_time(self):
        self.check(f"""{CONNECT}
            1 do import struct; link.settimeout(None); server.settimeout(None); began = time.time()
            1 do option = socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 4, 0)
            1 do link.setsockopt(*option); server.setsockopt(*option)
            1 show link.recv(9) -> BlockingIOError
            1 show server.accept() -> BlockingIOError
            1 show round(time.time() - began) -> 8
            0 do import threading; link.send(b"ab"); threading.Timer(2, link.send, [b"cdef"]).start()
            1 show link.recv(5, socket.MSG_WAITALL) -> b'abcde'
        """)

    def test_a_blocked_read_keeps_its_socket_when_the_number_is_reused(self):
        self.check(f"""{CONNECT}
            0 do import threading; link.settimeout(None); got = []; number = link.fileno()
            0 do reader = threading.Thread(target=lambda: got.append(link.recv(9))); reader.start(); time.sleep(1)
            0 show link.close(), (other := dial(20001)).fileno() == number -> (None, True)
            1 do link.send(b"old"); second = server.accept()[0]; second.send(b"new")
            0 show reader.join(), got, other.recv(9) -> (None, [b'old'], b'new')
        """)

    def test_small_writes_do_not_wait_for_a_real_delayed_acknowledgement(self):
        for host in ("127.0.0.1", "::1"):
            self.check(f"""
                1 do server = listen(20001, "{host}")
                0 do link = dial(20001, "{host}")
                1 do import threading; link = server.accept()[0]
                1 do echo = lambda: [(link.send(b"a"), link.send(b"b")) for _ in iter(lambda: link.recv(1), b"")]
                1 do threading.Thread(target=echo).start()
                0 do began = time.time(); read = link.makefile("rb").read
                0 show all(link.send(b"?") and read(2) == b"ab" for _ in range(60)) -> True
                0 show time.time() - began < 0.2 -> True
            """)

    def test_reading_bytewise_is_fast_and_rereading_the_end_lets_time_pass(self):
        self.check(f"""{CONNECT}
            0 do link.send(b"x" * 2000); link.close()
            1 do began = time.time()
            1 show len([link.recv(1) for _ in range(2000)]), time.time() - began < 0.02 -> (2000, True)
            1 do link.settimeout(None); began = time.time()
            1 show len([link.recv(1) for _ in range(2000)]), time.time() - began > 0.2 -> (2000, True)
        """)

    def test_an_option_without_effect_gets_a_note(self):
        script, _ = self.split("0 show listen(20000).setsockopt(socket.SOL_TCP, socket.TCP_DEFER_ACCEPT, 1)")
        done = self.master(script)
        self.assertEqual(done.returncode, 0)
        self.assertIn("TCP_DEFER_ACCEPT, which has no effect", done.stderr)

    def test_a_large_datagram_from_a_blocking_socket(self):
        self.check("""
            1 do sock = udp(20001)
            0 do out = socket.socket(type=socket.SOCK_DGRAM); out.settimeout(None)
            0 show out.sendto(b"x" * 30000, ("127.0.0.1", 20001)) -> 30000
            1 show len(sock.recv(65536)) -> 30000
        """)

    def test_files_and_connections_can_be_copied_by_the_kernel(self):
        self.check(f"""{CONNECT}
            0 do open("data", "wb").write(bytes(300_000) + b"end"); file = open("data", "rb")
            0 show link.sendfile(file), link.close() -> (300003, None)
            1 do link.settimeout(None); out, into = os.pipe(); number = link.fileno()
            1 do parts = [os.read(out, size) for size in iter(lambda: os.splice(number, into, 9999), 0)]
            1 show len(b"".join(parts)), parts[-1][-3:] -> (300003, b'end')
        """)

    def test_a_server_that_floods_its_standard_error_does_not_block_the_run(self):
        self.check("0 show sys.stderr.write('x' * 500_000) -> 500000")


class Replay(InVirtualTime):
    STEPS = f"""{CONNECT}
        0 do import random, threading; sock = udp(0); order = []
        0 do threads = [threading.Thread(target=lambda n=n: (time.sleep(1), order.append(n))) for n in range(8)]
        0 show [each.start() for each in threads] and [each.join() for each in threads] and order
        0 show random.random(), os.getpid(), time.time(), link.getsockname(), sock.getsockname(), hash("a")
        1 show link.getpeername(), master.getpeername(), id(link), time.time()
        1 crash
        sleep 500000
        1 start 10003
        1 show os.urandom(8), os.getpid(), time.time()
    """

    def run_with(self, *words):
        done = self.master(self.split(self.STEPS)[0], "--limit", "600", *words)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertRegex(done.stderr, r"^master: 501\.\d s of virtual time, seed \d, hash [0-9a-f]{12}\n$")
        return [*done.stdout.splitlines(), done.stderr.split()[-1]]

    def test_the_seed_decides_everything_and_a_trace_changes_nothing(self):
        first = self.run_with()
        self.assertEqual(self.run_with("--seed", "1", "--trace", self.folder / "trace"), first)
        self.assertTrue((self.folder / "trace" / "run.jsonl").exists())
        for one, other in zip(first, self.run_with("--seed", "2")):
            self.assertNotEqual(one, other)

    def test_the_seed_can_reverse_events_that_are_a_millisecond_apart(self):
        script = f"""{START}2 start 10002
            0 do sock = udp(20000); import threading; order = []
            1 do import threading; out = udp(0), ("127.0.0.1", 20000)
            1 do threading.Timer(2 - time.time() % 1, out[0].sendto, [b"1", out[1]]).start()
            2 do import threading; out = udp(0), ("127.0.0.1", 20000)
            2 do threading.Timer(2.001 - time.time() % 1, out[0].sendto, [b"2", out[1]]).start()
            0 do [threading.Timer(1 + late / 1000, order.append, [late]).start() for late in (0, 1)]
            sleep 3000
            0 show sock.recv(1) + sock.recv(1)
            0 show order
        """
        seen, wanted = set(), {"b'12'", "b'21'", "[0, 1]", "[1, 0]"}
        for seed in range(60):
            if seen != wanted:
                seen.update(self.master(script, f"--seed={seed}").stdout.splitlines())
        self.assertEqual(seen, wanted)

    def test_what_can_differ_between_runs_is_named(self):
        done = self.master(f"{START}0 do open('/proc/self/schedstat')\n")
        self.assertIn("server 0: reads /proc/self/schedstat, which can make runs", done.stderr)

    def test_the_time_limit_is_virtual(self):
        done = self.master(f"{START}sleep 500000\n0 show 1\n", "--limit", "400")
        self.assertEqual((done.stdout, done.returncode), ("", 1))
        self.assertIn("reached its time limit", done.stderr)

    def test_a_server_that_cannot_start_or_dies_is_reported(self):
        self.assertIn("No such file", self.master(START, "--process", "./missing").stderr)
        done = self.master(f"{START}0 do print('last words', file=sys.stderr); os._exit(3)\n")
        self.assertIn("server 0: process died (exit status 3)\n    | last words", done.stderr)


class PowerLoss(InVirtualTime):
    STEPS = """
        0 do import mmap; new = lambda name, flags=0: os.open(name, os.O_RDWR | os.O_CREAT | flags)
        0 do f = new("appended", os.O_APPEND); os.write(f, b"ab"); os.fsync(f); os.write(f, b"cd")
        0 do f = new("changed"); os.write(f, b"abcd"); os.fdatasync(f); os.pwrite(f, b"XY", 1); os.pwrite(f, b"123", 2)
        0 do os.write(new("direct", os.O_DSYNC), b"ab")
        0 do f = new("mapped"); os.write(f, b"...."); view = mmap.mmap(f, 4); view[:2] = b"ab"; view.flush()
        0 do view[2:] = b"cd"; os.write(new("long"), b"x" * 600)
        0 do f = new("renamed"); os.write(f, b"old"); os.fsync(f)
        0 do f = new("temporary"); os.write(f, b"new"); os.fsync(f); os.rename("temporary", "renamed")
        0 crash
        0 start 10003
        0 show [open(name).read() for name in ("appended", "changed", "direct", "mapped", "renamed")]
        0 show [os.path.getsize("long")]
    """

    def outcome(self, *words, steps=STEPS):
        done = self.master(self.split(steps)[0], *words)
        self.assertEqual(done.returncode, 0, done.stderr)
        return [value for line in done.stdout.splitlines() for value in ast.literal_eval(line)]

    def test_synced_data_survives_and_the_seed_decides_about_the_rest(self):
        outcomes = [self.outcome("--power-loss", f"--seed={seed}") for seed in range(1, 31)]
        possible = [
            {"ab", "abcd"},
            {"abcd", "aXYd", "aX123"},
            {"ab"},
            {"ab..", "abcd"},
            {"old", "new"},
            {0, 512, 600},
        ]
        self.assertEqual([set(values) for values in zip(*outcomes)], possible)

    def test_every_way_to_make_data_durable_counts(self):
        steps = """
            0 do import ctypes, mmap; new = lambda name, flags=0: os.open(name, os.O_RDWR | os.O_CREAT | flags)
            0 do libc = ctypes.CDLL(None); at = lambda view: ctypes.byref(ctypes.c_char.from_buffer(view))
            0 do f = new("source"); os.write(f, b"ab"); os.fsync(f); os.sendfile(new("sent", os.O_SYNC), f, 0, 2)
            0 do os.copy_file_range(f, new("copied", os.O_DSYNC), 2, 0)
            0 do f = new("large"); os.ftruncate(f, 65 << 20); large = mmap.mmap(f, 0)
            0 do large[:2] = large[-2:] = b"ab"; libc.msync(at(large), 4096, 4 | 2)
            0 do f = new("emptied"); os.write(f, b"x" * 8192); emptied = mmap.mmap(f, 0); emptied.flush()
            0 do os.ftruncate(f, 0); os.ftruncate(f, 8192); emptied[:2] = b"ab"; emptied.flush(0, 4096)
            0 do f = new("locked"); os.write(f, b"ab"); os.fsync(f); os.write(f, b"cd"); os.fchmod(f, 0o400)
            0 crash
            0 start 10003
            0 show [open(name).read(2) for name in ("sent", "copied", "large", "emptied", "locked")]
            0 show [open(name).read()[-2:].strip(chr(0)) for name in ("emptied", "large", "locked")]
        """
        outcomes = [self.outcome("--power-loss", f"--seed={seed}", steps=steps) for seed in range(1, 7)]
        possible = [*[{"ab"}] * 5, {""}, {"", "ab"}, {"ab", "cd"}]
        for values, allowed in zip(zip(*outcomes), possible):
            self.assertLessEqual(set(values), allowed, outcomes)
        self.assertIn(["", "", "ab"], [outcome[5:] for outcome in outcomes])

    def test_a_sync_takes_effect_at_its_end(self):
        steps = """
            0 do import threading; f = os.open("log", os.O_WRONLY | os.O_CREAT); os.write(f, b"ab")
            0 do began = time.time(); os.fsync(os.open(".", 0)); took = time.time() - began
            0 show 0.00005 < took < 0.02
            0 do threading.Timer(0.1, os.fsync, [f]).start()
            kill 0 after 1
            0 start 10003
            0 show open("log").read()
        """
        script = self.split(steps)[0]
        outputs = (self.master(script, "--power-loss", f"--seed={seed}").stdout for seed in range(1, 20))
        self.assertIn("True\n''\n", outputs)

    def test_a_new_program_can_be_executed(self):
        self.check('0 show os.system("cat /bin/true >new && chmod +x new && ./new") -> 0', "--power-loss")

    def test_without_the_option_all_data_survives(self):
        self.assertEqual(self.outcome(), ["abcd", "aX123", "ab", "abcd", "new", 600])

    def test_the_grader_tries_both_extremes(self):
        write = "0 do names = [f'f{n}' for n in range(30)]; [open(name, 'w').write('a') for name in names]"
        kept = "sum(os.path.getsize(f'f{n}') for n in range(30))"
        for count, loss in ((0, "all"), (30, "none")):
            steps = f"{write}\n0 crash\n0 start 10003\n0 show {kept} == {count} -> False"
            said = self.grade_steps(steps, "--virtual-time", "--power-loss").stdout
            self.assertRegex(said, f"(?s)^test wrong .*each crash took {loss} of the unsynced writes")

    def test_the_grader_leaves_out_an_extreme_that_changes_nothing(self):
        def extremes(*losses):
            starts = [
                {"event": "start", "server": server, "at": at} for server, at in ((0, 0), (1, 0), (0, 5))
            ]
            keys = ("server", "at", "has_taken", "has_spared")
            return other_extremes(starts + [dict(zip(keys, it), event="power_loss") for it in losses])

        self.assertEqual(extremes((0, 4, False, False), (1, 4, True, True), (0, 6, True, True)), [])
        self.assertEqual(extremes((0, 4, True, False)), ["none"])
        self.assertEqual(extremes((0, 4, False, True), (0, 5, False, False)), ["all"])

    def test_a_lone_write_survives_a_crash_during_its_sync_unless_the_server_has_sent_something(self):
        def outcomes(*lines):
            first = '0 do import threading; f = os.open("log", os.O_WRONLY | os.O_CREAT)'
            script = self.split("\n".join([first, *lines, "0 start 10003", '0 show open("log").read()']))[0]
            runs = (self.master(script, "--power-loss", f"--seed={seed}") for seed in range(1, 7))
            return {run.stdout.splitlines()[-1] for run in runs}

        later = "0 do threading.Timer(0.1, lambda: ({})).start()".format
        write, sync = "os.write(f, b'a')", "os.fsync(f)"
        self.assertEqual(outcomes(later(f"{write}, {sync}"), "kill 0 after 2"), {"'a'"})
        self.assertEqual(outcomes(f"0 do {write}", later(sync), "kill 0 after 1"), {"'a'", "''"})
        self.assertEqual(outcomes(later(write), "sleep 200", "0 crash"), {"'a'", "''"})

    def test_the_grader_applies_it_and_never_falls_back_to_real_time(self):
        options = ("--virtual-time", "--power-loss")
        steps = "0 do open('f', 'w').write('ab')\n0 crash\n0 start 10003\n0 show open('f').read() -> 'ab'"
        self.assertIn("actual:   ''", self.grade_steps(steps, *options, "--repeat", 5).stdout)
        done = self.grade_steps(BLOCK, *options)
        self.assertIn(
            "test not run\n    cannot run: --power-loss needs virtual time, but server 0", done.stdout
        )
        self.assertEqual(done.returncode, 1)


class Grader(InVirtualTime):
    def test_a_failure_names_its_seed_and_the_printed_command_repeats_it(self):
        steps = "0 show __import__('random').random() -> never"
        done = self.grade_steps(steps, "--virtual-time", "--seed", 7)
        self.assertRegex(done.stdout, r"^test wrong \(40\.\d s virtual, hash [0-9a-f]{12}\)")
        command = shlex.split(done.stdout.partition("to repeat just this test: ")[2].splitlines()[0])
        again = subprocess.run(command, capture_output=True, text=True, cwd="/", check=False)
        self.assertEqual(again.stdout.splitlines()[:-1], done.stdout.splitlines()[:-1])
        fixed = self.grade_steps("0 show 1 -> 1", "--virtual-time", "--seed", 7, *command[-2:])
        self.assertIn(f"this is not the recorded run (hash {command[-1]})", fixed.stdout)

    def test_the_waits_of_the_assignment_do_not_count_towards_the_limit(self):
        done = self.grade_steps("0 show 1 -> 1", "--virtual-time", "--limit", 30)
        self.assertRegex(done.stdout, r"^test correct \(40\.\d s virtual")

    def test_repetitions_use_consecutive_seeds(self):
        pid = self.master(f"{START}0 show os.getpid()\n", "--seed", "4").stdout.strip()
        done = self.grade_steps(f"0 show os.getpid() -> {pid}", "--virtual-time", "--seed", 4, "--repeat", 2)
        self.assertIn("1 of them wrong", done.stdout)
        self.assertIn("--seed 5 --runs none -k test", done.stdout)

    def test_a_server_that_spins_stays_in_virtual_time(self):
        wait = "0 do import threading; done = []; threading.Timer(0.1, done.append, [1]).start()\n"
        done = self.grade_steps(
            wait + '0 do exec("while not done: pass")\n0 show done -> [1]', "--virtual-time"
        )
        self.assertRegex(done.stdout, r"^test correct \([0-9.]+ s virtual")

    def test_a_failure_that_does_not_repeat_is_graded_in_real_time(self):
        steps = "0 show os.fstat(master.fileno()).st_ino -> never"
        done = self.grade_steps(steps, "--virtual-time")
        self.assertRegex(done.stdout, r"^test wrong \([0-9.]+ s\)")
        self.assertIn(
            "cannot be replayed: two runs with the same seed differed by script line 3", done.stdout
        )

    def test_a_safety_violation_counts_even_if_it_does_not_repeat(self):
        (self.lab / "model.py").write_text(test_grading_generated.MODEL)
        steps = """
            0 do udp(0).sendto(b"%d" % os.fstat(master.fileno()).st_ino, ("127.0.0.1", 20000))
            0 show 13 if time.gmtime().tm_year == 2024 else 1 -> 1
        """
        done = self.grade_steps(steps, "--virtual-time", "--seeds", 0)
        self.assertRegex(done.stdout, r'(?s)^test wrong .*broken promise "Luck".*this run cannot be replayed')

    def test_a_generated_failure_is_shrunk_and_the_saved_script_keeps_its_seed(self):
        (self.lab / "model.py").write_text(test_grading_generated.MODEL)
        words = ["--virtual-time", "--seed", 3, "--seeds", 1, "--failures", self.folder / "failed"]
        done = self.grade_steps("0 show 1 -> 1", *words, "-k", "generated")
        self.assertRegex(
            done.stdout, r"(?s)shrunk from 16 to 4 lines.*to run it: [^\n]* --virtual-time --seed 3 "
        )

    def test_a_refused_call_costs_no_points(self):
        steps = "0 show __import__('ctypes').CDLL(None).tee(0, 0, 0, 0) -> 0"
        done = self.grade_steps(steps, "--virtual-time")
        self.assertRegex(done.stdout, r"^test correct .*\n    this test ran in real time .* system call tee")

    def test_the_servers_cannot_reach_the_program_that_steps_them(self):
        done = self.grade_steps(
            f"""
            0 show os.path.isfile("{OVID}") and os.path.getsize("{OVID}") > 0 -> False
            0 show [name for name in os.environ if "BIN" in name] -> []
            0 show open(f"/proc/{{os.getppid()}}/exe", "rb") -> FileNotFoundError
            0 do others = [f"/proc/{{name}}" for name in os.listdir("/proc") if name.isdigit()]
            0 show others == ["/proc/1", f"/proc/{{os.getpid()}}"] -> True
            0 do proc = f"/proc/self/fd/{{os.open('/proc', os.O_RDONLY)}}"
            0 show sum(os.path.exists(f"{{proc}}/{{name}}/exe") for name in os.listdir(proc) if name.isdigit()) -> 1
            0 show len(os.listdir("/proc/self/fd")) -> 6
            """,
            "--virtual-time",
        )
        self.assertRegex(done.stdout, r"^test correct \(.* virtual")

    def test_a_program_that_cannot_step_gives_no_verdict(self):
        done = self.grade_steps(
            "0 show 1 -> 1", "--virtual-time", env={**os.environ, "OVID_BIN": "/bin/true"}
        )
        self.assertIn("test not run", done.stdout)
        self.assertIn("virtual time is unavailable (the program ovid is too old", done.stdout)

    def test_an_ovid_of_another_version_is_refused_in_place_of_real_time(self):
        program = self.folder / "other-ovid"
        for engine, version in (
            ("exit 1", "an earlier one"),
            ("""read line; echo '{"result": "9.0.0"}'; read line""", "9.0.0"),
        ):
            program.write_text(f'#!/bin/sh\n[ "$1" = --version ] && echo ovid 0 && exit\n{engine}\n')
            program.chmod(0o755)
            done = self.grade_steps(
                "0 show 1 -> 1", DEFAULT_CLOCK, env={**os.environ, "OVID_BIN": str(program)}
            )
            self.assertEqual((done.returncode, done.stdout), (2, ""))
            self.assertRegex(
                done.stderr, f"not the version that belongs to this master .*, but {version}. Grade with"
            )

    def test_options_that_contradict_each_other(self):
        for words in (["--seed", 2], ["--power-loss"], ["--search", 9], ["--virtual-time"]):
            for other in (["--real-time"], ["--relay", "off"]):
                done = grade(DEFAULT_CLOCK, *words, *other)
                self.assertEqual(done.returncode, 2)
                self.assertRegex(done.stderr, f"{words[0]}.*{other[0]}|{other[0]}.*{words[0]}")

    def test_it_is_the_default_except_for_tests_that_ask_for_real_time(self):
        (self.lab / "tests" / "real-time-year.input").write_text(f"{START}0 show time.gmtime()[0] > 2024\n")
        (self.lab / "tests" / "real-time-year.output").write_text("True\n")
        done = self.grade_steps("0 show time.gmtime()[0] -> 2024", DEFAULT_CLOCK)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn("1 of 2 correct", self.grade_steps("0 show 1 -> 1", "--virtual-time").stdout)

    def test_without_it_the_default_is_real_time_with_a_caveat(self):
        done = self.grade_steps("0 show 1 -> 1", DEFAULT_CLOCK, env={**os.environ, "OVID_BIN": "/bin/true"})
        self.assertRegex(
            done.stdout, r"^test correct \([0-9.]+ s\)\nno virtual time .* tests run in real time"
        )
        self.assertEqual(done.returncode, 0)


class Labs(InVirtualTime):
    def report(self, lab, submission, *tests):
        path = self.folder / "report.json"
        words = ["--lab", lab, submission, "--virtual-time", "--report", f"json={path}"]
        grade(*words, *(f"-k={test}" for test in tests))
        return json.loads(path.read_text())["tests"]

    def assert_repeats(self, verdicts, *arguments):
        first = self.report(*arguments)
        self.assertEqual([test["verdict"] for test in first], verdicts, first)
        self.assertTrue(all("virtual, hash" in test["remark"] for test in first), first)
        self.assertEqual(self.report(*arguments), first)

    def test_python(self):
        self.assert_repeats(["correct"], "raft", CHECKOUT / "labs/raft/solution", "unreliable-network")
        self.assert_repeats(["correct"], "paxos", CHECKOUT / "labs/paxos/reference", "old-leader-returns")

    @unittest.skipUnless(shutil.which("go"), "go is not installed")
    @tiers.release_only
    def test_go_with_a_mistake(self):
        raft = "raft", ["1-election/leader-crashes", "outdated-candidate-loses"]
        paxos = "paxos", ["catch-up-after-a-partition", "chosen-but-not-told"]
        for lab, tests in raft, paxos:
            folder = self.folder / lab
            init = [OVID, "lab", "init", folder, "--lab", lab, "--language", "go"]
            subprocess.run(init, capture_output=True, check=True)
            text = (Path(__file__).parents[1] / "solutions" / "go" / lab / "main.go").read_text()
            (folder / "main.go").write_text(text.replace("const mistake = false", "const mistake = true"))
            # Here Go has a warm cache, which the sandbox lacks.
            subprocess.run([folder / "build"], check=True)
            (folder / "build").unlink()
            self.assert_repeats(["correct", "wrong"], lab, folder, *tests)
