#!/usr/bin/env python3
"""status_relay.py ADDRESS PORT: serves the status from a box's local control port by HTTP, on port 8081."""

import contextlib
import socket
import sys

listener = socket.create_server((sys.argv[1], 8081))
while True:
    with contextlib.suppress(OSError), listener.accept()[0] as client:
        client.settimeout(2)
        client.recv(4096)
        with socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=2) as control:
            control.sendall(b"status\n")
            client.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + control.makefile("rb").readline())
