"""The code that students begin from: every starter builds and talks to the master, and its helpers keep their word.

Only the chat room is built in the grader's sandbox. The other starters are built here, where Go has a warm cache.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

import packages  # noqa: F401
import tiers
from grading_support import CHECKOUT, PATIENCE_SECONDS, WithFolder, grade, wait_for, write_tests
from playground import free_ports

from ovid_grader.commands import starters
from ovid_master.script.labs import CHATROOM
from ovid_master.script.script import Command, read_through

STARTERS = CHECKOUT / "examples" / "starters"
LAB_TESTS = CHECKOUT / "tests" / "chatroom"
PROBE = Path(__file__).resolve().parents[1] / "starter_probe"
# Other test files take random ports from 20000 up, so the peers move to the chat room's, which this file has to itself.
PEER_PORT = 3000

# For each lab: a script for the master, and what an untouched starter prints.
CHAT = ("0 start 1 {0}\n0 msg 7 river\n-1 waitForAck 7\n0 get chatLog\n0 crash\n", "\n")
SCRIPTS = {
    "commit": ("0 start 1 {0}\n-1 add river url\n0 get river\n0 crash\n", "NONE\n"),
    "paxos": CHAT,
    "raft": CHAT,
    "chain": ("addReplica {0}\naddReplica {1}\ncrash 0\nget river\nsnapshot\n", "NONE\n<><>\n"),
    "bayou": (
        "0 startServer {0}\n1 startClient {1}\n1 get river 0\n0 printLog\n",
        "getResp river:ERR_KEY\nlog \n",
    ),
}

# A handler for the Glomers starter. It calls n0 with a timeout of `ms`, and reports the type of the outcome.
RELAY = {
    "python": (
        'node.handle("relay", lambda r: node.rpc("n0", {"type": "ping"}, r.body["ms"] / 1000,'
        ' lambda body: node.reply(r, got=body["type"])))'
    ),
    "go": """node.Handle("relay", func(r Message) {
        var body struct{ Ms time.Duration }
        r.Decode(&body)
        node.RPC("n0", Body{"type": "ping"}, body.Ms*1e6, func(m Message) { node.Reply(r, Body{"got": m.Type}) })
    })""",
    "java": """node.handle("relay", r -> node.rpc("n0", Map.of("type", "ping"), (Long) r.body.get("ms"),
        body -> node.reply(r, Map.of("got", body.get("type")))));""",
    "rust": """"relay" => {
        let timeout = std::time::Duration::from_millis(request.body["ms"].as_i64().unwrap() as u64);
        node.rpc("n0", Json::object([("type", "ping".into())]), timeout, request)
    }""",
}


def with_relay(language: str) -> dict[str, bytes]:
    """The Glomers starter with the RELAY handler in place of its first TODO."""
    files = starters.files("glomers", language)
    (name,) = (name for name in files if Path(name).stem.lower() == "main")
    text = re.sub(r"(#|//) TODO.*", RELAY[language], files[name].decode(), count=1)
    text = text.replace("package main", 'package main\nimport "time"')
    text = text.replace("enum Call {}", "type Call = maelstrom::Message;")
    text = text.replace("match call {}", 'node.reply(&call, Json::object([("got", body["type"].clone())]))')
    return {**files, name: text.encode()}


def servers_of(script: Path) -> set[int]:
    """The ids of the servers that a script starts."""
    found = read_through(script.read_bytes(), CHATROOM)
    return {line.server for _, line in found if isinstance(line, Command) and line.word == "start"}


def is_out_of_reach(tool: str) -> bool:
    """Whether the tool stands in root's home, where the identity that root's submissions get may not enter."""
    if os.geteuid() != 0 or tool == "python3":  # the grader shows its own Python to every submission
        return False
    path = Path(os.path.realpath(shutil.which(tool) or tool))
    return not all(folder.stat().st_mode & 0o001 for folder in (path, *path.parents))


def build(files: dict[str, bytes], folder: Path) -> Path:
    for name, data in files.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data.replace(b"20000", b"%d" % PEER_PORT))
        path.chmod(0o755 if data.startswith(b"#!") else 0o644)
    done = run([folder / "build"])
    if done.returncode != 0 or "warning" in done.stderr:
        raise AssertionError(f"the build in {folder.name} is not clean:\n{done.stdout}{done.stderr}")
    return folder


def run(command: list[object], **options: object) -> subprocess.CompletedProcess:
    words = list(map(str, command))
    return subprocess.run(
        words, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False, **options
    )


def command_lines(name: str, verb: dict) -> set[str]:
    """The shortest and the longest form in which the master sends a verb of a lab.json."""
    arguments = [word for word in verb.get("arguments", []) if word != "place"]
    shortest = ["1" for word in arguments if not word.startswith("[")]
    longest = ["1 2" if "..." in word else "1" for word in arguments]
    return {" ".join([name, *words]) for words in (shortest, longest)}


class Lines:
    """The test's end of a connection, as the master or as a peer."""

    def __init__(self, test: unittest.TestCase, sock: socket.socket) -> None:
        self.test, self.socket, self.stream = test, sock, sock.makefile("rb")
        sock.settimeout(PATIENCE_SECONDS)
        test.addCleanup(self.close)

    @classmethod
    def to(cls, test: unittest.TestCase, port: int) -> Lines:
        connected = []

        def connects() -> bool:
            try:
                connected.append(socket.create_connection(("127.0.0.1", port)))
            except ConnectionRefusedError:
                return False
            return True

        test.assertTrue(wait_for(connects, PATIENCE_SECONDS), f"nothing listens on port {port}")
        connected[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return cls(test, connected[0])

    def send(self, *lines: str) -> None:
        self.socket.sendall("".join(f"{line}\n" for line in lines).encode())

    def expect(self, *lines: str) -> None:
        for line in lines:
            self.test.assertEqual(self.stream.readline(), f"{line}\n".encode())

    def close(self) -> None:
        self.stream.close()
        self.socket.close()


class StarterTests:
    """The tests that each language must pass."""

    language: str
    tool: str

    @classmethod
    def setUpClass(cls) -> None:
        if shutil.which(cls.tool) is None:
            raise unittest.SkipTest(f"there is no {cls.tool} on this machine")
        folder = Path(tempfile.mkdtemp(prefix="starter-probe-"))
        cls.addClassCleanup(shutil.rmtree, folder)
        files = starters.files("paxos", cls.language)
        files.update({name: (PROBE / name).read_bytes() for name in files if (PROBE / name).is_file()})
        cls.probe = build(files, folder)

    def start(self, program: Path, *arguments: object) -> tuple[subprocess.Popen, Lines]:
        (port,) = free_ports(1)
        process = subprocess.Popen(
            [program, *map(str, arguments), str(port)], stderr=subprocess.PIPE, text=True
        )
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(process.kill)
        return process, Lines.to(self, port)

    def start_probe(self, own_id: int, recovered: str = "") -> tuple[subprocess.Popen, Lines]:
        process, master = self.start(self.probe / "process", own_id)
        master.expect(f"recovered {recovered}")  # It was sent before the master connected.
        return process, master

    def join(self, master: Lines, peer_id: int) -> Lines:
        """Connects to probe 0 as a peer."""
        peer = Lines.to(self, PEER_PORT)
        peer.send(f"hello {peer_id}")
        peer.expect("hello 0")
        master.expect(f"up {peer_id}")
        return peer

    def test_the_chat_room_passes_the_tests_with_one_server(self) -> None:
        names = [path.stem for path in LAB_TESTS.glob("*.input") if len(servers_of(path)) == 1]
        self.assertIn("alive-single", names)
        for name in names:
            for ending in (".input", ".output"):
                shutil.copy(LAB_TESTS / (name + ending), self.tests)
        # The lab has no test that restarts a server which is alone.
        write_tests(self.tests, ["restart"])
        isolation = ["--isolation", "none"] if is_out_of_reach(self.tool) else []
        done = grade("--submission", STARTERS / self.language, "--tests", self.tests, *isolation)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    @tiers.sampled
    def test_each_lab_answers_the_master_and_knows_all_commands(self) -> None:
        # A commit tries all labs only where no compiler runs. The Rust starters are linted too.
        for lab in tiers.size(list(SCRIPTS)[: None if self.language == "python" else 1], SCRIPTS):
            with self.subTest(lab):
                folder = build(starters.files(lab, self.language), self.folder / lab)
                definition = json.loads((CHECKOUT / "labs" / lab / "lab.json").read_text())
                self.check_master(lab, folder, definition)
                self.check_commands(folder, definition["verbs"])

    def check_master(self, lab: str, folder: Path, definition: dict) -> None:
        # A busy machine may need more than the lab's time to start a JVM or to answer.
        seconds = {**definition["seconds"], "start": 60, "line": 60, "end": 0}
        (folder / "lab.json").write_text(json.dumps({**definition, "seconds": seconds}))
        script, expected = SCRIPTS[lab]
        master = [sys.executable, CHECKOUT / "master" / "master.py", "--lab", folder, "--directory", folder]
        done = run(master, input=script.format(*free_ports(2)))
        self.assertEqual((done.returncode, done.stdout), (0, expected), done.stderr)
        self.assertEqual(list(folder.glob("*.journal")), [])

    def check_commands(self, folder: Path, verbs: dict) -> None:
        sent = {name: verb for name, verb in verbs.items() if verb.get("does") in (None, "crash later")}
        for start in (verb for verb in verbs.values() if verb.get("does") == "start"):
            program, *arguments = start["run"].format(id=0, n=3, port="").split()
            process, master = self.start(folder / program, *arguments)
            for name, verb in sent.items():
                if verb["help"].startswith("(client)") == (program == "./client"):
                    master.send(*command_lines(name, verb))
            master.send("nonsense")
            self.assertRegex(process.stderr.readline(), "unknown command .?nonsense")
            process.kill()
            process.wait()

    def test_the_glomers_node_echoes_and_rejects_unknown_requests(self) -> None:
        folder = build(starters.files("glomers", self.language), self.folder / "glomers")
        echo = {"text": 'é😀 "\\/\n\t\0', "list": [-1, 2.5, 1e-7, True, False, None, [], {}]}
        bodies = [
            {"type": "init", "msg_id": 1, "node_id": "n1", "node_ids": ["n0", "n1"]},
            {"type": "echo", "msg_id": 2, "echo": echo},
            {"type": "echo_ok", "in_reply_to": 9},
            {"type": "nonsense", "msg_id": 3},
        ]
        requests = "".join(json.dumps({"src": "c1", "dest": "n1", "body": body}) + "\n" for body in bodies)
        done = run([folder / "node"], input=requests)
        self.assertEqual((done.returncode, done.stderr), (0, ""))
        replies = [
            {"type": "init_ok", "in_reply_to": 1},
            {"type": "echo_ok", "in_reply_to": 2, "echo": echo},
            {"type": "error", "in_reply_to": 3, "code": 10, "text": "no handler for nonsense"},
        ]
        expected = [{"src": "n1", "dest": "c1", "body": body} for body in replies]
        self.assertEqual([json.loads(line) for line in done.stdout.splitlines()], expected)

    def test_a_glomers_call_ends_once_with_its_reply_or_a_timeout(self) -> None:
        folder = build(with_relay(self.language), self.folder / "glomers")
        ours, theirs = socket.socketpair()
        with theirs:
            node = subprocess.Popen([folder / "node"], stdin=theirs, stdout=theirs)
        self.addCleanup(node.wait)
        self.addCleanup(node.kill)
        tester = Lines(self, ours)

        def send(**body: object) -> None:
            tester.send(json.dumps({"src": "n0", "dest": "n1", "body": body}))

        def receive() -> dict:
            return json.loads(tester.stream.readline())["body"]

        send(type="init", msg_id=1, node_id="n1", node_ids=["n0", "n1"])
        receive()
        send(type="relay", msg_id=2, ms=600_000)
        patient = receive()["msg_id"]
        send(type="relay", msg_id=3, ms=10)
        hasty = receive()["msg_id"]
        self.assertEqual(receive(), {"type": "relay_ok", "in_reply_to": 3, "got": "error"})
        send(type="late", in_reply_to=hasty)
        send(type="ping_ok", in_reply_to=patient)
        self.assertEqual(receive(), {"type": "relay_ok", "in_reply_to": 2, "got": "ping_ok"})

    def test_messages_arrive_in_order_in_both_directions(self) -> None:
        masters = [self.start_probe(1)[1], self.start_probe(0)[1]][::-1]
        texts = [*map(str, range(300)), "", " a  b\r", "hello 7", "é😀" * 50_000]
        for own_id, master in enumerate(masters):
            master.expect(f"up {1 - own_id}")
        for own_id, master in enumerate(masters):
            master.send(*(f"send {1 - own_id} {text}" for text in texts))
            masters[1 - own_id].expect(*(f"message {own_id} {text}" for text in texts))

    def test_a_peer_is_down_after_its_last_message_and_up_after_its_restart(self) -> None:
        masters = [self.start_probe(own_id)[1] for own_id in (0, 1)]
        masters[0].expect("up 1")
        masters[1].expect("up 0")
        last = "x" * 500_000  # too much to leave the process unless the crash waits for it
        for victim, survivor in ((0, 1), (1, 0)):
            masters[victim].send(f"crash {survivor} {last}")
            masters[survivor].expect(f"message {victim} {last}", f"down {victim}")
            masters[survivor].send(f"send {victim} dropped", "peers 0 ")
            masters[survivor].expect("peers ")
            self.assertEqual(masters[victim].stream.read(), b"")
            masters[victim] = self.start_probe(victim)[1]
            masters[survivor].expect(f"up {victim}")
            masters[survivor].send(f"send {victim} again")
            masters[victim].expect(f"up {survivor}", f"message {survivor} again")

    def test_split_and_merged_writes_give_whole_messages(self) -> None:
        _, master = self.start_probe(0)
        peer = Lines.to(self, PEER_PORT)
        peer.expect("hello 0")
        for byte in "hello 5\né😀\n".encode():
            peer.socket.sendall(bytes([byte]))
            time.sleep(0.005)  # This makes separate reads likely. The result must not depend on it.
        peer.socket.sendall(b"a\nb\nunfinished")
        peer.close()
        master.expect("up 5", "message 5 é😀", "message 5 a", "message 5 b", "down 5")

    def test_a_peer_that_does_not_read_blocks_nothing_and_is_dropped(self) -> None:
        _, master = self.start_probe(0)
        self.join(master, 1)
        other = self.join(master, 2)
        for _ in range(64):
            master.send("send 1 " + "x" * (1 << 20), "send 2 ping")
            other.expect("ping")
        master.expect("down 1")

    def test_a_new_connection_replaces_the_old_one(self) -> None:
        _, master = self.start_probe(0)
        old = self.join(master, 1)
        new = Lines.to(self, PEER_PORT)
        new.send("hello 1")
        master.expect("down 1", "up 1")
        self.assertEqual(old.stream.read(), b"")
        stranger = Lines.to(self, PEER_PORT)
        stranger.send("GET / HTTP/1.1")
        self.assertIn(stranger.stream.read(), (b"", b"hello 0\n"))
        master.send("send 1 hi", "peers 0 ")
        new.expect("hello 0", "hi")
        master.expect("peers 1")

    def test_timers_and_messages_to_self(self) -> None:
        _, master = self.start_probe(0)
        master.send("send 0 note")
        master.expect("message 0 note")
        began = time.monotonic()
        master.send("after 60000 late", "cancel 0 cancelled", "after 100 soon")
        master.expect("timer soon")
        self.assertGreaterEqual(time.monotonic() - began, 0.1)

    def test_the_journal_survives_crashes_and_drops_a_torn_record(self) -> None:
        journal = self.probe / "server-0.journal"
        self.addCleanup(journal.unlink)
        for recovered, record in (("", "a é"), ("a é", ""), ("a é|", "b\r"), ("a é||b\r", "c")):
            process, master = self.start_probe(0, recovered)
            master.send(f"append 0 {record}", "peers 0 ")
            master.expect("peers ")
            process.kill()
            process.wait()
            with journal.open("ab") as file:
                file.write("torn é".encode()[:-1])


class Go(StarterTests, WithFolder):
    language, tool = "go", "go"


class Java(StarterTests, WithFolder):
    language, tool = "java", "javac"


class Python(StarterTests, WithFolder):
    language, tool = "python", "python3"


class Rust(StarterTests, WithFolder):
    language, tool = "rust", "rustc"


class Files(unittest.TestCase):
    def test_every_language_and_lab_is_tested(self) -> None:
        self.assertEqual({tests.language for tests in StarterTests.__subclasses__()}, set(starters.LANGUAGES))
        labs = {path.parent.name for path in CHECKOUT.glob("labs/*/README.md")}
        # test_system_labs.py has the starters of the last one.
        self.assertEqual(labs, {*SCRIPTS, "glomers", "shards"})

    def test_a_handout_has_one_language_and_only_its_own_lab(self) -> None:
        sources = {name for name in starters.files("bayou", "go") if "." in name[1:]}
        self.assertEqual(sources, {"client.go", "go.mod", "loop.go", "main.go", "net.go", "peers.go"})
        self.assertNotIn("peers.go", starters.files("chatroom", "go"))

    def test_unknown_labs_and_languages(self) -> None:
        self.assertEqual(starters.files("my-own-lab", "go"), {})
        with self.assertRaisesRegex(ValueError, "'cobol'; choose one of python, go, java, rust"):
            starters.files("paxos", "cobol")
