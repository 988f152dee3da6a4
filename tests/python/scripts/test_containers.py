"""Where there are no namespaces, servers see the same network and files, and a submission gets the same grade."""

import json
import os
import platform
import shutil
import socket
import subprocess
import sys
import unittest
from pathlib import Path
from unittest import mock

import restricted
import tiers
from grader import test_grading_separation
from grading_support import GRADER, WAITS, copy_checkout, grade, running, write_submission
from probe_support import START, WithProbes

from scripts import test_relay, test_virtual_time
from scripts.test_relay import CONNECT
from scripts.test_virtual_time import OVID


@unittest.skipUnless(platform.machine() == "x86_64", "the emulated restrictions need x86-64")
class InDocker(WithProbes):
    before = restricted.command("docker")

    def setUp(self):
        super().setUp()
        write_submission(self.submission, 'exec /usr/bin/python3 -S probe_server.py "$@"')
        patch = mock.patch.dict(os.environ, OVID_BIN=OVID)
        patch.start()
        self.addCleanup(patch.stop)

    def passes(self, steps, *words, **options):
        done = self.grade_steps(steps, *words, **options)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done


class Transparency(InDocker, test_relay.Transparency):
    def test_the_machines_ports_are_neither_taken_nor_reachable(self):
        with socket.create_server(("127.0.0.1", 0)) as machine:
            port = machine.getsockname()[1]
            self.check(f"""
                0 show dial({port}) -> ConnectionRefusedError
                1 do server = listen({port}, "0.0.0.0")
                0 do dial({port}).send(b"a")
                1 show read_all(server.accept()[0]) -> b'a'
            """)

    def test_without_access_to_other_processes_memory(self):
        self.before = restricted.command("docker,no-vm-calls")
        self.test_udp_replies_reach_unbound_and_connected_sockets()


class Faults(InDocker, test_relay.Faults):
    pass


class Replay(InDocker, test_virtual_time.Replay):
    @tiers.release_only
    def test_the_seed_can_reverse_events_that_are_a_millisecond_apart(self):
        super().test_the_seed_can_reverse_events_that_are_a_millisecond_apart()

    def test_addresses_repeat_although_the_kernel_randomizes_them(self):
        write_submission(self.submission, f'exec {sys.executable} -S probe_server.py "$@"')
        script = f"{START}0 show id(None), id([]), id(bytes(9 << 20)), os.popen('awk NR==1 /proc/self/maps').read()"
        first, second = (self.master(script).stdout for _ in range(2))
        self.assertRegex(first, r"^\(\d+, \d+, \d+, ")
        self.assertEqual(first, second)

    def test_the_memory_map_repeats_and_agrees_with_stat(self):
        mapped = "__import__('mmap').mmap(os.open('mapped', os.O_RDWR), 1), __import__('mmap').mmap(-1, 1)"
        lines = f"({mapped}, [line.split()[4:] for line in open('/proc/self/maps') if 's 0' in line])[-1]"
        script = f"{START}0 show open('mapped', 'w').write('x')\n0 show {lines}\n"
        script += "0 show [str(os.stat('mapped').st_ino), os.path.abspath('mapped')]"
        first, second = (self.master(script).stdout for _ in range(2))
        _, mappings, file = first.splitlines()
        self.assertIn(file, mappings)
        self.assertIn("/dev/zero", mappings)
        self.assertEqual(first, second)


class Files(InDocker):
    test_files_are_private_and_survive_a_restart = (
        test_grading_separation.Separation.test_files_are_private_and_survive_a_restart
    )
    test_a_lab_can_share_its_folder = test_grading_separation.Separation.test_a_lab_can_share_its_folder
    test_so_does_one_whose_child_keeps_serving = (
        test_grading_separation.Separation.test_so_does_one_whose_child_keeps_serving
    )

    def test_paths_behave_as_with_mounts(self):
        (self.submission / "tool").write_text('#!/bin/sh\necho "$0"\n')
        (self.submission / "tool").chmod(0o755)
        (self.submission / "large").write_bytes(bytes(1 << 20))
        write_submission(
            self.submission, "exec python3 probe_server.py $@", build="pwd >built; ln -s $PWD/built link"
        )
        steps = f"""
            0 show os.getcwd(), os.readlink("/proc/self/cwd") -> {(str(self.submission),) * 2}
            0 show socket.gethostname(), os.environ["HOME"] -> ('grid', '/tmp/home')
            0 show listen(80) -> PermissionError
            0 show open("link").read() -> '{self.submission}\\n'
            0 show os.popen(os.path.abspath("tool")).read() -> '{self.submission}/tool\\n'
            0 show open("../submission/../submission/built").read() == open("built").read() -> True
            0 do os.symlink("/tmp/a", "/dev/shm/b"); open("/dev/shm/b", "w").write("c"); os.chdir("/")
            0 show open("tmp/a").read(), os.path.realpath("/dev/shm/b") -> ('c', '/tmp/a')
            0 show os.rename("/tmp/a", "{self.submission}/a") -> OSError
            0 show os.system("touch /etc/new 2>&1 | grep -Eq 'Read-only|Permission denied'") -> 0
            0 show open("{self.submission}/large", "r+").write("x"), os.system("echo >/dev/stderr") -> (1, 0)
            1 show open("large").read(1), os.path.exists("/tmp/a") -> ('\\x00', False)
            0 do unix = socket.socket(socket.AF_UNIX); unix.bind("/tmp/unix"); unix.listen()
            0 show socket.socket(socket.AF_UNIX).connect("/tmp/unix") -> None
            1 show socket.socket(socket.AF_UNIX).connect("/tmp/unix") -> FileNotFoundError
            0 do unix = socket.socket(socket.AF_UNIX); unix.bind("\\0room"); unix.listen()
            0 show socket.socket(socket.AF_UNIX).connect("\\0room") -> None
            1 show socket.socket(socket.AF_UNIX).connect("\\0room") -> ConnectionRefusedError
        """
        for self.before in ([], restricted.command("docker"), restricted.command("docker,no-landlock")):
            for words in ([], ["--virtual-time"]):
                with self.subTest(self.before[3:], words=words):
                    self.passes(steps, *words)

    def test_expected_outputs_are_hidden_from_servers_and_from_the_build(self):
        secret = self.lab / "tests" / "test.output"
        write_submission(self.submission, "exec python3 probe_server.py $@", build=f"! cat {secret} {OVID}")
        steps = f"""
            0 show open("{secret}") -> FileNotFoundError
            0 show open("/proc/self/root{secret}") -> FileNotFoundError
            0 show open(f"/proc/{{os.getppid()}}/exe") -> FileNotFoundError
            0 do os.symlink("{secret}", "link")
            0 show open("link") -> FileNotFoundError
        """
        for self.before in (restricted.command("docker"), restricted.command("docker,no-landlock")):
            self.passes(steps)

    def test_no_spelling_of_a_path_leaves_the_view(self):
        secret, unix = self.lab / "tests" / "test.output", self.lab / "unix"
        listener = socket.socket(socket.AF_UNIX)
        self.addCleanup(listener.close)
        listener.bind(str(unix))
        listener.listen()
        unix.chmod(0o777)
        shown, top = self.folder / "shown", "/.." * 20
        shown.touch()
        shown.chmod(0o666)
        roots = f"""["/dev/fd/../root", "/proc/net/../root", "/proc/thread-self/root", f"/dev/fd/{{root}}",
            f"/proc/{{os.getpid()}}/task/{{os.getpid()}}/fd/{{root}}", "/proc/self/cwd{top}", "/dev/fd{top}", "up"]"""
        steps = f"""
            0 do import ctypes; root = os.open("/", os.O_RDONLY); os.symlink("/dev/fd/../root", "up")
            0 do roots = {" ".join(roots.split())}
            0 show {{os.path.exists(each + "{shown}") for each in roots}} -> {{True}}
            0 show {{os.path.exists(each + "{secret}") for each in roots}} -> {{False}}
            0 show {{socket.socket(socket.AF_UNIX).connect_ex(each + "{unix}") for each in roots[:4]}} -> {{2}}
            0 show os.chmod(roots[0] + "{secret}", 0o666) -> FileNotFoundError
            0 show ctypes.CDLL(None).syscall(262, -100, b"{secret}", ctypes.create_string_buffer(256), 0x1000) -> -1
            0 show open(roots[3] + "{shown}", "w") -> OSError
            0 show open(f"/dev/fd/{{os.open('{shown}', os.O_RDONLY)}}", "a") -> OSError
            0 do os.makedirs("a/b"); os.symlink("{secret}", "a/b/link"); inner = os.open("a/b", os.O_RDONLY)
            0 do os.chmod("a", 0); found = os.access("link", os.R_OK, dir_fd=inner); os.chmod("a", 0o755)
            0 show found -> False
            0 show os.popen("bash -c 'cat <(echo a) /dev/stdin <<<b'").read() -> 'a\\nb\\n'
            0 show open(f"/dev/fd/{{os.memfd_create('c')}}", "w").write("d") -> 1
        """
        for self.before in (restricted.command("docker"), restricted.command("docker,no-landlock")):
            for words in ([], ["--virtual-time"]):
                with self.subTest(self.before[3:], words=words):
                    self.passes(steps, "--show", shown, *words)

    def test_landlock_stops_a_path_that_the_supervisor_does_not_resolve(self):
        if "Landlock" not in self.passes("0 show 1 -> 1").stderr:
            self.skipTest("this kernel has no Landlock")
        # The kernel itself opens the dynamic linker of an executable.
        hidden = shutil.copy("/lib64/ld-linux-x86-64.so.2", self.lab / "tests")
        words = ["cc", "-xc", "-", f"-Wl,--dynamic-linker={hidden}", "-o", self.submission / "program"]
        subprocess.run(words, input=b"int main(void) { return 0; }", check=True)
        subprocess.run([self.submission / "program"], check=True)
        self.passes("0 show __import__('subprocess').call('./program') -> PermissionError")

    def test_the_interpreter_of_an_interpreter_must_be_visible(self):
        hidden = shutil.copy("/bin/true", self.lab / "tests")
        for name, interpreter in (("outer", "./inner"), ("inner", hidden)):
            (self.submission / name).write_text(f"#!{interpreter}\n")
            (self.submission / name).chmod(0o755)
        self.passes("0 show __import__('subprocess').call('./outer') -> FileNotFoundError")

    def test_no_process_is_reachable_or_survives(self):
        self.before = restricted.command("docker,no-landlock")
        write_submission(
            self.submission, "exec python3 probe_server.py $@", stopall="kill -9 -1; kill -9 $PPID"
        )
        done = self.passes("""
            0 do os.system("setsid sleep 987.654 &")
            1 show os.kill(os.getppid(), 9) -> ProcessLookupError
            1 show os.kill(-1, 9) -> None
            0 show 2 -> 2
        """)
        self.assertNotIn("was killed", done.stdout)
        self.assertEqual(running("987.654"), [])

    def test_limits_hold_without_cgroups(self):
        submission = self.example("forks-without-end")
        done = self.grade_one(submission, WAITS, "--process-limit", 64)
        self.assertIn("processes (--process-limit)", done.stdout)
        self.assertEqual(running(f"{submission.name}/server.py"), [])
        done = self.grade_steps("0 do data = b'x' * (300 << 20); time.sleep(60)", "--memory-limit-mib", 200)
        self.assertIn("--memory-limit-mib", done.stdout)


class Grades(InDocker):
    """A sample of what platforms.py checks for all labs."""

    def verdicts(self, restrictions, submission, *words):
        """Grades with a copy of the grader and of ovid that an ordinary user can run."""
        copy = self.folder / "checkout"
        if not copy.exists():
            copy_checkout(copy, "labs/raft")
            subprocess.run(["cp", "--reflink=auto", OVID, copy], check=True)
        command = [*restricted.command(restrictions), "/usr/bin/python3", copy / "grading" / GRADER.name]
        command += [
            "--lab",
            "raft",
            copy / "labs/raft" / submission,
            "--one-pace",
            "--report",
            "json=-",
            *words,
        ]
        environment = {"PATH": os.defpath, "OVID_BIN": copy / Path(OVID).name}
        done = subprocess.run(command, env=environment, cwd="/", capture_output=True, text=True, check=False)
        tests = json.loads(done.stdout[done.stdout.index("{\n") :])["tests"]
        return [(test["verdict"], test["remark"]) for test in tests]

    def test_a_seed_gives_the_same_run_on_every_platform(self):
        words = ["--virtual-time", "-k", "1-election/leader-crashes"]
        first = self.verdicts("user", "solution", *words)
        self.assertRegex(str(first), r"^\[\('correct', 'virtual, hash \w+'\)\]$")
        for restrictions in ("docker", "docker,user", "ubuntu,user"):
            self.assertEqual(self.verdicts(restrictions, "solution", *words), first, restrictions)


class WeakMachine(InDocker):
    before = restricted.command("docker,no-ptrace")
    KINDS = ("gradescope", "classroom50", "prairielearn", "autolab", "junit", "tap", "csv", "json")

    def reports(self, *words):
        (self.lab / "tests" / "plain.input").write_text(f"{START}0 show 1\n")
        (self.lab / "tests" / "plain.output").write_text("1\n")
        paths = {kind: self.folder / "reports" / kind for kind in self.KINDS}
        done = self.grade_steps("heal", *(f"--report={kind}={path}" for kind, path in paths.items()), *words)
        return done, {kind: path.read_text() for kind, path in paths.items() if path.exists()}

    def test_hosted_reports_signal_an_error_instead_of_a_score(self):
        done, reports = self.reports()
        self.assertEqual(done.returncode, 2)
        self.assertEqual(done.stderr.count("cannot use ptrace"), 1, done.stderr)
        self.assertNotIn("gradescope", reports)
        self.assertFalse(json.loads(reports["prairielearn"])["gradable"])
        self.assertRaises(ValueError, json.loads, done.stdout.splitlines()[-1])
        for kind in ("prairielearn", "autolab", "junit", "tap", "json"):
            self.assertIn("cannot use ptrace", reports[kind], kind)

    def test_with_no_relay_every_report_shows_what_was_left_out(self):
        done, reports = self.reports("--no-relay")
        self.assertEqual(done.returncode, 0, done.stdout)
        self.assertIn("wrong solutions can pass", done.stdout)
        self.assertEqual(json.loads(done.stdout.splitlines()[-1])["scoreboard"], [1])
        for kind in ("gradescope", "prairielearn", "junit", "tap", "json"):
            self.assertIn("wrong solutions can pass", reports[kind], kind)
        self.assertIn("test,0,0,0.000,not run", reports["csv"])
        self.assertIn(
            {"test-name": "test", "passed": False, "score": 0, "max-score": 0},
            json.loads(reports["classroom50"])["tests"],
        )

    def test_no_relay_leaves_nothing_out_where_the_relay_works(self):
        self.before = restricted.command("docker")
        done = self.passes(
            f"{CONNECT}partition 0 1\n0 show dial(20001) -> ConnectionRefusedError", "--no-relay"
        )
        self.assertIn("1 of 1 correct", done.stdout)

    def test_virtual_time_says_once_that_no_test_can_run(self):
        done, reports = self.reports("--virtual-time")
        self.assertEqual((done.returncode, json.loads(reports["json"])["not_run"]), (2, 2))
        self.assertEqual(done.stderr.count("no test can run"), 1, done.stderr)

    def test_a_build_that_uses_up_the_run_limit_is_no_fault_of_the_machine(self):
        self.before = restricted.command("docker")
        write_submission(self.submission, "exit 1", build="sleep 600")
        _, reports = self.reports("--run-limit", 3)
        self.assertIn("--run-limit", json.loads(reports["gradescope"])["output"])

    def test_the_doctor_names_causes_and_remedies(self):
        done = grade("--doctor", before=self.before)
        self.assertEqual(done.returncode, 1, done.stderr)
        self.assertRegex(
            done.stdout, r"(?s)namespaces +no .*seccomp=unconfined.*ptrace +no .*--cap-add SYS_PTRACE"
        )
        done = subprocess.run(
            [*restricted.command("docker"), OVID, "lab", "doctor"],
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertRegex(
            done.stdout, r"(?s)namespaces +no .*ptrace +yes.*virtual time +yes.*All tests can run"
        )
