"""Each seed of `ovid test` is another machine, and a flaky test is ranked by the least that it needs."""

import json
import shlex
import subprocess
import sys
from xml.etree import ElementTree

from tester.test_suites import UNITTEST, WithSuite, verdicts

HEADER = """import datetime, os, random, select, socket, subprocess, tempfile, threading, time, unittest
def spare_port():
    with socket.create_server(("127.0.0.1", 0)) as holder:
        return holder.getsockname()[1]
class T(unittest.TestCase):
"""
# Each assumes one thing that Linux does not promise.
ASSUMPTIONS = {
    "listing": """
        os.makedirs(folder := tempfile.mkdtemp() + "/segments")
        for name in "1.log", "2.log":
            os.mknod(f"{folder}/{name}")
        assert os.listdir(folder) == ["1.log", "2.log"]""",
    "reversed_listing": """
        os.makedirs(folder := tempfile.mkdtemp() + "/segments")
        for name in "1.log", "2.log":
            os.mknod(f"{folder}/{name}")
        assert os.listdir(folder) == ["2.log", "1.log"]""",
    "addresses": """
        pairs = [(object(), 1), (object(), 2)]
        assert [number for _, number in set(pairs)] == [1, 2]""",
    "listeners": """
        servers = [socket.create_server(("127.0.0.1", 7100), reuse_port=True) for _ in range(2)]
        links = [socket.create_connection(("127.0.0.1", 7100)) for _ in range(2)]
        assert len(select.select(servers, [], [], 0)[0]) == 2, links""",
    "ports": """
        assert spare_port() != spare_port()""",
    "evening": """
        assert datetime.datetime.now().hour < 21""",
    "seconds": """
        assert datetime.datetime.now().second == datetime.datetime.now().second""",
    # A timed computation is long with a chance of one in two, and the draws differ between machines. With a single
    # one, the ranking would blame whichever other source has shifted the draws.
    "speed": """
        readings = [time.perf_counter()]
        for _ in range(12):
            sorted(range(999), key=str)
            readings.append(time.perf_counter())
        assert max(end - start for start, end in zip(readings, readings[1:])) < 0.01""",
    "month": """
        today = datetime.date.today()
        today.replace(month=today.month % 12 + 1)""",
    "pids": """
        first = subprocess.Popen(["true"])
        first.wait()
        second = subprocess.Popen(["true"])
        second.wait()
        assert first.pid != second.pid""",
    "much_speed": """
        began = time.monotonic()
        for _ in range(400):
            os.stat(".")
        assert time.monotonic() - began < 0.065""",
    "expiry": f"""
        assert time.time() < os.path.getmtime(__file__) + {32 * 86400}""",
    "after_midnight": """
        assert (datetime.datetime.now() - datetime.timedelta(hours=11.9)).day == datetime.datetime.now().day""",
    "margin": """
        def label(number):
            digits = list(str(number))
            digits.reverse()
            return "".join(digits)

        alarms = []
        alarm = threading.Timer(0.1, alarms.append, ["late"])
        alarm.start()
        for number in range(6):
            label(number)
            time.sleep(0.01)
        alarm.cancel()
        assert not alarms""",
    "dice": """
        assert random.random() < 0.5""",
    "sound": """
        time.sleep(0.2)
        assert sorted(os.listdir("/usr"))""",
}
# What a program can see of each source.
PROBE = """import ctypes, json, os, select, socket, tempfile, time
def spare_port():
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        return holder.getsockname()[1]
def spread():
    first = socket.create_server(("127.0.0.1", 0), reuse_port=True)
    servers = [first, socket.create_server(first.getsockname(), reuse_port=True)]
    links = [socket.create_connection(first.getsockname()) for _ in range(2)]
    return len(select.select(servers, [], [], 1)[0]), links[0].getsockname()[1] % 2
with tempfile.TemporaryDirectory() as folder:
    names = [f"{number:0200}" for number in range(400)]
    for name in names:
        os.mknod(f"{folder}/{name}")
    listing, left = os.listdir(folder), []
    # A listing continues where it was, although its entries are being deleted.
    for entry in os.scandir(folder):
        left.append(entry.name)
        os.unlink(entry.path)
ports = [spare_port() for _ in range(600)]
libc = ctypes.CDLL(None)
libc.malloc.restype = ctypes.c_void_p
print("probe", json.dumps({
    "is_listed_once": sorted(listing) == names and left == listing,
    "order": [int(name) for name in listing[:9]],
    "port_parities": sorted({port % 2 for port in ports}),
    "ports_repeat": len(set(ports)) < len(ports),
    "spreads": sorted({spread() for _ in range(30)}),
    "addresses": [id(object()), libc.malloc(99)],
    "time": time.time(),
}))
"""
SERVER = """import os, socket, time
os.mkdir("d"), os.mknod("d/a"), os.mknod("d/b")
began = time.monotonic()
[os.stat("d") for _ in range(400)]
answer = f"{os.listdir('d')[0]} {'fast' if time.monotonic() - began < 0.01 else 'slow'}"
listener = socket.create_server(("0.0.0.0", 6000))
while True:
    listener.accept()[0].send(answer.encode())
"""
SYSTEM = """[servers]
count = 1
run = "{python} -S server.py"
ready = "bash -c '</dev/tcp/n1/6000'"
[test]
once = "bash -c 'cat </dev/tcp/n1/6000' | grep '{check}'"
"""


class Ranking(WithSuite):
    def rank(self, *names, status, flags=(), seeds=20):
        """Returns the report of each test."""
        tests = "".join(f"    def test_{name}(self):{ASSUMPTIONS[name]}\n" for name in names)
        self.put("test_t.py", HEADER + tests)
        words = ["--machine", "order=written", *flags, "--", *UNITTEST]
        # Only a file can leave these two to the seeds.
        if keys := "".join(f"machine.{it} = 'any'\n" for it in ("pids", "seconds") if it in names):
            self.put(
                "system.toml", f"surroundings = 'inherited'\n{keys}[test]\nsuite = '{shlex.join(UNITTEST)}'"
            )
            words = words[: words.index("--")]
        self.report = self.search(*words, status=status, seeds=seeds)
        return {test["name"].removeprefix("test_t.T.test_"): test for test in self.report["tests"]}

    def test_each_source_is_found_and_named_and_the_likeliest_comes_first(self):
        expected = {
            "dice": ("common", "random numbers"),
            "listing": ("common", r"segments as 2\.log, 1\.log"),
            # One of the two fails on the plain machine.
            "reversed_listing": ("common", r"segments as 1\.log, 2\.log"),
            "addresses": ("common", "addresses"),
            "listeners": ("common", "SO_REUSEPORT"),
            "speed": ("common", "a machine 3 times slower"),
            "evening": ("common", "fails at 21:30, 23:30, passes at 20:30, 00:30, 12:00"),
            "ports": ("rare", "just been released"),
            "seconds": ("rare", "a second .* ends"),
        }
        tests = self.rank(*expected, "sound", status=1, flags=["--junit", "r.xml"])
        self.assertEqual(list(tests), [*expected, "sound"])
        for name, (likelihood, words) in expected.items():
            self.assertEqual(tests[name]["likelihood"], likelihood, name)
            self.assertRegex(tests[name]["needs"], words)
        self.assertEqual(tests["sound"]["failures"], 0)
        self.assertRegex(self.text, r"test_ports\n +rare: needs a free port")
        failure = ElementTree.parse(self.folder / "r.xml").find(".//*[@name='test_t.T.test_speed']/failure")
        self.assertIn("3 times slower", failure.get("message"))
        (self.folder / "r.xml").unlink()
        for name, key in [("speed", "least"), ("evening", "replay")]:
            self.replay({**tests[name], "replay": tests[name][key]})

    def test_what_no_ordinary_machine_does_is_mentioned_and_passes(self):
        flags = ["--saved-failures", "on", "--fail-fast"]
        tests = self.rank("pids", "much_speed", "expiry", "sound", status=0, flags=flags)
        self.assertEqual(set(verdicts(self.report).values()), {"passed"})
        self.assertEqual([seed["valid"] for seed in self.report["seeds"]], ["valid"] * 20)
        for name, words in [
            ("pids", "the id of"),
            ("much_speed", r"1\d times slower"),
            ("expiry", "a later date"),
        ]:
            self.assertEqual(tests[name]["likelihood"], "unlikely", name)
            self.assertRegex(tests[name]["needs"], words)
        self.assertRegex(self.text, r"more than an ordinary machine does:\n  failed in \d+ of 20")
        self.assertFalse((self.folder / "ovid-regressions").exists())
        self.replay({**tests["pids"], "replay": tests["pids"]["least"]})

    def test_holds_that_only_add_up_to_a_margin_are_not_blamed(self):
        margin = self.rank("margin", status=0, seeds=12)["margin"]
        self.assertEqual(margin["likelihood"], "unlikely")
        self.assertRegex(margin["needs"], r"^[34]\d ms of delay in all")

    def test_a_large_suite_is_ranked_with_runs_of_one_test_and_saved_whole(self):
        others = "".join(f"    def test_other_{number}(self): pass\n" for number in range(20))
        self.put("test_t.py", f"{HEADER}{others}    def test_evening(self):{ASSUMPTIONS['evening']}\n")
        report = self.search("--saved-failures", "on", "--", *UNITTEST, status=1, seeds=4)
        evening = report["tests"][0]
        self.assertIn("fails at 21:30, 23:30", evening["needs"])
        self.assertIn("--test test_t.T.test_evening", evening["least"])
        self.assertNotIn("--test", report["shown"]["replay"])
        self.replay({**evening, "replay": evening["least"]})

    def test_an_excused_failure_hides_no_other(self):
        tests = self.rank("much_speed", "month", status=1, flags=["--fail-fast"])
        self.assertEqual([test["verdict"] for test in tests.values()], ["failed", "passed"][: len(tests)])
        self.assertRegex(self.text, r"Cause: to fail, .*test_month needs .*\d-(29|30|31) at")

    def test_a_source_that_the_user_has_fixed_excuses_nothing(self):
        self.put("test_t.py", HEADER + f"    def test_pids(self):{ASSUMPTIONS['pids']}\n")
        report = self.search("--machine", "pids=reused", "--", *UNITTEST, status=1, seeds=5)
        self.assertEqual(report["not_flaky"], [{"name": "test_t.T.test_pids"}])

    def test_a_test_that_fails_all_morning_is_flaky_and_its_saved_failure_keeps_the_time(self):
        tests = self.rank("after_midnight", status=1, flags=["--saved-failures", "on"], seeds=10)
        self.assertNotIn("not_flaky", self.report)
        self.assertIn("fails at 00:30, 11:30, passes at 23:30, 12:00", tests["after_midnight"]["needs"])
        [saved] = self.folder.glob("ovid-regressions/*.toml")
        self.assertRegex(saved.read_text(), r'machine = "plain,time=(0\d|1[01]):')
        self.ovid("--saved", saved, "--", *UNITTEST, status=1)


class Sources(WithSuite):
    def probe(self, *words):
        """What the probe sees in the last seed."""
        self.put("probe.py", PROBE)
        report = self.search("--syscall-log", *words, status=0, seeds=None)
        [log] = (self.folder / report["shown"]["results"]).glob("**/log.txt")
        [line] = [line for line in log.read_text().splitlines() if "probe {" in line]
        return json.loads(line.partition("probe ")[2])

    def test_a_varied_machine_behaves_as_linux_does(self):
        def in_ovid(number):
            machine = f"plain,listings={number},addresses={number},listeners={number},ports=random"
            return self.probe("--seed", 1, "--machine", machine, "--", sys.executable, "probe.py")

        def on_linux():
            output = subprocess.check_output([sys.executable, "-c", PROBE], text=True, timeout=60)
            return json.loads(output.partition("probe ")[2])

        for one, other in [(in_ovid(1), in_ovid(2)), (on_linux(), on_linux())]:
            for seen in one, other:
                self.assertTrue(seen["is_listed_once"])
                self.assertEqual((seen["port_parities"], seen["ports_repeat"]), ([1], True))
                self.assertEqual(seen["spreads"], [[1, 0], [2, 0]])
            self.assertTrue(all(map(int.__ne__, one["addresses"], other["addresses"])))
        self.assertEqual(in_ovid(1), in_ovid(1))
        self.assertNotEqual(in_ovid(1)["order"], in_ovid(2)["order"])

    def test_a_lab_gets_only_the_sources_that_its_file_names(self):
        def failed(text, *flags):
            tests = "".join(f"    def test_{name}(self):{ASSUMPTIONS[name]}\n" for name in ["ports", "pids"])
            self.put("test_t.py", HEADER + tests)
            self.put("system.toml", f"{text}\n[test]\nsuite = '{shlex.join(UNITTEST)}'")
            status = 1 if text else 0
            report = self.search(*flags, status=status, seeds=10)
            return [name for name, verdict in verdicts(report).items() if verdict == "failed"]

        self.assertEqual(failed("", "--for-grader"), [])
        self.assertEqual(failed("machine.pids = 'any'", "--for-grader"), ["test_t.T.test_pids"])

    def test_servers_get_other_listings_but_no_slow_machine(self):
        self.put("server.py", SERVER)
        self.put("system.toml", SYSTEM.format(python=sys.executable, check=r"[ab] fast"))
        self.search(status=0, seeds=10)
        self.search("--machine", "speed=4", status=1, seeds=1)
        failures = []
        for first in "ab":
            self.put("system.toml", SYSTEM.format(python=sys.executable, check=f"{first} fast"))
            failures.append(self.search(status=1, seeds=10)["shown"]["seed"])
        self.assertEqual(min(failures), 1)
        self.put("system.toml", SYSTEM.format(python=sys.executable, check=f"{'ab'[failures[0] == 1]} fast"))
        text = self.ovid("--seed", max(failures), "--shrink-limit", 5, status=1)
        self.assertIn(
            "Cause: the failure depends on the order of a folder's entries (--machine listings=", text
        )

    def test_a_wrong_source_or_value_is_named(self):
        self.assertIn("one of order, speed", self.ovid("--machine", "sped=2", "--", "true", status=2))
        self.put("system.toml", "machine.ports = 'shuffled'\n[test]\nonce = 'true'")
        self.assertRegex(
            self.ovid(status=2), "system.toml.*1.*`ports` must be consecutive or random or reused"
        )
