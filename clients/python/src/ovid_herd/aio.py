"""The client for asyncio."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import AsyncGenerator
from typing import Any

from ovid_herd.errors import Invalid
from ovid_herd.events import Reader
from ovid_herd.history import Place, conversations, history, id_of, path_of, query_of, search
from ovid_herd.model import (
    Conversation,
    Event,
    Found,
    Group,
    Message,
    Person,
    group_of,
    message_of,
    name_of_group,
    person_of,
)
from ovid_herd.session import Session
from ovid_herd.wire import Server, Tls, quoted

SERVER = "127.0.0.1:8080"


class AsyncClient:
    """As `Client`, for asyncio: use it by `async with`."""

    def __init__(
        self,
        server: str = SERVER,
        nick: str | None = None,
        password: str | None = None,
        *,
        account: str | None = None,
        register: bool = False,
        server_password: str | None = None,
        tls: Tls = None,
        timeout: float = 10.0,
    ) -> None:
        login = {
            "nick": nick,
            "account": account,
            "password": password,
            "register": register,
            "server_password": server_password,
        }
        self._session = Session(Server(server, tls), login, timeout)
        self._reader = Reader(self._session)

    async def __aenter__(self) -> AsyncClient:
        try:
            await self._session.open()
        except BaseException:
            await self._session.close()
            raise
        self._reader.begin()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._reader.close()
        await self._session.close()

    @property
    def nick(self) -> str:
        """Your nickname."""
        return self._session.nick

    @property
    def trouble(self) -> str:
        """Why the server does not answer at the moment. Empty if it does."""
        return self._session.trouble

    async def follow(self, group: str, key: str | None = None) -> Group:
        """Follows a group, which is made if there is none. `key` is its password, if it has one."""
        name = name_of_group(group)
        found = group_of(await self._session.call("PUT", path_of(name), {"key": key}))
        self._session.followed[found.name] = key
        return found

    async def leave(self, group: str, why: str = "") -> None:
        """Follows a group no longer."""
        name = name_of_group(group)
        self._session.unfollow(name)
        await self._session.call("DELETE", f"{path_of(name)}{query_of(why=why)}", done=(403, 404))

    async def group(self, name: str) -> Group:
        """A group, with its members."""
        return group_of(await self._session.call("GET", path_of(name_of_group(name))))

    async def groups(self) -> list[Group]:
        """The groups that you may see, without their members."""
        return [group_of(one) for one in await self._session.call("GET", "/v1/channels")]

    async def set_topic(self, group: str, text: str) -> Group:
        """Sets the topic of a group. An empty text removes it."""
        path = f"{path_of(name_of_group(group))}/topic"
        return group_of(await self._session.call("PUT", path, {"text": text}))

    async def invite(self, group: str, nick: str) -> None:
        """Invites a person to a group. A chat adds them at once."""
        await self._session.call("PUT", _member(group, nick), done=(409,))

    async def remove(self, group: str, nick: str, why: str = "") -> None:
        """Removes a person from a group."""
        await self._session.call("DELETE", f"{_member(group, nick)}{query_of(why=why)}", done=(404,))

    async def say(self, where: str, text: str, kind: str = "message", id: str | None = None) -> Message:
        """Writes to a group, or to a person if `where` begins with `@`.

        The message is sent again until the server answers, and is posted once. `kind` can be `action` or
        `notice`. Messages with the same `id` are posted once, too. Raises `Unknown` if no answer arrives in
        time."""
        body = {"text": text, "kind": kind, "id": id or uuid.uuid4().hex}
        path = f"{path_of(where)}/messages"
        return self._message(await self._session.call("POST", path, body, id=str(body["id"])))

    async def messages(
        self,
        where: str,
        *,
        before: Place | None = None,
        after: Place | None = None,
        around: Place | None = None,
        limit: int = 50,
    ) -> list[Message]:
        """The last messages of a conversation, or those beside another message. The oldest one is first."""
        places = {"before": before, "after": after, "around": around}
        given = [(side, place) for side, place in places.items() if place is not None]
        if len(given) > 1:
            raise Invalid("pass at most one of before, after and around")
        return await history(self._session, where, limit, *(given[0] if given else ()))

    async def search(self, words: str, where: str | None = None, limit: int = 50) -> Found:
        """Messages that have all these words, in one conversation or in all. The newest one is first."""
        name = None if where is None else where[1:] if where.startswith("@") else name_of_group(where)
        return await search(self._session, words, name, limit)

    async def delete(self, message: Message) -> None:
        """Removes a message, if the server can do that."""
        path = f"{path_of(message.where)}/messages/{quoted(id_of(message))}"
        await self._session.call("DELETE", path, done=(404,))

    async def conversations(self) -> list[Conversation]:
        """The groups that you follow and the people with whom you have written. The one with the newest message
        is first."""
        return await conversations(self._session)

    async def people(self) -> list[Person]:
        """The people that you may see."""
        return [person_of(one) for one in await self._session.call("GET", "/v1/people")]

    async def person(self, nick: str) -> Person:
        return person_of(await self._session.call("GET", path_of(f"@{nick}")))

    async def rename(self, nick: str) -> Person:
        """Takes another nickname."""
        return await self._change(nick=nick)

    async def away(self, why: str = "") -> Person:
        """Shows others that you are away, or that you are back if `why` is empty."""
        return await self._change(away=why)

    async def events(
        self, timeout: float | None = None, *, own: bool = False, acknowledge: bool = True
    ) -> AsyncGenerator[Event, None]:
        """Unread messages, what has happened since the client has entered or since the last event that you have had,
        and what happens from now on. It ends after `timeout` seconds without an event, and when the client is closed.

        After a lost connection it goes on behind the last event. `Missed` tells that some events may be lost. Your own
        messages are left out without `own`. A message counts as read when you ask for the next event; without
        `acknowledge`, when you call `acknowledge`."""
        found = self._reader.read()
        try:
            while True:
                try:
                    event = await asyncio.wait_for(found.__anext__(), timeout)
                except (StopAsyncIteration, asyncio.TimeoutError):
                    return
                if not isinstance(event, Message):
                    yield event
                elif own or not event.own:
                    yield event
                    if acknowledge:
                        self.acknowledge(event)
        finally:
            await found.aclose()

    def acknowledge(self, message: Message) -> None:
        """Marks a message as read, and all before it in the same conversation. Does not wait."""
        self._reader.acknowledge(message)

    async def _change(self, **changes: str) -> Person:
        own = person_of(await self._session.call("PATCH", "/v1/session", changes))
        self._session.nick = own.nick
        return own

    def _message(self, data: dict[str, Any]) -> Message:
        return message_of(data, self._session.nick)


def _member(group: str, nick: str) -> str:
    return f"{path_of(name_of_group(group))}/members/{quoted(nick)}"
