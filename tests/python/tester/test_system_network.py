"""Dead peers, faults of datagrams and socket options in `ovid test`."""

from systems import InFolder

# n2 follows the ticks of n1, and tells the check whether they still come.
TICKS = """import contextlib, socket, sys, threading, time
def tick(peer):
    with peer, contextlib.suppress(OSError):
        while peer.send(b"t"):
            time.sleep(1)
def follow(link):
    global last
    link.connect(("n1", 7000))
    while link.recv(99):
        last = time.time()
def redial():
    while True:
        with socket.socket() as link, contextlib.suppress(OSError):
            link.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, int(sys.argv[1]))
            for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT, socket.TCP_SYNCNT):
                link.setsockopt(socket.IPPROTO_TCP, option, 2)
            follow(link)
        time.sleep(0.1)
listener, last = socket.create_server(("", 7000)), 0
while socket.gethostname() == "n1":
    threading.Thread(target=tick, args=listener.accept()[:1]).start()
threading.Thread(target=redial).start()
while True:
    listener.accept()[0].send(b"fresh" if time.time() < last + 2 else b"stale")
"""
FOLLOWER = """[[servers]]
run = "python3 ticks.py"
faults = ["kill"]
[[servers]]
run = "python3 ticks.py 0"
[test]
check = "sleep 10; bash -c 'grep fresh </dev/tcp/n2/7000'"
"""

# The client retries each increment, and the server recognises a repeated one.
COUNTER = """import socket, sys, time
sock, applied = socket.socket(type=socket.SOCK_DGRAM), []
sock.bind(("", 7000))
while sys.argv[1:]:
    request, client = sock.recvfrom(99)
    if request not in applied:
        applied.append(request)
    sock.sendto(b"%s %d" % (request, len(applied)), client)
sock.settimeout(0.2)
for number in range(1, 60):
    time.sleep(0.1)
    reply = [0]
    while reply[0] != number:
        sock.sendto(b"%d" % number, ("n1", 7000))
        try:
            while reply[0] != number:
                reply = [int(word) for word in sock.recv(99).split()]
        except socket.timeout:
            continue
    assert reply[1] == number, "counted twice"
"""
COUNTING = """faults = ["drop", "duplicate"]
fault-interval = 1
[servers]
run = "python3 counter.py serve"
[test]
once = "python3 counter.py"
"""

MIRROR = """import errno, socket, struct, sys, time
IP_PKTINFO, IP_MTU_DISCOVER, IP_RECVTTL, IP_MTU, SO_TIMESTAMP = 8, 10, 12, 14, 29
sock = socket.socket(type=socket.SOCK_DGRAM)
sock.bind(("", 7000))
for option in ((0, IP_PKTINFO), (0, IP_RECVTTL), (socket.SOL_SOCKET, SO_TIMESTAMP)):
    sock.setsockopt(*option, 1)
while sys.argv[1:]:
    data, controls, _, client = sock.recvmsg(9999, 999)
    sock.sendmsg([data], controls[1:], 0, client)
sock.connect(("n1", 7000))
sock.setsockopt(0, socket.IP_TTL, 7)
sent = time.time()
sock.send(bytes(5000))
time.sleep(5)
stamp, info, ttl = (control[2] for control in sock.recvmsg(9999, 999)[1])
seconds, microseconds = struct.unpack("qq", stamp)
assert 0 < seconds + microseconds / 1e6 - sent < 1
assert info == struct.pack("i", socket.if_nametoindex("eth0")) + 2 * socket.inet_aton(sock.getsockname()[0])
assert (ttl, sock.getsockopt(0, IP_MTU)) == (struct.pack("i", 7), 1500)
sock.setsockopt(0, IP_MTU_DISCOVER, 2)
sock.send(bytes(1472))
try:
    sys.exit(sock.send(bytes(1473)))
except OSError as error:
    assert error.errno == errno.EMSGSIZE
"""


class Peers(InFolder):
    def test_a_reader_needs_keepalives_to_notice_a_power_loss_but_not_a_kill(self):
        self.put("ticks.py", TICKS)
        self.put("system.toml", FOLLOWER)
        self.ovid("--seeds", 3, status=0)
        self.edit("system.toml", '"kill"', '"power-loss"')
        self.assertRegex(self.failure(), r"(?s)grep fresh.*power-loss n1")
        self.edit("system.toml", "ticks.py 0", "ticks.py 1")
        self.ovid("--seeds", 4, status=0)

    def test_a_backoff_does_not_count_against_the_recovery(self):
        self.put("ticks.py", TICKS)
        self.put("system.toml", "fault-interval = 30\ntime-limit = 70\nlongest-fault = 60\n" + FOLLOWER)
        self.edit("system.toml", '"kill"', '"partition"')
        self.ovid("--seeds", 12, status=0)


class Datagrams(InFolder):
    def setUp(self):
        super().setUp()
        self.put("counter.py", COUNTER)
        self.put("system.toml", COUNTING)

    def test_a_lost_request_must_be_retried(self):
        self.assertRegex(self.ovid("--seeds", 8, status=0), r"[1-9]\d* drop, [1-9]\d* duplicate")
        self.edit("counter.py", "continue", "raise")
        self.assertRegex(self.failure(), r"(?s)timed out.*drop \d+ % of the datagrams of n1")

    def test_a_duplicate_is_found_shrunk_replayed_and_drawn(self):
        self.edit("system.toml", '"drop", ', "")
        self.edit("counter.py", "request not in applied", "True")
        shown = self.report("--seeds", 20, status=1)["shown"]
        self.assertIn("counted twice", shown["text"])
        self.assertEqual(len(shown["faults"]), 1)
        self.assertIn("a duplicate of: ", (self.folder / "store/latest/failure.html").read_text())
        self.check_replay(shown)

    def test_a_fault_that_hits_no_datagram_proves_nothing(self):
        self.put("ticks.py", TICKS)
        self.put("system.toml", FOLLOWER.replace('"kill"', '"drop", "duplicate"'))
        self.assertIn("affect only UDP", self.ovid("--seeds", 2, status=2))

    def test_a_custom_fault_may_have_the_name_of_one(self):
        self.put(
            "system.toml", COUNTING.replace(', "duplicate"', "") + '[custom-faults.drop]\nbegin = "true"\n'
        )
        self.assertIn("the fault drop takes effect", self.ovid("--seeds", 2, status=0))

    def test_control_messages_and_the_path_mtu_between_hosts(self):
        self.put("counter.py", MIRROR)
        self.edit("system.toml", '"drop", "duplicate"', "")
        self.assertNotIn("no effect", self.ovid("--seed", 1, status=0))


class Notes(InFolder):
    def test_an_ignored_option_is_named_and_excuses_no_failure(self):
        options = "(TCP_NODELAY, 1), (TCP_USER_TIMEOUT, 1), (TCP_CORK, 0), (TCP_DEFER_ACCEPT, 1)"
        self.put("set.py", f"from socket import *\nfor it in {options}: socket().setsockopt(SOL_TCP, *it)")
        for ending, flag, status in (("true", "--seeds", 0), ("true", "--seed", 0), ("false", "--seed", 1)):
            self.put("system.toml", f'[test]\nonce = "python3 set.py; {ending}"')
            text = self.ovid(flag, 2, status=status)
            self.assertIn("sets the socket option TCP_DEFER_ACCEPT, which has no effect", text)
            self.assertEqual(text.count("no effect"), 1, text)

    def test_an_early_failure_on_loopback_addresses_names_the_key(self):
        self.put("counter.py", COUNTER)
        for top, server, status, is_named in (
            ("", "false", 2, True),
            ("", "python3 counter.py serve", 1, True),
            ('network = "10.0.0.0/16"', "false", 2, False),
        ):
            self.put("system.toml", f'{top}\n[servers]\nrun = "{server}"\n[test]\nonce = "false"')
            self.assertEqual("`network = " in self.ovid("--seed", 1, status=status), is_named)
