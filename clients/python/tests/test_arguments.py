"""What both clients take as arguments: the same, and nothing that cannot be sent."""

from __future__ import annotations

import asyncio
import inspect
import time
import unittest
from typing import Any, Callable

from fake import fake_chat

from ovid_chat import Address, AsyncClient, BadText, ChatError, Client, Invalid, TooLong

HALF = "\ud83d"
"""Half of an emoji, as programs that cut text by UTF-16 leave it."""


class Both(unittest.TestCase):
    def test_both_clients_have_the_same_methods_with_the_same_arguments(self) -> None:
        def offered(kind: type) -> dict[str, list[tuple[str, Any, Any]]]:
            found = {}
            for name, what in inspect.getmembers(kind):
                if name.startswith("_") and name != "__init__":
                    continue
                arguments = inspect.signature(what).parameters.values() if callable(what) else []
                found[name] = [(one.name, one.kind, one.default) for one in arguments]
            return found

        blocking, asynchronous = offered(Client), offered(AsyncClient)
        # For hosts that take messages as they come.
        del asynchronous["pause"]
        # An attribute there.
        del blocking["timeout"]
        self.assertEqual(blocking, asynchronous)

    def test_a_message_that_is_not_acknowledged_arrives_again(self) -> None:
        async def run(servers: list[str]) -> list[str]:
            async with (
                AsyncClient("ann", "secret", servers) as ann,
                AsyncClient("bob", "secret", servers) as bob,
            ):
                await ann.register()
                await bob.register()
                await ann.send("bob", "hello")
                async for _ in bob.messages(acknowledge=False):
                    break
            async with AsyncClient("bob", "secret", servers) as bob:
                return [message.text async for message in bob.messages(0.2)]

        with fake_chat() as chat:
            self.assertEqual(asyncio.run(run(chat.addresses)), ["hello"])


class Texts(unittest.TestCase):
    def calls(self, client: Any, text: Any) -> list[Callable[[], Any]]:  # noqa: ANN401 - either client
        """Everything that takes text."""
        return [
            lambda: client.send("ann", text),
            lambda: client.send(text, "hello"),
            lambda: client.post("ann", text),
            lambda: client.post(text, "hello"),
            lambda: client.register(email=text or 5),
            lambda: client.unregister(text),
            lambda: client.change_password(text),
            lambda: client.change_password("new", text or 5),
            lambda: client.history(text),
            lambda: client.create_group(text),
            lambda: client.delete_group(text),
            lambda: client.leave_group(text),
            lambda: client.add_to_group(text, "ann"),
            lambda: client.add_to_group("team", text),
            lambda: client.remove_from_group("team", text),
            lambda: client.who("ann", text),
        ]

    def test_what_cannot_be_sent_is_told_at_once(self) -> None:
        with fake_chat() as chat, Client("bob", "secret", chat.addresses, timeout=60) as bob:
            bob.register()
            before, start = len(chat.routes), time.monotonic()
            for text, error in ((HALF, BadText), (b"\xff", BadText), (None, TypeError), (5, TypeError)):
                for number, call in enumerate(self.calls(bob, text)):
                    with self.subTest(text=ascii(text), number=number), self.assertRaises(error):
                        call()
            self.assertLess(time.monotonic() - start, 30)
            self.assertEqual(len(chat.routes), before)
            # And everything goes on.
            bob.send("bob", "hello")
            self.assertEqual(next(bob.messages()).text, "hello")

    def test_what_cannot_be_sent_is_told_at_once_with_asyncio_too(self) -> None:
        async def run(servers: list[str]) -> None:
            async with AsyncClient("bob", "secret", servers, timeout=60) as bob:
                for number, call in enumerate(self.calls(bob, HALF)):
                    with self.subTest(number=number), self.assertRaises(BadText):
                        await call()

        with fake_chat() as chat:
            asyncio.run(run(chat.addresses))
            self.assertEqual(chat.routes, [])

    def test_the_error_is_one_of_the_chat_and_one_of_text(self) -> None:
        with self.assertRaisesRegex(
            BadText, r"the password contains an unpaired surrogate \(character 3, U\+D83D\)"
        ) as told:
            Client("bob", "ab" + HALF, ["127.0.0.1:1"])
        for kind in (Invalid, ChatError, UnicodeError, ValueError):
            self.assertIsInstance(told.exception, kind)
        # As a command line has it.
        latin = b"J\xfcrg".decode(errors="surrogateescape")
        with self.assertRaisesRegex(BadText, "the user name contains invalid UTF-8"):
            Client(latin, "secret", ["127.0.0.1:1"])
        with self.assertRaises(BadText):
            AsyncClient("bob", "secret", ["127.0.0.1:1"], secret=HALF)
        with self.assertRaises(BadText):
            AsyncClient("bob", "secret", ["127.0.0.1:1"], group_tag=HALF)

    def test_what_is_too_long_for_a_request_is_not_sent(self) -> None:
        with fake_chat() as chat, Client("bob", "secret", chat.addresses, timeout=60) as bob:
            bob.register()
            with self.assertRaises(BadText):
                bob.post("a" * 100_000, "hello")
            with self.assertRaises(TooLong):
                bob.who(*(str(number) for number in range(200_000)))
            self.assertFalse([one for one in chat.routes if one.HasField("who") or one.HasField("message")])

    def test_addresses_that_cannot_be_are_told(self) -> None:
        for host in ("a..b", "a" * 64, "a\0b", "a b", HALF):
            with self.subTest(host=ascii(host)), self.assertRaises(ValueError):
                Address.parse(f"{host}:1")
        for host in ("localhost", "::1", "fe80::1%eth0", "my_host", "bücher.example", "example.org."):
            self.assertEqual(Address.parse(f"[{host}]:1").host, host)
        with self.assertRaisesRegex(ValueError, "tls_name"):
            Client("bob", "secret", ["127.0.0.1:1"], tls=True, tls_name=".example.org")


if __name__ == "__main__":
    unittest.main()
