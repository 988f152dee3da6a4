"""Each fault of `ovid test` fails a program with the matching bug, and passes the correct one."""

import re

from systems import ECHO, EXAMPLES, LISTEN, NOT_LINEARIZABLE, InFolder


class Register(InFolder):
    def write(self, faults, more=""):
        self.ovid("--init", status=0)
        self.edit("system.toml", "count = 3", "count = 1")
        self.edit("system.toml", '"partition", "pause", "kill", "power-loss"', faults)
        self.edit("system.toml", "\nfaults", f"\ntime-limit = 6\nfault-interval = 0.5\n{more}\nfaults")

    def test_a_retried_sync_loses_data(self):
        self.write('"sync-error"')
        sync = "\n            os.fsync(log)"
        self.edit(
            "server.py", sync, "\n            try: os.fsync(log)\n            except OSError: os._exit(1)"
        )
        self.assertRegex(self.ovid("--seeds", 3, status=0), r"[1-9]\d* sync-error")
        self.edit("server.py", "os._exit(1)", "os.fsync(log)")
        self.assertRegex(
            self.failure(), rf"(?s){NOT_LINEARIZABLE}.*empty page cache.*lost \d+ bytes of /tmp/node/"
        )

    def test_damage_must_be_noticed(self):
        self.write('"corrupt", "truncate"')
        check = """
import zlib
def seal(data):
    with open("seal.new", "w") as file: file.write(f"{len(data)} {zlib.crc32(data)}.")
    os.rename("seal.new", "seal")
if not os.path.exists("seal"): seal(b"")
text = open("seal", errors="replace").read()
whole = os.pread(log, int(text.split()[0]), 0)
if text != f"{len(whole)} {zlib.crc32(whole)}.": os._exit(3)
os.ftruncate(log, len(whole))
# A power loss"""
        self.edit("server.py", "\n# A power loss", check)
        self.edit(
            "server.py",
            "\n        registers[key]",
            "\n        seal(os.pread(log, 99999, 0))\n        registers[key]",
        )
        text = self.ovid("--seeds", 4, status=0)
        self.assertRegex(text, r"[1-9] corrupt, [1-9] truncate")
        self.edit("server.py", "os._exit(3)", "pass")
        self.assertRegex(self.failure(), r"(has a flipped bit in byte|lost the last) \d+.* of /tmp/node/")

    def test_clients_are_paused_and_killed(self):
        self.write('"client-pause", "client-kill"')
        self.assertRegex(self.ovid("--seeds", 4, status=0), r"[1-9]\d* client-pause, [1-9]\d* client-kill")

    def test_the_timeout_of_a_request_can_be_raised(self):
        self.write("", "progress-timeout = 20")
        self.edit("client.py", "    key = request", "    __import__('time').sleep(1.1)\n    key = request")
        self.assertIn("No progress", self.ovid("--seed", 1, status=1))
        self.edit("system.toml", "\nfaults", "\nrequest-timeout = 9\nfaults")
        self.ovid("--seed", 1, status=0)


class Effects(InFolder):
    def log(self, server, top, rest="", seed=1, status=0):
        self.put("client", ECHO)
        self.put("server.py", LISTEN + server)
        head = (
            'workload = "echo"\nclient = "./client {address}"\nrate = 2\ntime-limit = 8\nfault-interval = 0.5'
        )
        self.put("system.toml", f'{head}\n{top}\n[servers]\nrun = "python3 -S server.py; true"\n{rest}\n')
        text = self.ovid("--seed", seed, status=status)
        return text + (self.folder / "store/latest/log.txt").read_text()

    def test_a_quorum_schedule_that_gets_no_answer_ends_before_its_fault(self):
        top = 'faults = ["quorum"]\nfault-interval = 25\ntime-limit = 120\nprogress-timeout = 300'
        servers = '[servers]\ncount = 3\nrun = "python3 -m http.server 8000"'
        once = "curl --silent n1:8000; sleep 150; curl --silent n1:8000"
        self.put("system.toml", f'{top}\n{servers}\n[test]\nonce = "{once}"\n')
        self.ovid("--seed", 1, status=0)
        self.assertIn("talks only to", (self.folder / "store/latest/log.txt").read_text())

    def test_damage_leaves_no_intact_copy_in_reach_if_the_file_allows_that(self):
        server = 'while True:\n    with open("data", "a") as file: file.write("x")\n    time.sleep(0.2)'
        turns = r"(?s)keeps (n\d) away, by a kill.*(n\d) lost the last .*keeps (n\d) away.*keeps no server"
        for seed in range(1, 30):
            if found := re.search(
                turns, self.log(server, 'faults = ["truncate", "kill"]', "count = 3", seed)
            ):
                break
        self.assertEqual(sorted(found.groups()), ["n1", "n2", "n3"])
        for top in ('faults = ["truncate", "delay"]', 'faults = ["truncate", "kill"]\nvictims = 1'):
            self.assertNotIn(" away", self.log(server, top, "count = 3", seed))

    def test_a_cut_end_is_put_back_unless_the_log_has_continued_in_a_new_file(self):
        server = """import os
if not os.path.exists("1.log"):
    time.sleep(1.5)
    open("1.log", "wb", 0).write(b"x" * 99)
elif os.path.getsize("1.log") < 99 and not os.path.exists(NEW):
    open(NEW, "w")
    os._exit(1)
time.sleep(99)"""
        for new, expected in (("2.log", "not repaired"), ("crash.log", "is repaired")):
            program = f"NEW = {new!r}\n{server}"
            logs = (self.log(program, 'faults = ["truncate"]', seed=seed) for seed in range(1, 30))
            repairs = (line for log in logs for line in log.splitlines() if "the damaged file" in line)
            self.assertIn(expected, next(repairs))

    def test_a_power_loss_takes_what_a_killed_process_has_not_synced(self):
        # Each process writes one byte.
        server = "time.sleep(0.02); open('f', 'ab', 0).write(b'x'); time.sleep(99)"
        top = 'faults = ["kill", "power-loss"]\nlongest-fault = 0.5'
        logs = (self.log(server, top, seed=seed) for seed in range(1, 30))
        self.assertTrue(any(re.search(r"lost \d+ bytes of /tmp/node/f", log) for log in logs))

    def test_a_full_disk_takes_part_of_a_write(self):
        server = (
            "file = open('f', 'wb', 0)\nwhile True: print('wrote', file.write(bytes(700))); time.sleep(0.05)"
        )
        counts = set(map(int, re.findall(r"wrote (\d+)", self.log(server, 'faults = ["disk-full"]'))))
        self.assertTrue(700 in counts and 0 < min(counts) < 512, counts)

    def test_a_sync_error_hits_only_a_server_that_syncs(self):
        self.assertIn("No fault hit", self.log("time.sleep(99)", 'faults = ["sync-error"]', status=2))

    def test_a_kill_falls_between_two_rare_renames(self):
        server = """
if os.path.exists("old") and not os.path.exists("data"): print("the data is gone")
log = open("log", "ab", 0)
while True:
    open("data", "a").close(); open("new", "w").close()
    os.rename("data", "old"); os.rename("new", "data")
    for _ in range(50): log.write(b"x"); time.sleep(0.01)
"""
        logs = (self.log(server, 'faults = ["kill"]', seed=seed) for seed in range(1, 12))
        self.assertTrue(any("the data is gone" in log for log in logs))

    def test_a_one_way_partition_cuts_one_direction(self):
        server = """
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("0.0.0.0", 9000))
threading.Thread(target=lambda: [print("got", udp.recv(9).decode()) for _ in iter(int, 1)]).start()
while True:
    time.sleep(0.05 - time.time() % 0.05)
    udp.sendto(b"%d" % (time.time() * 20 % 9999), ({"n1": "n2", "n2": "n1"}[socket.gethostname()], 9000))
"""
        log = self.log(server, 'faults = ["one-way-partition"]', "count = 2")
        one, other = (set(re.findall(rf"server n{id} +got (\d+)", log)) for id in (1, 2))
        self.assertTrue(len(one - other) > 3 and len(other - one) > 3, (one, other))

    def test_sigterm_reaches_the_main_process_and_sigkill_follows(self):
        server = """
import signal
child = os.fork()
signal.signal(signal.SIGTERM, lambda *_: print("term", "parent" if child else "child"))
time.sleep(99)
"""
        log = self.log(server, 'faults = ["terminate"]', "stop-timeout = 0.5")
        self.assertEqual(set(re.findall(r"term (\w+)", log)), {"parent"})
        self.assertIn("n1 is killed, because it still runs after 0.5 s", log)
        slow = 'faults = ["terminate"]\nprogress-timeout = 9'
        self.assertIn("still runs after 30 s", self.log(server, slow, "stop-timeout = 30"))
        self.assertNotIn("is killed", self.log("time.sleep(99)", 'faults = ["terminate"]'))

    def test_a_supervisor_restarts_a_server_that_exits(self):
        log = self.log("print('I am', os.environ['A']); time.sleep(3)", "env.A = '{name}'", "restart = true")
        self.assertRegex(log, r"(?s)restarts after an exit +[2-9].*I am n1")

    def test_a_custom_fault_takes_the_servers_in_turn(self):
        fault = """count = 3
[custom-faults.upgrade]
begin = "echo begin {name}"
offline = "echo new >version"
end = "echo end {name}"
"""
        server = "print('version', os.path.exists('version')); time.sleep(99)"
        log = self.log(server, 'faults = ["upgrade"]\nlongest-fault = 0.5', fault)
        steps = re.findall(r"control-1 +(?:begin|end) (n\d)|server (n\d) +version True", log)
        names = ["".join(step) for step in steps[:9]]
        self.assertEqual(
            (sorted(names[::3]), names[1::3], names[2::3]), (["n1", "n2", "n3"], names[::3], names[::3])
        )
        for old, new, status, text in (
            ("echo begin", "false", 2, '"the fault upgrade takes effect" held in no seed'),
            ("echo new", "false", 1, "The fault upgrade has failed on n"),
            ("echo end", "false", 1, "the fault upgrade has not ended"),
        ):
            top = 'faults = ["upgrade"]\nprogress-timeout = 9'
            self.assertIn(text, self.log(server, top, fault.replace(old, new), status=status))

    def test_a_rolling_upgrade_of_etcd(self):
        self.require("etcd-next")
        seeds = self.report(EXAMPLES / "etcd/upgrade.toml", "--seeds", 2, "--time-limit", 10, status=0)[
            "seeds"
        ]
        self.assertTrue(any("upgrade" in seed["faults_hit"] for seed in seeds))
