"""Sets valid and invalid socket options. The result of each must not depend on the earlier ones."""

import errno
import socket
import struct

OPTIONS = [
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE),
    (socket.IPPROTO_IP, socket.IP_TTL),
    (socket.SOL_SOCKET, socket.SO_BROADCAST),
]


def attempt(kind, option, value):
    with socket.socket(type=kind) as sock:
        try:
            sock.setsockopt(*option, value)
        except OSError as error:
            return errno.errorcode[error.errno]
        return sock.getsockopt(*option)


for number in [1, 1, 0, 0, 200, 200, *range(100, 300, 2), 1, 0]:
    packed = struct.pack("i", number)
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        print(number, [attempt(kind, option, value) for option in OPTIONS for value in (packed, packed[:2])])
