"""The library and the terminal, with a real server that restricts accounts."""

from __future__ import annotations

import contextlib
import unittest

from fake import wait_for
from program import run_program
from real import Servers, needs_servers

from ovid_chat import Client, Forbidden, Happening, Invalid, Invitation, Stopped

TIMEOUT_S = 30


@needs_servers
class Restricted(unittest.TestCase):
    def setUp(self) -> None:
        self.stack = contextlib.ExitStack()
        self.addCleanup(self.stack.close)
        accounts = {"registration": "invitation", "group_invitations": True}
        self.servers = self.stack.enter_context(contextlib.closing(Servers(1, accounts=accounts)))
        self.events: list[Happening] = []
        self.ann = self.client("ann")
        with self.assertRaisesRegex(Forbidden, "needs an invitation code"):
            self.ann.register()
        self.code = self.servers.admin("invite", "--uses", "2")
        self.ann.register(invitation=self.code)
        self.ann.create_group("tea")

    def client(self, user: str) -> Client:
        chat = Client(user, "secret", self.servers.addresses, timeout=TIMEOUT_S, on_event=self.events.append)
        return self.stack.enter_context(chat)

    def test_the_library_accepts_invitations_blocks_and_reports_a_ban(self) -> None:
        bob = self.client("bob")
        bob.register(invitation=self.code)
        self.assertFalse(self.ann.add_to_group("tea", "bob"))
        self.assertEqual(bob.invitations(), [Invitation("tea", "ann")])
        self.assertIn(Invitation("tea", "ann"), self.events)
        bob.join_group("tea")
        self.assertTrue(self.ann.add_to_group("tea", "bob"))
        bob.block("ann")
        self.assertRaises(Invalid, bob.block, "")
        self.assertEqual(bob.blocked(), ["ann"])
        self.assertRaises(Forbidden, self.ann.send, "bob", "blocked")
        bob.unblock("ann")
        self.ann.send("bob", "hello")
        self.assertEqual(next(bob.messages(timeout=TIMEOUT_S)).text, "hello")
        self.servers.admin("ban", "bob")
        wait_for(lambda: any(isinstance(event, Stopped) for event in self.events), TIMEOUT_S)
        self.assertRaisesRegex(Forbidden, "banned", bob.log_in)

    def test_the_terminal_registers_with_a_code_and_answers_invitations(self) -> None:
        def run(lines: str, *options: str) -> str:
            done = run_program("bob", self.servers.addresses, *options, lines=lines)
            self.assertEqual(done.returncode, 0, done.stderr)
            return done.stdout

        self.assertIn("invited ann to #own", run("/create own\n/add ann\n", "--invitation", self.code))
        self.ann.create_group("spam")
        for group in ("tea", "spam"):
            self.ann.add_to_group(group, "bob")
        said = run("/join tea\n/part spam\n/block ann\n")
        for line in ("ann invites you to #tea", "declined the invitation to #spam", "blocked: ann"):
            self.assertIn(line, said)
        members = {one.name: one.members for one in self.ann.conversations()}
        self.assertEqual(members, {"tea": ("ann", "bob"), "spam": ("ann",)})
