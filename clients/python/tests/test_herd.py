"""The client of herd with a server in this process that loses answers, breaks streams off and forgets sessions."""

from __future__ import annotations

import asyncio
import inspect
import itertools
import socket
import threading
import unittest
from collections.abc import Iterator

from fake import DROP, DROP_AFTER, SILENT, wait_for
from fake_herd import HALF, RESTART_AFTER, FakeHerd, Hook, fake_herd, message

import ovid_herd
from ovid_herd import AsyncClient, Client, Event, Message, Missed


def connect(herd: FakeHerd, timeout: float = 10.0) -> Client:
    return ovid_herd.connect(herd.address, "ann", timeout=timeout)


def first(wanted: str, count: int, method: str) -> Hook:
    """The first requests of this method fail."""
    numbers = itertools.count()
    return lambda given, _: wanted if given == method and next(numbers) < count else None


def texts(events: Iterator[Event], count: int) -> list[str]:
    """The texts of the next messages. Other events have the names of their types."""
    found = itertools.islice(events, count)
    return [one.text if isinstance(one, Message) else type(one).__name__ for one in found]


class Requests(unittest.TestCase):
    def test_a_message_whose_answer_is_lost_is_posted_once(self) -> None:
        for wanted in (DROP, DROP_AFTER, HALF):
            with self.subTest(wanted), fake_herd() as server, connect(server) as herd:
                server.hook = first(wanted, 3, "POST")
                self.assertEqual(herd.say("tea", "hello").text, "hello")
                self.assertEqual(server.texts, ["hello"])
                posts = [one for one in server.requests if one == ("POST", "/v1/channels/tea/messages")]
                self.assertEqual(len(posts), 4)

    def test_it_is_unknown_whether_a_server_that_started_again_has_a_message(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            server.hook = first(RESTART_AFTER, 1, "POST")
            with self.assertRaisesRegex(ovid_herd.Unknown, "server restarted") as caught:
                herd.say("tea", "hello", id="mine")
            self.assertEqual(caught.exception.id, "mine")
            self.assertEqual(server.texts, ["hello"])
            # Another message has no such doubt.
            herd.say("tea", "again")
            self.assertEqual(server.texts, ["hello", "again"])

    def test_an_answer_that_does_not_come_in_time(self) -> None:
        with fake_herd() as server, connect(server, timeout=0.3) as herd:
            server.hook = lambda method, path: SILENT if "messages" in path else None
            with self.assertRaises(ovid_herd.Unknown) as caught:
                herd.say("tea", "hello")
            with self.assertRaises(ovid_herd.Unreachable):
                herd.messages("tea")
            server.hook = lambda method, path: None
            herd.say("tea", "hello", id=caught.exception.id)
            self.assertEqual(server.texts, ["hello"])

    def test_errors_have_the_reason_of_the_server(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            for status, kind in (
                (400, ovid_herd.Invalid),
                (403, ovid_herd.Forbidden),
                (404, ovid_herd.NotFound),
                (409, ovid_herd.Conflict),
                (413, ovid_herd.TooLong),
                (503, ovid_herd.Busy),
            ):
                server.refuse = lambda method, path, status=status: (status, "the reason", {})  # type: ignore[misc]
                with self.subTest(status), self.assertRaisesRegex(kind, "^the reason$") as caught:
                    herd.groups()
                self.assertEqual(caught.exception.status, status)
            server.refuse = lambda method, path: None

    def test_a_busy_server_is_asked_again_when_it_says(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            refusals = iter([(429, "wait", {"retry-after": "0"})] * 2)
            server.refuse = lambda method, path: next(refusals, None)
            herd.say("tea", "hello")
            self.assertEqual(server.texts, ["hello"])
            server.refuse = lambda method, path: (503, "too many", {"retry-after": "60"})
            with self.assertRaisesRegex(ovid_herd.Busy, "too many"):
                herd.say("tea", "hello")
            server.refuse = lambda method, path: None

    def test_what_was_done_by_a_request_whose_answer_was_lost_is_no_error(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            server.hook = first(DROP_AFTER, 1, "DELETE")
            server.refuse = lambda method, path: (403, "not in it", {}) if method == "DELETE" else None
            herd.leave("tea")
            with self.assertRaises(ovid_herd.Forbidden):
                herd.leave("tea")

    def test_a_forgotten_session_is_entered_again_with_its_groups(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            for group in ("tea", "#milk", "none"):
                herd.follow(group)
            herd.leave("None")
            server.restart()
            herd.say("tea", "hello")
            self.assertEqual((sorted(server.followed), server.texts), (["#milk", "#tea"], ["hello"]))
            self.assertEqual([one["nick"] for one in server.logins], ["ann", "ann"])

    def test_the_answer_to_a_new_login_can_be_lost(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            server.restart()
            lost = iter([DROP_AFTER] * 2)
            server.hook = lambda method, path: next(lost, None) if path == "/v1/session" else None
            herd.say("tea", "hello")
            self.assertEqual((server.texts, len(server.logins)), (["hello"], 4))

    def test_without_a_server_connect_fails_at_once(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            address = f"127.0.0.1:{taken.getsockname()[1]}"
        with self.assertRaisesRegex(ovid_herd.Unreachable, address):
            ovid_herd.connect(address, timeout=1000)
        with self.assertRaisesRegex(ValueError, "expected host:port"):
            ovid_herd.connect("ftp://example.org")

    def test_a_port_with_another_protocol_is_reported(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as other:

            def answer() -> None:
                connection, _ = other.accept()
                with connection:
                    connection.recv(1000)
                    connection.sendall(b"ERROR :what is that?\r\n")

            threading.Thread(target=answer).start()
            with self.assertRaisesRegex(ovid_herd.Unreachable, "check the port"):
                ovid_herd.connect(f"127.0.0.1:{other.getsockname()[1]}")

    def test_half_of_a_character_is_not_sent(self) -> None:
        with fake_herd() as server, connect(server) as herd, self.assertRaises(ovid_herd.Invalid):
            herd.follow("\ud83d")

    def test_a_closed_client_says_so(self) -> None:
        with fake_herd() as server:
            with connect(server) as herd:
                self.assertEqual(len(server.sessions), 1)
            self.assertEqual(server.sessions, {})
            herd.close()
            with self.assertRaisesRegex(ovid_herd.Unreachable, "client is closed"):
                herd.groups()


class Events(unittest.TestCase):
    def test_broken_streams_leave_no_gaps_and_repeat_nothing(self) -> None:
        for part_bytes in (1 << 16, 1, 7):
            with self.subTest(part_bytes), fake_herd() as server, connect(server) as herd:
                server.part_bytes = part_bytes
                server.say("before the first stream ☕")
                events = herd.events()
                self.assertEqual(texts(events, 1), ["before the first stream ☕"])
                for number in range(20):
                    server.say(f"{number} ☕")
                    if number % 3 == 0:
                        server.cut()
                    server.say(f"{number}\nand more")
                expected = [text for number in range(20) for text in (f"{number} ☕", f"{number}\nand more")]
                self.assertEqual(texts(events, 40), expected)
                self.assertEqual(list(herd.events(timeout=0.05)), [], "another iterator goes on there")

    def test_lost_events_are_reported(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            events = herd.events()
            server.say("one")
            self.assertEqual(texts(events, 1), ["one"])
            server.forgotten = 5
            server.cut()
            self.assertEqual(texts(events, 1), ["Missed"])
            server.forgotten = 0
            server.say("two")
            self.assertEqual(texts(events, 1), ["two"])

    def test_events_go_on_when_the_server_has_started_again(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            herd.follow("tea")
            events = herd.events()
            server.say("one")
            self.assertEqual(texts(events, 1), ["one"])
            server.restart()
            self.assertEqual(next(events), Missed())
            self.assertEqual(server.followed, ["#tea"])
            server.say("two")
            self.assertEqual(texts(events, 1), ["two"])

    def test_a_message_that_a_new_session_gets_again_is_left_out(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            events = herd.events()
            server.happen("message", message("one", "bob", "m1"))
            self.assertEqual(texts(events, 1), ["one"])
            server.restart()
            self.assertEqual(next(events), Missed())
            server.happen("message", message("one", "bob", "m1"))
            server.say("two")
            self.assertEqual(texts(events, 1), ["two"])

    def test_unread_messages_come_first_and_once(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            server.unread = [message(f"{number}", "bob", f"u{number}") for number in range(1250)]
            server.happen("message", server.unread[-1])
            server.say("new")
            self.assertEqual(texts(herd.events(), 1251), [*(f"{number}" for number in range(1250)), "new"])
            server.restart()
            server.unread.append(message("while the server was away", "bob", "u1250"))
            self.assertEqual(texts(herd.events(), 2), ["Missed", "while the server was away"])

    def test_two_iterators_get_the_same_events(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            one, other = herd.events(), herd.events()
            for number in range(3):
                server.happen("message", message(f"{number}", "bob", f"m{number}"))
            self.assertEqual(texts(one, 1), ["0"])
            self.assertEqual(texts(other, 2), ["1", "2"], "it begins where the first one is")
            self.assertEqual(texts(one, 2), ["1", "2"])

    def test_a_message_counts_as_read_when_the_next_event_is_requested(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            events = herd.events()
            for number in range(2):
                server.happen("message", message("hello", "bob", f"m{number}"))
            next(events)
            self.assertEqual(server.marks, [])
            next(events)
            wait_for(lambda: bool(server.marks))
            self.assertEqual(server.marks, [{"id": "m0", "time_ms": 5000}])
            list(herd.events(timeout=0.01, acknowledge=False))
            self.assertEqual(len(server.marks), 1)

    def test_own_messages_are_left_out_under_each_nickname(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            for sender, text in (("ann", "own"), ("bob", "hello")):
                server.say(text, sender)
            server.happen("renamed", {"from": "ann", "to": "eve"})
            for sender, text in (("eve", "own, too"), ("ann", "somebody else")):
                server.say(text, sender)
            self.assertEqual(texts(herd.events(), 3), ["hello", "Renamed", "somebody else"])
            self.assertEqual(herd.nick, "eve")

    def test_unknown_events_are_skipped(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            server.happen("something new", {})
            server.say("hello")
            self.assertEqual(texts(herd.events(), 1), ["hello"])

    def test_a_login_that_is_refused_ends_events(self) -> None:
        with fake_herd() as server, connect(server) as herd:
            events = herd.events()
            server.say("one")
            next(events)
            server.refuse = lambda method, path: (403, "wrong password", {}) if method == "POST" else None
            server.restart()
            with self.assertRaisesRegex(ovid_herd.Forbidden, "wrong password"):
                list(events)

    def test_closing_the_client_ends_events_on_other_threads(self) -> None:
        with fake_herd() as server:
            herd = connect(server)
            found: list[Event] = []
            thread = threading.Thread(target=lambda: found.extend(herd.events()))
            thread.start()
            wait_for(lambda: ("GET", "/v1/events") in server.requests)
            herd.close()
            thread.join(10)
            self.assertFalse(thread.is_alive())
            self.assertEqual(found, [])


class Asyncio(unittest.TestCase):
    def test_requests_and_events(self) -> None:
        async def talk(server: FakeHerd) -> list[Event]:
            async with AsyncClient(server.address, "ann") as herd:
                await asyncio.gather(*(herd.say("tea", f"{number}") for number in range(20)))
                server.say("hello")
                return [event async for event in herd.events(timeout=0.2)]

        with fake_herd() as server:
            found = asyncio.run(talk(server))
            self.assertEqual([one.text for one in found if isinstance(one, Message)], ["hello"])
            self.assertEqual(sorted(server.texts, key=int), [f"{number}" for number in range(20)])

    def test_both_clients_have_the_same_methods(self) -> None:
        def methods(kind: type) -> dict[str, object]:
            public = {name: one for name, one in vars(kind).items() if not name.startswith("_")}
            return {name: (one.__doc__, _parameters(one)) for name, one in public.items() if name != "close"}

        self.assertEqual(methods(Client), methods(AsyncClient))
        self.assertEqual(_parameters(ovid_herd.connect), _parameters(AsyncClient))


def _parameters(function: object) -> object:
    return list(inspect.signature(function).parameters.values()) if callable(function) else None


if __name__ == "__main__":
    unittest.main()
