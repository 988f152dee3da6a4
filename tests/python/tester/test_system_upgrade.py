"""`ovid test`: what worked in 0.4.0 still works."""

import contextlib
import os
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from unittest import mock

from systems import InFolder

FRAGILE = """faults = ["kill"]
time-limit = 2
fault-interval = 0.3
[servers]
ready = "true"
run = "test -e log && exit 3; while :; do echo entry >>log; sleep 0.3; done"
[test]
once = "sleep 2"
"""
ECHO_CLIENT = """import socket, sys, threading
stream = socket.socket(socket.AF_UNIX)
stream.settimeout(60)
stream.connect(sys.argv[1])
sent = bytes(range(256)) * 4096
def send():
    stream.sendall(sent)
    stream.shutdown(socket.SHUT_WR)
threading.Thread(target=send).start()
assert stream.makefile("rb").read() == sent
"""


class Upgrade(InFolder):
    def test_a_command_on_two_lines_runs_unless_the_second_is_a_command_of_its_own(self):
        self.put("system.toml", '[test]\nonce = """\nflock lock\ntest -e system.toml\n"""\n')
        self.ovid("--seed=1", status=0)
        self.edit("system.toml", "flock lock", "touch lock")
        self.assertRegex(self.ovid("--seed=1", status=2), "system.toml:4: .* second command.* && ")

    @mock.patch.dict(os.environ)
    def test_a_failure_that_was_saved_unasked_needs_a_verdict_only_once_it_is_kept(self):
        del os.environ["OVID_SAVED_FAILURES"]
        self.put("system.toml", FRAGILE)
        self.failure()
        self.assertIn("still fails", self.ovid("--seeds=2", status=1))
        (saved,) = self.folder.glob("ovid-regressions/*")
        self.put("system.toml", "[test]\nonce = 'true'")
        self.assertIn("provisional", self.ovid("--seeds=2", "--junit=junit.xml", status=0))
        self.assertIn("<skipped", (self.folder / "junit.xml").read_text())
        self.ovid("--seeds=2", "--saved-failures=on", status=2)
        self.ovid("--saved", saved, status=2)
        subprocess.run(["git", "init", "-q"], cwd=self.folder, check=True)
        self.ovid("--seeds=2", status=0)
        subprocess.run(["git", "add", saved], cwd=self.folder, check=True)
        self.ovid("--seeds=2", status=2)
        shutil.rmtree(self.folder / ".git")
        self.edit(saved, "provisional = true", "")
        self.ovid("--seeds=2", status=2)

    def test_a_file_may_be_as_large_as_the_disk_allows(self):
        if shutil.disk_usage(self.folder).free < 12 << 30:
            self.skipTest("the disk has too little room")
        self.put("system.toml", '[test]\nonce = "fallocate -l 5G large && rm large"')
        self.ovid("--seed=1", status=0)
        self.edit("system.toml", "[test]", "disk-limit = 4096\n[test]")
        self.assertIn("raise `disk-limit`", self.ovid("--seed=1", status=2))

    def test_the_results_have_the_unchanged_files_of_a_small_project(self):
        def stored(*words):
            said = self.ovid("--seed=1", *words, status=0)
            folder = self.folder / "store/latest/nodes/test"
            return {str(it.relative_to(folder)) for it in folder.rglob("*") if it.is_file()}, said

        self.put("system.toml", '[test]\nonce = "touch new; rm gone"')
        self.put("a/kept", "text")
        self.put("gone", "")
        self.assertEqual(stored()[0], {"new", "a/kept", "system.toml"})
        self.assertEqual((self.folder / "store/latest/nodes/test/a/kept").read_text(), "text")
        self.assertEqual(stored("--node-files=changed")[0], {"new"})
        os.truncate(self.folder / "a/kept", 65 << 20)
        files, said = stored()
        self.assertEqual(files, {"new"})
        self.assertIn("--node-files all", said)
        self.assertEqual(stored("--node-files=all")[0], {"new", "a/kept", "system.toml"})


class MachineSockets(InFolder):
    def bind(self, kind):
        # Hosts have their own /tmp, but see the user's home.
        folder = tempfile.TemporaryDirectory(dir=Path.home())
        self.addCleanup(folder.cleanup)
        self.path = Path(folder.name, "socket")
        bound = socket.socket(socket.AF_UNIX, kind)
        self.addCleanup(bound.close)
        bound.bind(str(self.path))
        bound.settimeout(120)
        return bound

    def run_client(self, program, is_listed=True, status=0):
        self.put("client.py", program)
        listed = f'machine-sockets = ["{self.path}"]' * is_listed
        self.put("system.toml", f'{listed}\n[test]\nonce = "python3 client.py {self.path}"')
        return self.ovid("--seed=1", status=status)

    def test_a_listed_stream_reaches_a_slow_process_of_the_machine(self):
        def echo(stream):
            with stream:
                time.sleep(0.2)
                while data := stream.recv(1 << 16):
                    stream.sendall(data)

        def serve():
            # A seed runs several times.
            while not is_done.is_set():
                with contextlib.suppress(socket.timeout):
                    threading.Thread(target=echo, args=[listener.accept()[0]], daemon=True).start()

        listener = self.bind(socket.SOCK_STREAM)
        listener.listen()
        listener.settimeout(0.1)
        is_done = threading.Event()
        self.addCleanup(is_done.set)
        self.assertIn("`machine-sockets`", self.run_client(ECHO_CLIENT, is_listed=False, status=2))
        server = threading.Thread(target=serve, daemon=True)
        server.start()
        self.run_client(ECHO_CLIENT)
        is_done.set()
        server.join()
        listener.close()
        self.assertIn("ConnectionRefusedError", self.run_client(ECHO_CLIENT, status=1))

    def test_the_last_datagram_arrives(self):
        receiver = self.bind(socket.SOCK_DGRAM)
        self.run_client("import socket, sys; socket.socket(1, 2).sendto(b'bye', sys.argv[1])")
        self.assertEqual(receiver.recv(9), b"bye")
