"""A test controls its cluster with `ovid-control`."""

import shutil
from pathlib import Path

import tiers
from host_support import WithServers

REPLICAS = """[servers]
names = ["left", "right"]
addresses = ["172.20.0.5", "172.20.0.6"]
publish = "700{id}:80"
start = false
env.LAZY = "0"
run = "python3 -S replica.py"
[test]
once = "python3 -m unittest -v suite"
"""
SUITE = """import subprocess, time, unittest
from http.client import HTTPConnection
def control(line):
    subprocess.check_call("ovid-control " + line, shell=True)
def send(port, *request):
    connection = HTTPConnection("localhost", port)
    connection.request(*request)
    return connection.getresponse().read()
class Replication(unittest.TestCase):
    def setUp(self):
        control("kill left right")
        control("start --fresh -e PEER=172.20.0.6 left")
        control("start --fresh -e PEER=172.20.0.5 right")
    def write_between(self, before, after):
        control(before)
        send(7001, "PUT", "/", b"new")
        control(after)
        time.sleep(2)
        self.assertEqual(send(7002, "GET", "/"), b"new")
    def test_calm(self):
        self.write_between("heal", "heal")
    def test_outage(self):
        self.write_between("disconnect right", "connect right")
    def test_replacement(self):
        self.write_between("kill right", "start --fresh -e PEER=left right")
"""


class Controls(WithServers):
    def test_each_way_to_stop_a_server_has_its_effect_and_is_reported(self):
        script = """
            control("kill", "db")
            time.sleep(5)
            same(ask("db"), "refused")
            control("kill", "db")
            control("start", "db")
            same(ask("db", "os.path.exists('farewell')"), "False")
            control("pause", "db")
            same(ask("db"), "silent")
            control("resume", "db")
            same(ask("db"), "up")
            control("pause", "db")
            control("stop", "db")
            same(ask("db"), "refused")
            control("start", "db")
            same(ask("db", "os.path.exists('farewell')"), "True")
            ask("db", "signal.signal(signal.SIGTERM, signal.SIG_IGN)")
            control("stop", "db")
            same(ask("db"), "refused")
        """
        self.system(script, "name = 'db'\nstop-timeout = 2")
        text = self.passes()
        self.assertRegex(text, "actions of ovid-control +1 kill, 2 pause, 1 resume, 2 start, 2 stop")
        self.assertIn("test-1: ovid-control kill db (no effect)", text)
        self.assertIn("db is killed, because it still runs after 2 s", text)
        self.assertIn("test-1: ovid-control pause db", (self.folder / "store/latest/trace.jsonl").read_text())

    def test_a_power_loss_takes_only_unsynced_data(self):
        script = """
            for turn in range(20):
                ask("n1", f"save('safe{turn}', True), save('loose{turn}')")
                control("power-loss", "n1")
                same(ask("n1"), "silent")
                control("start", "n1")
                same(ask("n1", f"open('safe{turn}').read()"), "data\\n")
                if ask("n1", f"os.path.exists('loose{turn}') and open('loose{turn}').read()") != "data\\n":
                    break
            else:
                raise AssertionError("nothing was lost")
        """
        self.system(script, top="date = 2040-01-01")
        self.assertRegex(self.passes(), "n1 lost .*loose")
        # ovid now learns only during the run that it must track the writes.
        self.edit("suite.py", "ovid-control", 'ovid-" + "control')
        self.assertRegex(self.passes(), "n1 lost .*loose")
        self.ovid("--seeds", 2, status=0)

    def test_a_start_takes_variables_and_a_fresh_disk(self):
        script = """
            STATE = "os.environ['MODE'], open('setups').read(), os.path.exists('kept')"
            odd = 'a "b"\\n$c=\\\\'
            same(ask("n1"), "refused")
            control("start", "--env", "MODE=" + odd, "n1")
            ask("n1", "save('kept')")
            control("wipe", "n1")
            same(ask("n1", STATE), str((odd, "x", False)))
            ask("n1", "save('kept')")
            for flags, is_kept in [[], True], [["--fresh"], False]:
                control("kill", "n1")
                control("start", "n1", *flags)
                same(ask("n1", STATE), str(("plain", "x", is_kept)))
            control("kill", "n1")
            control("wipe", "n1")
            same(ask("n1"), "refused")
            control("start", "--no-wait", "n1")
            same(ask("n1"), "refused")
        """
        self.system(script, "start = false\nenv.MODE = 'plain'\nsetup = 'sleep 1; printf x >>setups'")
        self.passes()

    def test_partitions_and_disconnections_cut_exactly_their_links(self):
        script = """
            def links():
                return [pair for pair in ["ab", "bc", "ca"] if ask(pair[0], f"reaches('{pair[1]}')") == "True"]
            control("partition", "a,b", "c")
            same((links(), ask("c")), (["ab"], "up"))
            control("partition", "a")
            same(links(), ["bc"])
            control("disconnect", "b")
            same((links(), ask("b")), ([], "silent"))
            control("connect", "b")
            same(links(), ["bc"])
            control("disconnect", "c")
            control("heal")
            same(links(), ["ab", "bc", "ca"])
        """
        self.system(script, "names = ['a', 'b', 'c']")
        self.passes()

    def test_a_wrong_request_is_explained_and_changes_nothing(self):
        script = """
            assert "did you mean `store`" in control("kill", "store", "stoer", status=2)
            assert "Usage" in control("explode", status=2) and "Usage" in control(status=2)
            assert "twice" in control("partition", "store", "n1", status=2)
            assert "NAME=VALUE" in control("start", "-e", "A", "n2", status=2)
            assert "64 KiB" in control("kill", "x" * 70000, status=2)
            assert "stop it before" in control("start", "--fresh", "store", status=1)
            assert "is stopped" in control("pause", "store", "n2", status=1)
            assert "n2 has opened no port" in control("start", "n2", status=1)
            control("kill", "n2")
            assert "power-loss" in control("--help")
            same(ask("store"), "up")
        """
        self.system(script, "name = 'store'\n[[servers]]\nrun = 'sleep 999'\nstart = false")
        text = self.ovid("--seed", 1, status=2)
        self.assertIn("has used ovid-control wrongly: `ovid-control kill store stoer`", text)
        self.assertNotIn("Traceback", text)

    def test_a_failure_after_a_wrong_request_is_not_blamed_on_the_system(self):
        self.system("ask('n1'); control('explode', 'n1')", "")
        self.assertIn("has used ovid-control wrongly", self.ovid("--seed", 1, status=2))

    def test_a_delay_slows_replies_and_a_reset_ends_connections(self):
        script = """
            def took():
                began = time.time()
                same(ask("db"), "up")
                return time.time() - began
            control("delay", "db", "200")
            assert took() > 0.2
            control("delay", "db", "0")
            assert took() < 0.1
            link = socket.create_connection(("db", 80))
            control("reset", "db")
            try:
                raise SystemExit(repr(link.recv(1)))
            except ConnectionResetError:
                pass
        """
        self.system(script, "name = 'db'")
        self.passes()

    def test_a_check_of_readiness_is_excused_only_while_the_test_withholds_a_server(self):
        ready = """ready = "python3 -Sc 'import socket; socket.create_connection((\\"n2\\", 80))' && ! test -e bad" """
        self.system("ask('n1'); control('kill', 'n2')", f"count = 2\n{ready}", "progress-timeout = 2")
        self.passes()
        self.edit("suite.py", "control('kill', 'n2')", "control('wipe', 'n2'); open('bad', 'w')")
        self.assertIn("n1 is not ready", self.ovid("--seed", 1, status=1))

    def test_a_workload_does_not_blame_a_server_that_the_test_has_stopped(self):
        self.ovid("--init", status=0)
        file = (self.folder / "system.toml").read_text()
        self.put(
            "system.toml", f"progress-timeout = 3\n{file}\n[test]\nonce = 'sleep 1; ovid-control kill n1'"
        )
        text = self.ovid("--seed", 1, "--time-limit", 2, "--only-faults", "none", status=2)
        self.assertIn("The test has left a server stopped", text)

    @tiers.sampled
    def test_planned_faults_do_not_undo_the_orders_of_the_test(self):
        script = """
            for begin, end in [("kill", "start"), ("pause", "resume"), ("disconnect", "connect"), ("stop", "start")]:
                control(begin, "n1")
                for _ in range(3):
                    time.sleep(0.3)
                    assert ask("n1") != "up", begin
                control(end, "n1")
                time.sleep(0.5)
            while ask("n1") != "up":
                time.sleep(1)
        """
        faults = "faults = ['kill', 'pause', 'partition', 'wipe', 'terminate', 'power-loss', 'upgrade']"
        top = f"{faults}\nfault-interval = 1\nlongest-fault = 3\ncustom-faults.upgrade.offline = 'sleep 0.3'"
        self.system(script, "setup = 'sleep 0.3'", top)
        self.ovid("--seeds", tiers.size(3, 8), "--jobs", 1, "--crash-points", 2, status=0)

    def test_requests_may_come_at_once_and_before_a_snapshot(self):
        script = """
            same([ask("n1"), ask("n2")], ["up", "refused"])
            os.system("ovid-control kill n1 & ovid-control start n2 & wait")
            same([ask("n1"), ask("n2")], ["refused", "up"])
        """
        self.system(
            script, "count = 2", "setup = 'ovid-control kill n2'\nenv.PATH = '/usr/local/bin:/usr/bin:/bin'"
        )
        text = self.ovid("--seeds", 3, "--jobs", 1, status=0, RUST_LOG="ovid_engine=debug")
        self.assertIn("restored a snapshot", text)
        self.assertIn("6 kill, 3 start", text)

    def test_a_suite_with_its_own_faults_tells_a_correct_store_from_a_wrong_one(self):
        shutil.copy(Path(__file__).parents[1] / "programs/replica.py", self.folder)
        self.put("system.toml", REPLICAS)
        self.put("suite.py", SUITE)
        self.passes()
        self.edit("system.toml", 'LAZY = "0"', 'LAZY = "1"')
        self.assertRegex(self.ovid("--seed", 1, status=1), "Tests: 2 failed, 1 passed")
