"""channel_limits.py FOLDER: tries what works only on Linux. The folder has a socket and a named pipe."""

import errno
import os
import socket
import sys

SO_PEERSEC, SO_ATTACH_BPF, SO_COOKIE, SO_NETNS_COOKIE = 31, 50, 57, 71


def error_of(work, *arguments):
    try:
        work(*arguments)
    except OSError as error:
        return error.errno
    return 0


sock = socket.socket(socket.AF_UNIX)
for option in SO_PEERSEC, SO_COOKIE, SO_NETNS_COOKIE:
    assert error_of(sock.getsockopt, socket.SOL_SOCKET, option, 8) == errno.ENOPROTOOPT
assert error_of(sock.setsockopt, socket.SOL_SOCKET, SO_ATTACH_BPF, -1) == errno.ENOPROTOOPT
assert error_of(sock.connect, f"{sys.argv[1]}/socket") == errno.ECONNREFUSED
os.open(f"{sys.argv[1]}/pipe", os.O_RDONLY | os.O_NONBLOCK)
