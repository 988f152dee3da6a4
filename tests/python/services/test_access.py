"""Only a server's owner controls it. The owner and the stranger are two real users, and neither is root."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import socket
import ssl
import subprocess
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path

from consul_support import LIMIT_SECONDS, OVID
from grading_support import wait_for

ROOT, OWNER, STRANGER, NOBODY = 0, 61_001, 61_002, 65_534
TOKEN = "a-token-of-the-control-port"
OTHER_USER = f"comes from user {STRANGER}, and the server belongs to user {OWNER}"


@contextlib.contextmanager
def connection(user: int, host: str, port: int) -> Iterator[socket.socket]:
    """A socket belongs to the user who creates it."""
    os.seteuid(user)
    try:
        client = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    finally:
        os.seteuid(ROOT)
    with client:
        client.settimeout(LIMIT_SECONDS)
        client.connect((host, port))
        yield client


def exchange(user: int, host: str, port: int, text: str, *, hang_up: bool = True) -> str:
    """Returns all that the server sends. Without `hang_up`, it is the server that must end the connection."""
    received = b""
    with connection(user, host, port) as client, contextlib.suppress(ConnectionError):
        with contextlib.suppress(OSError):
            client.sendall(text.encode())
            if hang_up:
                client.shutdown(socket.SHUT_WR)
        while part := client.recv(65_536):
            received += part
    return received.decode()


@unittest.skipUnless(os.geteuid() == 0, "only root can act as two users")
class AccessCase(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.folder)
        self.folder.chmod(0o755)
        os.chown(self.folder, OWNER, OWNER)
        # The number of a port that this test holds makes its address unique.
        reserved = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(reserved.close)
        self.port = reserved.getsockname()[1]
        self.host = f"127.{self.port // 256}.{self.port % 256}.1"
        # Other users may be unable to enter the checkout.
        self.program = os.open(OVID, os.O_RDONLY)
        self.addCleanup(os.close, self.program)

    def spawn(self, user: int, line: str, output: int, variables: dict[str, str]) -> subprocess.Popen[str]:
        words = [f"/proc/self/fd/{self.program}" if word == "ovid" else word for word in line.split()]
        return subprocess.Popen(
            words,
            cwd=self.folder,
            env={"PATH": os.defpath, "OVID_SERVER_USER": str(OWNER), **variables},
            user=user,
            group=user,
            extra_groups=[],
            pass_fds=[self.program],
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output if output != subprocess.PIPE else subprocess.STDOUT,
            text=True,
        )

    def run_as(self, user: int, line: str, given: str = "", **variables: str) -> tuple[int, str]:
        with self.spawn(user, line, subprocess.PIPE, variables) as process:
            try:
                output = process.communicate(given, LIMIT_SECONDS)[0]
            finally:
                process.kill()
        return process.returncode, output

    def succeeds(self, user: int, line: str, given: str = "", **variables: str) -> str:
        status, output = self.run_as(user, line, given, **variables)
        self.assertEqual(status, 0, output)
        return output

    def fails(self, user: int, line: str, *parts: str, **variables: str) -> None:
        status, output = self.run_as(user, line, **variables)
        self.assertNotEqual(status, 0, output)
        for part in parts:
            self.assertIn(part, output)

    def serve(self, line: str, port: int, user: int = OWNER, **variables: str) -> None:
        """Starts a server that logs everything, and waits until it listens at `port`."""
        with (self.folder / "log").open("a") as log:
            process = self.spawn(user, line, log.fileno(), {"RUST_LOG": "trace", **variables})
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)

        def is_listening() -> bool:
            self.assertIsNone(process.poll(), self.log())
            with contextlib.suppress(ConnectionError), connection(ROOT, self.host, port):
                return True
            return False

        self.assertTrue(wait_for(is_listening, LIMIT_SECONDS), self.log())

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text)
        (self.folder / name).chmod(0o644)

    def write_grid(self, **settings: object) -> None:
        on = f"{self.host}:4000"
        entries = {
            "store": {"type": "kvs", "replicas": 1, "box": on},
            "box": {"type": "box", "box": on, "attrs": settings},
        }
        self.write("grid.json", json.dumps(entries))

    def serve_grid(self, port: int = 14000, **variables: str) -> None:
        self.serve(f"ovid grid run grid.json {self.host}:4000", port, OWNER, **variables)


class ControlPort(AccessCase):
    def test_only_the_owner_and_root_get_in(self) -> None:
        self.write_grid()
        self.serve_grid()
        attach = "ovid grid attach grid.json store --linger 0"
        self.assertEqual(self.succeeds(OWNER, attach, "put city Tomis\n"), "ok\n")
        self.assertEqual(self.succeeds(ROOT, attach, "get city\n"), "value Tomis\n")
        for line in (attach, "ovid grid reload", "ovid grid status"):
            self.fails(STRANGER, line, OTHER_USER, "OVID_CONTROL_TOKEN")
            self.fails(STRANGER, line, OTHER_USER, OVID_CONTROL_TOKEN=TOKEN)
        # The kernel attributes a closed socket to root.
        for _ in range(50):
            with connection(STRANGER, self.host, 14000) as client:
                client.sendall(b"stop\n")
        self.assertIn(" reloaded ", self.succeeds(OWNER, "ovid grid reload"))

    def test_an_ipv6_socket_has_a_user_too(self) -> None:
        self.write_grid()
        self.serve_grid()
        self.assertIn('"agents"', exchange(OWNER, f"::ffff:{self.host}", 14000, "status\n"))
        self.assertIn(OTHER_USER, exchange(STRANGER, f"::ffff:{self.host}", 14000, "status\n"))

    def test_users_without_an_id_in_the_servers_namespace_are_not_its_owner(self) -> None:
        self.write_grid()
        namespace = f"unshare --user --map-user={NOBODY} --map-group={NOBODY}"
        self.serve(f"{namespace} ovid grid run grid.json {self.host}:4000", 14000)
        self.assertIn("error denied", exchange(STRANGER, self.host, 14000, "status\n"))

    def test_the_token_admits_a_stranger_and_is_never_logged(self) -> None:
        self.write_grid()
        self.serve_grid(OVID_CONTROL_TOKEN=TOKEN)
        self.fails(STRANGER, "ovid grid reload", OTHER_USER, "the server's token")
        self.fails(STRANGER, "ovid grid reload", "the token is wrong", OVID_CONTROL_TOKEN=TOKEN[:-1])
        self.succeeds(STRANGER, "ovid grid reload", OVID_CONTROL_TOKEN=TOKEN)
        self.succeeds(OWNER, "ovid grid reload")
        replies = exchange(
            STRANGER, self.host, 14000, f"auth {TOKEN}\n{TOKEN}\nattach store-1\n"
        ).splitlines()
        self.assertEqual(replies[::2], ["authenticated", "attached store-1"])
        self.assertIn("error denied", exchange(STRANGER, self.host, 14000, TOKEN * 99, hang_up=False))
        self.assertNotIn(TOKEN[:-1], self.log())

    def test_a_first_line_that_is_no_command_closes_the_connection(self) -> None:
        self.write_grid()
        self.serve_grid()
        heads = [f"{method} / HTTP/1.1\r\n" for method in ("PUT", "POST", "check", "attach", "auth")]
        for head in [*heads, "hello\n", "\r\n\nhello\n", f"PUT /{'x' * 5_000_000} HTTP/1.1\r\n"]:
            reply = exchange(OWNER, self.host, 14000, f"{head}\r\nstop\n", hang_up=False)
            self.assertRegex(reply, r"\Aerror [^\n]*\n\Z", head[:20])
        replies = exchange(OWNER, self.host, 14000, "\nstatus\nhello\nstatus\n").splitlines()
        self.assertEqual([reply[:6] for reply in replies], ['{"box"', "error ", '{"box"'])

    def test_strangers_do_not_displace_the_owners_sessions(self) -> None:
        self.write_grid()
        self.serve_grid()
        with connection(OWNER, self.host, 14000) as session, contextlib.ExitStack() as strangers:
            for _ in range(300):
                strangers.enter_context(connection(STRANGER, self.host, 14000))
            self.succeeds(OWNER, "ovid grid reload")
            session.sendall(b"status\n")
            self.assertEqual(session.recv(6), b'{"box"')

    def test_the_chats_admin_is_its_owner(self) -> None:
        nodes = [{"id": 1, "host": self.host, "internalPort": 4000, "clientPort": 4200}]
        self.write("nodes.conf", json.dumps({"groupTag": "chat", "nodes": nodes}))
        self.serve("ovid chat serve --id 1", 4200)
        self.assertTrue(wait_for(lambda: self.run_as(OWNER, "ovid chat admin invite")[0] == 0, LIMIT_SECONDS))
        self.fails(STRANGER, "ovid chat admin reset-password ann", OTHER_USER, "OVID_CONTROL_TOKEN")
        self.assertNotIn(self.succeeds(OWNER, "ovid chat admin invite").split()[0], self.log())


class Chat(AccessCase):
    def http(self, user: int, route: str, **body: object) -> str:
        text = json.dumps(body) if body else ""
        head = f"{route} HTTP/1.0\r\ncontent-type: application/json\r\ncontent-length: {len(text)}"
        return exchange(user, self.host, 8080, f"{head}\r\n\r\n{text}", hang_up=False)

    def register(self, user: int, nick: str, password: str, **more: str) -> str:
        return self.http(user, "POST /v1/session", nick=nick, password=password, register=True, **more)

    def test_a_file_without_secrets_or_accounts_admits_nobody_without_a_code(self) -> None:
        nodes = [{"id": 1, "host": self.host, "internalPort": 4000, "clientPort": 4200}]
        self.write("nodes.conf", json.dumps({"groupTag": "chat", "nodes": nodes}))
        self.serve(f"ovid chat serve --id 1 --http {self.host}:8080 --irc {self.host}:6667", 8080)
        code = self.succeeds(OWNER, "ovid chat admin invite --uses 2").split()[0]
        self.assertIn("at least 8 characters", self.register(OWNER, "ann", "short", invitation=code))
        self.assertIn(" 201 ", self.register(OWNER, "ann", "open sesame", invitation=code))

        # The refusal does not tell whether the name exists.
        for nick in ("eve", "ann"):
            self.assertRegex(self.register(STRANGER, nick, "a long guess"), r"(?s) 403 .*chat admin invite")
        for path in ("people", "channels", "conversations", "people/ann/messages", "export", "events"):
            self.assertIn(" 401 ", self.http(STRANGER, f"GET /v1/{path}"), path)
        lines = "LIST\r\nWHO *\r\nPASS register:a-long-guess\r\nNICK eve\r\nUSER e 0 * e\r\n"
        reply = exchange(STRANGER, self.host, 6667, lines, hang_up=False)
        self.assertIn("needs an invitation code", reply)
        self.assertNotRegex(reply, r"\bann\b")
        export = f"ovid chat export --server {self.host}:4200 --user ann"
        self.fails(STRANGER, export, "wrong", OVID_CHAT_PASSWORD="a long guess")
        self.assertEqual(self.succeeds(OWNER, "ovid chat admin users"), "ann\n")
        self.assertIn(" 201 ", self.register(STRANGER, "eve", "a long guess", invitation=code))

    def test_the_secret_of_clients_does_not_admit_a_cluster(self) -> None:
        def write(name: str, port: int, **fields: object) -> None:
            nodes = [{"id": 1, "host": self.host, "internalPort": 4000 + port, "clientPort": 4200 + port}]
            file = {"groupTag": name, "discoveryPort": 8888 + port, "nodes": nodes, **fields}
            self.write(f"{name}.conf", json.dumps(file))

        write("west", 0, secret="for-clients")
        self.serve("ovid chat serve --nodes west.conf --id 1", 4200)
        self.succeeds(OWNER, "ovid chat admin --nodes west.conf users")
        (self.folder / "east").mkdir()
        os.chown(self.folder / "east", STRANGER, STRANGER)
        east = f"ovid chat serve --nodes east.conf --id 1 --data east --http {self.host}:8080"
        clusters = {"west": [f"{self.host}:4200"]}
        write("east", 1, secret="for-clients", clusters=clusters)
        self.fails(STRANGER, east, "clusterSecret: is missing", "give all clusters the same")
        write("east", 1, clusterSecret="for-clients", clusters=clusters, accounts={"registration": "open"})
        self.serve(east, 8080, STRANGER)
        self.register(STRANGER, "bob", "a long guess")
        self.assertTrue(wait_for(lambda: "claims to be another cluster" in self.log(), LIMIT_SECONDS))
        self.assertNotIn("another cluster has connected", self.log())


class Links(AccessCase):
    def link_of_stranger(self, **settings: object) -> bool:
        """Whether the box reads from a stranger's connection to its port for links."""
        self.write_grid(**settings)
        self.serve_grid()
        exchange(STRANGER, self.host, 4000, "hello\n", hang_up=False)
        return "link refused" not in self.log()

    def test_another_user_cannot_pose_as_a_box(self) -> None:
        self.assertFalse(self.link_of_stranger())
        self.assertIn('"plain": true', self.log())

    def test_plain_allows_boxes_of_several_users(self) -> None:
        self.assertTrue(self.link_of_stranger(plain=True))

    def test_a_box_outside_loopback_needs_tls_or_plain(self) -> None:
        self.host = "192.0.2.1"
        self.write_grid()
        for line in ("ovid grid check", f"ovid grid run grid.json {self.host}:4000"):
            self.fails(OWNER, line, "its links are not encrypted", '"plain": true')
        self.write_grid(plain=True)
        self.succeeds(OWNER, "ovid grid check")


class Certificates(AccessCase):
    def is_trusted(self, folder: str) -> bool:
        context = ssl.create_default_context(cafile=self.folder / folder / "authority.pem")
        with connection(OWNER, self.host, 8443) as client, contextlib.suppress(ssl.SSLCertVerificationError):
            context.wrap_socket(client, server_hostname=self.host).close()
            return True
        return False

    def test_renewed_files_are_used_once_they_fit_together(self) -> None:
        for folder in ("old", "new"):
            self.succeeds(OWNER, f"ovid cert --out {folder} --name {self.host}")
        self.succeeds(OWNER, "cp -r old tls")
        files = {name: f"tls/{name}.pem" for name in ("certificate", "key", "authority")}
        self.write_grid(tls={**files, "links": True}, http={"at": f"{self.host}:8443", "tls": True})
        self.serve_grid(8443)
        self.succeeds(OWNER, "cp new/certificate.pem tls")
        self.assertTrue(wait_for(lambda: "the old ones stay in use" in self.log(), LIMIT_SECONDS))
        self.assertTrue(self.is_trusted("old"))
        self.succeeds(OWNER, "cp new/key.pem new/authority.pem tls")
        self.assertTrue(wait_for(lambda: self.is_trusted("new"), LIMIT_SECONDS), self.log())
        self.assertFalse(self.is_trusted("old"))

        context = ssl.create_default_context(cafile=self.folder / "new/authority.pem")
        context.load_cert_chain(self.folder / "new/certificate.pem", self.folder / "new/key.pem")
        # In TLS 1.2, the handshake also fails for the client if the server rejects its certificate.
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        with connection(OWNER, self.host, 4000) as link:
            context.wrap_socket(link, server_hostname=self.host).close()
        self.assertNotIn((self.folder / "new/key.pem").read_text().splitlines()[1], self.log())


class Herd(AccessCase):
    def serve_node(self, flags: str) -> None:
        ports = f"--listen {self.host} --http {self.host}:8080 --irc {self.host}:6667"
        self.serve(f"ovid herd serve --nick ann --data data {ports} {flags}", 8080)
        self.succeeds(OWNER, self.herd("found", "--private den"))
        self.succeeds(OWNER, self.herd("say", "den hello"))

    def herd(self, verb: str, words: str = "") -> str:
        return f"ovid herd {verb} --http {self.host}:8080 {words}"

    def http(self, user: int, route: str, body: str = "", header: str = "") -> str:
        head = f"{route} HTTP/1.0\r\n{header}content-type: application/json\r\ncontent-length: {len(body)}"
        return exchange(user, self.host, 8080, f"{head}\r\n\r\n{body}", hang_up=False)

    def irc(self, user: int, first: str = "") -> str:
        return exchange(user, self.host, 6667, f"{first}NICK ann\r\nUSER a 0 * a\r\nQUIT\r\n", hang_up=False)

    def test_without_a_password_every_port_is_the_owners(self) -> None:
        self.serve_node(f"--control {self.host}:8888")
        self.assertIn("hello", self.succeeds(ROOT, self.herd("log", "den")))
        for verb, words in (("log", "den"), ("invite", "den"), ("say", "den hi"), ("status", "")):
            self.fails(STRANGER, self.herd(verb, words), "belongs to another user", "--password")
        self.assertIn(" 201 ", self.http(OWNER, "POST /v1/session", "{}"))
        self.assertIn(" 403 ", self.http(STRANGER, "POST /v1/session", "{}"))
        self.assertIn(" 403 ", self.http(OWNER, "POST /v1/command", "status", "via: 1.1 proxy\r\n"))
        self.assertIn(" 400 ", self.http(STRANGER, "POST /v1/command", "status", ":owner: yes\r\n"))
        self.assertIn(" 001 ann ", self.irc(OWNER))
        self.assertRegex(self.irc(STRANGER), r"\AERROR :[^\n]*--password\r\n\Z")
        follow = '{"add_group": "tea"}\n\n'
        self.assertIn("belongs to another user", exchange(STRANGER, self.host, 8888, follow))
        self.assertNotIn("tea", self.succeeds(OWNER, self.herd("groups")))
        exchange(OWNER, self.host, 8888, follow)
        self.assertIn("tea", self.succeeds(OWNER, self.herd("groups")))

    def test_the_password_admits_a_stranger_and_no_key_is_logged(self) -> None:
        password = "open sesame: now"
        self.write("password", password + "\n")
        self.serve_node("--password password")
        self.fails(STRANGER, self.herd("log", "den"), "OVID_HERD_PASSWORD")
        self.fails(STRANGER, self.herd("log", "den"), "OVID_HERD_PASSWORD", OVID_HERD_PASSWORD="wrong")
        invitation = self.succeeds(STRANGER, self.herd("invite", "den"), OVID_HERD_PASSWORD=password).split()[
            0
        ]
        self.assertIn(" 001 ann ", self.irc(STRANGER, f"PASS :{password}\r\n"))
        self.assertNotIn(" 001 ann ", self.irc(STRANGER))
        self.assertIn(
            " 201 ", self.http(STRANGER, "POST /v1/session", json.dumps({"server_password": password}))
        )
        self.http(OWNER, f"PUT /v1/channels/{invitation}")
        key = (self.folder / "data/herd.key").read_text().split()[-1]
        for secret in (password, invitation[-30:], key):
            self.assertNotIn(secret, self.log())
