"""Searching, at a real server."""

from __future__ import annotations

import asyncio
import unittest

from real import Servers, needs_servers

from ovid_chat import AsyncClient, Client, Invalid
from ovid_chat.talk import Talk


@needs_servers
class Searching(unittest.TestCase):
    def test_programs_and_the_terminal_find_messages(self) -> None:
        servers = Servers(1)
        self.addCleanup(servers.close)
        with Client("ann", "secret", servers.addresses, timeout=60) as ann:
            ann.register()
            ann.create_group("club")
            ann.send("club", "green Tea", group=True)
            ann.send("ann", "buy tea")
            ann.send("ann", "buy milk")
            found = ann.search("TEA", limit=1)
            self.assertEqual(([one.text for one in found.messages], found.complete), (["buy tea"], False))
            club = next(one for one in ann.conversations() if one.is_group)
            found = ann.search("tea", conversation=club.id)
            self.assertEqual(([one.text for one in found.messages], found.complete), (["green Tea"], True))
            self.assertRaises(Invalid, ann.search, " ")
            said: list[str] = []

            async def run() -> None:
                async with AsyncClient("ann", "secret", servers.addresses, timeout=60) as client:
                    await client.log_in()
                    talk = Talk(client, said.append)
                    await talk.line("/search tea")
                    await talk.line("/search coffee")

            asyncio.run(run())
        self.assertEqual(
            [line.split("] ", 1)[-1] for line in said],
            ["me: green Tea (in #club)", "me: buy tea (with ann)", "* 2 found", "* 0 found"],
        )

    def test_a_search_returns_more_than_one_reply_holds(self) -> None:
        servers = Servers(1)
        self.addCleanup(servers.close)
        texts = [f"tea {number}" for number in range(130)]
        with Client("ann", "secret", servers.addresses, timeout=60) as ann:
            ann.register()
            for text in texts:
                ann.send("ann", text)
            for limit in (120, 130, 500):
                found = ann.search("tea", limit=limit)
                self.assertEqual([one.text for one in found.messages], texts[::-1][:limit])
                self.assertEqual(found.complete, limit >= len(texts))
