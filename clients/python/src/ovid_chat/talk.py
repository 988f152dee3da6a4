"""What is said in the terminal: commands, the conversation that is open, what waits in the others. Knows nothing of how
lines are read or shown."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ovid_chat.aio import AsyncClient
from ovid_chat.errors import ChatError, Forbidden, NameTaken, NotFound
from ovid_chat.lines import clean, clock, now, shown
from ovid_chat.model import (
    Conversation,
    Down,
    Happening,
    Invitation,
    Membership,
    Message,
    Online,
    Read,
    Sent,
    Stopped,
    Up,
)
from ovid_chat.rooms import Known, Room, room_of
from ovid_chat.words import HELP, completions

SHOWN_AT_FIRST = 10
PENDING_AFTER_S = 0.3
"""A message that takes longer to be accepted is shown as pending."""


@dataclass
class _Own:
    """A message of the user's own that is on its way."""

    room: Room
    message: Message
    is_shown: bool = False


class Quit(Exception):
    """The user wants to end."""


class Talk:
    """One user's terminal. `say` shows a line."""

    def __init__(
        self, client: AsyncClient, say: Callable[[str], None], pending_after_s: float = PENDING_AFTER_S
    ) -> None:
        self.room: Room | None = None
        self.online: dict[str, bool] = {}
        self.ask: Callable[[str], Awaitable[str]] | None = None
        """Asks for something that is not to be shown, under these words; whoever reads lines can. Empty: nothing."""
        self._client = client
        self._say = say
        self._pending_after_s = pending_after_s
        self._known: dict[Room, Known] = {}
        # Where the user has written something.
        self._written: dict[tuple[bytes, int], Room] = {}
        self._own: dict[asyncio.Future[Sent], _Own] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_lost = False
        self._invited: set[Room] = set()
        client.on_message = self._on_message
        client.on_event = self._on_event
        self._commands: dict[str, Callable[[list[str], str], Awaitable[None]]] = {
            "/msg": self._msg,
            "/join": self._join,
            "/create": self._create,
            "/add": self._add,
            "/part": self._part,
            "/block": self._block,
            "/unblock": self._unblock,
            "/groups": self._groups,
            "/who": self._who,
            "/history": self._history,
            "/search": self._search,
            "/password": self._password,
            "/help": self._help,
            "/quit": self._quit,
        }

    # For those who read and show lines.

    async def begin(self) -> None:
        """The user has logged in: tells what waits."""
        await self._learn()
        self.online.update(await self._client.who())
        if not self._known:
            self._say("* /msg NAME TEXT sends a message; /help lists all commands")
        for room in [room for room, known in self._known.items() if known.unread > 1]:
            self._notice(room)

    async def line(self, line: str) -> None:
        """The user has entered a line. Raises `Quit`."""
        line = line.strip()
        if not line:
            return
        if not line.startswith("/"):
            if self.room is None:
                self._say("* no conversation is open: /msg NAME or /join NAME opens one")
            else:
                self._post(self.room, line)
            return
        name, *words = line.split()
        command = self._commands.get(name)
        if command is None:
            self._say(f"* unknown command {clean(name)}; /help lists all commands")
            return
        try:
            await command(words, line)
        except ChatError as error:
            self._say(f"* {name}: {clean(str(error))}")

    async def end(self) -> None:
        """Waits for messages that are pending, for a while."""
        if self._own:
            self._say(f"* waiting for {len(self._own)} pending message(s)")
            done, _ = await asyncio.wait(set(self._own), timeout=self._client.timeout)
            for pending in done:
                self._settle(pending)
        for task in list(self._tasks):
            task.cancel()

    def prompt(self) -> str:
        """Stands before what the user enters."""
        return f"{self._client.user} > {self.room}: " if self.room else f"{self._client.user}: "

    def status(self) -> str:
        """One line about now."""
        server = self._client.server
        parts = [f"connected to {server}" if server else "DISCONNECTED, reconnecting"]
        if self._own:
            parts.append(f"{len(self._own)} pending")
        unread = [f"{room} ({known.unread})" for room, known in self._known.items() if known.unread]
        if unread:
            parts.append("unread: " + ", ".join(unread))
        there = sorted(user for user, online in self.online.items() if online and user != self._client.user)
        if there:
            parts.append("online: " + ", ".join(there[:8]) + (" ..." if len(there) > 8 else ""))
        return " | ".join(parts)

    def completions(self, text: str) -> list[str]:
        """What the last word of a line may become."""
        return completions(text, self._known, self.online)

    # Commands.

    async def _msg(self, words: list[str], line: str) -> None:
        if not words:
            self._say("* usage: /msg NAME [TEXT]")
            return
        room = self._room(words[0])
        if len(words) == 1:
            await self._open(room)
            return
        if self.room is None:
            # The answer is shown where one is looking.
            await self._open(room)
        self._post(room, line.split(None, 2)[2])

    async def _join(self, words: list[str], _: str) -> None:
        if len(words) != 1:
            self._say("* usage: /join NAME")
            return
        room = Room(words[0].lstrip("#"), True)
        await self._learn()
        if room not in self._known and room in self._invited:
            try:
                await self._client.join_group(room.name)
            except (Forbidden, NotFound):
                self._say(f"* the invitation to {clean(str(room))} is no longer valid")
                self._invited.discard(room)
                return
            self._invited.discard(room)
            await self._learn()
        elif room not in self._known:
            try:
                await self._client.create_group(room.name)
            except NameTaken:
                self._say(
                    f"* {clean(room.name)} is taken; if it is a group, ask one of its members to /add you"
                )
                return
            self._say(f"* created the group {room}; /add USER adds members")
            await self._learn()
        await self._open(room)

    async def _create(self, words: list[str], _: str) -> None:
        if len(words) != 1:
            self._say("* usage: /create NAME")
            return
        room = Room(words[0].lstrip("#"), True)
        await self._client.create_group(room.name)
        await self._learn()
        await self._open(room)

    async def _add(self, words: list[str], _: str) -> None:
        if self.room is None or not self.room.is_group or not words:
            self._say("* usage: /add USER, after opening a group with /join NAME")
            return
        for user in words:
            room = self.room
            belonged = room in self._known and user in self._known[room].members
            try:
                is_member = await self._client.add_to_group(room.name, user)
            except ChatError as error:
                self._say(f"* cannot add {clean(user)}: {clean(str(error))}")
            else:
                if not is_member:
                    self._say(f"* invited {clean(user)} to {room}")
                    continue
                if belonged:
                    self._say(f"* {clean(user)} is already a member of {room}")
                self._on_membership(Membership(room.name, user, True))

    async def _part(self, words: list[str], _: str) -> None:
        room = self._room(words[0]) if words else self.room
        if room is None:
            self._say("* no conversation is open; usage: /part NAME")
            return
        if room in self._invited and room not in self._known:
            await self._client.leave_group(room.name)
            self._invited.discard(room)
            self._say(f"* declined the invitation to {clean(str(room))}")
        elif room.is_group:
            self._known.setdefault(room, Known())
            await self._client.leave_group(room.name)
            self._on_membership(Membership(room.name, self._client.user, False))
        if room == self.room:
            self.room = None

    async def _block(self, words: list[str], _: str) -> None:
        for user in words:
            await self._client.block(user)
        self._say(f"* blocked: {clean(', '.join(await self._client.blocked())) or 'nobody'}")

    async def _unblock(self, words: list[str], line: str) -> None:
        for user in words:
            await self._client.unblock(user)
        await self._block([], line)

    async def _groups(self, _: list[str], __: str) -> None:
        for one in await self._learn():
            room = room_of(one)
            unread = self._known[room].unread
            members = ": " + ", ".join(one.members) if one.is_group else ""
            self._say(clean(f"  {room}{members}" + (f" ({unread} unread)" if unread else "")))
        if not self._known:
            self._say("* no conversations yet")

    async def _who(self, words: list[str], _: str) -> None:
        if not words and self.room is not None and self.room.is_group:
            await self._learn()
            words = list(self._known[self.room].members) if self.room in self._known else []
        found = await self._client.who(*words)
        self.online.update(found)
        if self._client.user in words:
            # Servers tell of others only.
            found = {**found, self._client.user: True}
        if not found:
            self._say("* no contacts yet; /msg NAME starts a conversation")
        for user, online in sorted(found.items()):
            self._say(f"  {'●' if online else '○'} {clean(user)}")

    async def _history(self, words: list[str], _: str) -> None:
        if self.room is None:
            self._say("* /history: open a conversation first with /msg NAME or /join NAME")
            return
        count = int(words[0]) if words and words[0].isascii() and words[0].isdigit() else SHOWN_AT_FIRST
        await self._show_older(self.room, max(1, min(count, 1000)))

    async def _search(self, words: list[str], _: str) -> None:
        found = await self._client.search(" ".join(words))
        for one in reversed(found.messages):
            self._show(one, f" ({'in' if one.is_group else 'with'} {clean(str(self._room_of(one)))})")
        self._say(
            f"* {len(found.messages)} found" + ("" if found.complete else "; there may be older matches")
        )

    async def _password(self, _: list[str], __: str) -> None:
        if self.ask is None:
            self._say("* /password: cannot prompt for a password here")
            return
        old = await self.ask("Current password: ")
        new = await self.ask("New password: ") if old else ""
        if not new or await self.ask("Repeat the password: ") != new:
            self._say("* password not changed: an entry was empty or the new passwords did not match")
            return
        await self._client.change_password(new, old)
        self._say("* password changed; log in with the new password on your other devices")

    async def _help(self, _: list[str], __: str) -> None:
        for command, what in HELP.items():
            self._say(f"  {command:<18} {what}")
        self._say("  ✓ accepted by the servers   … pending   anything else is sent to the open conversation")

    async def _quit(self, _: list[str], __: str) -> None:
        raise Quit

    # Conversations.

    def _room(self, name: str) -> Room:
        group = Room(name.lstrip("#"), True)
        return (
            group
            if name.startswith("#") or group in self._known or group in self._invited
            else Room(name, False)
        )

    async def _learn(self) -> list[Conversation]:
        conversations = await self._client.conversations()
        for one in conversations:
            room = room_of(one)
            known = self._known.setdefault(room, Known())
            known.members = one.members
        return conversations

    async def _open(self, room: Room) -> None:
        if room not in self._known or (room.is_group and not self._known[room].members):
            await self._learn()
        if room not in self._known and room.is_group:
            self._say(
                f"* you are not in {clean(str(room))}; ask a member to /add you, or create it with /join"
            )
            return
        # Whether there is such a user is known when the first message is sent.
        known = self._past(room)
        # What comes while the past is asked for waits, and is told once.
        self.room = None
        self._say(f"* -- {clean(str(room))} --")
        try:
            if known.before is None and not known.ended:
                await self._show_older(room, SHOWN_AT_FIRST)
        except ChatError as error:
            self._say(f"* cannot load the history: {clean(str(error))}")
        with contextlib.suppress(ChatError):
            self.online.update(await self._client.who(*(known.members or [room.name])))
        self.room = room
        waiting, known.waiting, known.unread = known.waiting, [], 0
        new = [one for one in waiting if not known.is_shown(one)]
        if new:
            self._say(f"* -- unread ({len(new)}) --")
        for one in new:
            self._show(one)
        for one in waiting:
            self._client.acknowledge(one)

    def _past(self, room: Room) -> Known:
        """What is known of a conversation; of its past in this cluster, since each keeps its own."""
        known = self._known.setdefault(room, Known())
        if known.cluster != self._client.cluster:
            known.cluster, known.before, known.ended = self._client.cluster, None, False
        return known

    async def _show_older(self, room: Room, count: int) -> None:
        known = self._past(room)
        if known.ended:
            self._say("* no older messages")
            return
        before = known.before
        positions = [one.position for one in known.waiting if one.position is not None]
        unread = [one for one in positions if one.cluster == known.cluster]
        if before is None and unread:
            before = unread[0].sequence
        try:
            page = await self._client.history(room.name, group=room.is_group, before=before, limit=count)
        except (NotFound, Forbidden):
            # Nothing has been said there yet.
            known.ended = True
            return
        known.ended = page.before is None
        known.before = page.before
        for one in page.messages:
            self._show(one)
        places = [one.position for one in page.messages if one.position is not None]
        if places and before is None:
            # Those of them that the server has yet to push are not shown again.
            known.shown = places[0], places[-1]

    def _show(self, message: Message, mark: str = "") -> None:
        is_own = message.sender == self._client.user and message.cluster is None
        sender = f"{message.sender}@{message.cluster}" if message.cluster else message.sender
        self._say(f"[{clock(message.time)}] {'me' if is_own else clean(sender)}: {shown(message.text)}{mark}")

    def _notice(self, room: Room) -> None:
        count = self._known[room].unread
        self._say(
            f"* {clean(str(room))}: {count} unread; /msg {clean(str(room))} shows {'it' if count == 1 else 'them'}"
        )

    # Messages.

    def _on_message(self, message: Message) -> None:
        # What was accepted before stands above the answer to it.
        for pending in [pending for pending in self._own if pending.done()]:
            self._settle(pending)
        room = self._room_of(message)
        known = self._known.setdefault(room, Known())
        if room == self.room:
            if not known.is_shown(message):
                self._show(message)
            self._client.acknowledge(message)
            return
        if message.sender == self._client.user and message.cluster is None:
            # By another session of the user.
            return
        known.waiting.append(message)
        known.unread += 1
        if known.unread == 1:
            self._notice(room)

    def _room_of(self, message: Message) -> Room:
        at = f"@{message.cluster}" if message.cluster else ""
        if message.is_group:
            return Room(message.to + at, True)
        is_own = message.sender == self._client.user and not at
        return Room(message.to if is_own else message.sender + at, False)

    def _post(self, room: Room, text: str) -> None:
        try:
            pending = self._client.post(room.name, text, group=room.is_group)
        except ChatError as error:
            self._say(f"* not sent: {shown(text)}: {clean(str(error))}")
            return
        own = _Own(room, Message(self._client.user, text, room.name, room.is_group, time=now()))
        self._own[pending] = own
        task = asyncio.get_running_loop().create_task(self._follow(pending, own))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _follow(self, pending: asyncio.Future[Sent], own: _Own) -> None:
        """Shows a message of the user's own as it gets on."""
        done, _ = await asyncio.wait({pending}, timeout=self._pending_after_s)
        if not done:
            own.is_shown = True
            self._show(own.message, f"{self._to(own.room)} …")
            await asyncio.wait({pending})
        self._settle(pending)

    def _to(self, room: Room) -> str:
        return "" if room == self.room else f" (to {clean(str(room))})"

    def _settle(self, pending: asyncio.Future[Sent]) -> None:
        """Shows what became of a message of the user's own, if that was not shown yet."""
        own = self._own.pop(pending, None)
        if own is None or pending.cancelled():
            return
        to = self._to(own.room)
        try:
            sent = pending.result()
        except ChatError as error:
            self._say(f"* not sent{to}: {shown(own.message.text)}: {clean(str(error))}")
            return
        if own.is_shown:
            self._say(f"  ✓ {shown(own.message.text)}")
        else:
            self._show(own.message, f"{to} ✓")
        known = self._known.setdefault(own.room, Known())
        place = sent.position
        if place is not None:
            self._written[place.cluster, place.conversation] = own.room
            if known.own is None or not known.own.reaches(place):
                known.own = place
            known.told.clear()

    # What happens.

    def _on_event(self, event: Happening) -> None:
        if isinstance(event, Down):
            self._is_lost = True
            self._say(f"* lost the connection to {event.server} ({clean(event.why)}); reconnecting")
        elif isinstance(event, Stopped):
            if self._is_lost:
                self._say(
                    f"* cannot use any server ({clean(str(event.error))}); send a message or command to retry"
                )
        elif isinstance(event, Up):
            if self._is_lost:
                self._say(f"* connected to {event.server}")
            self._is_lost = False
        elif isinstance(event, Online):
            self._on_online(event)
        elif isinstance(event, Read):
            self._on_read(event)
        elif isinstance(event, Membership):
            self._on_membership(event)
        elif isinstance(event, Invitation):
            self._invited.add(Room(event.group, True))
            name = clean(event.group)
            self._say(
                f"* {clean(event.by)} invites you to #{name}; /join {name} accepts, /part {name} declines"
            )

    def _on_online(self, event: Online) -> None:
        before = self.online.get(event.user)
        self.online[event.user] = event.online
        is_near = self.room is not None and (
            event.user == self.room.name or event.user in self._known.get(self.room, Known()).members
        )
        if before is not None and before != event.online and is_near and event.user != self._client.user:
            self._say(f"* {clean(event.user)} {'is online' if event.online else 'is offline'}")

    def _on_read(self, event: Read) -> None:
        if event.user == self._client.user:
            for one in self._known.values():
                one.was_read(event.position)
            return
        room = self._written.get((event.position.cluster, event.position.conversation))
        known = self._known.get(room) if room is not None else None
        if known is None or event.user in known.told:
            return
        if known.own is not None and event.position.reaches(known.own):
            known.told.add(event.user)
            if room == self.room:
                self._say(f"* {clean(event.user)} has read your message")

    def _on_membership(self, event: Membership) -> None:
        """Tells it once: servers tell of what the user has done, too."""
        room, user = Room(event.group, True), event.user
        known, is_own = self._known.get(room), user == self._client.user
        if is_own and event.belongs and known is None:
            self._known[room] = Known()
            self._say(f"* you are now a member of {clean(str(room))}; /msg {clean(str(room))} opens it")
        elif known is None:
            return
        elif is_own and not event.belongs:
            # Nobody can look it up any more.
            for one in known.waiting:
                self._show(one)
            del self._known[room]
            self.room = None if room == self.room else self.room
            self._say(f"* you are no longer a member of {clean(str(room))}")
        elif not is_own and event.belongs != (user in known.members):
            others = tuple(member for member in known.members if member != user)
            known.members = (*others, user) if event.belongs else others
            if room == self.room:
                what = f"is now a member of {room}" if event.belongs else f"is no longer a member of {room}"
                self._say(f"* {clean(user)} {what}")
