"""A sound program passes on every machine that a seed can choose, and ovid survives it."""

import re
import subprocess

import tiers
from systems import CHECKOUT

from tester.test_suites import WithSuite

STEPPER = CHECKOUT / "crates/tester/stepper/tests/programs"
ENGINE = CHECKOUT / "crates/tester/engine/tests/programs"
PYTHON = ["/usr/bin/python3", "-BS"]
# Each source of variation has a value here that the plain machine lacks.
UNUSUAL = {
    "order": 7,
    "speed": 24,
    "time": "month-end@23:59:59",
    "seconds": "ending",
    "listings": 7,
    "addresses": 7,
    "ports": "reused",
    "listeners": 7,
    "pids": "reused",
}
ALL_AT_ONCE = ",".join(f"{source}={value}" for source, value in UNUSUAL.items())
LOWER_ID = """import os, signal, subprocess, time
if (first := os.fork()) == 0:
    os._exit(0)
if os.fork() == 0:
    time.sleep(1)
    child = subprocess.Popen(["sleep", "1"])
    os._exit(child.wait() or child.pid != first)
os.wait()
assert os.wait()[1] == 0
# A pidfd never reaches a later process.
ended = subprocess.Popen(["true"])
pidfd = os.pidfd_open(ended.pid)
ended.wait()
later = subprocess.Popen(["sleep", "1"])
try:
    signal.pidfd_send_signal(pidfd, signal.SIGKILL)
except ProcessLookupError:
    pass
assert later.wait() == 0
"""
KILLS_ITSELF = """import os
for _ in range(20):
    if (child := os.fork()) == 0:
        os.kill(os.getpid(), 9)
    assert os.waitpid(child, 0)[1] == 9
"""
# Python cannot switch threads between the assignments and the call, so a hold there lasts into the `vfork`. The
# child then waits for the pipe's other end for longer than that hold.
SPAWNS = """import os, subprocess, threading, time
def rival():
    while True:
        time.sleep(0.0002)
os.mkfifo("pipe")
opener = subprocess.Popen(["bash", "-c", "while :; do read -t 0.03; : <pipe; done"], stdin=subprocess.PIPE)
threading.Thread(target=rival, daemon=True).start()
for number in range(8):
    actions = [(os.POSIX_SPAWN_OPEN, 1, "pipe", os.O_WRONLY, 0), (os.POSIX_SPAWN_OPEN, 1, str(number), os.O_CREAT, 0)]
    time.sleep(0.001)
    ASSIGNMENTS
    child = os.posix_spawn("/bin/true", ["true"], {}, file_actions=actions)
    assert os.path.exists(str(number)) and os.waitpid(child, 0)[1] == 0
opener.kill()
""".replace("ASSIGNMENTS", "a = number; b = a + 1; c = -b; d = [a, c]; e = d[0]; f = (e, b); g = not f; " * 9)


class SoundPrograms(WithSuite):
    def passes(self, machine, *command, seeds=1):
        report = self.search(
            *(["--machine", machine] if machine else []), "--", *command, status=0, seeds=seeds
        )
        self.assertEqual({seed["valid"] for seed in report["seeds"]}, {"valid"})

    def test_a_process_can_get_a_lower_id_than_its_parent(self):
        self.passes("plain,pids=reused", *PYTHON, "-c", LOWER_ID)

    def test_a_process_can_kill_itself(self):
        self.passes(None, *PYTHON, "-c", KILLS_ITSELF, seeds=3)

    @tiers.sampled
    def test_a_hold_does_not_end_the_wait_in_vfork(self):
        self.put("spawns.py", SPAWNS)
        self.passes("plain", *PYTHON, "spawns.py", seeds=tiers.size(2, 20))

    def test_every_source_of_variation_has_an_unusual_value(self):
        sources = re.search("one of (.*)", self.ovid("--machine", "none=1", "--", "true", status=2))[1]
        self.assertEqual(sources.split(", "), list(UNUSUAL))

    @tiers.sampled
    def test_the_programs_that_are_compared_with_linux_pass_on_every_machine(self):
        self.require("cc")
        subprocess.run(
            ["cc", "-w", "-pthread", "-o", self.folder / "calls", STEPPER / "conformance.c"], check=True
        )
        for number in 1, 2, 3:
            self.put(f"given-{number}", "abcd")
        sample = [["./calls"], [*PYTHON, ENGINE / "processes.py"]]
        others = [[*PYTHON, ENGINE / f"{name}.py"] for name in ("host", "channel_waits", "events", "disk")]
        alone = [f"plain,{source}={value}" for source, value in UNUSUAL.items()]
        for command in tiers.size(sample, sample + others):
            for machine in tiers.size([ALL_AT_ONCE], [ALL_AT_ONCE, *alone, None]):
                with self.subTest(command=command[-1], machine=machine):
                    self.passes(machine, *command, seeds=1 if machine else 10)
