"""`ovid test`: the sweep of each fault through the gaps between calls, and the rest between faults."""

import json
import shlex

from systems import InFolder

# One request in a hundred rewrites the file, which is missing for a moment unless the rename replaces it.
SERVER = """import itertools, os, socket, sys
if not os.path.exists("data"):
    sys.exit("the data is gone")
link, log = socket.socket(type=socket.SOCK_DGRAM), open("log", "ab", 0)
link.bind(("0.0.0.0", 8000))
for number in itertools.count():
    request, client = link.recvfrom(9)
    log.write(request)
    if number == 50:
        open("new", "w").close()
        os.unlink("data")
        os.rename("new", "data")
    link.sendto(b"ok", client)
"""
LOAD = """import select, socket, sys, time
link = socket.socket(type=socket.SOCK_DGRAM)
for _ in range(100):
    link.sendto(b"x", ("n1", 8000))
    time.sleep(float(sys.argv[1]))
    while select.select([link], [], [], 0)[0]:
        link.recv(9)
"""
# No planned kill is due in so short a run.
SYSTEM = """faults = ["kill"]
longest-fault = 0.1
fault-interval = 3600
time-limit = 1
[servers]
files.data = ""
run = "python3 -S server.py"
[test]
run = "python3 -S load.py 0.01"
"""
SEARCH = ("--seed", 2, "--seeds", 2)
# Appends each line to a list, except `list`, which asks for the list.
STORE = """import socket
listener, lines = socket.create_server(("0.0.0.0", 8000)), []
while True:
    with listener.accept()[0] as link:
        try:
            line = link.recv(99).decode()
            lines += [line] if line not in ("", "list") else []
            link.sendall(("lines " + ",".join(lines) if line == "list" else "done").encode())
        except OSError:
            pass
"""
CALLS = """import os, socket, sys, time
def call(line, host="store"):
    with socket.create_connection((host, 8000), 2) as link:
        link.sendall(line.encode())
        return link.recv(999).decode()
def stored(host="store"):
    return call("list", host)[6:].split(",")
"""
WORKER = """fault-interval = 3600
longest-fault = 1
time-limit = 1
[[servers]]
names = ["store", "copy"]
run = "python3 -S store.py"
faults = []
[[servers]]
name = "worker"
run = "python3 -S worker.py"
[test]
check-once = "python3 -S check.py"
"""


class Windows(InFolder):
    """No planned fault is due, and each window lasts microseconds."""

    crash_points = ()

    def write(self, fault, worker, check):
        self.put("system.toml", f'faults = ["{fault}"]\n{WORKER}')
        self.put("store.py", STORE)
        self.put(
            "worker.py",
            f"{CALLS}port = socket.create_server(('', 80))\ntime.sleep(0.5)\n{worker}\ntime.sleep(999)",
        )
        self.put("check.py", f"{CALLS}time.sleep(2)\n{check}")

    def fails(self, *words):
        shown = self.report("--seeds=2", "--shrink-limit=0", *words, status=1)["shown"]
        self.check_replay(shown)
        return "\n".join(shown["faults"])

    def test_a_pause_falls_between_a_look_at_the_clock_and_a_message(self):
        worker = "end = time.time() + 0.5; call('begin')\nif time.time() < end - 0.4: call('commit')"
        self.write("pause", worker, "assert 'late' not in stored()")
        self.edit("store.py", "import socket", "import socket, time\nbegan = 0")
        late = "line, began = 'late' if line == 'commit' and time.time() > began + 0.5 else line, time.time()"
        self.edit("store.py", "lines +=", f"{late}; lines +=")
        self.assertIn("worker between `send begin` to store and `send commit` to store", self.fails())

    def test_a_long_pause_outlasts_the_load(self):
        self.write("pause", "call('begin'), call('end')", "assert 'late' not in stored()")
        self.edit("store.py", "import socket", "import socket, time")
        self.edit(
            "store.py",
            "lines +=",
            "lines += ['late'] * (line == 'end' and time.monotonic() - began > 9); lines +=",
        )
        self.edit("store.py", "while True:", "began = time.monotonic()\nwhile True:")
        self.edit("system.toml", "3600\nlongest-fault = 1", "1\nlongest-fault = 10")
        self.edit("system.toml", "[test]", "[test]\nonce = 'sleep 0.8'")
        self.assertIn("0: pause worker, for up to 10.0 s", self.fails())

    def test_a_kill_falls_between_two_messages_of_one_step(self):
        worker = """if not os.path.exists("sent"):
    links = [socket.create_connection((host, 8000)) for host in ("store", "copy")]
    open("sent", "w").write("x")
    for link in links: link.sendall(b"update")"""
        self.write("kill", worker, "assert stored() == stored('copy')")
        self.assertIn("between `send update` to store and `send update` to copy", self.fails())

    def test_a_kill_never_loses_only_a_message_in_the_middle(self):
        worker = """if not os.path.exists("sent"):
    store, copy = [socket.create_connection((host, 8000)) for host in ("store", "copy")]
    open("sent", "w").write("x")
    store.sendall(b"begin"), copy.sendall(b"put"), store.sendall(b"commit")"""
        self.write("kill", worker, "assert stored() != ['begincommit'] or stored('copy') == ['put']")
        self.assertRegex(self.ovid("--seeds=2", "--crash-points=6", status=0), r"(\d) of \1 with kill")

    def test_a_power_loss_takes_what_a_restart_has_read_and_not_synced(self):
        worker = """os.fsync(os.open(".", 0)) if open("log", "a") else 0
if not open("log").read():
    with open("log", "a", 1) as log: print(os.urandom(4).hex(), file=log); os.fsync(log)
call(open("log").read()), call("list")"""
        self.write('kill", "power-loss', worker, "assert len(set(stored())) <= 1")
        self.assertIn("with unsynced writes from before a kill", self.fails())

    def test_a_power_loss_falls_into_a_fallback_during_the_pause_of_another_server(self):
        # If the copy does not answer, the worker keeps the order on its own disk, but confirms it too early.
        worker = """log = open("log", "a", 1)
os.fsync(os.open(".", 0))
if "begun" not in stored():
    call("begun")
    try: call("ping", "copy"), call("order", "copy"), call("confirmed")
    except OSError: print("order", file=log); call("confirmed"); os.fsync(log)
if open("log").read(): call("order")"""
        check = "time.sleep(9)\nassert 'confirmed' not in stored() or 'order' in stored() + stored('copy')"
        self.write("power-loss", worker, check)
        # A power loss leaves a connection half open.
        self.edit("store.py", "line = link.recv", "link.settimeout(0.2); line = link.recv")
        copy = 'name = "copy"\nrun = "python3 -S store.py"\nfaults = ["pause"]\n[[servers]]\nname = "store"'
        self.edit("system.toml", 'names = ["store", "copy"]', copy)
        self.edit("system.toml", "longest-fault = 1\ntime-limit = 1", "longest-fault = 3\ntime-limit = 4")
        shown = self.report("--shrink-limit=0", status=1)["shown"]
        self.check_replay(shown)
        self.assertRegex(shown["faults"][0], "0: pause copy")
        self.assertRegex(shown["faults"][1], "0: power-loss worker.*`sync log`, during a pause")

    def test_a_reset_loses_a_reply_of_a_server_that_has_no_faults(self):
        worker = """while True:
    try: call("charge"); break
    except OSError: pass"""
        self.write("reset", worker, "assert stored() == ['charge']")
        self.assertIn("store between `receive charge` from worker and `send done`", self.fails())

    def test_a_second_kill_hits_the_recovery_from_the_first(self):
        worker = """lines = stored()
if "debit" not in lines: call("debit"); call("credit")
elif "credit" not in lines and "repair" not in lines: call("repair"); call("credit")"""
        self.write("kill", worker, "assert 'credit' in stored()")
        self.assertRegex(
            self.fails(), "(?s)`send debit` to store and `send credit`.*`send repair` to store and"
        )

    def test_a_fix_that_moves_the_window_fails_its_saved_failure_and_the_right_one_passes(self):
        worker = "if 'paid' not in stored(): call('charge'); call('paid')"
        self.write(
            "kill",
            worker,
            "count = stored().count('charge')\nsys.exit(count != 1 and f'charged {count} times')",
        )
        self.ovid("--seeds=2", "--saved-failures=on", status=1)
        self.edit("worker.py", "call('charge'); call('paid')", "call('paid'); call('charge')")
        self.assertIn("fails in another way", self.ovid("--saved=ovid-regressions", status=1))
        self.edit(
            "worker.py",
            "call('paid'); call('charge')",
            "'charge' in stored() or call('charge'); call('paid')",
        )
        self.assertRegex(
            self.ovid("--saved=ovid-regressions", status=0), r"tried its kinds of faults in \d gaps"
        )
        self.assertIn("Pass the file to --saved", self.ovid("--seeds=1", "--saved-failures=on", status=2))

    def test_the_summary_says_what_was_tried_and_left_and_shards_divide_it(self):
        self.write("pause", "for word in ('one', 'two', 'three', 'four'): call(word)", "stored()")
        self.assertRegex(
            self.ovid("--seeds=2", "--crash-points=1", status=0), r"(?s)1 of 4, in 1 run.*worker between"
        )
        whole = self.report("--seeds=2", "--jobs=2", "--crash-points=4", status=0)["sweep"]
        self.assertEqual([(gap["tried"], gap["left"]) for gap in whole["gaps"]], [(["pause"], [])] * 4)
        self.assertEqual(self.report("--seeds=2", "--crash-points=4", status=0)["sweep"], whole)
        for shard in (1, 2):
            self.ovid("--seeds=2", f"--shard={shard}/2", f"--json={shard}.json", status=0)
        shares = [json.loads((self.folder / f"{it}.json").read_text()).get("sweep", {}) for it in (1, 2)]
        ids = [gap["id"] for share in shares for gap in share.get("gaps", [])]
        self.assertCountEqual(ids, [gap["id"] for gap in whole["gaps"]])
        self.assertIn("4 of 4 with pause", self.ovid("--merge", "1.json", "2.json", status=0))

    def test_a_fault_for_datagrams_says_that_it_has_met_none(self):
        self.write("drop", "call('one')", "stored()")
        self.assertIn("affect only UDP", self.ovid("--seeds=2", status=2))


class RareWork(InFolder):
    def setUp(self):
        super().setUp()
        for name, text in (("server.py", SERVER), ("load.py", LOAD), ("system.toml", SYSTEM)):
            self.put(name, text)

    def test_a_rare_step_is_crashed_and_the_failure_replays(self):
        shown = self.report(*SEARCH, "--jobs", 2, "--shrink-limit", 0, status=1)["shown"]
        self.assertIn("the data is gone", shown["findings"][0])
        self.assertIn("with n1 between `delete data` and `rename", shown["faults"][0])
        self.assertIn("--crash-point", shlex.split(shown["replay"]))
        self.check_replay(shown)
        self.assertIn("No fault hit", self.ovid(*SEARCH, "--crash-points", 0, status=2))

    def test_a_safe_step_passes_and_the_budget_is_counted(self):
        self.edit("server.py", 'os.unlink("data")', "")
        seeds = self.report(*SEARCH, "--crash-points", 7, status=0)["seeds"]
        self.assertEqual([seed["crash_points_tried"] for seed in seeds], [0, 7])

    def test_a_fault_that_has_no_moment_is_not_swept(self):
        self.edit("system.toml", '"kill"', '"clock-jump"')
        seeds = self.report(*SEARCH, "--crash-points", 7, status=0)["seeds"]
        self.assertEqual([seed["crash_points_tried"] for seed in seeds], [0, 0])

    def test_a_point_that_is_never_reached_is_no_pass(self):
        self.assertIn("has not reached", self.ovid("--seed", 3, "--crash-point", 10**15, status=2))

    def test_a_slow_server_serves_between_frequent_kills(self):
        self.edit("server.py", 'os.unlink("data")', "")
        self.edit("server.py", "link, log =", "__import__('time').sleep(1.5)\nlink, log =")
        self.edit("system.toml", "3600\ntime-limit = 1", "0.1\ntime-limit = 20")
        self.edit("system.toml", 'run = "python3 -S load.py 0.01"', 'once = "python3 -S load.py 0.2"')
        # Seed 2 is one of those that do not wait.
        hurried, rested = self.report(*SEARCH, "--crash-points", 0, status=0)["seeds"]
        self.assertGreater(rested["bytes_from_servers"], 2 * hurried["bytes_from_servers"] + 40)
        self.assertGreater(rested["faults_hit"]["kill"], 3)


class LongLoads(InFolder):
    def test_faults_last_as_long_as_a_command_unless_the_file_limits_them(self):
        load = "time.sleep(60)\nfor number in range(20): call(str(number)), time.sleep(1)"
        self.put("store.py", STORE)
        self.put("load.py", CALLS + load)
        servers = (
            '[servers]\nname = "store"\nrun = "python3 -S store.py"\n[test]\nonce = "python3 -S load.py"'
        )
        self.put("system.toml", f'faults = ["kill"]\n{servers}')
        shown = self.report("--seeds=3", "--shrink-limit=0", status=1)["shown"]
        self.check_replay(shown)
        self.put("system.toml", f'faults = ["kill"]\ntime-limit = 5\nlongest-fault = 5\n{servers}')
        self.ovid("--seeds=3", status=0)

    def test_a_command_that_needs_the_end_of_the_faults_gets_it(self):
        self.put("store.py", STORE)
        self.put("load.py", f"{CALLS}time.sleep(45)\nstored()")
        servers = (
            '[servers]\nname = "store"\nrun = "python3 -S store.py"\n[test]\nonce = "python3 -S load.py"'
        )
        self.put("system.toml", f'faults = ["pause"]\n{servers}\ntimeout = 30')
        self.ovid("--seeds=2", status=0)
