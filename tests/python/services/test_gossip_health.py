"""The gossip daemon reports neither a stale check nor a shortened log as healthy."""

import json
import os
import shutil
import signal
import unittest
from pathlib import Path
from urllib.request import urlopen

from consul_support import LIMIT_SECONDS, OVID, AgentCase, run
from grading_support import wait_for
from systems import InFolder

needs_root = unittest.skipUnless(os.geteuid() == 0, "it needs root")


def check(*words, timeout="500s"):
    return {"args": words, "interval": "1s", "timeout": timeout}


def children(pid):
    return [it for task in Path(f"/proc/{pid}/task").glob("*") for it in read(task / "children").split()]


def read(path):
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""


class Checks(AgentCase):
    def start(self, checks, *wrapper):
        self.daemon = daemon = self.agent(1, "n1")
        self.up = self.folder / "up"
        self.up.touch()
        checks = {"web": check("test", "-e", str(self.up)), **checks}
        daemon.write(
            "all.json", json.dumps({"services": [{"name": n, "check": c} for n, c in checks.items()]})
        )
        daemon.process = daemon.spawn("log", *wrapper, OVID, "gossip", "serve", "--config-dir", daemon.folder)
        daemon.wait_for_api()

    def awaits(self, name, field, text):
        def shown():
            return self.daemon.request("GET", "agent/checks")[1][f"service:{name}"][field]

        self.assertTrue(wait_for(lambda: text in shown(), LIMIT_SECONDS), shown())

    def check_that_a_failure_is_noticed(self):
        self.awaits("web", "Status", "passing")
        self.up.unlink()
        self.awaits("web", "Status", "warning")
        self.up.touch()
        self.awaits("web", "Status", "passing")

    def waiter(self):
        """It ends with the test's folder."""
        return f"while [ -d {self.folder} ]; do sleep 1; done"

    def test_slow_checks_delay_no_other(self):
        self.start(
            {
                f"slow{it}": check("sh", "-c", f"echo >>{self.folder}/runs; {self.waiter()}")
                for it in range(40)
            }
        )
        self.assertTrue(wait_for(lambda: len(read(self.folder / "runs")) == 40, LIMIT_SECONDS))
        self.check_that_a_failure_is_noticed()

    @needs_root
    def test_a_check_that_cannot_be_killed_has_one_process(self):
        stuck = f"setpriv --reuid 65534 sh -c '{self.waiter()}'"
        scripts = {"own": f"exec {stuck}", "child": f"{stuck}; true"}
        checks = {n: check("sh", "-c", it, timeout="1s") for n, it in scripts.items()}
        self.start(checks, "setpriv", "--bounding-set", "-kill")
        for name in scripts:
            self.awaits(name, "Output", "timed out")
        for _ in range(3):
            self.check_that_a_failure_is_noticed()
        mark = f"sh\0-c\0{self.waiter()}"
        stats = [
            read(it / "stat") for it in Path("/proc").glob("[0-9]*") if read(it / "cmdline").startswith(mark)
        ]
        self.assertEqual(len({stat.split()[4] for stat in stats if stat}), 2, "each has one process group")

    @needs_root
    def test_process_1_reaps_orphans(self):
        leaver = check("sh", "-c", f"sleep 0.1 >/dev/null 2>&1 & echo $! >>{self.folder}/orphans")
        self.start({"leaver": leaver}, "unshare", "--pid", "--fork", "--kill-child")
        (daemon,) = children(self.daemon.process.pid)
        self.assertTrue(wait_for(lambda: len(read(self.folder / "orphans").split()) >= 3, LIMIT_SECONDS))
        self.assertTrue(wait_for(lambda: len(children(daemon)) <= 1, LIMIT_SECONDS), children(daemon))
        self.awaits("leaver", "Status", "passing")


class Logs(AgentCase):
    def problems(self, daemon):
        with urlopen(f"http://{daemon.http}/api/problems") as response:
            return response.read().decode()

    def test_a_lost_end_or_folder_stops_the_daemon_until_it_is_accepted(self):
        daemon = self.agent(1, "n1")
        daemon.start_ovid()
        daemon.request("PUT", "agent/service/register", {"name": "web"})
        (segment,) = daemon.home.rglob("0000000001.segment")
        log, earlier = segment.parent, segment.read_bytes()
        for damage, stop in [
            (lambda: segment.write_bytes(earlier), signal.SIGTERM),
            (lambda: shutil.rmtree(log), signal.SIGTERM),
            (
                lambda: segment.write_bytes(
                    segment.read_bytes().split(b"mail")[0].ljust(len(earlier), b"\0")
                ),
                signal.SIGKILL,
            ),
        ]:
            daemon.request("PUT", "agent/service/register", {"name": "mail"})
            daemon.process.send_signal(stop)
            daemon.process.wait()
            damage()
            self.assertNotEqual(run(OVID, "log", "verify", log).returncode, 0)
            daemon.start_after_loss(log / "lost")
            (log / "lost").unlink()
            daemon.wait_for_api()
            self.assertNotIn("mail", daemon.services())
            self.assertNotIn("lost", self.problems(daemon))


class Disks(AgentCase):
    problems = Logs.problems

    @needs_root
    @unittest.skipUnless(shutil.which("strace"), "strace is not installed")
    def test_a_hanging_disk_is_a_problem_until_it_answers(self):
        daemon = self.agent(1, "n1")
        daemon.start_ovid()
        pid, calls = daemon.process.pid, "fsync,fdatasync"
        delay = ["-e", f"trace={calls}", "-e", f"inject={calls}:delay_enter={LIMIT_SECONDS}s"]
        tracer = daemon.spawn("trace", "strace", "-f", "-o", "/dev/null", *delay, "-p", str(pid))
        self.assertTrue(wait_for(lambda: "attached" in daemon.output("trace"), LIMIT_SECONDS))
        (daemon.home / "web.hcl").write_text('service { name = "web" }')
        client = daemon.spawn(
            "client", OVID, "gossip", "register", "--http", daemon.http, daemon.home / "web.hcl"
        )
        self.assertTrue(wait_for(lambda: "waiting for its disk" in self.problems(daemon), LIMIT_SECONDS))
        self.assertRegex(daemon.exchange("GET", "/metrics")[1], rb'ovid_gossip_problems{.*"service"} [1-9]')
        self.assertIsNone(client.poll())
        tracer.kill()
        self.assertEqual(client.wait(LIMIT_SECONDS), 0)
        self.assertTrue(wait_for(lambda: self.problems(daemon).strip() == "[]", LIMIT_SECONDS))


STALE = """
network = "10.0.0.0/16"

[servers]
count = 1
run = "sh serve {address}"
env.OVID_GOSSIP_KEY = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="

# uses ovid-control
[test]
once = "sh ask"
"""
# From its third start on, the log is as it was at the second.
SERVE = """
log=data/gossip/gossip.local/0000000001.segment
if [ -e earlier ]; then cp earlier $log; elif [ -e $log ]; then cp $log earlier; fi
exec %s gossip serve --name n1 --data data --http $1:8500 --token a --plain
"""
ASK = """set -e
ask() { path=$1; shift; curl -sS --fail-with-body -H 'X-Consul-Token: a' "$@" "n1:8500/$path"; }
for name in web mail; do
    ask v1/agent/service/register -X PUT -d "{\\"name\\": \\"$name\\"}"
    ovid-control kill n1; ovid-control start n1; sleep 4
done
{ ask v1/agent/services; ask api/problems; } | grep 'mail\\|lost' || { echo "mail has vanished silently"; exit 1; }
"""


class InVirtualTime(InFolder):
    def test_a_stale_segment_loses_no_service_silently(self):
        self.require("curl")
        self.put("system.toml", STALE)
        self.put("ask", ASK)
        self.put("serve", SERVE % OVID)
        self.ovid("--seed", 1, status=0)
        # Without its record of the end, the daemon is as blind as 0.5.0.
        self.put("serve", "rm -f data/gossip/gossip.local/durable*" + SERVE % OVID)
        self.assertIn("mail has vanished silently", self.ovid("--seed", 1, "--shrink-limit", 0, status=1))
