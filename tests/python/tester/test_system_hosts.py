"""The names, addresses, ports, start order, date and folder of the servers in `ovid test`."""

import os
import shutil
import subprocess
import time

from host_support import RUN, SERVER, WithServers

# Prints the paths at which it finds the word of the test, in a file or in a listing.
SEARCH = """import os, sys
for path in sys.argv[1:]:
    for way in [path, "/proc/self/root" + path, "/proc/self/cwd/../.." + path, "root" + path, "/usr/.." + path]:
        try:
            if "answers" in str(os.listdir(way) if os.path.isdir(way) else open(way).read()):
                print(way)
        except OSError:
            pass
"""


class Hosts(WithServers):
    def test_a_name_is_used_on_the_host_in_reports_and_in_the_trace(self):
        script = """
            same(ask("shop-1", "socket.gethostname(), os.environ['ME']"), "('shop-1', 'shop-1 10.9.8.1')")
            same(ask("n1", "peer.getsockname()[0], peer.getpeername()[0]"), "('10.9.8.1', '10.9.40.2')")
            same(ask("master"), "up")
            ask("shop-1", "os._exit(7)")
        """
        servers = "name = 'shop-{id}'\naddress = '10.9.8.{id}'\nenv.ME = '{name} {shop-1.address}'"
        self.system(script, f"{servers}\n[[servers]]\n{RUN}\nname = 'master'", "faults = ['clock-skew']")
        text = self.ovid("--seed", 1, "--syscall-log", status=1)
        self.assertIn("Server shop-1 exited unexpectedly", text)
        self.assertRegex(text, "clock-skew .*shop-1 by")
        results = self.folder / "store/latest"
        for name in ["trace.jsonl", "failure.html", "syscalls.log"]:
            self.assertIn("shop-1", (results / name).read_text())
        self.assertIn('"master(n2)"', (results / "trace.jsonl").read_text())
        self.assertTrue((results / "node-logs/shop-1-1.err").exists())

    def test_the_name_server_answers_a_resolver_that_ignores_the_hosts_file(self):
        self.require("node")
        self.put(
            "resolve.js",
            """const dns = require("dns").promises;
            const all = [dns.resolve4("DB.example"), dns.resolvePtr("3.2.1.10.in-addr.arpa"),
                dns.resolve6("db.example"), dns.resolve4("absent.example")];
            Promise.all(all.map((it) => it.catch((error) => error.code))).then((it) => console.log(it.join()));""",
        )
        script = """
            same(subprocess.getoutput("node resolve.js"), "10.1.2.3,db.example,ENODATA,ENOTFOUND")
            same(ask("db.example"), "up")
            resolver = socket.socket(type=socket.SOCK_DGRAM)
            query = bytes([0, 7, 1, 0, 0, 1] + 6 * [0]) + b"\\2n1\\0\\0\\1\\0\\1"
            for length in range(len(query) + 1):
                resolver.sendto(query[:length], ("127.0.0.11", 53))
            same([resolver.recv(512)[3] & 15 for _ in range(9)], 8 * [1] + [0])
        """
        self.system(script, "name = 'db.example'\naddress = '10.1.2.3'")
        self.passes()

    def test_an_ordinary_user_has_low_ports(self):
        self.system("same(ask('n1', 'os.geteuid() > 0'), 'True')")
        self.folder.chmod(0o777)
        self.program = shutil.copy(self.program, self.folder)
        as_nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
        self.passes(prefix=as_nobody if os.geteuid() == 0 else [])

    def test_a_published_port_leads_from_the_tests_localhost_over_the_link(self):
        script = """
            same(ask("127.0.0.1", "socket.gethostname(), peer.getsockname()[1]", 9001), "('n1', 80)")
            same(ask("::1", "socket.gethostname(), peer.getpeername()[0]", 80), "('n2', '127.0.40.2')")
            same(socket.create_connection(("127.0.0.1", 9001)).getpeername(), ("127.0.0.1", 9001))
            same(ask("n2", "socket.socket().connect_ex(('127.0.0.1', 9001))"), "111")
            assert "already in use" in subprocess.getoutput("python3 -S server.py")
            control("disconnect", "n1")
            control("kill", "n2")
            same([ask("localhost", port=9001), ask("localhost")], ["silent", "refused"])
        """
        self.system(script, f"publish = ['900{{id}}:80']\n[[servers]]\n{RUN}\npublish = 80")
        self.passes()

    def test_a_server_starts_after_those_that_it_needs(self):
        setup = """setup = "python3 -Sc 'import socket; socket.create_connection((\\"db\\", 80))'" """
        self.system(
            "same(ask('n1'), 'up')",
            f"after = 'db'\n{setup}\n[[servers]]\n{RUN}\nname = 'db'\nsetup = 'sleep 5'",
        )
        self.passes()
        self.edit("system.toml", "after = 'db'", "")
        self.assertIn("Connection refused", self.ovid("--seed", 1, status=2))

    def test_the_date_holds_on_all_hosts_and_after_restarts_and_snapshots(self):
        script = """
            same(time.strftime("%F %R"), "2031-05-06 05:08")
            for _ in range(2):
                same(ask("n1", "time.strftime('%F %R')"), "2031-05-06 05:08")
                control("wipe", "n1")
            booted = int(open("/proc/stat").read().split("btime")[1].split()[0])
            assert abs(booted + time.monotonic() - time.time()) < 1
        """
        self.system(script, top="date = 2031-05-06T07:08:00+02:00")
        self.ovid("--seeds", 2, "--jobs", 1, status=0)

    def test_a_new_certificate_moves_the_calendar_and_an_earlier_date_gets_a_hint(self):
        self.require("openssl")
        issue = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=web -keyout web.key -out web.crt"
        subprocess.run(issue.split(), cwd=self.folder, check=True, capture_output=True)
        file = """[servers]
            run = 'openssl s_server -port 443 -key web.key -cert web.crt -rev'
            [test]
            once = 'openssl s_client -brief -verify_return_error -CAfile web.crt n1:443'"""
        self.put("system.toml", file)
        self.passes()
        self.put("system.toml", "date = 2024-01-01\n" + file)
        self.assertIn("starts on 2024-01-01. Pass --date", self.ovid("--seed", 1, status=1))
        self.put("system.toml", time.strftime("date = '%F'\n", time.gmtime(time.time() + 86400)) + file)
        self.passes()

    def test_the_message_for_a_server_without_a_port_has_the_remedy(self):
        self.system("ask('n1')", "[[servers]]\nrun = 'sleep 999'")
        self.assertRegex(self.ovid("--seed", 1, status=2), 'n2 is not ready.*set `ready = "true"`')
        self.edit("system.toml", "[test]", 'ready = "true"\n[test]')
        self.passes()

    def test_mistakes_are_explained(self):
        for servers, message in [
            ("name = '../x'", "not a host name"),
            ("name = 'check'", "reserved"),
            ("name = 'a'\ncount = 2", "two servers"),
            ("names = ['n2', 'b']", "two servers"),
            ("names = []", "one entry per server"),
            ("names = ['a']\nname = 'b'", "either"),
            ("address = '127.0.0.1'", "unicast"),
            ("address = '10.0.30.1'", "control has 10.0.30.1 too"),
            ("address = '10.0.0.2'\ncount = 2", "n2 has 10.0.0.2 too"),
            ("publish = 0", "TCP port"),
            ("publish = '53/udp'", "TCP port"),
            ("publish = 80\ncount = 2", "twice"),
            ("after = 'queue'", "unknown server"),
            ("after = ['n1', 'n2']\ncount = 2", "cycle"),
            ("start = false\nafter = 'n1'", "no `after`"),
        ]:
            self.system("", servers)
            self.assertRegex(self.ovid(status=2), f"system.toml:4: .*{message}")
        for date in ["'soon'", "1960-01-01", "[]"]:
            self.system("", top=f"date = {date}")
            self.assertIn("system.toml:1: `date` must", self.ovid(status=2))


class ServerFolder(WithServers):
    def setUp(self):
        super().setUp()
        self.outer, self.folder = self.folder, self.folder / "lab"
        self.put("upload/server.py", SERVER)

    def test_servers_see_neither_the_test_nor_its_results(self):
        for name in ["answers.py", "../results/answers", "../public/answers"]:
            self.put(name, "answers")
        for folder in [self.folder, self.folder / "upload"]:
            (folder / "search.py").write_text(SEARCH)
            (folder / "root").symlink_to("/")
            (folder / "link").symlink_to(self.folder / "answers.py")
        alias = self.outer.with_name(self.outer.name + "-alias")
        alias.symlink_to(self.outer)
        self.addCleanup(alias.unlink)
        names = ["lab", "lab/answers.py", "results", "results/answers"]
        hidden = [f"{top}/{name}" for top in [self.outer, alias] for name in names] + [
            "/tmp/node",
            "/tmp/node/link",
        ]
        public = f"{self.outer}/public/answers"
        self.system(
            "ask('n1'); open('answers.py')", f"setup = 'python3 -S search.py {public} {' '.join(hidden)}'"
        )

        def found(*flags):
            # Hosts see a temporary folder only if it is in PATH.
            self.passes("--store", "../results", *flags, PATH=f"{os.environ['PATH']}:{alias}")
            return (self.outer / "results/latest/node-logs/n1-1.out").read_text().split()

        visible = found()
        self.assertEqual(len(visible), 5 * (len(hidden) + 1), visible)
        self.assertEqual([path.endswith(public) for path in found("--server-folder", "upload")], 5 * [True])

    def test_servers_can_neither_use_the_controls_nor_stop_the_faults(self):
        script = """
            open("/tmp/.ovid/5.request", "w").write("/\\0ovid-control\\0kill\\0n1\\0")
            same(ask("n1", "os.system('ovid-control heal') >> 8, os.path.exists('/tmp/.ovid')"), "(127, False)")
            report = "print('{\\"ovid_control\\": 5}', file=open(os.environ['ANTITHESIS_SDK_LOCAL_OUTPUT'], 'a'))"
            ask("n1", report)
            same(ask("n1", "os.system('$ANTITHESIS_STOP_FAULTS 99')"), "0")
            eval(report)
            same(ask("n1"), "refused")
        """
        self.system(script)
        self.passes()
        self.assertIn("the faults stop", (self.folder / "store/latest/log.txt").read_text())
        self.passes("--server-folder", "upload")
        self.assertNotIn("the faults stop", (self.folder / "store/latest/log.txt").read_text())

    def test_a_failure_replays_with_the_same_folder(self):
        self.system("same(ask('n1', 'os.path.exists(\"suite.py\")'), 'True')")
        self.check_replay(self.report("--seed", 1, "--server-folder", "upload", status=1)["shown"])
        self.assertIn("a folder of its own", self.ovid("--server-folder", ".", status=2))
        self.assertIn("cannot read the --server-folder", self.ovid("--server-folder", "absent", status=2))
