"""The client for asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import random
from collections import deque
from collections.abc import AsyncIterator, Iterable
from typing import Any, Callable

from ovid_chat import chat_pb2 as pb
from ovid_chat.arguments import name_of, text_of
from ovid_chat.contract import Arrived, Event, Phase, Settings, Settled
from ovid_chat.core import Core
from ovid_chat.driver import Driver
from ovid_chat.errors import Busy, ChatError, Invalid, Unknown, Unreachable
from ovid_chat.model import (
    Address,
    Conversation,
    Found,
    Happening,
    History,
    Invitation,
    Message,
    Sent,
    Stopped,
    conversation_of,
    message_of,
    ms_of,
)
from ovid_chat.tls import Tls, check_name, context_of

POSTS_MAX = 100_000
"""So many messages wait at most to be accepted by a server."""
MESSAGES_MAX = 10_000
"""When so many messages wait to be read by the user, the client reads no more of them until half are left."""
READ_S_MAX = 1.0
"""So long a client that closes waits until what was read is stored."""
BLOCKED, INVITATIONS = "(blocked)", "(invitations)"
"""In a request about a group, the names of the user's lists."""


class AsyncClient:
    """A user of the chat, on one of its servers: when that dies, on another one, without losing or repeating a message.

    `servers` and `discovery` are addresses, `host:port` each; the servers name the others of their cluster. Discovery
    asks by UDP, with the cluster's group tag and secret. `tls` encrypts the connections: it is an authority's
    certificate (a file), True for the authorities that this machine believes, or an `ssl.SSLContext`. The servers'
    certificates have to name the addresses at which they are reached, or all of them `tls_name`. `echo` asks for what
    the user sends elsewhere, too. `timeout` is in seconds and holds for each call. `on_event` is told what happens in
    between (`Up`, `Down`, `Stopped`, `Online`, `Read`,
    `Membership`, `Invitation`), on the event loop. Chance (back-off, the client's name) comes
    from `rng`.

    Use it by `async with`. The first call that needs it logs in.
    """

    def __init__(
        self,
        user: str,
        password: str,
        servers: Iterable[str] = (),
        discovery: Iterable[str] = (),
        *,
        group_tag: str = "",
        secret: str = "",
        tls: Tls = None,
        tls_name: str | None = None,
        echo: bool = False,
        timeout: float = 10.0,
        on_event: Callable[[Happening], None] | None = None,
        rng: random.Random | None = None,
    ) -> None:
        user = name_of("the user name", user)
        settings = Settings(
            user=user,
            password=name_of("the password", password),
            servers=_addresses(servers),
            discovery=_addresses(discovery),
            group_tag=name_of("the group tag", group_tag or ""),
            secret=name_of("the secret", secret or ""),
            echo=echo,
        )
        if not settings.servers and not settings.discovery:
            raise ValueError("no address given: pass at least one server or discovery address")
        self.user = user
        self.timeout = timeout
        self.on_event = on_event
        self.on_message: Callable[[Message], None] | None = None
        """Takes messages in place of `messages`; it acknowledges them by `acknowledge`."""
        self._core = Core(settings, rng or random.SystemRandom())
        self.on_stopped: Callable[[ChatError], None] | None = None
        """Takes what `messages` would raise when the client stops, where `on_message` takes messages."""
        self._tls, self._tls_name = context_of(tls), tls_name
        check_name(self._tls, tls_name)
        self._messages: deque[Message] = deque()
        self._stopped: ChatError | None = None
        self._driver: Driver | None = None
        self._arrived: asyncio.Event
        self._progress: asyncio.Event

    async def __aenter__(self) -> AsyncClient:
        # Here, since an event belongs to its loop in Python 3.9.
        self._arrived, self._progress = asyncio.Event(), asyncio.Event()
        self._driver = Driver(
            asyncio.get_running_loop(), self._core, self._tls, self._tls_name, self._on_event
        )
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        driver = self._driver
        if driver is None:
            return
        if kind is None:
            # What was posted and not awaited has its chance.
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self._until(lambda: not self._core.under_way()), self.timeout)
            # Another session that begins now is not to get again what was read here.
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self._until(lambda: not self._core.is_acknowledging()), READ_S_MAX)
        self._core.close()
        driver.carry_out()
        self._arrived.set()
        await driver.end()

    @property
    def server(self) -> Address | None:
        """The server that the user is logged in on, if any."""
        return self._core.server if self._core.phase is Phase.READY else None

    @property
    def cluster(self) -> bytes:
        """The identity of the cluster that the user was logged in to last; empty if its servers have none."""
        return self._core.cluster

    @property
    def trouble(self) -> str:
        """Why the user is on no server, as far as that is known."""
        return "" if self.server else self._core.why()

    @property
    def under_way(self) -> int:
        """How many messages wait to be accepted."""
        return self._core.under_way()

    # The user.

    async def register(
        self, email: str | None = None, exist_ok: bool = False, *, invitation: str | None = None
    ) -> None:
        """Registers the user, and logs in. Raises `NameTaken`; with `exist_ok` only if the password is another one.
        Raises `Forbidden` if registration is closed, or needs an `invitation` code and this is not a valid one."""
        if email is not None:
            email = name_of("the email address", email)
        code = name_of("the invitation code", invitation or "")
        await self._ask(lambda now, ticket: self._core.register(now, ticket, email, exist_ok, code))

    async def log_in(self) -> None:
        """Logs in. Every other call does so by itself. Raises `WrongPassword`."""
        await self._ask(self._core.log_in)

    async def change_password(self, new: str, old: str | None = None) -> None:
        """Gives the user another password. `old` is the one until now, as far as the client does not know it. Other
        sessions of the user are logged out. Raises `WrongPassword`, and `Unknown` if either password may hold: to ask
        again finds out."""
        new = name_of("the new password", new)
        old = old if old is None else name_of("the password", old)
        self._running()
        try:
            await self._ask(lambda now, ticket: self._core.change_password(now, ticket, new, old))
        except Unreachable as error:
            # It may have been done before the last server was lost.
            raise Unknown(f"{error}; the password may or may not have been changed") from None

    async def unregister(self, password: str) -> None:
        """Removes the user for good."""
        password = name_of("the password", password)
        user = pb.User(uname=self.user, password=password, action=pb.User.DELETE)
        await self._request(pb.Route(path=pb.Route.USER, user=user), reads=False)

    # Messages.

    def post(self, to: str, text: str, *, group: bool = False) -> asyncio.Future[Sent]:
        """Sends a message, without waiting. It is tried until a server has answered, on whatever server that is, and
        accepted at most once; messages keep their order. Raises `Busy` if too many wait."""
        to, text = name_of("the recipient name", to), text_of("the message", text)
        if self._core.under_way() >= POSTS_MAX:
            raise Busy(f"{POSTS_MAX} messages are already pending; try again later")
        return self._start(lambda now, ticket: self._core.post(now, ticket, to, text, group))

    async def send(self, to: str, text: str, *, group: bool = False, timeout: float | None = None) -> Sent:
        """Sends a message and waits until a server has accepted it. Raises `Unknown` if that takes too long: it goes on
        being tried, and `Unknown.pending` can be awaited."""
        pending = self.post(to, text, group=group)
        seconds = self.timeout if timeout is None else timeout
        done, _ = await asyncio.wait({pending}, timeout=seconds)
        if not done:
            raise Unknown(f"no server accepted the message within {seconds} s; still retrying", pending)
        return pending.result()

    async def messages(
        self, timeout: float | None = None, acknowledge: bool = True
    ) -> AsyncIterator[Message]:
        """Messages for the user, those that were not read yet and then those that come, each one once. It ends when
        none has come for `timeout` seconds, and when the client is closed.

        A message counts as read when the next one is asked for; without `acknowledge`, when `acknowledge` is called.
        Raises `Untrusted`, or another `Unreachable`, when no server can be used any more, and `WrongPassword` when none
        lets the user in: the password was changed elsewhere."""
        await self.log_in()
        while True:
            try:
                await asyncio.wait_for(self._wait_for_message(), timeout)
            except asyncio.TimeoutError:
                return
            if not self._messages:
                return
            message = self._messages.popleft()
            if len(self._messages) == MESSAGES_MAX // 2:
                self._running().pause(False)
            yield message
            if acknowledge:
                self.acknowledge(message)

    async def _wait_for_message(self) -> None:
        """Returns without one when the client is closed."""
        while not self._messages and self._core.phase is not Phase.CLOSED:
            if self._stopped is not None:
                raise type(self._stopped)(str(self._stopped))
            self._arrived.clear()
            await self._arrived.wait()

    def acknowledge(self, message: Message) -> None:
        """The user has read this message, and all before it in its conversation."""
        if message.position is not None and self._core.phase is not Phase.CLOSED:
            self._core.acknowledge(self._running().now(), message.position)
            self._running().carry_out_soon()

    def pause(self, paused: bool) -> None:
        """Stops to take messages, or goes on: for an `on_message` that cannot keep up."""
        self._running().pause(paused)

    async def history(
        self,
        name: str,
        *,
        group: bool = False,
        before: int | None = None,
        since: datetime.datetime | None = None,
        until: datetime.datetime | None = None,
        limit: int = 50,
    ) -> History:
        """The last messages with a user, or of a group: those before a place (`History.before`), of a time or later, or
        before a time. There are fewer than `limit` only if there are no more, or at 1,000 messages or 1 MiB."""
        name = name_of("the name", name)
        history = pb.History(limit=limit)
        if before is not None:
            history.before = before
        if since is not None:
            history.sinceMs = ms_of(since)
        if until is not None:
            history.untilMs = ms_of(until)
        kind = pb.MessagesRequest.GROUP if group else pb.MessagesRequest.USER
        asked = pb.MessagesRequest(type=kind, id=name)
        route = pb.Route(path=pb.Route.MESSAGES_REQUEST, messagesRequest=asked, history=history)
        found: History = await self._request(route, lambda answer: _history(answer, self._core.cluster))
        return found

    async def search(self, words: str, *, conversation: int | None = None, limit: int = 50) -> Found:
        """The newest messages with all these words, in one conversation (`Conversation.id`) or in all. There are fewer
        than `limit` only if there are no more."""
        words = text_of("the search text", words)
        messages: tuple[Message, ...] = ()
        rest = None
        while True:
            search = pb.SearchRequest(words=words, conversation=conversation, limit=limit - len(messages))
            route = pb.Route(path=pb.Route.MESSAGES_REQUEST, search=search, messagesRequest=rest)
            page, cursor = await self._request(route, lambda answer: _found(answer, self._core.cluster))
            messages += page.messages
            if not cursor or len(messages) >= limit:
                return Found(messages, page.complete)
            rest = pb.MessagesRequest(type=pb.MessagesRequest.USER, id=cursor)

    # Groups, conversations, presence.

    async def create_group(self, name: str) -> None:
        """Makes a group; the user belongs to it. Raises `NameTaken`."""
        await self._group(name, pb.Group.CREATE)

    async def delete_group(self, name: str) -> None:
        """Ends a group for all. Raises `Forbidden` for whoever has not made it."""
        await self._group(name, pb.Group.DELETE)

    async def add_to_group(self, name: str, user: str) -> bool:
        """Adds a user to a group and returns True, or returns False if the chat has only invited them."""
        answer = await self._group(name, pb.Group.ADDUSER, name_of("the user name", user))
        return answer.response.message != "invited"

    async def join_group(self, name: str) -> None:
        """Accepts an invitation. Raises `Forbidden` if there is none."""
        await self._group(name, pb.Group.ADDUSER)

    async def invitations(self) -> list[Invitation]:
        """The user's open invitations."""
        answer = await self._group(INVITATIONS, pb.Group.ADDUSER, reads=True)
        return [Invitation(entry.name, entry.members[0]) for entry in answer.conversations.entries]

    async def remove_from_group(self, name: str, user: str) -> None:
        """Takes somebody out of a group."""
        await self._group(name, pb.Group.REMOVEUSER, name_of("the user name", user))

    async def leave_group(self, name: str) -> None:
        """Leaves a group, or declines an invitation to it."""
        await self._group(name, pb.Group.REMOVEUSER)

    async def block(self, user: str) -> None:
        """Refuses direct messages and invitations from a user. Raises `NotFound`."""
        await self._change_block_list(pb.Group.ADDUSER, user)

    async def unblock(self, user: str) -> None:
        """Accepts direct messages and invitations from a user again."""
        await self._change_block_list(pb.Group.REMOVEUSER, user)

    async def blocked(self) -> list[str]:
        """The names that the user has blocked."""
        answer = await self._group(BLOCKED, pb.Group.ADDUSER, reads=True)
        return [entry.name for entry in answer.conversations.entries]

    async def conversations(self) -> list[Conversation]:
        """All whom the user writes with, and the user's groups."""
        route = pb.Route(path=pb.Route.MESSAGES_REQUEST, conversationsRequest=pb.ConversationsRequest())
        route.conversationsRequest.SetInParent()
        found: list[Conversation] = await self._request(route, _conversations)
        return found

    async def who(self, *users: str) -> dict[str, bool]:
        """Who is online: of these, or of all whom the user writes with."""
        asked = [name_of("the user name", user) for user in users]
        route = pb.Route(path=pb.Route.USER, who=pb.WhoRequest(users=asked))
        found: dict[str, bool] = await self._request(route, _who)
        return found

    # How it is done.

    async def _change_block_list(self, action: pb.Group.Action, user: str) -> None:
        # A request without a name would only read the list.
        if not user:
            raise Invalid("the user name is empty")
        await self._group(BLOCKED, action, name_of("the user name", user))

    async def _group(
        self, name: str, action: pb.Group.Action, user: str | None = None, reads: bool = False
    ) -> pb.Route:
        group = pb.Group(gname=name_of("the group name", name), action=action)
        if user is not None:
            group.username = user
        answer: pb.Route = await self._request(
            pb.Route(path=pb.Route.GROUP, group=group), lambda it: it, reads
        )
        return answer

    async def _request(
        self, route: pb.Route, value: Callable[[pb.Route], Any] = lambda _: None, reads: bool = True
    ) -> Any:  # noqa: ANN401 - what `value` makes
        return await self._ask(lambda now, ticket: self._core.request(now, ticket, route, value, reads))

    async def _ask(self, ask: Callable[[float, Any], None]) -> Any:  # noqa: ANN401 - depends on what is asked
        pending: asyncio.Future[Any] = self._start(ask)
        try:
            done, _ = await asyncio.wait({pending}, timeout=self.timeout)
        finally:
            if not pending.done():
                self._core.forget(pending)
        if done:
            return pending.result()
        if self._core.phase is Phase.READY:
            raise Unknown(f"no response within {self.timeout} s")
        why = f" ({self.trouble})" if self.trouble else ""
        raise Unreachable(f"cannot log in to any server within {self.timeout} s{why}")

    def _start(self, ask: Callable[[float, Any], None]) -> asyncio.Future[Any]:
        driver = self._running()
        self._stopped = None
        pending: asyncio.Future[Any] = driver.loop.create_future()
        ask(driver.now(), pending)
        driver.carry_out_soon()
        return pending

    def _running(self) -> Driver:
        if self._driver is None or self._core.phase is Phase.CLOSED:
            raise Unreachable("the client is not open: use it in a `with` or `async with` block")
        return self._driver

    async def _until(self, what: Callable[[], bool]) -> None:
        while not what():
            self._progress.clear()
            await self._progress.wait()

    def _on_event(self, event: Event) -> None:
        self._progress.set()
        if isinstance(event, Settled):
            self._on_settled(event)
        elif isinstance(event, Arrived):
            if self.on_message is not None:
                self.on_message(event.message)
                return
            self._messages.append(event.message)
            self._arrived.set()
            if len(self._messages) == MESSAGES_MAX and self._driver is not None:
                self._driver.pause(True)
        else:
            if isinstance(event, Stopped):
                self._stopped = event.error
                self._arrived.set()
                if self.on_stopped is not None:
                    self.on_stopped(event.error)
            if self.on_event is not None:
                self.on_event(event)

    def _on_settled(self, event: Settled) -> None:
        pending: asyncio.Future[Any] = event.ticket
        if pending.done():
            return
        if event.error is None:
            pending.set_result(event.value)
            return
        pending.set_exception(event.error)
        # Whoever does not await it does not want to know.
        pending.exception()


def _addresses(texts: Iterable[str]) -> tuple[Address, ...]:
    if isinstance(texts, str):
        texts = texts.split(",")
    return tuple(Address.parse(text) for text in texts)


def _history(route: pb.Route, cluster: bytes) -> History:
    end = route.historyEnd
    more = route.HasField("historyEnd") and end.more and end.HasField("before")
    messages = tuple(message_of(one, cluster) for one in route.messagesResponse.messages)
    return History(messages, end.before if more else None)


def _found(route: pb.Route, cluster: bytes) -> tuple[Found, str]:
    """A page of matches, and the cursor for the next one."""
    return Found(_history(route, cluster).messages, not route.historyEnd.more), route.messagesResponse.id


def _conversations(route: pb.Route) -> list[Conversation]:
    return [conversation_of(entry) for entry in route.conversations.entries]


def _who(route: pb.Route) -> dict[str, bool]:
    return {entry.user: entry.online for entry in route.presence.entries}
