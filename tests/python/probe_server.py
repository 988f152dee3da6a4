"""A server for the tests of isolation: `probe_server.py <id> <port>`.

`do CODE` executes Python and answers `done`. `show EXPRESSION` answers `= VALUE`, or the name of the exception.
"""

import os
import socket
import sys
import time

WAIT_SECONDS = 20


def listen(port, host="127.0.0.1", **options):
    return socket.create_server((host, port), family=family_of(host), **options)


def dial(port, host="127.0.0.1", **options):
    return socket.create_connection((host, port), WAIT_SECONDS, **options)


def udp(port, host="127.0.0.1"):
    sock = socket.socket(family_of(host), socket.SOCK_DGRAM)
    sock.bind((host, port))
    return sock


def family_of(host):
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def pending(sock):
    """What arrives within a moment."""
    sock.settimeout(0.3)
    try:
        return sock.recv(100)
    except socket.timeout:
        return None
    finally:
        sock.settimeout(WAIT_SECONDS)


def read_all(sock):
    return b"".join(iter(lambda: sock.recv(1 << 16), b""))


def write_until_error(sock):
    for _ in range(WAIT_SECONDS * 20):
        sock.send(b"x")
        time.sleep(0.05)


def main():
    socket.setdefaulttimeout(WAIT_SECONDS)
    master = socket.create_server(("127.0.0.1", int(sys.argv[2]))).accept()[0]
    master.settimeout(None)
    names = {**globals(), "master": master}
    for line in master.makefile():
        verb, _, code = line.strip().partition(" ")
        if verb == "crash" and not names.get("is_immortal"):
            os._exit(0)
        if verb not in ("do", "show"):
            continue
        try:
            answer = f"= {eval(code, names)!r}" if verb == "show" else exec(code, names) or "done"
        except Exception as error:
            answer = f"= {type(error).__name__}"
        master.sendall(f"{answer}\n".encode())


if __name__ == "__main__":
    main()
