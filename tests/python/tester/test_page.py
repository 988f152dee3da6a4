"""The page of a run: real programs' messages in their own terms, and the event at which it opens."""

import json
import os
import re
import signal
import subprocess
from pathlib import Path

from grading_support import DEFAULT_CLOCK, running, wait_for
from scripts.test_virtual_time import InVirtualTime
from systems import CHECKOUT, ECHO, LISTEN, OVID, InFolder

CI_PYTHON = CHECKOUT / "target/ci-python/bin/python"

SQL = """import datetime, decimal, uuid, psycopg
with psycopg.connect("host=n1 user=ann password=s3cret dbname=postgres", autocommit=True) as db:
    db.execute("create table t (id int primary key, name text)")
    for number in (1, 70000, 1):
        try:
            db.execute("insert into t values (%s, %s)", [number, "<b>a b"], prepare=True)
        except psycopg.IntegrityError:
            pass
    with db.cursor().copy("copy t from stdin") as copy:
        copy.write_row([2, None])
    db.execute("select * from t order by id", binary=True)
    values = [decimal.Decimal("-10000.050"), datetime.datetime(1999, 1, 2, 3), uuid.UUID(int=1), [1, None], 0.5]
    db.execute("select %b a, %b b, %b c, %b d, %b e", values, binary=True)
    db.execute("alter role ann password 's3cret'")
"""
POSTGRES = """[servers]
setup = '''echo s3cret >pw; initdb --no-sync -U ann --pwfile pw data
echo 'host all all all password' >data/pg_hba.conf'''
run = "exec postgres -D data -h 0.0.0.0 -k ''"
ready = "pg_isready -h {name} -U ann"
[test]
once = "python3 sql.py"
"""
GRPC = r"""import grpc
put = grpc.insecure_channel("n1:2379").unary_unary("/etcdserverpb.KV/Put")
put(b"\x0a\x01k\x12\x03one", wait_for_ready=True)
put(b"\x0a\x01k\x12\x03two")
put.future(b"").exception()
"""
WIRE = r"""import socket, struct, sys
if sys.argv[1] == "serve":
    listener = socket.create_server(("", 8000))
    while True:
        with listener.accept()[0] as connection:
            connection.recv(1000)
            connection.sendall(b"\n")
def query(sql):
    return b"\0\0\0\x11\0\3\0\0user\0me\0\0Q" + struct.pack("!I", 5 + len(sql)) + sql + b"\0"
request = b"GET /?token=s3cret HTTP/1.1\r\nHost: n1\r\nAuthorization: Bearer s3cret\r\n\r\n"
for data in (
    request,
    b"PROXY TCP4 192.0.2.1 192.0.2.2 1000 8000\r\n" + request,
    b"an unknown preamble\r\n" + request,
    query(b"alter role a password's3cret'"),
    query(b"create subscription s connection 'postgresql://me:s3cret@n1/db' publication p"),
    b'{"user": "ann", "password": "s3cret"}\n',
    b"\1\xffamqp://me:s3cret@n1",
):
    with socket.create_connection(("n1", 8000)) as connection:
        connection.sendall(data)
        connection.recv(100)
sys.exit("cannot use redis://:s3cret@n1")
"""
GO_TESTS = """package it
import ("net"; "testing"; "time")
func TestA(t *testing.T) { net.Dial("tcp", "n1:8000"); t.Fail() }
func TestB(t *testing.T) { time.Sleep(9 * time.Second); t.Fail() }
"""
UNITTEST = """import socket, time, unittest
class Tests(unittest.TestCase):
    def test_1(self):
        socket.create_connection(("n1", 8000)).close()
        time.sleep(2)
    def test_2(self):
        self.fail()
    def test_3(self):
        time.sleep(9)
        self.fail()
"""


class Page:
    def __init__(self, path):
        self.html = Path(path).read_text()
        self.data = json.loads(re.search(r'id="trace">(.*?)</script>', self.html)[1])
        if "story" in self.data:
            texts = self.data["text"]
            self.data["text"] = [
                text if send < 0 else texts[send] for text, send in zip(texts, self.data["cause"])
            ]

    def messages(self):
        labelled = zip(self.data["kind"], self.data["text"])
        return "\n".join(f"{self.data['kinds'][kind]} | {text}" for kind, text in labelled if kind >= 0)

    def requests(self):
        """Each request of the story with its reply, and whether that is an error."""
        words, rows = self.data["story"]["words"], self.data["story"]["exchanges"]
        return "\n".join(f"{words[row[3]]} {'=>' if row[5] == 0 else '=/>'} {words[row[4]]}" for row in rows)

    def find(self, pattern):
        """The row and the second of each event whose text matches."""
        events = zip(self.data["server"], self.data["at"], self.data["text"])
        return [(self.data["servers"][row], at / 1e9) for row, at, text in events if re.match(pattern, text)]


class WithPage(InFolder):
    def page(self, system, status, **options):
        self.put("system.toml", f"faults = []\ntime-limit = 3\nprogress-timeout = 5\n{system}\n")
        shown = self.report("--seed", 1, "--shrink-limit", 0, status=status, **options)["shown"]
        page = Page(shown["page"])
        self.assertEqual(page.data["command"], shown["replay"])
        return page


class Protocols(WithPage):
    def check(self, page, *expected):
        for message in expected:
            self.assertIn(message, page.requests() if re.search(" =/?> ", message) else page.messages())
        self.assertNotRegex(page.messages() + page.requests(), r"(?m)^binary \||s3cret")

    def test_postgresql(self):
        self.put("sql.py", SQL)
        self.check(
            self.page(POSTGRES, 0, **self.with_postgresql()),
            "startup | password (hidden)",
            'INSERT | insert into t values ($1, $2)\n$1=70000 $2="<b>a b"',
            "error | ERROR 23505: duplicate key",
            '$1=70000 $2="<b>a b" => INSERT 0 1',
            '$1=1 $2="<b>a b" =/> ERROR 23505',
            "alter role ann password '(hidden)' => ALTER ROLE",
            "COPY data | 2\t\\N",
            'result | id=1 name="<b>a b"\nid=2 name=NULL\nid=70000',
            "a=-10000.050 b=1999-01-02T03:00:00 c=00000000-0000-0000-0000-000000000001 d={1,NULL} e=0.5",
        )

    def test_redis_with_a_replica(self):
        self.require("redis-server")
        self.put("commands", "hset h a 1\nwait 1 0\nhgetall h\nincr h\nwait 1 0\n")
        server = "redis-server --requirepass s3cret --masterauth s3cret --repl-diskless-sync-delay 0"
        test = "redis-cli -a s3cret -h n2 replicaof n1 6379; sleep 2; redis-cli -3 -a s3cret -h n1 <commands"
        page = self.page(f'[servers]\ncount = 2\nrun = "{server}"\n[test]\nonce = "{test}"', 0)
        self.check(page, "AUTH | AUTH (hidden)", "snapshot | ", "reply | a 1", "error | WRONGTYPE")
        self.check(page, "hgetall h => a 1", "incr h =/> WRONGTYPE")
        self.assertIn("n2", dict(page.find("hset h a 1")))

    def test_grpc(self):
        self.require("etcd")
        self.require(CI_PYTHON)
        self.put("calls.py", GRPC)
        server = "etcd --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://n1:2379"
        system = f'[servers]\nrun = "{server}"\n[test]\nonce = "python calls.py"'
        self.check(
            self.page(system, 0, PATH=f"{CI_PYTHON.parent}:{os.environ['PATH']}"),
            'Put | {1: "k", 2: "two"}\n\n/etcdserverpb.KV/Put on stream 3',
            "Put reply | {1: {1: ",
            'Put {1: "k", 2: "two"} => {1: ',
            "Put {} =/> INVALID_ARGUMENT",
            "Put error | INVALID_ARGUMENT: etcdserver: key is not provided",
        )


class Credentials(WithPage):
    def test_the_page_and_the_trace_hide_them_in_any_message_and_so_does_the_log(self):
        self.put("wire.py", WIRE)
        system = '[servers]\nrun = "python3 wire.py serve"\n[test]\nonce = "python3 wire.py --token s3cret"'
        page = self.page(system, 1)
        results = self.folder / "store/latest"
        for text in page.html, (results / "trace.jsonl").read_text():
            self.assertNotRegex(text, f"s3cret|{b's3cret'.hex(' ')}")
        for kept in "Host: n1", "password'(hidden)'", "me:(hidden)@n1/db", '"user": "ann"', "6d 65 3a 2a":
            self.assertIn(kept, page.messages())
        self.assertTrue(page.find(r"stderr: cannot use redis://:\(hidden\)@n1"))
        self.assertIn("redis://:(hidden)@n1", (results / "log.txt").read_text())


class Labs(InVirtualTime):
    def test_the_master_has_ovid_decode_grpc_inside_the_sandbox(self):
        settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
        call = b"\0\0\x1f\1\4\0\0\0\1\x83\x44\x0a/Raft/Vote\x5f\x10application/grpc"
        steps = f"""
            1 do server = listen(20001)
            0 do socket.create_connection(("127.0.0.1", 20001)).sendall(bytes.fromhex("{(settings + call).hex()}"))
            1 show server.accept()[0].recv(3) -> b'PRI'
        """
        done = self.grade_steps(steps, DEFAULT_CLOCK, "--runs", self.folder / "runs")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn(
            "Vote | /Raft/Vote on stream 1", Page(self.folder / "runs/latest/test/page.html").messages()
        )


class FirstEvidence(WithPage):
    def opening(self, rest, server="", top="", status=1, **options):
        """The page, and the row and the second at which it opens."""
        self.put("server.py", f"{LISTEN}{server}\ntime.sleep(999)")
        page = self.page(f'{top}\n[servers]\nrun = "python3 server.py"\n{rest}', status, **options)
        (place,) = page.find("failed: |retried: |undecided: ")
        return page, place

    def check_first(self, pattern, opening):
        page, place = opening
        self.assertGreater(len(page.find(pattern)), 1)
        self.assertEqual(place, page.find(pattern)[0])

    def test_the_first_try_of_a_check(self):
        self.check_first("exit status 1", self.opening('[test]\ncheck = "exit 1"'))

    def test_the_first_try_of_a_check_that_passes_later(self):
        ping = "import socket; s = socket.socket(2, 2); s.sendto(b'x', ('n1', 8001)); s.recv(1)"
        self.put("ping.py", ping)
        check = "python3 ping.py; echo >>tries; [ $(wc -l <tries) = 3 ]"
        self.check_first(
            "exit status 1", self.opening(f'[test]\nunavailable = 1\ncheck = "{check}"', status=0)
        )

    def test_an_interrupted_run_has_not_failed(self):
        mark = f"spin-{os.getpid()}"
        self.put("system.toml", f'[test]\ntimeout = 86400\nonce = "sh {mark}"')
        self.put(mark, "while sleep 0.001; do :; done")
        with subprocess.Popen(
            [OVID, "test", "--seed=1"], cwd=self.folder, stdout=subprocess.DEVNULL
        ) as process:
            self.assertTrue(wait_for(lambda: running(mark)))
            process.send_signal(signal.SIGINT)
        page = Page(self.folder / "store/latest/failure.html")
        self.assertEqual((len(page.find("interrupted: ")), page.find("failed: ")), (1, []))

    def test_the_last_activity_of_a_command_that_hangs(self):
        page, place = self.opening('[test]\ntimeout = 9\nrun = "echo waiting; sleep 99"')
        self.assertEqual([place], page.find("stderr: waiting"))

    def test_the_first_failed_test_of_a_suite(self):
        self.put("test_it.py", UNITTEST)
        page, (row, second) = self.opening('[test]\nsuite = "python3 -m unittest"')
        ((runner, began),) = page.find("python3 -m unittest")
        self.assertEqual((row, int(second - began)), (runner, 2))

    def test_the_first_report_of_a_sanitizer_even_if_a_check_fails_later(self):
        server = "for _ in 'ab': time.sleep(1); os.write(2, b'WARNING: DATA RACE\\n')"
        self.check_first("stderr: WARNING", self.opening('[test]\ncheck = "exit 1"', server))

    def test_the_first_failed_test_that_a_runner_prints(self):
        self.require("go")
        self.put("go.mod", "module it\n")
        self.put("it_test.go", GO_TESTS)
        self.check_first("(?s)stderr: .*--- FAIL", self.opening('[test]\nsuite = "go test"'))

    def test_the_exit_of_a_server(self):
        _, (row, second) = self.opening('[test]\ncheck = "true"', "time.sleep(2); os._exit(3)")
        self.assertEqual((row, int(second)), ("n1", 2))

    def test_the_first_exit_of_a_server_that_never_becomes_ready(self):
        rest = 'ready = "false"\nrestart = true\n[test]\ncheck = "true"'
        _, (row, second) = self.opening(rest, "time.sleep(1); os._exit(3)", status=2)
        self.assertEqual((row, int(second)), ("n1", 1))

    def with_client(self, workload, change, top=""):
        self.put("client", ECHO.replace("    print(", f"    {change}\n    print("))
        return self.opening("", top=f'{top}\nworkload = "{workload}"\nclient = "./client n1"')

    def test_the_first_round_of_final_reads(self):
        for workload, value in (("g-set", []), ("g-counter", 0)):
            page, (row, second) = self.with_client(workload, f"reply['value'] = {value}")
            self.assertEqual(row, "n1-client")
            self.assertLess(second, page.find(".*read_ok")[-1][1] - 4)
            self.assertIn((row, second), page.find("{.*read_ok"))

    def test_the_first_request_that_fails_after_healing(self):
        refusal = "reply.update({'type': 'error', 'code': 11} if body['type'] == 'echo' else {})"
        self.check_first('{.*"error"', self.with_client("echo", refusal))

    def test_the_first_request_that_lowers_the_availability(self):
        refusal = "reply.update({'type': 'error', 'code': 11} if body['msg_id'] in (3, 4) else {})"
        self.check_first('{.*"error"', self.with_client("echo", refusal, 'availability = "total"'))
