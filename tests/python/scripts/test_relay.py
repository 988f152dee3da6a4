"""The relay is invisible without faults, and each fault does what the manual says."""

import json
import unittest

import packages  # noqa: F401
from probe_support import START, WithProbes

from ovid_master.relay.links import MERGE_SECONDS, Link
from ovid_master.script import faults

CONNECT = """
    1 do server = listen(20001)
    0 do link = dial(20001)
    1 do link = server.accept()[0]
"""


class Transparency(WithProbes):
    def test_addresses_are_those_of_a_direct_connection(self):
        self.check("""
            0 show dial(20001) -> ConnectionRefusedError
            1 do server = listen(20001)
            0 show listen(20001) -> OSError
            0 show dial(20001, source_address=("127.0.0.5", 25000)).getpeername() -> ('127.0.0.1', 20001)
            1 show server.accept()[1] -> ('127.0.0.5', 25000)
            1 do server.close()
            0 show dial(20001) -> ConnectionRefusedError
        """)

    def test_ipv6_and_dual_stack(self):
        self.check("""
            1 do six = listen(20001, "::1"); both = listen(20002, "::", dualstack_ipv6=True)
            0 show dial(20001) -> ConnectionRefusedError
            0 do dial(20001, "::1").send(b"a"); dial(20002).send(b"b"); dial(20002, "::1").send(b"c")
            1 show [read_all(each.accept()[0]) for each in (six, both, both)] -> [b'a', b'b', b'c']
        """)

    def test_half_close_and_a_write_to_a_closed_peer(self):
        self.check(f"""{CONNECT}
            0 do link.send(b"question"); link.shutdown(socket.SHUT_WR)
            1 show read_all(link) -> b'question'
            1 do link.send(b"answer"); link.close()
            0 show read_all(link) -> b'answer'
            0 do link = dial(20001)
            1 do server.accept()[0].close()
            0 do import unittest; unittest.TestCase().assertRaises(ConnectionError, write_until_error, link)
        """)

    def test_a_slow_reader_gets_every_byte(self):
        self.check(f"""{CONNECT}
            0 do import threading; data = bytes(range(256)) * 100_000
            0 do threading.Thread(target=lambda: (link.sendall(data), link.close())).start()
            sleep 300
            1 show read_all(link) == bytes(range(256)) * 100_000 -> True
        """)

    def test_one_connection_per_message_keeps_its_order_despite_a_small_backlog(self):
        self.check("""
            1 do server = listen(20001, backlog=20)
            0 do for number in range(400): dial(20001).send(b"%d" % number)
            1 show [int(read_all(server.accept()[0])) for _ in range(400)] == list(range(400)) -> True
        """)

    def test_a_full_backlog_does_not_hold_up_other_ports(self):
        self.check("""
            1 do full = listen(20001, backlog=1); server = listen(20002)
            0 do for _ in range(5): dial(20001).close()
            0 do dial(20002).send(b"a")
            1 show read_all(server.accept()[0]) -> b'a'
        """)

    def test_leaked_connections_are_reported_and_do_not_stop_the_relay(self):
        script, _ = self.split("""
            1 do server = listen(20001, backlog=500)
            0 do links = [socket.socket() for _ in range(150)]
            0 do for link in links: link.connect_ex(("127.0.0.1", 20001))
            1 show 1
        """)
        done = self.master(script, "--isolate", "all", before=["prlimit", "--nofile=256"])
        self.assertEqual((done.stdout, done.returncode), ("1\n", 0), done.stderr)
        self.assertIn("connections open, so the relay reset further ones", done.stderr)

    def test_udp_replies_reach_unbound_and_connected_sockets(self):
        self.check("""
            1 do sock = udp(20001, "0.0.0.0"); six = udp(20002, "::1")
            0 do own = udp(20000); own.sendto(b"a", ("127.0.0.1", 20001))
            1 show sock.recvfrom(9) -> (b'a', ('127.0.0.1', 20000))
            0 do other = socket.socket(type=socket.SOCK_DGRAM); other.connect(("127.0.0.1", 20001)); other.send(b"b")
            1 do sock.sendto(b"reply", sock.recvfrom(9)[1])
            0 show other.recv(9) -> b'reply'
            0 do udp(0, "::1").sendto(b"c", ("::1", 20002))
            1 show six.recv(9) -> b'c'
        """)

    def test_the_record_counts_the_traffic(self):
        record = self.folder / "record"
        steps = f"{CONNECT}0 do link.send(b'abc')\n1 show link.recv(9) -> b'abc'"
        self.check(steps, "--isolate", "network", "--record", record, "--history")
        events = [json.loads(line) for line in record.read_text().splitlines()]
        self.assertEqual([event["links"] for event in events if event["event"] == "traffic"], [[[0, 1, 3]]])

    def test_every_port_is_reachable_except_that_for_the_master(self):
        for port in (1999, 15000, 45000):
            self.check(f"""
                1 do server = listen({port}); sock = udp({port}); own = listen(10001)
                0 do dial({port}).send(b"a"); udp(0).sendto(b"b", ("127.0.0.1", {port}))
                1 show read_all(server.accept()[0]), sock.recv(9) -> (b'a', b'b')
                0 show dial(10001) -> ConnectionRefusedError
            """)

    def test_servers_can_share_a_port_on_different_addresses(self):
        self.check("""
            0 do server = listen(20001, "127.0.0.2"); wide = listen(20002, "0.0.0.0")
            1 do server = listen(20001, "127.0.3.1")
            0 show dial(20001, "127.0.3.1").getpeername() -> ('127.0.3.1', 20001)
            0 show dial(20001) -> ConnectionRefusedError
            1 do dial(20001, "127.0.0.2").send(b"a"); dial(20002, "127.0.0.9").send(b"b")
            0 show read_all(server.accept()[0]), read_all(wide.accept()[0]) -> (b'a', b'b')
            0 show dial(20002, "192.0.2.1") -> OSError
        """)

    def test_a_connect_that_does_not_block_reports_its_result_later(self):
        self.check("""
            0 do import errno, select; new = lambda: socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            0 do ask = lambda sock: select.select([], [sock], [], 9) and sock.getsockopt(1, socket.SO_ERROR)
            0 do names = lambda *numbers: [errno.errorcode.get(number) for number in numbers]
            0 show names((link := new()).connect_ex(("127.0.0.1", 20001)), ask(link)) -> ['EINPROGRESS', 'ECONNREFUSED']
            1 do server = listen(20001)
            0 show names((link := new()).connect_ex(("127.0.0.1", 20001)), ask(link)) -> ['EINPROGRESS', None]
            0 show names(*(link.connect_ex(("127.0.0.1", 20001)) for _ in "ab")) -> [None, 'EISCONN']
            0 do link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            0 show link.getsockopt(6, socket.TCP_NODELAY), link.getsockopt(1, socket.SO_DOMAIN) -> (1, 2)
            0 show link.send(bytes(500_000)), link.shutdown(socket.SHUT_WR) -> (500000, None)
            1 show (link := server.accept()[0]).recvfrom(1), len(read_all(link)) -> ((b'\\x00', None), 499999)
        """)

    def test_one_write_succeeds_after_an_orderly_close_and_the_next_breaks_the_pipe(self):
        self.check(f"""{CONNECT}
            1 do link.close(); own = dial(20001); server.accept()[0].close()
            0 show time.sleep(0.3), link.send(b"a"), time.sleep(0.3), link.recv(9) -> (None, 1, None, b'')
            0 show write_until_error(link) -> BrokenPipeError
            1 show own.send(b"a") -> 1
            1 show write_until_error(own) -> BrokenPipeError
        """)

    def test_polling_and_tcp_info_tell_a_refused_connection_from_a_live_one(self):
        self.check(f"""{CONNECT}
            0 show link.getsockopt(6, socket.TCP_INFO, 1)[0] -> 1
            0 do import select; dead = socket.socket(); dead.setblocking(False); dead.connect_ex(("127.0.0.1", 20002))
            0 do polls = [select.poll(), select.epoll()]; [each.register(dead, select.POLLOUT) for each in polls]
            0 show [each.poll()[0][1] & select.POLLERR for each in polls] -> [8, 8]
        """)

    def test_children_neither_interrupt_a_wait_nor_vanish_nor_leak_memory(self):
        self.check("""
            0 do import ctypes, select, subprocess; child = subprocess.Popen(["sleep", "0.1"]); poll = select.epoll()
            0 show ctypes.CDLL(None).epoll_wait(poll.fileno(), bytes(99), 1, 1000) -> 0
            0 show os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT) and os.kill(child.pid, 15) -> None
            0 do run = lambda: subprocess.run([os.path.abspath("build")], check=True)
            0 do size = lambda: int(open("/proc/self/statm").read().split()[0]); run(); before = size()
            0 show [run() for _ in range(20)] and size() - before < 1000 -> True
        """)

    def test_unix_sockets_keep_their_paths(self):
        self.check("""
            0 do new = lambda: socket.socket(socket.AF_UNIX); long = "/tmp/" + "x" * 95
            0 show (short := new()).bind("/tmp/short"), short.getsockname() -> (None, '/tmp/short')
            0 show (unix := new()).bind(long), unix.listen(), new().connect(long) -> (None, None, None)
        """)

    def test_the_c_library_sorts_addresses_of_both_families(self):
        self.check("""
            0 do found = lambda flags: [each[4][0] for each in socket.getaddrinfo(None, 1, 0, 1, 0, flags)]
            0 show found(0), found(socket.AI_PASSIVE) -> (['::1', '127.0.0.1'], ['0.0.0.0', '::'])
            1 do six = udp(20001, "::1"); four = udp(20002)
            0 do own = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
            0 do own.sendto(b"a", ("::1", 20001)); own.sendto(b"b", ("::ffff:127.0.0.1", 20002))
            1 do for sock in (six, four): sock.sendto(*sock.recvfrom(9))
            0 show sorted([own.recv(9), own.recv(9)]) -> [b'a', b'b']
        """)

    def test_sendmsg_and_recvmsg_carry_addresses(self):
        self.check("""
            1 do sock = udp(20001, "::")
            0 do own = udp(20000); own.sendmsg([b"a", b"b"], [], 0, ("127.0.0.1", 20001))
            1 show (got := sock.recvmsg(9)) -> (b'ab', [], 0, ('::ffff:127.0.0.1', 20000, 0, 0))
            1 do sock.sendmsg([b"c"], [], 0, got[3])
            0 show own.recvmsg(9) -> (b'c', [], 0, ('127.0.0.1', 20001))
        """)

    def test_a_server_reaches_itself_and_a_child_keeps_its_port_open(self):
        self.check("""
            1 do server = listen(20001); own = dial(20001); own.send(b"a"); own.close()
            1 show read_all(server.accept()[0]) -> b'a'
            1 do if os.fork() == 0: master.close(); server.dup().accept()[0].send(b"child"); time.sleep(99)
            1 do server.close()
            0 show dial(20001).recv(9) -> b'child'
        """)


class Faults(WithProbes):
    def test_a_partition_holds_streams_refuses_connections_and_drops_datagrams(self):
        self.check(f"""{CONNECT}
            2 start 10002
            1 do sock = udp(20001)
            partition 0 1
            0 do link.send(b"held"); udp(0).sendto(b"lost", ("127.0.0.1", 20001))
            0 show dial(20001) -> ConnectionRefusedError
            0 show os.system("python3 -c 'import probe_server; probe_server.dial(20001)'") != 0 -> True
            2 show dial(20001).send(b"x") -> 1
            1 show pending(link) -> None
            heal
            1 show link.recv(9), pending(sock) -> (b'held', None)
            0 show dial(20001).send(b"x") -> 1
        """)

    def test_datagrams_are_dropped_and_duplicated_in_one_direction(self):
        self.check(f"""{CONNECT}
            0 do sock = udp(20000); send = lambda data: sock.sendto(data, ("127.0.0.1", 20001))
            1 do sock = udp(20001)
            drop 0 1 100
            0 do send(b"lost"); link.send(b"stream")
            1 do sock.sendto(b"back", ("127.0.0.1", 20000))
            0 show sock.recv(9) -> b'back'
            1 show link.recv(9), pending(sock) -> (b'stream', None)
            drop 0 1 0
            duplicate 0 * 100
            0 do send(b"twice")
            1 show sock.recv(9), sock.recv(9), pending(sock) -> (b'twice', b'twice', None)
            heal
            drop * * 50
            0 do for number in range(100): send(b"%d" % number)
            sleep 200
            heal
            0 do send(b"end")
            1 do got = list(iter(lambda: sock.recv(9), b"end"))
            1 show 20 < len(got) == len(set(got)) < 80 -> True
        """)

    def test_a_partition_applies_to_servers_that_start_later(self):
        self.check("""
            partition 0,1 2
            2 start 10002
            1 do server = listen(20001)
            2 show dial(20001) -> ConnectionRefusedError
        """)

    def test_a_crash_loses_what_a_partition_holds(self):
        self.check(f"""{CONNECT}
            partition 0 1
            0 do link.send(b"lost")
            0 crash
            1 show pending(link) -> None
            heal
            1 show link.recv(9) -> ConnectionResetError
        """)

    def test_a_delay_has_one_direction_and_outlives_the_sender(self):
        self.check(f"""{CONNECT}
            delay 1 0 3600000
            delay 0 1 500
            0 do link.send(str(time.time()).encode())
            0 crash
            1 show 0.5 <= -float(read_all(link)) + time.time() -> True
        """)

    def test_a_delay_holds_a_new_connection(self):
        self.check("""
            1 do server = listen(20001)
            delay 0 1 500
            0 do link = dial(20001); link.send(str(time.time()).encode())
            1 show 0.5 <= -float(server.accept()[0].recv(99)) + time.time() -> True
        """)

    def test_reset(self):
        self.check(f"""{CONNECT}
            reset 1 0
            0 show link.recv(9) -> ConnectionResetError
            1 show link.recv(9) -> ConnectionResetError
            0 show dial(20001).send(b"x") -> 1
        """)

    def test_split_writes_arrive_in_pieces(self):
        self.check(f"""{CONNECT}
            split * *
            1 do import threading; sizes = []; read = lambda: sizes.extend(map(len, iter(lambda: link.recv(99), b"")))
            1 do reader = threading.Thread(target=read); reader.start()
            0 do for _ in range(30): link.send(b"0123456789"); time.sleep(0.03)
            0 do link.close()
            1 show reader.join(), sum(sizes), any(size % 10 for size in sizes) -> (None, 300, True)
        """)

    def test_pause_stops_a_child_that_has_left_the_group(self):
        self.check(f"""{CONNECT}
            1 do if os.fork() == 0: os.setsid(); master.close(); link.send(link.recv(9)); os._exit(0)
            pause 1
            0 show link.send(b"echo"), pending(link) -> (4, None)
            resume 1
            0 show link.recv(9) -> b'echo'
        """)

    def test_a_verb_cuts_links_until_another_restores_them(self):
        self.check("""
            1 do server = listen(20001)
            1 cut 0
            heal
            0 show dial(20001) -> ConnectionRefusedError
            0 join 1
            0 show dial(20001).send(b"x") -> 1
        """)

    def test_a_script_with_faults_turns_the_relay_on(self):
        done = self.master(f"{START}1 do server = listen(20001)\npartition 0 1\n0 show dial(20001)\n")
        self.assertEqual((done.stdout, done.returncode), ("ConnectionRefusedError\n", 0), done.stderr)

    def test_without_the_relay_a_fault_is_an_error(self):
        done = self.master("heal\n", "--isolate", "none")
        self.assertEqual((done.stdout, done.returncode), ("Invalid command: heal\n", 1))
        self.assertIn("`heal` needs the relay", done.stderr)

    def test_a_dry_run_warns_of_typos_and_of_faults_outside_the_model(self):
        self.describe(**{"faults": ["delay"], "delay max": 50})
        done = self.master(f"{START}delay 0 1 50\ndelay 0 7 51\npause 0\nreset 0\n", "--dry-run")
        said = [line.partition(":")[2] for line in done.stderr.splitlines()]
        self.assertEqual(
            said,
            [
                "4: warning: this lab's fault model allows delays of at most 50 ms",
                "4: warning: no line starts server 7",
                "5: warning: `pause` is outside this lab's fault model (delay)",
                "6: Invalid command: reset 0: expected `reset <ids> <ids>`",
            ],
        )


class Commands(unittest.TestCase):
    def test_malformed_commands(self):
        for line, reason in (
            ("partition 0,1", "expected `partition"),
            ("partition 0, 1 2", "not a list of ids"),
            ("partition 0,1 1", "server 1 is named twice"),
            ("partition * 1", "not a list of ids"),
            ("delay 0 1 nan", "the delay must be 0 to"),
            ("delay 0 1 -1", "the delay must be 0 to"),
            ("delay 1 1 5", "name two servers"),
            ("drop 0 1", "expected `drop"),
            ("drop 0 1 101", "from 0 to 100"),
            ("duplicate 0 1 0.5", "a whole number"),
            ("pause 0,1", "one server"),
            ("heal 0", "expected `heal`"),
        ):
            with self.subTest(line), self.assertRaisesRegex(faults.FaultError, reason):
                faults.parse(line.split())

    def test_a_lab_has_to_list_the_faults_of_datagrams(self):
        for kind in ("drop", "duplicate"):
            fault = faults.parse([kind, "*", "*", "5"])
            self.assertIn("outside this lab's fault model", faults.FaultModel().objection(fault))
            self.assertIsNone(faults.FaultModel((kind,)).objection(fault))

    def test_merged_writes_are_due_together(self):
        link = Link(0, 1, is_merged=True)
        times = [link.schedule(b"ab", share * MERGE_SECONDS)[0][0] for share in (0.1, 0.9, 1.1)]
        self.assertEqual(times, [MERGE_SECONDS, MERGE_SECONDS, 2 * MERGE_SECONDS])
