"""The client for programs without asyncio: every call waits."""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures
import threading
from collections.abc import Coroutine, Iterator
from typing import Any, TypeVar

from ovid_herd.aio import SERVER, AsyncClient
from ovid_herd.errors import Unreachable
from ovid_herd.history import Place
from ovid_herd.model import Conversation, Event, Found, Group, Message, Person
from ovid_herd.wire import Tls

T = TypeVar("T")


def connect(
    server: str = SERVER,
    nick: str | None = None,
    password: str | None = None,
    *,
    account: str | None = None,
    register: bool = False,
    server_password: str | None = None,
    tls: Tls = None,
    timeout: float = 10.0,
) -> Client:
    """Enters a herd, or another service of ovid with the same HTTP interface. Fails at once if there is no server.

    `server` is `host:port` or `https://host:port`. A herd needs neither a nickname nor a password. A chat needs
    both: `register` makes the account if the name is free. `account` is its name if that is not the nickname.
    `tls` names the certificate of an authority (PEM) whose servers are trusted, instead of those that this
    machine trusts. A call waits for `timeout` seconds."""
    return Client(
        AsyncClient(
            server,
            nick,
            password,
            account=account,
            register=register,
            server_password=server_password,
            tls=tls,
            timeout=timeout,
        )
    )


class Client:
    """A session at a server, made by `connect`. It runs an `AsyncClient` on a thread of its own, and can be used
    from any thread."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._loop: asyncio.AbstractEventLoop | None = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="ovid-herd", daemon=True)
        self._thread.start()
        # Without it, the server would keep the nickname for an hour.
        atexit.register(self.close)
        try:
            self._wait(client.__aenter__())
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Leaves the server. Iterators of `events` end."""
        loop, self._loop = self._loop, None
        if loop is None:
            return
        atexit.unregister(self.close)
        try:
            asyncio.run_coroutine_threadsafe(self._finish(), loop).result()
        finally:
            loop.call_soon_threadsafe(loop.stop)
            self._thread.join()
            loop.close()

    @property
    def nick(self) -> str:
        """Your nickname."""
        return self._client.nick

    @property
    def trouble(self) -> str:
        """Why the server does not answer at the moment. Empty if it does."""
        return self._client.trouble

    def follow(self, group: str, key: str | None = None) -> Group:
        """Follows a group, which is made if there is none. `key` is its password, if it has one."""
        return self._wait(self._client.follow(group, key))

    def leave(self, group: str, why: str = "") -> None:
        """Follows a group no longer."""
        self._wait(self._client.leave(group, why))

    def group(self, name: str) -> Group:
        """A group, with its members."""
        return self._wait(self._client.group(name))

    def groups(self) -> list[Group]:
        """The groups that you may see, without their members."""
        return self._wait(self._client.groups())

    def set_topic(self, group: str, text: str) -> Group:
        """Sets the topic of a group. An empty text removes it."""
        return self._wait(self._client.set_topic(group, text))

    def invite(self, group: str, nick: str) -> None:
        """Invites a person to a group. A chat adds them at once."""
        self._wait(self._client.invite(group, nick))

    def remove(self, group: str, nick: str, why: str = "") -> None:
        """Removes a person from a group."""
        self._wait(self._client.remove(group, nick, why))

    def say(self, where: str, text: str, kind: str = "message", id: str | None = None) -> Message:
        """Writes to a group, or to a person if `where` begins with `@`.

        The message is sent again until the server answers, and is posted once. `kind` can be `action` or
        `notice`. Messages with the same `id` are posted once, too. Raises `Unknown` if no answer arrives in
        time."""
        return self._wait(self._client.say(where, text, kind, id))

    def messages(
        self,
        where: str,
        *,
        before: Place | None = None,
        after: Place | None = None,
        around: Place | None = None,
        limit: int = 50,
    ) -> list[Message]:
        """The last messages of a conversation, or those beside another message. The oldest one is first."""
        found = self._client.messages(where, before=before, after=after, around=around, limit=limit)
        return self._wait(found)

    def search(self, words: str, where: str | None = None, limit: int = 50) -> Found:
        """Messages that have all these words, in one conversation or in all. The newest one is first."""
        return self._wait(self._client.search(words, where, limit))

    def delete(self, message: Message) -> None:
        """Removes a message, if the server can do that."""
        self._wait(self._client.delete(message))

    def conversations(self) -> list[Conversation]:
        """The groups that you follow and the people with whom you have written. The one with the newest message
        is first."""
        return self._wait(self._client.conversations())

    def people(self) -> list[Person]:
        """The people that you may see."""
        return self._wait(self._client.people())

    def person(self, nick: str) -> Person:
        return self._wait(self._client.person(nick))

    def rename(self, nick: str) -> Person:
        """Takes another nickname."""
        return self._wait(self._client.rename(nick))

    def away(self, why: str = "") -> Person:
        """Shows others that you are away, or that you are back if `why` is empty."""
        return self._wait(self._client.away(why))

    def events(
        self, timeout: float | None = None, *, own: bool = False, acknowledge: bool = True
    ) -> Iterator[Event]:
        """Unread messages, what has happened since the client has entered or since the last event that you have had,
        and what happens from now on. It ends after `timeout` seconds without an event, and when the client is closed.

        After a lost connection it goes on behind the last event. `Missed` tells that some events may be lost. Your own
        messages are left out without `own`. A message counts as read when you ask for the next event; without
        `acknowledge`, when you call `acknowledge`."""
        found = self._client.events(timeout, own=own, acknowledge=acknowledge)

        async def following() -> Event | None:
            async for event in found:
                return event
            return None

        async def end() -> None:
            # A call that Ctrl-C has interrupted may still be ending.
            while found.ag_running:  # type: ignore[attr-defined] # Every generator has it.
                await asyncio.sleep(0)
            await found.aclose()

        try:
            while self._loop is not None:
                try:
                    event = self._wait(following())
                except concurrent.futures.CancelledError:
                    return
                if event is None:
                    return
                yield event
        finally:
            if self._loop is not None:
                self._wait(end())

    def acknowledge(self, message: Message) -> None:
        """Marks a message as read, and all before it in the same conversation. Does not wait."""
        self._running().call_soon_threadsafe(self._client.acknowledge, message)

    def _running(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            raise Unreachable("the client is closed")
        return self._loop

    def _wait(self, request: Coroutine[Any, Any, T]) -> T:
        try:
            loop = self._running()
        except Unreachable:
            request.close()
            raise
        answer = asyncio.run_coroutine_threadsafe(request, loop)
        try:
            return answer.result()
        except KeyboardInterrupt:
            answer.cancel()
            raise

    async def _finish(self) -> None:
        """Leaves the server, and ends what still waits on other threads."""
        await self._client.__aexit__()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        await asyncio.get_running_loop().shutdown_asyncgens()
