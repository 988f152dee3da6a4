"""The cause of a failure that faults have led to, and the commands that show it."""

import re
import shlex
import shutil
import subprocess
from pathlib import Path

import tiers
from systems import InFolder

PROGRAMS = Path(__file__).parents[1] / "programs/causes"
UDP = """import _socket as s, os, sys, time
u = s.socket(s.AF_INET, s.SOCK_DGRAM)
"""
BANK = f"""{UDP}u.bind(("", 8000))
seen = set()
while True:
    order, sender = u.recvfrom(99)
    assert order not in seen, "charged twice"
    seen.update([order] * order.startswith(b"charge"))
    u.sendto(order, sender)
"""
# The obvious guess is the write to `audit`, which is the latest and is never synced. But only `paid` matters.
UNSYNCED = f"""{UDP}paid, audit = (os.open(it, os.O_WRONLY | os.O_CREAT | os.O_APPEND) for it in ("paid", "audit"))
def pay():
    os.write(paid, b"x")  # NOTES
    os.write(audit, b"x")
    u.sendto(b"charge %d" % os.fstat(paid).st_size, ("bank", 8000))
while True:
    time.sleep(0.1)
    pay()
"""
# The obvious guess is where the kill has come, which is mostly between two heartbeats.
CHATTY = f"""{UDP}paid = os.open("paid", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
def beat():
    time.sleep(0.05)
    u.sendto(b"alive " + os.urandom(8).hex().encode(), ("bank", 8000))
def pay():
    u.sendto(b"charge %d password=s3cret" % os.fstat(paid).st_size, ("bank", 8000))  # CHARGES
    beat(), beat(), beat()
    os.write(paid, b"x")  # NOTES
while True:
    beat()
    time.sleep(0.01)
    pay()
"""
# The worker gives up on a reply after 0.3 s, and takes it for the reply to its next question.
IMPATIENT = f"""{UDP}u.bind(("", 8000))
def ask(number):
    u.sendto(b"ask %d" % number, ("db", 8000))  # ASKS
    try:
        assert u.recv(99) == b"ask %d" % number
    except OSError:
        pass
while sys.argv[1] != "worker":
    u.sendto(*u.recvfrom(99))
u.settimeout(0.3)
for number in range(999):
    time.sleep(0.1)
    ask(number)
"""
# Both clients send at once, and the server exits if b is ever the first of a round.
UNLUCKY = f"""{UDP}u.bind(("", 8000))
if sys.argv[1] == "judge":
    first = [u.recv(9) for _ in "ab"][0]
    assert first != b"b"
    u.sendto(*u.recvfrom(9))
else:
    time.sleep(1 - time.time() % 1)
    u.sendto(sys.argv[1].encode(), ("judge", 8000))
time.sleep(99)
"""


class WithShop(InFolder):
    def system(self, faults, servers, asked):
        """`servers` has the names and the command of each group, and whether faults hit it."""
        lines = [f"faults = {faults}", "time-limit = 2", "fault-interval = 0.5"]
        for names, run, is_victim in servers:
            lines += ["[[servers]]", f"names = {names}", 'ready = "true"', f'run = "exec {run}"']
            lines += [] if is_victim else ["faults = []"]
        ask = f"bash -c 'sleep 0.5; exec 3<>/dev/udp/{asked}/8000; echo >&3; read <&3'"
        self.put("system.toml", "\n".join([*lines, "[test]", f'check = "{ask}"']))

    def shop(self, run, fault="kill"):
        self.put("bank.py", BANK)
        self.system([fault], [(["bank"], "python3 -S bank.py", False), (["shop"], run, True)], "bank")

    def explain(self, *words, **variables):
        flags = ["--seeds=9", "--crash-points=0", *words]
        shown = self.report(*flags, status=1, **variables)["shown"]
        self.assertIn("cause", shown, shown["text"])
        return shown

    def line(self, name, mark):
        lines = (self.folder / name).read_text().splitlines()
        return f"{name}:{next(number for number, it in enumerate(lines, 1) if it.endswith(mark))}"

    def places(self, shown):
        """Node.js also gives a column."""
        places = {it["label"]: (it["line"] or {}).get("place", "") for it in shown["cause"]["places"]}
        return {label: ":".join(place.split(":")[:2]) for label, place in places.items()}

    def check_commands(self, shown):
        self.check_replay(shown)
        self.ovid(*shlex.split(shown["cause"]["passing"])[2:], status=0)


class Languages(WithShop):
    def check(self, source, build, run, function):
        self.require((build or run).split()[0])
        shutil.copy(PROGRAMS / source, self.folder)
        if build:
            subprocess.run([*build.split(), source], cwd=self.folder, check=True)
        self.shop(run)
        shown = self.explain()
        lines = {"after": self.line(source, "CHARGES"), "before": self.line(source, "NOTES")}
        self.assertEqual(self.places(shown), lines, shown["text"])
        self.assertEqual(shown["cause"]["sentence"], f"shop was killed between two calls of {function}()")

    def test_c(self):
        self.check("shop.c", "cc -g", "./a.out", "pay")

    def test_go(self):
        self.check("shop.go", "go build", "./shop", "main.pay")

    @tiers.release_only
    def test_rust(self):
        self.check("shop.rs", "rustc -g", "./shop", "shop::pay")

    @tiers.release_only
    def test_java(self):
        self.check("Shop.java", "javac", "java -Xshare:auto -XX:TieredStopAtLevel=1 Shop", "Shop.pay")

    @tiers.release_only
    def test_node(self):
        self.check("shop.js", None, "node shop.js", "pay")


class Kinds(WithShop):
    def test_a_kill_is_blamed_on_the_edges_of_its_window_and_every_report_says_so(self):
        self.put("shop.py", CHATTY)
        self.shop("python3 -S shop.py")
        flags = [
            "--seeds=9",
            "--crash-points=0",
            "--junit=junit.xml",
            "--saved-failures=on",
            "--json=all.json",
        ]
        text = self.ovid(*flags, status=1)
        shown = self.report("--merge", "all.json", status=1)["shown"]
        self.assertTrue(text.startswith("Cause: shop was killed between two calls of pay()\n"), text)
        lines = {"after": self.line("shop.py", "CHARGES"), "before": self.line("shop.py", "NOTES")}
        self.assertEqual(self.places(shown), lines, text)
        self.assertIn("The run passes if the kill comes just before the first, or after the second.", text)
        self.assertIn(f"`--stop-at {shown['cause']['moment']}`", text)
        self.check_commands(shown)
        [saved] = (self.folder / "ovid-regressions").glob("*.toml")
        for path in (self.folder / "junit.xml", saved, Path(shown["page"])):
            self.assertIn("Cause: shop was killed between two calls of pay()", path.read_text())
        self.assertIn("passing.html", Path(shown["results"], "comparison.html").read_text())
        for path in (*Path(shown["results"]).glob("*.html"), saved, self.folder / "all.json"):
            self.assertNotIn("s3cret", path.read_text(), path)

    def test_another_symptom_is_no_pass(self):
        marks = 'os.write(paid, b"x")  # NOTES\n    time.sleep(0.001)\n    os.write(paid, b"y")'
        check = "assert os.fstat(paid).st_size % 2 == 0\ndef beat"
        self.put("shop.py", CHATTY.replace('os.write(paid, b"x")  # NOTES', marks).replace("def beat", check))
        self.shop("python3 -S shop.py")
        shown = self.explain()
        expected = [
            "The run passes if the kill comes just before the first.",
            "With the kill after the second, it ends in another way, but does not pass.",
        ]
        self.assertEqual(shown["cause"]["conditions"], expected, shown["text"])

    def test_a_spent_budget_claims_no_edge(self):
        self.put("shop.py", CHATTY)
        self.shop("python3 -S shop.py")
        shown = self.explain("--shrink-limit=4")
        self.assertEqual(shown["cause"]["conditions"], ["The run passes without the kill."])
        self.assertRegex(
            shown["text"], "^Cause: shop was killed\n(.*\n)+  The experiments ended after 3 runs"
        )

    def test_a_power_loss_names_the_write_that_matters(self):
        self.put("shop.py", UNSYNCED)
        self.shop("python3 -S shop.py", "power-loss")
        shown = self.explain()
        self.assertEqual(self.places(shown), {"not synced": self.line("shop.py", "NOTES")}, shown["text"])
        self.assertRegex(shown["replay"], r"synced=\d+ ")
        self.check_commands(shown)

    def impatient(self, fault):
        self.put("app.py", IMPATIENT)
        run = "python3 -S app.py {name}"
        self.system([fault], [(["db", "spare"], run, True), (["worker"], run, False)], "db")
        shown = self.explain()
        self.assertEqual(self.places(shown)["waiting"], self.line("app.py", "ASKS"), shown["text"])
        return shown["text"]

    def test_a_pause_gets_one_victim_and_its_least_duration(self):
        text = self.impatient("pause")
        self.assertRegex(text, r"^Cause: db was paused for 0.5 s, while it served `ask \d+`")
        self.assertIn("The run passes if the pause lasts only 0.2 s.", text)

    def test_a_delay_names_the_message_that_is_late(self):
        text = self.impatient("delay")
        self.assertRegex(text, "^Cause: a message from db to worker was delayed by")
        self.assertIn("passes if the delay is only 200 ms.", text)

    def test_a_failure_without_a_fault_is_decided_at_some_call_or_from_the_start(self):
        self.put("app.py", UNLUCKY)
        self.system([], [(["judge", "a", "b"], "python3 -S app.py {name}", True)], "judge")
        shown = self.explain()
        self.assertEqual(shown["cause"]["sentence"], "the failure needs no fault, but a particular schedule")
        self.assertIn("decided at", self.places(shown))
        self.check_commands(shown)
        self.edit("app.py", 'first != b"b"', "not first")
        self.assertTrue(re.match("Cause: the failure needs no fault\n", self.explain()["text"]))
