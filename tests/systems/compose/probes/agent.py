"""Runs the shell script that each connection sends, and replies with its output. It has no handler for SIGTERM."""

import os
import signal
import socket
import subprocess
import sys
import time


def record(name, value):
    with open(f"/tmp/{name}", "a") as file:
        print(value, file=file)


def stop(number, _frame):
    record("signals", signal.Signals(number).name)
    sys.exit(0)


signal.signal(signal.SIGUSR1, stop)
record("starts", time.time())
time.sleep(int(os.environ.get("DELAY", "0")))
listener = socket.create_server(("", 80))
while True:
    with listener.accept()[0] as peer, peer.makefile() as stream:
        script = stream.read()
        if script.isdigit():
            os._exit(int(script))
        if script:
            done = subprocess.run(
                ["bash", "-c", script], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
            )
            peer.sendall(done.stdout + b"\n")
