"""`ovid test`: the log of system calls, the hosts' limits, and failures that only a snapshot shows."""

import json
import sys

from systems import InFolder

SYSTEM = f"""progress-timeout = 2
[servers]
run = "{sys.executable} -S server.py"
[test]
once = "bash -c 'exec 3<>/dev/tcp/n1/7000; read answer <&3'"
"""
SERVER = """import os, socket, time
{start}
listener = socket.create_server(("", 7000))
while True:
    with listener.accept()[0] as peer:
        {request}
        peer.send(b"hello\\n")
"""
# A snapshot is a new process, whose real CPU time starts at zero.
CPU_TIME = "int(open('/proc/self/schedstat').read().split()[0])"


class WithServer(InFolder):
    def write(self, start="", request=""):
        self.put("system.toml", SYSTEM)
        self.put("server.py", SERVER.format(start=start, request=request))


class CallLog(WithServer):
    def test_the_log_has_the_whole_run_of_every_host_and_changes_no_hash(self):
        self.write()
        log = self.folder / "store/latest/syscalls.log"
        plain = self.report("--seeds", 2, "--jobs", 1, status=0)["seeds"]
        self.assertEqual(self.report("--seeds", 2, "--jobs", 1, "--syscall-log", status=0)["seeds"], plain)
        last = log.read_text()
        self.assertRegex(last, r"(?m)^n1 \d+\.\d{9} \d+ listen\(.* = 0$")
        self.assertRegex(last, r"(?m)^test-1 .* connect\(")
        self.assertIn("System calls: ", self.report("--seed", 2, "--syscall-log", status=0)["shown"]["text"])
        self.assertEqual(log.read_text(), last)

    def test_a_server_that_does_not_start_shows_its_failed_calls(self):
        for end in ("os._exit(1)", "time.sleep(99)"):
            self.write(f"os.access('absent.conf', os.R_OK) or {end}")
            said = self.ovid(status=2)
            self.assertRegex(said, r"(?s)last failed system calls of n1:.*absent\.conf[^\n]*ENOENT")
            self.assertFalse((self.folder / "store/latest/syscalls.log").exists())

    def test_a_run_that_does_not_repeat_names_the_first_different_call(self):
        self.write(request=f"peer.send(b'%d' % {CPU_TIME})")
        for words in ([], ["--syscall-log"]):
            said = self.ovid("--seed", 1, *words, status=0)
            # Of a read from /proc, the log has only the length.
            self.assertRegex(said, r"call that differs is in line \d+:\n  one run:   n1 .* (read|sendto)\(")


class Snapshots(WithServer):
    def test_a_failure_that_only_a_snapshot_shows_does_not_count(self):
        self.write(f"sum(range(3_000_000)); before = {CPU_TIME}", f"assert {CPU_TIME} >= before")
        said = self.ovid("--seeds", 4, "--jobs", 1, "--json", "report.json", status=0)
        self.assertEqual(said.count("has influenced it, so the run does not count"), 1, said)
        seeds = json.loads((self.folder / "report.json").read_text())["seeds"]
        self.assertEqual([each["seed"] for each in seeds], [1, 2, 3, 4])

    def test_a_failure_that_also_shows_from_the_start_counts(self):
        self.write(request="assert os.urandom(1)[0] > 20")
        said = self.ovid("--seeds", 200, "--jobs", 1, "--shrink-limit", 0, status=1)
        self.assertNotIn("snapshot", said)


class Limits(InFolder):
    def test_endless_output_ends_the_run_without_a_verdict(self):
        self.put("system.toml", 'output-limit = 1\n[test]\nonce = "yes $(seq 999)"')
        said = self.ovid("--seed", 1, status=2)
        self.assertIn(
            "test-1 reached its limit of 1 MiB of output while running `yes $(seq 999)` (line 3)", said
        )
        self.assertIn("raise `output-limit`", said)
        self.assertEqual((self.folder / "store/latest/node-logs/test-1-1.out").stat().st_size, 1 << 20)

    def test_both_streams_count_and_the_limit_can_be_raised(self):
        half = "yes $(seq 999) | head -c 1M"
        self.put("system.toml", f'output-limit = 1\n[test]\nonce = "{half}; {half} >&2"')
        self.assertIn("raise `output-limit`", self.ovid("--seed", 1, status=2))
        self.edit("system.toml", "limit = 1", "limit = 2")
        self.ovid("--seed", 1, status=0)


class Pace(InFolder):
    def test_a_script_in_place_of_python_is_named_once_if_it_starts_many_programs(self):
        command = ["--", "sh", "-c", "for n in $(seq 25); do ./python3; done"]
        for programs, count in ((5, 1), (1, 0)):
            self.put("python3", "#!/bin/sh\n" + "/bin/true\n" * programs)
            (self.folder / "python3").chmod(0o755)
            self.assertEqual(self.ovid("--seed=1", *command, status=0).count("`python3` is a script"), count)
