"""`ovid test`: its verdicts on correct and wrong systems, its faults, and the examples for real systems."""

import json
import re
import shutil
import sys
import xml.etree.ElementTree as ET
from pathlib import Path

import restricted
from systems import ECHO, EXAMPLES, LISTEN, NOT_LINEARIZABLE, InFolder


class Register(InFolder):
    def setUp(self):
        super().setUp()
        self.ovid("--init", status=0)
        self.edit("system.toml", "\nfaults", "\ntime-limit = 8\nprogress-timeout = 5\nfaults")

    def test_shards_divide_the_seeds_and_jobs_do_not_change_them(self):
        whole = self.report("--seeds", 3, "--jobs", 2, "--junit", "out/junit.xml", status=0)["seeds"]
        self.assertEqual([each["seed"] for each in whole], [1, 2, 3])
        self.assertEqual(len({each["hash"] for each in whole}), 3)
        suite = ET.parse(self.folder / "out/junit.xml").find("testsuite")
        self.assertEqual((suite.get("tests"), suite.get("failures"), len(suite)), ("3", "0", 3))
        shutil.rmtree(self.folder / "out")
        shard = self.report("--seeds", 3, "--shard", "1/2", "--jobs", 1, status=0)
        self.assertEqual(shard["seeds"], whole[::2])
        self.assertIn("has no seeds", self.ovid("--seeds", 3, "--shard", "4/4", status=2))

    def test_a_seed_that_continues_from_a_snapshot_has_the_hash_of_its_replay(self):
        words = ["--seeds", 3, "--crash-points", 2, "--jobs", 1, "--json", "all.json"]
        said = self.ovid(*words, status=0, RUST_LOG="ovid_engine=debug")
        # For the second seed, and for the sweep's two runs.
        self.assertEqual(said.count("restored a snapshot"), 3, said)
        continued = json.loads((self.folder / "all.json").read_text())["seeds"][1]
        self.assertEqual(self.report("--seed", 2, status=0)["seeds"][0]["hash"], continued["hash"])

    def test_a_missing_sync_is_found_shrunk_and_replayed_in_another_terminal(self):
        self.edit("system.toml", ' --sync"', '"')
        self.edit("system.toml", '"partition", "pause", "kill", ', "")
        report = self.report(
            "--seeds", 100, "--jobs", 2, "--shrink-limit", 600, "--junit", "junit.xml", status=1
        )
        shown = report["shown"]
        lost = r"(?s)power-loss.*\n.*n1 lost (\d+ bytes|the creation) of /tmp/node/log"
        self.assertRegex("\n".join(shown["faults"]), lost)
        self.assertIn("failed: op ", Path(shown["page"]).read_text())
        failure = ET.parse(self.folder / "junit.xml").find("testsuite/testcase/failure")
        self.assertIn(shown["replay"], failure.text)
        (self.folder / "junit.xml").unlink()
        self.check_replay(shown, ANOTHER_TERMINAL="x" * 999)

    def test_a_killed_process_needs_no_sync(self):
        self.edit("system.toml", ' --sync"', '"')
        self.edit("system.toml", '"partition", "pause", "kill", "power-loss"', '"kill"')
        self.assertTrue(any(each["faults"] for each in self.report("--seeds", 3, status=0)["seeds"]))

    def test_a_wiped_primary_loses_its_registers(self):
        self.edit("system.toml", '"partition", "pause", "kill", "power-loss"', '"wipe"')
        self.edit("system.toml", "count = 3", "count = 1")
        shown = self.report("--seeds", 100, "--shrink-limit", 0, status=1)["shown"]
        self.assertIn("wipe n1", shown["faults"][0])
        self.assertRegex(shown["text"], NOT_LINEARIZABLE)

    def test_a_server_that_does_not_recover_fails_although_it_was_never_wrong(self):
        self.edit("system.toml", '"partition", "pause", "kill", "power-loss"', '"kill"')
        self.edit("system.toml", 'run = "', 'run = "[ -e log ] && sleep 999; ')
        self.assertIn("No progress after healing", self.ovid("--seeds", 100, "--shrink-limit", 0, status=1))

    def test_a_system_that_refuses_writes_or_everything_is_not_valid(self):
        self.edit("system.toml", '"partition", "pause", "kill", "power-loss"', "")
        self.edit("server.py", "        os.write(log", "        raise OSError\n        os.write(log")
        self.assertIn("no write succeeded", self.ovid("--seed", 1, "--time-limit", 1, status=1))
        self.edit("system.toml", "{address} 8000", "{address} 8001")
        self.assertIn("no request to n1, n2, n3", self.ovid("--seed", 1, "--time-limit", 1, status=1))

    def test_a_default_container_gives_the_same_verdicts(self):
        self.edit("system.toml", '"partition", "pause", "kill", ', "")
        self.ovid("--seeds", 2, status=0, prefix=restricted.command("docker"))
        self.edit("system.toml", ' --sync"', '"')
        shown = self.report(
            "--seeds", 100, "--shrink-limit", 0, status=1, prefix=restricted.command("docker")
        )["shown"]
        self.assertRegex(shown["text"], NOT_LINEARIZABLE)
        self.assertTrue(shown["repeatable"], shown["text"])

    def test_init_replaces_nothing(self):
        (self.folder / "server.py").unlink()
        self.assertIn("exists", self.ovid("--init", status=2))
        self.assertFalse((self.folder / "server.py").exists())


class Evidence(InFolder):
    """Each test gives the example of `--init` one fault that a weaker test would take for a success."""

    def setUp(self):
        super().setUp()
        self.ovid("--init", status=0)
        self.edit("system.toml", "count = 3", "count = 1")
        self.edit("system.toml", '"partition", "pause", "kill", ', "")

    def finding(self):
        return self.report("--shrink-limit", 0, status=1)["shown"]["text"]

    def test_a_restart_that_keeps_only_the_end_of_the_log(self):
        self.edit("server.py", "json.loads, lines", "json.loads, lines[-10:]")
        self.assertIn(NOT_LINEARIZABLE, self.finding())

    def test_a_compare_and_swap_made_of_a_get_and_a_set(self):
        self.edit("system.toml", '"power-loss"', "")
        self.edit(
            "client.py", 'call({"key": key, "if": request["from"], "set": request["to"]})', "swap(request)"
        )
        swap = """
def swap(request):
    found = call({"key": request["key"]})
    if found == request["from"]:
        call({"key": request["key"], "set": request["to"]})
    return found

import threading
def serve(line):
"""
        self.edit("client.py", "\nfor line in sys.stdin:\n", swap)
        self.edit("client.py", "print(json.dumps(", "sys.stdout.write(json.dumps(")
        loop = "for line in sys.stdin: threading.Thread(target=serve, args=[line]).start()"
        self.edit("client.py", ", flush=True)", f' + "\\n"); sys.stdout.flush()\n{loop}')
        self.assertIn(NOT_LINEARIZABLE, self.finding())

    def test_a_log_in_shared_memory(self):
        self.edit("server.py", 'os.open("log"', 'os.open("/dev/shm/log"')
        self.assertRegex(self.finding(), f"(?s){NOT_LINEARIZABLE}.*n1 lost all of /dev/shm/log")

    def test_a_violation_counts_after_a_refused_call(self):
        self.edit("server.py", "import os", "import os, ctypes; ctypes.CDLL(None).tee(0, 0, 0, 0)")
        self.edit("system.toml", ' --sync"', '"')
        self.assertRegex(self.finding(), f"(?s){NOT_LINEARIZABLE}.*system call tee")

    def cache(self, write):
        cached = f"""
values = {{}}
def call(request, remote=call):
    before = values.get(request["key"])
    if "set" in request and request.get("if", before) == before:
        {write}
        values[request["key"]] = request["set"]
    return before

def handle("""
        self.edit("client.py", "\ndef handle(", cached)

    def test_a_client_that_contacts_no_server(self):
        self.cache("pass")
        text = self.ovid("--seeds", 2, "--time-limit", 8, "--junit", "junit.xml", status=2)
        self.assertRegex(text, "(?s)unknown: 2 seeds.*The client of n1 exchanged no data")
        self.assertEqual(ET.parse(self.folder / "junit.xml").find("testsuite").get("errors"), "2")

    def test_a_client_that_reads_from_its_cache(self):
        self.cache('remote({"key": request["key"], "set": request["set"]})')
        text = self.ovid("--seed", 1, "--time-limit", 8, status=2)
        self.assertRegex(text, "(?s)unknown: lin-kv.*answered the final reads without data")
        self.assertEqual(
            json.loads((self.folder / "store/latest/results.json").read_text())["valid"], "unknown"
        )

    def test_a_run_without_any_of_its_faults(self):
        self.edit("system.toml", "\nfaults", "\nfault-interval = 3600\ntime-limit = 3\nfaults")
        self.assertIn("No fault hit a running server", self.ovid("--seeds", 2, status=2))
        self.ovid("--seed", 1, "--only-faults", "none", status=0)

    def test_a_store_without_cas_passes_and_the_summary_has_the_evidence(self):
        refusal = '    if request["type"] == "cas":\n        return {"type": "error", "code": 10}\n'
        self.edit("client.py", '    key = request["key"]\n', refusal + '    key = request["key"]\n')
        text = self.ovid("--seeds", 2, "--time-limit", 8, status=0)
        self.assertRegex(
            text, r"running server +[1-9]\d* power-loss\n.*traffic +[1-9]\d* bytes to the servers"
        )
        self.assertIn("does not support cas, so that was not tested", text)
        self.edit("system.toml", ' --sync"', '"')
        self.assertIn(NOT_LINEARIZABLE, self.finding())


class Hosts(InFolder):
    def write(self, server, top="", rest='run = "python3 server.py"'):
        (self.folder / "client").write_text(ECHO)
        (self.folder / "client").chmod(0o755)
        (self.folder / "server.py").write_text(LISTEN + server)
        head = 'workload = "echo"\nclient = "./client {address}"\nrate = 2\ntime-limit = 8\nprogress-timeout = 3\n'
        (self.folder / "system.toml").write_text(f"{head}{top}\n[servers]\n{rest}\n")

    def log(self, seed=1):
        # The servers measure the effects of single faults, to which a held thread would add.
        self.ovid("--seed", seed, "--holds", 0, status=0)
        return (self.folder / "store/latest/log.txt").read_text()

    def test_each_server_has_its_own_address_and_a_private_localhost(self):
        server = """
private = socket.create_server(("127.0.0.1", 9000))
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("0.0.0.0", 8000))
time.sleep(1)
other = {"n1": "n2", "n2": "n1"}[socket.gethostname()]
connections = [socket.create_connection((other, 8000))]
udp.sendto(b"x", (other, 8000))
print("tcp", listener.accept()[1][0], "udp", udp.recvfrom(9)[1][0], socket.socket().connect_ex((other, 9000)))
time.sleep(1)
connections.append(socket.create_connection(("localhost", 8000)))
print("local", listener.accept()[1][0])
time.sleep(99)
"""
        self.write(server, rest='count = 2\nrun = "python3 server.py"')
        log = self.log()
        self.assertRegex(log, r"server n1 +tcp 127.0.10.2 udp 127.0.10.2 111")
        self.assertRegex(log, r"server n2 +tcp 127.0.10.1 udp 127.0.10.1 111")
        self.assertEqual(log.count("local 127.0.0.1"), 2)

    def test_a_file_can_choose_its_network_and_needs_no_python_on_the_path(self):
        self.write(
            "print('I am', socket.gethostbyname('n1'), os.popen('/bin/hostname -I').read()); time.sleep(99)"
        )
        self.edit("system.toml", "[servers]", 'network = "10.7.0.0/16"\n[servers]')
        self.edit("system.toml", "python3", sys.executable)
        self.edit("client", "/usr/bin/env python3", sys.executable)
        self.ovid("--seed", 1, status=0, PATH=str(self.folder))
        self.assertIn("I am 10.7.10.1 10.7.10.1", (self.folder / "store/latest/log.txt").read_text())

    def test_a_partition_drops_or_refuses_new_connections(self):
        server = """
threading.Thread(target=lambda: [listener.accept() and 0 for _ in iter(int, 1)]).start()
time.sleep(0.5)
while True:
    began = time.monotonic()
    try: socket.create_connection(({"n1": "n2", "n2": "n1"}[socket.gethostname()], 8000), 0.05).close()
    except OSError as error: print("saw", type(error).__name__, time.monotonic() - began > 0.00006)
    time.sleep(0.05)
"""
        self.write(
            server, 'faults = ["partition"]\nfault-interval = 0.2', 'count = 2\nrun = "python3 server.py"'
        )
        # One partition in four refuses.
        log = "".join(map(self.log, (1, 2, 3)))
        outcomes = set(re.findall("saw (.+)", log.replace("saw timeout", "saw TimeoutError")))
        self.assertEqual(outcomes, {"TimeoutError True", "ConnectionRefusedError True"})

    def test_the_calendar_jumps_but_the_monotonic_clock_does_not(self):
        server = "while True: print('offset', round(time.time() - time.monotonic(), 2)); time.sleep(0.05)"
        for fault, count in (("clock-jump", 2), ("clock-skew", 1)):
            self.write(server, f'faults = ["{fault}"]')
            offsets = {line.split()[-1] for line in self.log().splitlines() if "offset" in line}
            self.assertGreaterEqual(len(offsets), count)
            self.assertEqual("1704066200.0" in offsets, fault == "clock-jump", offsets)

    def test_servers_notice_delays_resets_and_pauses(self):
        server = """
def receive(connection):
    try:
        for line in connection.makefile():
            if time.monotonic() - float(line) > 0.015: print("saw a late message")
    except ConnectionResetError: print("saw a reset")
def accept():
    while True: threading.Thread(target=receive, args=[listener.accept()[0]]).start()
threading.Thread(target=accept).start()
time.sleep(0.5)
link = None
while True:
    try:
        link = link or socket.create_connection(({"n1": "n2", "n2": "n1"}[socket.gethostname()], 8000))
        link.sendall(b"%f\\n" % time.monotonic())
    except OSError: link = None
    before = time.monotonic()
    time.sleep(0.1)
    if time.monotonic() - before > 0.15: print("saw a gap")
"""
        for fault, effects in (
            ("clock-skew", set()),
            ("delay", {"late message"}),
            ("reset", {"reset"}),
            ("pause", {"gap", "late message"}),
        ):
            with self.subTest(fault):
                top = f'faults = ["{fault}"]\nfault-interval = 0.5\nvictims = 1'
                self.write(server, top, 'count = 2\nrun = "python3 server.py"')
                self.assertEqual(set(re.findall("saw a (.+)", self.log())), effects)

    def test_a_server_may_exit_on_a_full_disk_and_is_restarted(self):
        server = "file = open('f', 'ab', 0)\nwhile True: file.write(b'x'); time.sleep(0.05)"
        self.write(server, 'faults = ["disk-full"]')
        before, _, after = self.log().partition("No space left on device")
        self.assertIn("fault: disk-full n1", before)
        self.assertIn("server n1 was started", after)

    def test_any_exit_is_a_failure_with_its_line_and_output(self):
        self.write("time.sleep(2); print('goodbye')", rest='run = [\n"sleep 99",\n"python3 server.py"]')
        text = self.ovid("--seed", 1, status=1)
        self.assertRegex(
            text, r"Server n1 exited unexpectedly: the command in line 10 gave exit status 0\s+\| goodbye"
        )
        self.write("time.sleep(99)")
        self.edit("client", "    body =", "    assert 'init' in line\n    body =")
        self.assertIn("The client of n1 exited unexpectedly", self.ovid("--seed", 1, status=1))

    def test_a_server_that_stays_away_fails_although_the_clients_do_not_need_it(self):
        run = 'run = "[ -e started ] && sleep 999; touch started; python3 server.py"'
        self.write("time.sleep(99)", 'faults = ["kill"]', run)
        self.assertIn("after healing: server n1 is not ready", self.ovid("--seed", 1, status=1))

    def test_setup_and_readiness(self):
        rest = 'run = "python3 server.py"\nfiles."a/b" = "{name}"\nsetup = "cp a/b c"\nready = "[ ! -e c ]"'
        self.write("print('found', open('c').read()); time.sleep(99)", 'setup = "echo once {count}"', rest)
        self.assertRegex(self.log(), r"(?s)server n1 +found n1.*control +once 1")
        self.edit("system.toml", "! -e", "-e")
        self.assertIn("After 3 s, server n1 is not ready", self.ovid("--seed", 1, status=2))
        self.edit("system.toml", "cp a/b", "cp a/x")
        self.assertRegex(
            self.ovid("--seed", 1, status=2), "(?s)The setup on n1 has failed.*nothing was tested"
        )

    def test_an_exit_after_a_refused_call_is_not_blamed_on_the_system(self):
        self.write("time.sleep(2); import ctypes; ctypes.CDLL(None).tee(0, 0, 0, 0)")
        self.assertRegex(
            self.ovid("--seed", 1, status=2), "(?s)unknown: .*n1 exited.*refused a call.*system call tee"
        )

    def test_traffic_does_not_displace_the_logs(self):
        server = """
if socket.gethostname() == "n1":
    connection = listener.accept()[0]
    while connection.recv(1 << 20): pass
    print("after the flood")
else:
    time.sleep(1)
    with socket.create_connection(("n1", 8000)) as connection: connection.sendall(bytes(14 << 20))
time.sleep(99)
"""
        self.write(server, rest='count = 2\nrun = "python3 server.py"')
        self.assertIn("after the flood", self.log())
        self.assertIn("Later messages are missing", (self.folder / "store/latest/trace.jsonl").read_text())

    def test_mistakes_have_their_line_and_leave_no_earlier_report(self):
        (self.folder / "report.json").write_text('{"valid": "valid"}')
        self.write("", rest='run = "no-such-program"')
        self.assertIn("the command in line 8 cannot run", self.ovid("--json", "report.json", status=2))
        self.assertEqual((self.folder / "report.json").read_text(), "")
        self.write("", rest='run = "a {adress}"')
        self.assertIn("system.toml:8: unknown placeholder", self.ovid(status=2))

    def test_a_run_that_does_not_repeat_keeps_its_verdict(self):
        # The real CPU time goes into a message. Different sleeps can end together, at the end of a hold.
        self.write("""
time.sleep(1)
socket.create_connection(("n1", 8000)).send(open("/proc/self/schedstat", "rb").read())
time.sleep(0.1)
""")
        text = self.ovid("--seed", 1, status=1)
        self.assertIn("NOT REPEATABLE", text)
        self.assertIn("reads /proc/self/schedstat", text)


class RealSystems(InFolder):
    """A release and the soak run the safe configurations with more seeds."""

    def test_etcd(self):
        self.require("etcd")
        self.ovid(EXAMPLES / "etcd/system.toml", "--seeds", 2, "--time-limit", 8, status=0)

    def test_etcd_under_quorum_schedules(self):
        self.require("etcd")
        self.put("client.py", (EXAMPLES / "etcd/client.py").read_text())
        self.put("system.toml", (EXAMPLES / "etcd/quorum.toml").read_text().replace(', "power-loss"', ""))
        self.assertRegex(self.ovid("--seed", 1, "--time-limit", 15, status=0), r"[1-9] quorum")
        self.assertGreater((self.folder / "store/latest/log.txt").read_text().count("talks only to"), 2)
        self.edit("system.toml", "count = 3", "count = 2")
        self.assertIn("`quorum` needs at least 3 servers", self.ovid(status=2))

    def test_redis(self):
        self.require("redis-server")
        self.ovid(EXAMPLES / "redis/system.toml", "--seeds", 2, "--time-limit", 8, status=0)

    def test_nats(self):
        self.require("nats-server")
        self.ovid(EXAMPLES / "nats/system.toml", "--seeds", 2, "--time-limit", 8, status=0)
