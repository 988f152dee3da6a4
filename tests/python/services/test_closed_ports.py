"""Ports are their owner's until a setting admits others, and a command checks who listens. All users are real."""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import platform
import re
import shutil
import socket
import threading
import unittest
from collections.abc import Iterator

from consul_support import LIMIT_SECONDS
from grading_support import CHECKOUT, wait_for

from services.test_access import (
    NOBODY,
    OTHER_USER,
    OWNER,
    ROOT,
    STRANGER,
    TOKEN,
    AccessCase,
    connection,
    exchange,
)

SYSTEM_ACCOUNT = 1
LIBC = ctypes.CDLL(None)
KERNEL = tuple(map(int, re.findall(r"\d+", platform.release())[:2]))


class Case(AccessCase):
    def http(self, user: int, port: int, route: str, header: str = "", body: str = "") -> str:
        head = f"{route} HTTP/1.0\r\n{header}content-length: {len(body)}"
        return exchange(user, self.host, port, f"{head}\r\n\r\n{body}", hang_up=False)

    def serve_agents(self, port: int, **entries: dict[str, object]) -> None:
        on = {"box": f"{self.host}:4000"}
        self.write("grid.json", json.dumps({name: {**entry, **on} for name, entry in entries.items()}))
        self.serve_grid(port)

    def await_log(self, text: str) -> None:
        self.assertTrue(wait_for(lambda: text in self.log(), LIMIT_SECONDS), self.log())

    def assert_is_sent_nothing(self, port: int) -> None:
        """Waits until the server dials a stranger who has taken a peer's port."""
        with self.impostor(port) as received:
            self.assertTrue(wait_for(lambda: received, LIMIT_SECONDS), self.log())
        self.assertEqual(set(received), {b""})

    @contextlib.contextmanager
    def impostor(self, port: int, user: int = STRANGER, *, accepts: bool = True) -> Iterator[list[bytes]]:
        """Listens as `user`. At the end, the list has what each client has sent first."""
        received: list[bytes] = []
        os.seteuid(user)
        try:
            listener = socket.create_server((self.host, port))
        finally:
            os.seteuid(ROOT)
        # This hides the socket from a lookup that names no device.
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")

        def serve() -> None:
            # An accepted socket belongs to the user who accepts it. This call changes only this thread, but
            # any `seteuid` undoes it, so a test must not create a user's socket meanwhile.
            LIBC.setfsuid(user)
            with contextlib.suppress(OSError):
                while True:
                    with listener.accept()[0] as client:
                        received.append(client.recv(65_536))

        thread = threading.Thread(target=serve)
        with listener:
            if accepts:
                thread.start()
            try:
                yield received
            finally:
                if not accepts:
                    listener.setblocking(False)
                    thread.start()
                    thread.join()
                listener.shutdown(socket.SHUT_RDWR)
                thread.join()


class HttpPorts(Case):
    def serve_store(self, **access: object) -> None:
        store = {"type": "kvs", "replicas": 1, "attrs": {"http": f"{self.host}:8511", **access}}
        page = {"type": "box", "attrs": {"http": {"at": f"{self.host}:8031", **access}}}
        self.serve_agents(8511, store=store, page=page)
        self.await_log("status page at=")

    def test_the_store_and_the_status_page_are_the_owners(self) -> None:
        self.serve_store()
        self.assertIn(" 200 ", self.http(OWNER, 8511, "PUT /v1/kv/password", body="sesame"))
        routes = [(8511, "GET /v1/kv/password?raw"), (8511, "DELETE /v1/kv/?recurse"), (8031, "GET /metrics")]
        for port, route in routes:
            self.assertRegex(self.http(STRANGER, port, route), r"(?s) 403 .*tokens.*admit_all")
            self.assertIn(" 403 ", self.http(OWNER, port, route, "x-forwarded-for: 192.0.2.1\r\n"))
        self.assertIn("sesame", self.http(ROOT, 8511, "GET /v1/kv/password?raw"))
        self.assertIn("ovid_problems", self.http(OWNER, 8031, "GET /metrics"))

    def test_admit_all_opens_them(self) -> None:
        self.serve_store(admit_all=True)
        self.assertIn(" 200 ", self.http(STRANGER, 8511, "PUT /v1/kv/city", body="Tomis"))
        self.assertIn(" 200 ", self.http(STRANGER, 8031, "GET /status"))

    def test_a_token_admits_whoever_has_it(self) -> None:
        self.serve_store(tokens=[TOKEN])
        for port, route in ((8511, "PUT /v1/kv/city"), (8031, "GET /status")):
            self.assertIn(" 200 ", self.http(STRANGER, port, route, f"authorization: Bearer {TOKEN}\r\n"))
            self.assertIn(" 401 ", self.http(STRANGER, port, route))

    def test_a_commands_page_is_its_users(self) -> None:
        (self.folder / "store").mkdir()
        self.host = "127.0.0.1"
        with socket.create_server((self.host, 0)) as free:
            port = free.getsockname()[1]
        self.serve(f"ovid maelstrom serve --port {port}", port)
        self.assertIn(" 200 ", self.http(OWNER, port, "GET /"))
        self.assertRegex(self.http(STRANGER, port, "GET /"), r"(?s) 403 .*another user")


class AgentPorts(Case):
    def test_an_irc_server_needs_a_password_or_admit_all_for_others(self) -> None:
        def server(port: int, **attrs: object) -> dict[str, object]:
            ports = {"at": f"{self.host}:{port}", "http": f"{self.host}:{port + 1}"}
            return {"type": "irc", "attrs": {**ports, **attrs}}

        self.serve_agents(6021, a=server(6000), b=server(6010, admit_all=True), c=server(6020, password="pw"))
        hello = "PASS pw\r\nNICK ann\r\nUSER a 0 * a\r\nQUIT\r\n"
        self.assertIn("admit_all", exchange(STRANGER, self.host, 6000, hello, hang_up=False))
        self.assertIn(" 403 ", self.http(STRANGER, 6001, "GET /"))
        for user, port in ((OWNER, 6000), (STRANGER, 6010), (STRANGER, 6020)):
            self.assertIn(" 001 ann ", exchange(user, self.host, port, hello, hang_up=False))
            self.assertIn(" 200 ", self.http(user, port + 1, "GET /"))

    def test_a_box_neither_admits_nor_dials_another_users_peers(self) -> None:
        overlay = {"at": f"{self.host}:4241", "join": [f"{self.host}:4242"], "routes": {"peers": 1}}
        entries = {
            "a": {"type": "talk-demo", "box": f"{self.host}:4000", "attrs": {"overlay": overlay}},
            "b": {"type": "dummy", "box": f"{self.host}:4000", "routes": {"all": {"c": 1}}},
            "c": {"type": "dummy", "box": f"{self.host}:3999", "routes": {"all": {"b": 1}}},
        }
        self.write("grid.json", json.dumps(entries))
        self.serve_grid(4241)
        self.assert_is_sent_nothing(3999)
        self.assert_is_sent_nothing(4242)
        self.assertIn(f"the port belongs to user {STRANGER}", self.log())
        self.assertIn('"plain": true', exchange(STRANGER, self.host, 4241, "hello\n", hang_up=False))


class LabServer(Case):
    def serve_lab(self, flags: str = "") -> None:
        self.serve(f"ovid server 1 2 10000 --bind {self.host} --master-bind {self.host} {flags}", 10000)

    def ask(self, user: int, line: str) -> str:
        with connection(user, self.host, 10000) as master, master.makefile() as replies:
            master.sendall(f"{line}\n".encode())
            return replies.readline()

    def fire_and_forget(self, user: int, line: str) -> None:
        with connection(user, self.host, 10000) as master:
            master.sendall(f"{line}\n".encode())

    def test_only_the_owner_and_root_are_masters_or_peers(self) -> None:
        self.serve_lab()
        self.assert_is_sent_nothing(3000)
        self.assertRegex(self.ask(STRANGER, "crash"), f"^error denied: .*{OTHER_USER}.*--admit-all")
        for _ in range(50):
            self.fire_and_forget(STRANGER, "crash")
        self.assertEqual(exchange(STRANGER, self.host, 3001, "ping 0\nmsg 0 forged\n", hang_up=False), "")
        self.assertEqual(self.ask(ROOT, "alive"), "alive 1\n")
        self.assertNotIn("forged", self.ask(OWNER, "get"))

    @unittest.skipIf(KERNEL < (6, 17), "this kernel forgets the user of a closed socket")
    def test_the_owner_may_close_at_once(self) -> None:
        self.serve_lab()
        for user in (OWNER, ROOT):
            # The kernel knows the user for about 40 ms, which a busy machine can miss.
            def has_arrived(user: int = user) -> bool:
                self.fire_and_forget(user, f"broadcast from {user}")
                return f"from {user}" in self.ask(OWNER, "get")

            self.assertTrue(wait_for(has_arrived, LIMIT_SECONDS))

    def test_the_other_labs_are_closed_too(self) -> None:
        self.serve_lab("--lab paxos")
        self.assertIn(OTHER_USER, self.ask(STRANGER, "crash"))

    def test_admit_all_opens_both_ports(self) -> None:
        self.serve_lab("--admit-all")
        self.assertEqual(self.ask(STRANGER, "alive"), "alive 1\n")
        with connection(STRANGER, self.host, 3001) as link:
            link.sendall(b"ping 0\n")
            self.assertEqual(link.recv(7), b"ping 1\n")


class Commands(Case):
    def commands(self) -> list[tuple[int, str]]:
        self.write_grid()
        nodes = [{"id": 1, "host": self.host, "internalPort": 4000, "clientPort": 4200}]
        self.write("nodes.conf", json.dumps({"groupTag": "chat", "nodes": nodes}))
        return [
            (14000, "ovid chat admin invite"),
            (14000, "ovid grid attach grid.json store"),
            (14000, "ovid grid reload"),
            (14000, "ovid grid status"),
            (8500, f"ovid gossip kv get city --http {self.host}:8500 --token {TOKEN}"),
            (8080, f"ovid herd status --http {self.host}:8080"),
            (4200, f"ovid chat export --server {self.host}:4200 --user ann"),
        ]

    def test_no_byte_reaches_another_users_port(self) -> None:
        for index, (port, line) in enumerate(self.commands()):
            with self.subTest(line):
                with self.impostor(port, accepts=index % 2 == 0) as received:
                    remedy = f"OVID_SERVER_USER={STRANGER}"
                    self.fails(OWNER, line, remedy, OVID_CONTROL_TOKEN=TOKEN, OVID_CHAT_PASSWORD="sesame")
                self.assertLessEqual(set(received), {b""})

    def test_who_is_trusted(self) -> None:
        python_client = self.python_client()
        for caller, server, variables, is_trusted in (
            (OWNER, OWNER, {}, True),
            (OWNER, ROOT, {}, True),
            (OWNER, SYSTEM_ACCOUNT, {}, True),
            (OWNER, NOBODY, {}, False),
            (OWNER, NOBODY, {"OVID_SERVER_USER": "nobody"}, True),
            (OWNER, STRANGER, {"OVID_SERVER_USER": f"ann,{STRANGER}"}, True),
            (OWNER, STRANGER, {"SUDO_UID": str(STRANGER)}, False),
            (ROOT, STRANGER, {"SUDO_UID": str(STRANGER)}, True),
            (ROOT, STRANGER, {}, False),
        ):
            for line in (f"ovid herd status --http {self.host}:8080", python_client):
                with self.subTest(line, caller=caller, server=server, **variables):
                    with self.impostor(8080, server) as received:
                        output = self.run_as(caller, line, **{"OVID_SERVER_USER": "", **variables})[1]
                    self.assertEqual(any(received), is_trusted, output)
                    self.assertEqual("OVID_SERVER_USER=" in output, not is_trusted, output)

    def python_client(self) -> str:
        for name in ("ovid_herd", "ovid_local"):
            shutil.copytree(CHECKOUT / "clients/python/src" / name, self.folder / name, dirs_exist_ok=True)
        self.write("client.py", f"import ovid_herd\novid_herd.connect('{self.host}:8080', timeout=0.1)\n")
        return "python3 client.py"
