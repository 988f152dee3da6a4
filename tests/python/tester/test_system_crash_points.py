"""`ovid test`: the crash points that a search tries one by one, and the rest between faults."""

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


class CrashPoints(InFolder):
    def setUp(self):
        super().setUp()
        for name, text in (("server.py", SERVER), ("load.py", LOAD), ("system.toml", SYSTEM)):
            self.put(name, text)

    def test_a_rare_step_is_crashed_and_the_failure_replays(self):
        shown = self.report(*SEARCH, "--jobs", 2, status=1)["shown"]
        self.assertIn("the data is gone", shown["findings"][0])
        self.assertIn("0: kill n1 at a crash point", shown["faults"][0])
        self.assertIn("--crash-point", shlex.split(shown["replay"]))
        self.check_replay(shown)
        self.assertIn("No fault hit", self.ovid(*SEARCH, "--crash-points", 0, status=2))

    def test_a_safe_step_passes_and_the_budget_is_counted(self):
        self.edit("server.py", 'os.unlink("data")', "")
        seeds = self.report(*SEARCH, "--crash-points", 7, status=2)["seeds"]
        self.assertEqual([seed["crash_points_tried"] for seed in seeds], [0, 7])

    def test_a_server_that_may_not_crash_has_no_points(self):
        self.edit("system.toml", '"kill"', '"sync-error"')
        seeds = self.report(*SEARCH, status=2)["seeds"]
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
