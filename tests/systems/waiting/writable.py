"""Waits for a second, with a `select` that always finds a writable socket."""

import select
import socket
import time

near, far = socket.socketpair()
end = time.monotonic() + 1
while time.monotonic() < end:
    select.select([near], [near], [], 0.1)
