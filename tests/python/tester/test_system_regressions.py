"""Failures that `ovid test` saves, and runs again after edits."""

import platform
import re
import shlex
import subprocess
import sys
import unittest
from xml.etree import ElementTree

import tiers
from compose_support import WithProject
from systems import CHECKOUT, InFolder

sys.path.append(str(CHECKOUT / "tests/systems"))
from saved_failures import BUGS, edited, install

ON = "--saved-failures=on"
# Fails after any restart, and costs little.
FRAGILE = """faults = ["kill", "pause"]
time-limit = 2
fault-interval = 0.3
[servers]
count = 2
ready = "true"
run = "sh server"
[test]
once = "sleep 2"
"""
SERVER = "test -e log && exit 3\nwhile :; do echo entry >>log; sleep 0.3; done\n"
HANDOVER = """version = 1
system = "system.toml"
symptom = "any"
attempts = 40
[[faults]]
kind = "partition"
links = [["n2", "n1"], ["n2", "n3"]]
at = 1
duration = 0.2
host = "n2"
after = [{ step = "receive takeover", bytes = 8, one-in = 400 }, { step = "send lease", bytes = 4, one-in = 4 }]
[run]
seed = 1
time-limit = 4
only-faults = "none"
hash = "0000000000000000"
"""
HOLD = """version = 1
system = "system.toml"
symptom = "any"
attempts = 8
[hold]
place = "seats.c:9 in release"
lines = ["if (enters)", "seats = 0;", "}"]
[run]
seed = 1
time-limit = 4
hash = "0000000000000000"
"""
SEATS = """#include <pthread.h>
#include <unistd.h>
int seats, calls = CALLS, enters = ENTERS;
int expired(void) {
    return calls;
}
void release(void) {
    if (enters)
        seats = 0;
}
void *reap(void *unused) {
    for (int round = 0; round < 100; round++, usleep(5000))
        if (expired()) release();
    return unused;
}
int main(void) {
    pthread_t other;
    pthread_create(&other, 0, reap, 0);
    reap(0);
    return pthread_join(other, 0);
}
"""
TICKETS = """import threading, unittest
STOCK = 1
def has_stock(orders):
    return len(orders) < STOCK

def order(orders, start):
    start.wait()
    if has_stock(orders):
        orders.append(1)

class Shop(unittest.TestCase):
    def test_stock(self):
        for _ in range(10):
            orders, start = [], threading.Barrier(2)
            buyers = [threading.Thread(target=order, args=(orders, start)) for _ in "ab"]
            [it.start() for it in buyers], [it.join() for it in buyers]
            self.assertLessEqual(len(orders), STOCK)
"""


class Saving(InFolder):
    def files(self):
        return sorted((self.folder / "ovid-regressions").glob("*"))

    def find(self, *words, jobs=("--jobs=1",)):
        shown = self.report(ON, "--seeds=999", *jobs, "--fail-fast", *words, status=1)["shown"]
        (self.file,) = self.files()
        self.assertIn(f"Saved as ovid-regressions/{self.file.name}", shown["text"])
        return shown

    def saved(self, *words, status, shrink_limit=0):
        flags = ["--saved", self.file, "--jobs=1", f"--shrink-limit={shrink_limit}"]
        return self.report(*flags, *words, status=status)

    def message(self, *words, status):
        return self.saved(*words, status=status)["saved"][0]["message"]

    def disable_seed(self):
        """Leaves it to the triggers to find the failure."""
        text = re.sub(r"(only-faults|holds|hold-point) = .*\n", "", self.file.read_text())
        self.file.write_text(text + 'only-faults = "none"\nholds = 0\n')


class Edits(Saving):
    @tiers.sampled
    def test_a_crash_window_outlasts_edits_and_passes_only_after_its_fix(self):
        install("window", self.folder)
        bug, replay = BUGS["window"], shlex.split(self.find("--shrink-limit=600")["replay"])[2:]
        self.assertEqual(self.message(status=1), "still fails, in the saved run")
        self.disable_seed()
        for title in ["a wrong fix", *tiers.size([], ["a synced write", "new names", "more requests"])]:
            with self.subTest(title), edited(self.folder, bug.edits[title]):
                report = self.saved("--attempts=99", status=1)
                self.assertRegex(
                    report["saved"][0]["message"], "still fails, (in attempt|with a fault in another)"
                )
                self.check_replay(report["shown"])
        with edited(self.folder, ("window.py", '"visit" if .*"transfer"', '"visit"')):
            self.assertIn("a fault or hold never happened", self.message("--attempts=4", status=2))
        with edited(self.folder, bug.fix):
            self.assertIn("each fault or hold happened", self.message("--attempts=8", status=0))
            self.assertRegex(
                self.ovid(ON, *replay, status=2), f"NOT THE SAME RUN.*--saved .*{self.file.name}"
            )
            self.assertIn("One attempt cannot", self.ovid("--saved", self.file, "--attempt=2", status=2))

    def test_a_file_of_version_1_follows_a_role_to_another_server(self):
        install("partition", self.folder)
        self.edit("partition.py", "(1, 2, 3) if host != own", "(1, 3) if host != own")
        self.file = self.folder / "ovid-regressions/by-hand.toml"
        self.put(self.file, HANDOVER)
        self.assertIn("two servers have the lease", self.saved("--attempts=12", status=1)["shown"]["text"])

    @unittest.skipUnless(platform.machine() == "x86_64", "threads are held only on x86-64")
    def test_a_hold_follows_its_line_into_another_function(self):
        self.require("cc")
        source = (CHECKOUT / "crates/tester/engine/tests/programs/races/counter.c").read_text()
        self.put("src/counter.c", source)
        self.put("system.toml", '[test]\nbuild = "cc -g -pthread src/*.c"\nonce = "./a.out racy | grep 200"')
        self.find("--shrink-limit=600")
        self.disable_seed()
        self.put("src/counter.c", "\n" * 99 + source.replace("increment", "bump"))
        self.assertIn("still fails, in attempt", self.message(status=1))
        self.edit("src/counter.c", '"incq', '"lock incq')
        self.assertIn("each fault or hold happened", self.message(status=0))
        self.edit("system.toml", "[test]", "longest-hold = 0\n[test]")
        self.assertIn(
            "never happened in 3 runs: the hold at counter.c", self.message("--attempts=2", status=2)
        )

    @unittest.skipUnless(platform.machine() == "x86_64", "threads are held only on x86-64")
    def test_a_hold_near_a_line_that_never_runs_does_not_count(self):
        self.require("cc")
        self.put("system.toml", '[test]\nbuild = "cc -g -pthread seats.c"\nonce = "./a.out"')
        self.file = self.folder / "ovid-regressions/by-hand.toml"
        self.put(self.file, HOLD)
        for calls, enters, status in [(0, 1, 2), (1, 0, 2), (1, 1, 0)]:
            self.put("seats.c", SEATS.replace("CALLS", str(calls)).replace("ENTERS", str(enters)))
            self.assertIn(
                "never happened" if status else "each fault or hold happened", self.message(status=status)
            )
        # The hold is now on the line before, which still runs.
        hold = 'place = "seats.c:8 in release"\nlines = ["void release(void) {", "if (enters)", "seats = 0;"]'
        self.put(self.file, HOLD.replace("1", "2", 1).replace("[hold]", f"[hold]\n{hold}\n[[hold.then]]"))
        self.saved("--attempts=3", status=0)
        self.edit("seats.c", "enters = 1", "enters = 0")
        self.assertIn("no longer runs: `seats = 0;`", self.message("--attempts=3", status=2))

    @unittest.skipUnless(platform.machine() == "x86_64", "threads are held only on x86-64")
    @unittest.skipUnless(sys.version_info >= (3, 11), "older versions are not measured")
    @tiers.release_only
    def test_a_race_is_saved_alike_with_any_budget_and_needs_both_its_halves_to_pass(self):
        self.put("test_shop.py", TICKETS)
        command = ["--date=2030-01-01", "--", sys.executable, "-m", "unittest"]
        self.find("--shrink-limit=1", *command)
        text = self.file.read_text()
        self.assertIn("[hold]", text)
        self.file.unlink()
        self.find(*command, jobs=["--jobs=3"])
        self.assertEqual(self.file.read_text(), text)
        with edited(self.folder, ("test_shop.py", "STOCK = 1", "STOCK = 0")):
            self.assertIn(
                "no longer runs: `orders.append(1)`", self.message("--attempts=2", *command, status=2)
            )
        self.edit("test_shop.py", "STOCK = 1", "STOCK = 2")
        self.saved("--attempts=2", *command, status=0)

    def test_a_suite_still_runs_its_seeds_and_a_removed_test_is_not_fixed(self):
        self.put("test_it.py", "import unittest\nclass T(unittest.TestCase):\n def test_a(self): assert 0\n")
        command = ["--", "python3", "-m", "unittest"]
        self.find("--shrink-limit=0", *command)
        report = self.report(ON, "--seeds=2", "--shrink-limit=0", *command, status=1)
        self.assertEqual((report["tests"][0]["runs"], self.files()), (2, [self.file]))
        self.assertIn("already saved", report["shown"]["text"])
        self.edit("test_it.py", "assert 0", "assert 1")
        self.saved("--attempts=1", *command, status=0)
        self.assertIn("does not run: it belongs to", self.ovid(ON, "--seeds=1", *command, "-q", status=0))
        self.edit("test_it.py", "test_a", "test_b")
        self.assertIn("test_a has passed in none", self.message("--attempts=1", *command, status=2))

    def test_a_check_that_only_lacks_its_requests_is_not_saved_as_the_failure(self):
        self.put("job", "test -e busy && echo >torn; echo >busy; sleep 0.2; rm busy; echo >done")
        test = '[test]\nrun = "sh job"\ncheck-once = "test -e done -a ! -e torn"'
        self.put("system.toml", f'faults = ["client-kill"]\ntime-limit = 3\nfault-interval = 1\n{test}')
        self.find("--shrink-limit=600")
        self.edit("job", "echo >torn", "echo >done")
        self.saved("--attempts=4", status=0)


class Files(Saving):
    def setUp(self):
        super().setUp()
        self.put("system.toml", FRAGILE)
        self.put("server", SERVER)

    def test_a_failure_that_no_attempt_has_reproduced_is_checked_with_more_seeds_than_it_took(self):
        self.put("system.toml", '[test]\nonce = "sh job"')
        self.put("job", "test $(od -An -N1 -tu1 /dev/urandom) -ne 7")
        shown = self.find("--shrink-limit=0")
        seeds = f"seeds = {19 * shown['seed']}\n"
        self.assertIn("the file checks a fix with", shown["text"])
        self.assertIn(seeds, self.file.read_text())
        # This fix moves the failure to other seeds.
        self.edit("job", "-ne 7", "-ne 8")
        self.assertRegex(self.message("--attempts=1", status=1), r"still fails, in seed \d+")
        self.edit("job", "-ne 8", "-ne 256")
        # Versions 1 and 2 have this key instead.
        self.edit(self.file, seeds, "weak = true\n")
        self.assertIn("100 seeds passed too", self.message("--attempts=1", status=0))

    def test_a_trigger_that_fires_is_no_fix_if_it_has_never_caused_the_failure(self):
        server = SERVER.replace("exit 3", "date +moment=%s.%N | grep -f moment >&2 && exit 3")
        self.put("server", server)
        self.put("moment", ".")
        text = self.failure()
        # Only a restart in this very nanosecond fails now.
        self.put("moment", re.search(r"moment=[\d.]+", text)[0])
        shown = self.find("--shrink-limit=0")
        self.assertIn("[[faults]]", self.file.read_text())
        self.edit("server", "test -e", "sleep 0.01; test -e")
        self.assertIn(
            "only seeds can check this fix", self.message("--attempts=4", "--crash-points=0", status=0)
        )
        self.assertIn("the file checks a fix with", shown["text"])

    def test_a_saved_failure_runs_first_and_is_in_the_reports(self):
        shown = self.find("--shrink-limit=0")
        report = self.report(ON, "--seed=5000", "--seeds=9", "--junit=junit.xml", status=1)
        self.assertRegex(report["shown"]["text"], r"^Cause: n\d was killed")
        self.assertEqual([seed["hash"] for seed in report["seeds"]], [shown["hash"]])
        self.assertEqual(
            (report["saved"][0]["replay"][:30], self.files()), (shown["replay"][:30], [self.file])
        )
        case = ElementTree.parse(self.folder / "junit.xml").getroot()[-1][0]
        self.assertEqual((case.get("name"), case[0].tag), (f"ovid-regressions/{self.file.name}", "failure"))
        self.assertIn("--only-faults excludes it", self.ovid(ON, "--only-faults=none", "--seeds=1", status=2))
        self.put("other.toml", "[test]\nonce = '! ls -a | grep regressions'")
        self.assertNotIn("saved", self.report(ON, "other.toml", "--seeds=1", status=0))

    def test_only_a_search_of_the_user_saves(self):
        self.put("own/server", SERVER)
        for words in (["--saved-failures=read-only"], [ON, "--for-grader"], [ON, "--server-folder=own"], []):
            shown = self.report("--seeds=99", "--shrink-limit=0", *words, status=1)["shown"]
        self.ovid(ON, *shlex.split(shown["replay"])[2:], status=1)
        self.assertEqual(self.files(), [])
        self.put("ovid-regressions", "Not even root can create the folder now.")
        copy = re.search(r"NOT SAVED: cannot write ovid-regressions.*Copy (\S+) there", self.failure(ON))[1]
        self.ovid("--saved", copy, status=1)

    def test_parallel_shards_save_one_file_and_one_of_them_runs_it(self):
        for _ in range(2):
            words = [self.program, "test", ON, "--seeds=99", "--shrink-limit=0", "--jobs=1"]
            commands = [[*words, f"--shard={it}/2", f"--json=store/{it}.json"] for it in (1, 2)]
            quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
            shards = [subprocess.Popen(it, cwd=self.folder, **quiet) for it in commands]
            self.assertEqual(([shard.wait() for shard in shards], len(self.files())), ([1, 1], 1))
        merged = self.report("--merge", "store/1.json", "store/2.json", status=1)
        self.assertEqual([it["valid"] for it in merged["saved"]], ["invalid"])

    def test_a_file_that_cannot_run_is_never_a_pass(self):
        self.find("--shrink-limit=0")
        name = self.file.relative_to(self.folder)
        with edited(self.folder, (name, "\n", "\r\n")), edited(self.folder, (name, "^", "\ufeff")):
            self.saved(status=1)
        for *edit, message in [
            (name, "version = 1", "version = 99\nnew = 1", ":2: a later version"),
            (name, r"(?s)\[run.*", "", "`run` is missing"),
            (name, r"(?s).+", "", "`version` is missing"),
            (name, "attempts", "<<<<<<< HEAD\nattempts", "invalid TOML"),
            (name, "victims", "victim", "did you mean `victims`"),
            (name, r"victims = .*", "victims = []", "different victims"),
            (name, r"at = .*", "at = -1", "must be a number"),
            ("system.toml", '"kill", ', "", "do not include `kill`"),
            ("system.toml", "count = 2", 'names = ["a", "b"]', "has no host"),
        ]:
            with self.subTest(message), edited(self.folder, edit):
                self.assertIn(message, self.message(status=2))
        self.put("system.toml", "[test]\nonce = 'true'")
        report = self.report(ON, "--seeds=2", status=2)
        self.assertEqual([seed["valid"] for seed in report["seeds"]], ["valid"] * 2)
        (self.folder / "system.toml").rename(self.folder / "new.toml")
        self.assertIn("change its key `system`", self.ovid(ON, "new.toml", "--seeds=1", status=0))


class Compose(WithProject, Saving):
    def test_a_service_gets_its_saved_fault_and_no_mount_shows_the_file(self):
        self.put("work", '[ "$(cat /a)" = "$(cat /b)" ] || echo torn; echo $1 >/a; echo $1 >/b; ls /p')
        script = 'for n in $(seq 12); do agent web "sh /p/work $n" >>said || :; sleep 0.15; done'
        top = "faults = ['kill']\ntime-limit = 2\nfault-interval = 0.3"
        self.project("web: {image: app, volumes: ['.:/p']}", f"{script}\n! grep -e torn -e regress said", top)
        self.find("--shrink-limit=600")
        self.disable_seed()
        self.assertIn("still fails, in attempt", self.message("--attempts=99", status=1))
        self.edit("work", "echo torn", "cat /a >/b")
        self.saved("--attempts=6", status=0)
