"""What the tests of hosts and their controls share."""

import textwrap

from systems import InFolder

# Replies with the value of a Python expression.
SERVER = """import os, signal, socket, sys, time
def reaches(name):
    with socket.socket() as other:
        other.settimeout(0.2)
        return other.connect_ex((name, 80)) == 0
def save(name, syncs=False):
    with open(name, "w") as file:
        print("data", file=file, flush=True)
        if syncs:
            os.fsync(file)
signal.signal(signal.SIGTERM, lambda *_: (time.sleep(1), save("farewell"), sys.exit(3)))
listener = socket.create_server(("", 80))
while True:
    with listener.accept()[0] as peer:
        try:
            peer.sendall(str(eval(peer.recv(999) or "0")).encode())
        except ConnectionError:
            pass
"""
PRELUDE = """import os, socket, subprocess, time
def control(*words, status=0):
    done = subprocess.run(["ovid-control", *words], capture_output=True, text=True)
    assert done.returncode == status, done
    return done.stderr if status else done.stdout
def ask(name, expression="'up'", port=80):
    try:
        with socket.create_connection((name, port), 0.5) as server:
            server.sendall(expression.encode())
            return server.recv(999).decode()
    except ConnectionError:
        return "refused"
    except socket.timeout:
        return "silent"
def same(found, expected):
    assert found == expected, found
"""
RUN = "run = 'exec python3 -S server.py'"


class WithServers(InFolder):
    def system(self, script, servers="", top=""):
        self.put("server.py", SERVER)
        self.put("suite.py", PRELUDE + textwrap.dedent(script))
        self.put(
            "system.toml", f"{top}\n[[servers]]\n{RUN}\n{servers}\n[test]\nonce = 'python3 -S suite.py'\n"
        )

    def passes(self, *words, **options):
        text = self.ovid("--seed", 1, "--json", "report.json", *words, status=0, **options)
        self.assertIn('"repeatable": true', (self.folder / "report.json").read_text(), text)
        return text
