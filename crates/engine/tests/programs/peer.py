"""Two of these exchange random messages, read them in several ways, and print what each call has returned."""

import os
import random
import select
import socket
import sys
import threading
import time

me, rng = int(sys.argv[1]), random.Random(int(sys.argv[1]))
listener = socket.create_server(("0.0.0.0", 7000))
time.sleep(1)
outgoing = [socket.create_connection((f"10.0.10.{3 - me}", 7000)) for _ in range(4)]
incoming = [listener.accept()[0] for _ in outgoing]
# A small buffer fills up, and two descriptors share one socket.
outgoing[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2000)
twins = {each.fileno(): os.dup(each.fileno()) for each in incoming}


def attempt(name, action):
    try:
        result = action()
    except BlockingIOError:
        result = "again"
    print(name, result if not isinstance(result, bytes) else (len(result), sum(result)), time.monotonic_ns())


def write():
    for _ in range(600):
        link, data = rng.choice(outgoing), rng.randbytes(rng.choice((1, 9, 300, 5000)))
        attempt("send", lambda link=link, data=data: link.send(data, socket.MSG_DONTWAIT))
        if rng.random() < 0.3:
            time.sleep(rng.random() / 500)


def poll(links, flags):
    epoll = select.epoll()
    for link in links:
        link.setblocking(False)
        epoll.register(link, flags)
    while events := epoll.poll(0) or epoll.poll(0.5):
        print("ready", events)
        for number, _ in events:
            for each in (number, twins[number], number)[: rng.randint(1, 3)]:
                attempt("read", lambda each=each: os.read(each, rng.choice((4, 200, 9000))))


def block(link):
    def receive():
        data = link.recv(150)
        # The guest must choose a thread before the next stop, when the other reader may no longer be ready.
        os.sched_yield()
        return data

    while True:
        attempt("recv", receive)


for _ in range(2):
    threading.Thread(target=block, args=[incoming[3]], daemon=True).start()
threading.Thread(target=poll, args=[incoming[:2], select.EPOLLIN], daemon=True).start()
threading.Thread(target=poll, args=[incoming[2:3], select.EPOLLIN | select.EPOLLET], daemon=True).start()
write()
time.sleep(99)
