"""`ovid test -- COMMAND` has the folders, variables and date of the user's shell, and changes no real file."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import restricted
from systems import InFolder

UNITTEST = ["--", sys.executable, "-m", "unittest"]
DAY = 86400
# Each line holds on Linux too.
SURROUNDINGS = """set -eux
test "$(pwd -P)" = "$PROJECT" && test "$PWD" = "$PROJECT" || exit 1
test "$SHOP_MODE" = "a b"
test "$(cat ../settings)" = port
test "$(cat "$PROJECT/link")" = port
test "$(readlink link)" = ../settings
test "$(cat .git/HEAD)" = main
test "$(stat -c '%a %Y' old)" = "440 1000000000"
test "$(stat -c %Y ../settings)" -le "$(date +%s)"
test "$("$HOME/bin/tool")" = "$HOME/bin/tool"
test "$("$HOME/bin/readlink" /proc/self/exe)" = "$HOME/bin/readlink"
test -z "${PYTHONUNBUFFERED-}${XDG_CACHE_HOME-}"
exec 3<~/notes
echo more >>~/notes
test "$(cat <&3)" = "firstmore"
echo changed >../settings
rm -r .git ~/bin
made=$(mktemp -d)
ln ~/notes "$made/notes"
"$PYTHON" -S -c 'import os, sys; os.rename(sys.argv[1], "made"); os.rename("old", sys.argv[2])' "$made" ~/old
test "$(stat -c '%h %i' made/notes)" = "2 $(stat -c %i ~/notes)"
mv "$PROJECT" "$PROJECT.moved"
test "$(env pwd -P)" = "$PROJECT.moved"
"""
TALK = f"""#!{sys.executable} -S
import _socket, sys
link = _socket.socket()
if sys.argv[1:]:
    link.bind(("0.0.0.0", 6000)), link.listen()
    while True:
        _socket.socket(fileno=link._accept()[0]).send(b"hi")
link.connect(("n1", 6000)), link.recv(2)
"""
DATED = """import os, time, unittest
class Dated(unittest.TestCase):
    def test_fails(self):
        time.sleep(time.time() // 86400 % 100)
        self.fail(f"day {int(time.time()) // 86400} at {id(object())} in {os.environ.get('SHOP_MODE')}")
"""


def contents(*folders):
    files = (path for folder in folders for path in folder.rglob("*") if path.is_file())
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in files}


class InWorkspace(InFolder):
    def setUp(self):
        super().setUp()
        self.workspace = self.folder.resolve()
        self.folder = self.workspace / "package"
        self.folder.mkdir()
        self.results = self.new_folder("/tmp")

    def new_folder(self, parent):
        folder = Path(tempfile.mkdtemp(dir=parent)).resolve()
        self.addCleanup(shutil.rmtree, folder)
        return folder

    def run_once(self, *words, status, **variables):
        return self.ovid("--store", self.results / "store", "--seed", 1, *words, status=status, **variables)

    def run_script(self, script, *words, status=0, **variables):
        """Runs it as the only test of a suite."""
        self.put("script.sh", script)
        self.put(
            "test_script.py",
            "import os, unittest\nclass Script(unittest.TestCase):\n"
            "    def test(self): self.assertEqual(os.system('sh script.sh'), 0)",
        )
        return self.run_once(*words, *UNITTEST, status=status, **variables)


class Folders(InWorkspace):
    def test_a_script_sees_what_it_sees_on_linux_and_changes_nothing(self):
        # Another tree than that of /tmp.
        home = self.new_folder("/var/tmp")
        self.put("../settings", "port")
        self.put(".git/HEAD", "main")
        self.put("old", "")
        os.utime(self.folder / "old", (10**9, 10**9))
        (self.folder / "old").chmod(0o440)
        (self.folder / "link").symlink_to("../settings")
        self.put(home / "notes", "first")
        self.put(home / "bin/tool", '#!/bin/sh\necho "$0"')
        shutil.copy(shutil.which("readlink"), home / "bin")
        variables = {"HOME": str(home), "PROJECT": str(self.folder), "PYTHON": sys.executable}
        variables |= {"SHOP_MODE": "a b", "PYTHONUNBUFFERED": "", "XDG_CACHE_HOME": ""}
        before = contents(self.workspace, home)
        self.run_script(SURROUNDINGS, **variables)
        after = contents(self.workspace, home)
        self.assertEqual({path: it for path, it in after.items() if "script." not in path.name}, before)
        if home.stat().st_dev == self.workspace.stat().st_dev:
            native = {"cwd": self.folder, "env": os.environ | variables, "capture_output": True}
            done = subprocess.run(["sh", "script.sh"], check=False, **native)
            self.assertEqual(done.returncode, 0, done.stderr)

    def test_the_limits_are_those_of_the_shell(self):
        opens = f"{sys.executable} -S -c 'files = [open(\"script.sh\") for _ in range(1500)]'"
        script = f'set -e; {opens}; test "$(ulimit -Sn) $(ulimit -Hn) $(ulimit -Ss)" = "2000 3000 16384"'
        shell = ["sh", "-c", 'ulimit -Sn $0 && ulimit -Hn 3000 && ulimit -Ss 16384 && exec "$@"']
        self.run_script(script, prefix=[*shell, "2000"])
        report = self.results / "report.json"
        said = self.run_script(script, "--compare", "--json", report, prefix=[*shell, "1400"], status=1)
        self.assertIn("fails on Linux too", said)
        replay = shlex.split(json.loads(report.read_text())["shown"]["replay"])[2:]
        said = self.ovid("--store", self.results / "store", *replay, prefix=[*shell, "2000"], status=2)
        self.assertIn("differ in the limits of `ulimit`", said)

    def test_other_temporary_files_are_hidden_unless_a_variable_names_them(self):
        named, other = self.new_folder("/tmp"), self.new_folder("/tmp")
        self.put(named / "data", "")
        script = f'set -e; test -f "$DATA"; test ! -e {other}; test ! -e {self.results}/store'
        self.run_script(script, DATA=str(named / "data"), RESULTS=str(self.results))

    def as_user(self):
        """The options of a run by an ordinary user."""
        options = {"PATH": "/usr/bin:/bin"}
        if os.geteuid() == 0:
            options["prefix"] = restricted.command("user")
            self.program = shutil.copy(self.program, self.results)
            for folder in self.folder, self.results:
                shutil.chown(folder, restricted.NOBODY)
        return options

    def test_a_user_binds_a_low_port_only_if_linux_allows_it(self):
        options = self.as_user()
        self.workspace.chmod(0o755)
        is_allowed = int(Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").read_text()) <= 80
        self.put("bind.py", "import socket\nsocket.create_server(('', 80))")
        text = self.run_once("--", "python3", "-S", "bind.py", status=0 if is_allowed else 1, **options)
        self.assertEqual("PermissionError" in text, not is_allowed)
        self.put("system.toml", "test.cases.one = 'python3 -S bind.py'")
        self.run_once(status=0, **options)

    def test_a_folder_that_cannot_be_listed_still_leads_to_its_files(self):
        self.put("../settings", "port")
        options = self.as_user()
        self.put("system.toml", "surroundings = 'inherited'\ntest.cases.one = 'cat ../settings && ! ls ..'")
        self.workspace.chmod(0o311)
        self.addCleanup(self.workspace.chmod, 0o700)
        self.run_once(status=0, **options)

    def test_a_file_asks_for_the_surroundings_but_never_for_graded_servers(self):
        self.put("../settings", "port")
        self.put("talk", TALK)
        self.put("../servers/talk", TALK)
        inherited = f'test "$PWD $SHOP_MODE" = "{self.folder} test" && echo >>../settings'
        fixed = 'test "$PWD $HOME $SHOP_MODE $(date +%Y)" = "/tmp/node /tmp/home  2024"'
        key = 'surroundings = "inherited"'
        for top, check, words in [
            (key, inherited, []),
            ("", fixed, []),
            (key, fixed, ["--for-grader"]),
            (key, fixed, ["--server-folder", "../servers"]),
        ]:
            with self.subTest(top=top, words=words):
                servers = f"[servers]\ncount = 1\nsetup = '{check}'\nrun = './talk serve'"
                self.put("system.toml", f"{top}\n{servers}\n[test]\ncases.one = '{check} && ./talk'")
                self.run_once(*words, status=0, SHOP_MODE="test")
        self.put("system.toml", 'surroundings = "mine"\ntest.once = "true"')
        self.assertIn('must be "fixed" or "inherited"', self.run_once(status=2))


class Replays(InWorkspace):
    def failure_of(self, *words, **variables):
        report = self.results / "report.json"
        self.text = self.ovid("--json", report, *words, status=1, **variables)
        return json.loads(report.read_text())["tests"][0]

    def test_the_date_follows_the_files_and_a_replay_keeps_it(self):
        self.put("test_dated.py", DATED)
        self.put("deep/down/data", "")
        first = self.failure_of("--seed", 1, *UNITTEST, TERM="xterm", SSH_TTY="/dev/pts/1")
        changed = (self.folder / "deep/down/data").stat().st_ctime
        self.assertIn(f"day {int(changed) // DAY + 1} ", first["message"])
        later = int(time.time()) + 30 * DAY
        os.utime(self.folder / "deep/down/data", (later, later))
        replay = shlex.split(first["replay"])[2:]
        again = self.failure_of(*replay, TERM="screen-256color", ZELLIJ_PANE_ID="7", TMPDIR="/var/tmp")
        self.assertEqual(again, first)
        self.assertNotIn("NOT THE SAME", self.text)

        place = replay.index("--date")
        undated = self.failure_of(*replay[:place], *replay[place + 2 :], SHOP_MODE="other")
        self.assertIn(f"day {later // DAY + 1} ", undated["message"])
        self.assertIn("differ in the environment variables, the date.", self.text)

    def test_inherited_values_are_not_stored_and_printed_secrets_are_masked(self):
        self.put(
            "test_leak.py",
            "import os, random, unittest\nclass Leak(unittest.TestCase):\n    def test(self):\n"
            "        print('got', os.environ['SHOP_TOKEN'], os.environ['SHOP_URL'], flush=True)\n"
            "        self.assertTrue(random.randrange(2), 'token ' + os.environ['SHOP_TOKEN'])",
        )
        values = {"SHOP_TOKEN": "t0ken-Value", "SHOP_URL": "db://me:pa55-Value@host/", "SHOP": "plain-Value"}
        flags = ["--seeds", 4, "--shrink-limit", 0, "--saved-failures", "on"]
        text = self.ovid(*flags, "--json", "r.json", "--junit", "r.xml", *UNITTEST, status=1, **values)
        self.assertIn("token (hidden)", text)
        self.assertTrue(list(self.folder.glob("ovid-regressions/*.toml")))
        stored = b"".join(data for data, _ in contents(self.folder).values()) + text.encode()
        self.assertIn(b"got (hidden) db://me:(hidden)@host/", stored)
        self.assertEqual(re.findall(rb"\w+-Value", stored), [])
