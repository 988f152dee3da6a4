"""Under the grader, servers share nothing but the relay, and find neither solutions nor expected outputs."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from grading_support import CHECKOUT, GRADER, copy_checkout, write_submission
from probe_support import WithProbes

WRITABLE = """
    0 do import glob; places = [*glob.glob("/*"), *glob.glob("/run/*"), *glob.glob("/dev/*"), "/var/tmp"]
    0 do places += [".", "..", os.environ["HOME"], os.environ["TMPDIR"], os.environ["OVID_RUN_DIR"]]
    0 do for place in places: os.system(f"touch {place}/mark 2>/dev/null")
    0 show [os.path.exists(f"{each}/mark") for each in (".", "/tmp", "/dev/shm")] -> [True, True, True]
    1 do import glob; places = [*glob.glob("/*"), *glob.glob("/run/*"), *glob.glob("/dev/*"), "/var/tmp"]
    1 do places += [".", "..", os.environ["HOME"], *glob.glob("/proc/*/cwd"), *glob.glob("/tmp/*/*/*")]
    1 show [place for place in places if os.path.exists(f"{place}/mark")] -> []
"""


class Separation(WithProbes):
    def passes(self, steps, *words, **options):
        done = self.grade_steps(steps, *words, **options)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done

    def test_files_are_private_and_survive_a_restart(self):
        self.passes(f"""{WRITABLE}
            0 crash
            0 start 10002
            0 show os.path.exists("mark"), os.path.exists("/tmp/mark") -> (True, True)
        """)

    def test_shown_files_in_temporary_folders_are_readable_but_not_shared(self):
        steps, options = [], []
        for parent in ("/tmp", "/var/tmp", "/dev/shm"):
            top = Path(tempfile.mkdtemp(dir=parent))
            self.addCleanup(shutil.rmtree, top)
            (top / "sdk").mkdir()
            (top / "sdk" / "tool").touch()
            (top / "secret").touch()
            options += ["--show", top / "sdk"]
            steps += [
                f"0 do os.system('touch {top}/mark {top}/sdk/mark')",
                f"1 show os.listdir('{top}'), os.listdir('{top}/sdk') -> (['sdk'], ['tool'])",
            ]
        self.passes("\n".join(steps), *options)

    def test_as_an_ordinary_user(self):
        if os.geteuid() != 0:
            return self.passes(WRITABLE)
        copy = copy_checkout(self.folder / "checkout")
        self.grade_steps(f"{WRITABLE}partition 0 1", "--list")
        command = ["/usr/bin/python3", copy / "grading" / GRADER.name, "--lab", self.lab]
        done = subprocess.run(
            [*command, "--submission", self.submission, "--one-pace"],
            user=65534,
            group=65534,
            extra_groups=[],
            env={"PATH": os.defpath, "OVID_RUN_DIR": "/nonexistent"},
            cwd="/",
            capture_output=True,
            text=True,
            check=False,
        )
        return self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_no_other_channel_is_shared(self):
        self.passes("""
            0 do import ctypes; libc = ctypes.CDLL(None); unix = socket.socket(socket.AF_UNIX)
            0 show unix.bind("\\0room"), unix.listen(), libc.shmget(7, 99, 0o1666) >= 0 -> (None, None, True)
            1 show socket.socket(socket.AF_UNIX).connect("\\0room") -> ConnectionRefusedError
            1 do import ctypes; libc = ctypes.CDLL(None)
            1 show libc.shmget(7, 99, 0), libc.umount2(b"/tmp", 2) -> (-1, -1)
            1 show sorted(int(pid) for pid in os.listdir("/proc") if pid.isdigit()) == [1, os.getpid()] -> True
        """)

    def test_process_ids_differ(self):
        done = self.master(
            "0 start 10000\n1 start 10001\n0 show os.getpid()\n1 show os.getpid()\n", "--isolate", "all"
        )
        self.assertEqual(len(set(done.stdout.split())), 2, done.stdout + done.stderr)

    def test_where_overlays_are_stacked_too_deep_large_files_are_not_copied(self):
        (self.submission / "large").write_bytes(bytes(20 << 20))
        self.grade_steps(f"{WRITABLE}1 show os.path.getsize('large') -> {20 << 20}", "--list")
        for name in ("lower", "upper", "work", "merged"):
            (self.folder / name).mkdir()
        mount = "mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged"
        unshare = [
            "unshare",
            "--mount",
            *([] if os.geteuid() == 0 else ["--map-current-user", "--keep-caps"]),
        ]
        command = [
            *unshare,
            "sh",
            "-c",
            f'{mount} && TMPDIR=$PWD/merged exec "$@"',
            "sh",
            sys.executable,
            GRADER,
        ]
        command += ["--lab", self.lab, "--submission", self.submission, "--disk-limit-mib", "30"]
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_a_lab_can_share_its_folder(self):
        self.describe(separate=False)
        self.passes("0 do open('mark', 'w')\npartition 0 1\n1 show os.path.exists('mark') -> True")

    def test_without_the_relay_folders_are_still_separate(self):
        self.passes("0 do open('mark', 'w')\n1 show os.path.exists('mark') -> False", "--relay=off")

    def test_a_server_that_ignores_crash_fails(self):
        done = self.grade_steps(
            "1 crash\npause 1\n1 start 10002\n1 do is_immortal = True\n1 crash\n0 show 1 -> 1"
        )
        self.assertEqual(done.returncode, 1, done.stdout)
        self.assertIn("server 1: was told to crash but is still alive", done.stdout)

    def test_so_does_one_whose_child_keeps_serving(self):
        child = "if os.fork() == 0: os.setsid(); os.close(master.fileno()); time.sleep(600)"
        done = self.grade_steps(f"1 do server = listen(20001)\n1 do {child}\n1 crash")
        self.assertIn("server 1: was told to crash but is still alive", done.stdout)

    def test_where_there_is_no_relay_fault_tests_do_not_pass(self):
        report = self.folder / "report.json"
        done = self.grade_steps("heal", "--relay", "off", "--report", f"json={report}")
        self.assertEqual(done.returncode, 1, done.stdout)
        self.assertIn("wrong solutions can pass: servers can share files", done.stderr)
        (test,) = json.loads(report.read_text())["tests"]
        self.assertEqual((test["verdict"], test["score"]), ("not run", 0))
        self.assertIn("this test injects faults, but the relay is unavailable", test["explanation"])

    def test_two_coordinators_are_named(self):
        done = self.grade_steps(
            "1 do master.sendall(b'coordinator 1\\n')\n-1 crash\n0 start 10002\n0 show 1 -> 1"
        )
        self.assertIn("servers 0 and 1 are both alive and both claim to lead", done.stdout)
        self.assertNotIn("Invalid command", done.stdout)

    def test_servers_that_die_at_startup_are_given_up(self):
        write_submission(self.submission, "exit 1")
        for number in range(8):
            (self.lab / "tests" / f"more-{number}.input").write_text("0 start 10000\n-1 show 1\n")
            (self.lab / "tests" / f"more-{number}.output").write_text("1\n")
        self.describe(seconds={"start": 0.1, "answer": 600, "end": 0})
        done = self.grade_steps("0 show 1 -> 1")
        self.assertEqual(done.stdout.count("not run: no server of this submission answers"), 7, done.stdout)


class Concealment(WithProbes):
    def setUp(self):
        super().setUp()
        # Not below /tmp, which every sandbox replaces anyway.
        parent = "/opt" if os.geteuid() == 0 else Path.home()
        self.course = Path(tempfile.mkdtemp(prefix="course-", dir=parent))
        self.addCleanup(shutil.rmtree, self.course)
        self.course.chmod(0o755)
        self.submission = Path(shutil.copytree(self.submission, self.course / "alice"))
        self.secrets = [
            self.write(name)
            for name in (
                "bin/ovid",
                "named-ovid",
                "cache/ovid/scripts-1/labs/paxos/tests/a.output",
                "old/ovid/killall.sh",
                "handout/tests/a.input",
                "handout/tests/a.output",
            )
        ]
        self.secrets.append(self.write("lib/gson.jar"))
        with zipfile.ZipFile(self.course / "upload.zip", "w") as archive:
            archive.writestr("run_autograder", "")
        self.secrets += [
            str(self.course / "upload.zip"),
            str(CHECKOUT / "examples/submissions/correct/server.py"),
        ]
        self.environment = {
            **os.environ,
            "PATH": f"{self.course}/bin:{os.environ['PATH']}",
            "OVID_BIN": self.secrets[1],
            "XDG_CACHE_HOME": str(self.course / "cache"),
        }

    def write(self, name):
        path = self.course / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("#!/bin/sh\n")
        path.chmod(0o755)
        return str(path)

    def check_visible(self, visible, *words):
        steps = f"0 show [path for path in {self.secrets} if os.path.isfile(path)] -> {visible}"
        done = self.grade_steps(steps, *words, env=self.environment)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_no_neighbour_is_visible(self):
        self.check_visible([])
        done = self.grade_steps("0 show os.environ['OVID_BIN'] -> KeyError", env=self.environment)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def hidden_with(self, program):
        code = "from ovid_grader.sandbox import concealment\n"
        code += "print(concealment.plan('/nowhere', [], {'PATH': '/bin'}, False).hidden)"
        environment = {
            **os.environ,
            "OVID_BIN": program,
            "PYTHONPATH": f"{CHECKOUT}/grading",
        }
        return subprocess.check_output([sys.executable, "-c", code], env=environment, text=True)

    def test_the_labs_of_a_wheel_that_is_not_on_the_path_are_hidden(self):
        program = self.write("venv/bin/ovid")
        self.write("venv/lib/python3.11/site-packages/ovid/checkout/labs/a.output")
        self.assertIn(f"{self.course}/venv/lib/python3.11/site-packages/ovid'", self.hidden_with(program))

    def test_the_folder_in_which_cargo_built_the_program_is_hidden(self):
        project = f"{self.course}/ovid"
        subprocess.run(["cargo", "new", "--quiet", "--vcs=none", project], check=True)
        subprocess.run(["cargo", "build", "--quiet", "--target-dir=built"], cwd=project, check=True)
        self.assertIn(f"{project}/built/debug'", self.hidden_with(f"{project}/built/debug/ovid"))

    def test_a_toolchain_in_the_home_folder_stays_visible_through_links(self):
        compiler = self.write("home/sdk/go/bin/go")
        self.write("home/.local/bin/other")
        self.secrets.append(self.write("home/.local/lib/python3.9/site-packages/ovid/checkout/a.output"))
        home = self.course / "home"
        (home / ".local" / "go").symlink_to(home / "sdk" / "go")
        self.secrets += [self.write("home/notes"), compiler, f"{home}/.local/go/bin/go"]
        path = f"{home}/.local/bin:{home}/.local/go/bin:{self.environment['PATH']}"
        self.environment.update(HOME=str(home), PATH=path)
        self.check_visible(self.secrets[-2:])

    def test_show_makes_an_exception(self):
        self.check_visible([self.secrets[3]], "--show", self.course / "old" / "ovid")

    def test_a_labs_own_solution_can_call_ovid(self):
        self.submission = Path(shutil.copytree(self.submission, self.lab / "solution"))
        done = self.grade_steps("0 show os.system(os.environ['OVID_BIN']) -> 0", env=self.environment)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
