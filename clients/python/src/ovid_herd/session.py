"""A session at the server: it is entered when it is needed, and entered again when the server has forgotten it.

A request whose answer is lost is sent again until its time is over. That changes nothing the second time:
messages have an id, and all other requests say how things should be, not what should be done."""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections.abc import Collection
from typing import Any, NamedTuple

from ovid_herd.errors import Conflict, Unknown, Unreachable, error_of
from ovid_herd.wire import Answer, Interrupted, Server, quoted, within

_PAUSE_SECONDS_MAX = 2.0
_TRIED_MAX = 1000
_LEAVE_SECONDS_MAX = 1.0


class Entry(NamedTuple):
    """The beginning of a session."""

    token: str
    event: str
    """The id behind which all events of the session are."""
    nick: str
    """Your nickname then."""


class Pauses:
    """Pauses between attempts. They become longer and longer."""

    def __init__(self) -> None:
        self._seconds = 0.05

    def next(self) -> float:
        self._seconds = min(2 * self._seconds, _PAUSE_SECONDS_MAX)
        return self._seconds * random.uniform(0.5, 1)


class Session:
    def __init__(self, server: Server, login: dict[str, Any], timeout: float) -> None:
        self.server = server
        self.timeout = timeout
        self.nick = ""
        self.trouble = ""
        """Why the server does not answer. Empty if it does."""
        self.followed: dict[str, str | None] = {}
        """The groups that the client has followed, with their keys."""
        self.entry = Entry("", "", "")
        self.has_closed = False
        self._login = login
        self._token = ""
        self._returning: list[str] = []
        # Messages whose answers were lost, and the session in which they were sent.
        self._tried: dict[str, str] = {}
        self._lock: asyncio.Lock | None = None

    async def open(self) -> None:
        """Enters. Without a server it fails at once."""
        try:
            await within(self.timeout, self.enter())
        except Interrupted as error:
            raise Unreachable(str(error)) from None

    async def enter(self) -> str:
        """Returns the token of the session, which may be new. Raises `Interrupted`."""
        # Not made earlier, since Python 3.9 binds it to the event loop of that moment.
        self._lock = self._lock or asyncio.Lock()
        async with self._lock:
            if self.has_closed:
                raise Unreachable("the client is closed")
            if not self._token:
                data = (await self._log_in()).data
                self._token, self.nick = data["token"], data["own"]["nick"]
                self.entry = Entry(self._token, data["events"], self.nick)
                self._returning = list(self.followed)
            while self._returning:
                # A group that refuses is left out: the client may have been removed from it.
                await self._follow_again(self._returning[-1])
                self._returning.pop()
            return self._token

    def forget(self, token: str) -> None:
        """The server does not know this session any more."""
        if self._token == token:
            self._token = ""

    def unfollow(self, group: str) -> None:
        """Does not follow this group again in a new session. Names are the same in upper and lower case."""
        left = group.casefold()
        self.followed = {name: key for name, key in self.followed.items() if name.casefold() != left}

    async def call(
        self, method: str, path: str, body: object = None, *, id: str = "", done: Collection[int] = ()
    ) -> Any:  # noqa: ANN401 - any JSON
        """The data of the answer.

        `id` is that of the message that is sent. `done` has the errors that a repeated request gets if the first
        one was carried out."""
        until, pauses = time.monotonic() + self.timeout, Pauses()
        may_be_done = False
        while True:
            try:
                answer = await self._attempt(method, path, body, id, until)
            except Interrupted as error:
                self.trouble, wait = str(error), pauses.next()
                may_be_done = may_be_done or (error.sent and method != "GET")
                if time.monotonic() + wait > until:
                    text = f"no response within {self.timeout:g} s: {error}"
                    raise (Unknown(text, id=id or None) if may_be_done else Unreachable(text)) from None
            else:
                self.trouble = ""
                if answer.status < 300 or (may_be_done and answer.status in done):
                    self._tried.pop(id, None)
                    return answer.data
                wait = answer.retry_after or 0.0
                if "retry-after" not in answer.headers or time.monotonic() + wait > until:
                    raise error_of(answer.status, answer.error)
            await asyncio.sleep(wait)

    async def close(self) -> None:
        """Leaves, if the server can be reached."""
        self.has_closed = True
        token, self._token = self._token, ""
        if token:
            # If this fails, the server ends the session by itself after some time.
            with contextlib.suppress(Interrupted, Unreachable):
                await within(_LEAVE_SECONDS_MAX, self.server.ask("DELETE", "/v1/session", token))
        await self.server.close()

    async def _attempt(self, method: str, path: str, body: object, id: str, until: float) -> Answer:
        """Sends a request once."""
        try:
            token = await within(until - time.monotonic(), self.enter())
        except Interrupted as error:
            raise Interrupted(str(error), sent=False) from None
        if self._tried.get(id, token) != token:
            text = "the server restarted; the message may or may not have been posted"
            raise Unknown(text, id=id)
        try:
            answer = await within(until - time.monotonic(), self.server.ask(method, path, token, body))
            if answer.status == 401:
                self.forget(token)
                # Without the header, the session has ended while the request was waiting.
                raise Interrupted(answer.error, sent="www-authenticate" not in answer.headers)
            if answer.status == 504:
                raise Interrupted(answer.error, sent=True)
        except Interrupted as error:
            if error.sent and id:
                self._note_tried(id, token)
            raise
        return answer

    async def _log_in(self) -> Answer:
        answer = await self._try_login(self._login)
        if answer.status == 409 and self._login.get("register"):
            # The account may be ours already.
            again = await self._try_login({**self._login, "register": False})
            if again.status == 403:
                raise Conflict(answer.error, answer.status)
            answer = again
        if answer.status in (404, 405) or (answer.status < 300 and not isinstance(answer.data, dict)):
            raise Unreachable(f"{self.server} is not a Herd node or chat server; check the port")
        if answer.status >= 300:
            raise error_of(answer.status, answer.error)
        self._login["register"] = False
        return answer

    async def _try_login(self, login: dict[str, Any]) -> Answer:
        return await self.server.ask("POST", "/v1/session", body=login, once=True)

    async def _follow_again(self, group: str) -> None:
        path, key = f"/v1/channels/{quoted(group)}", self.followed.get(group)
        answer = await self.server.ask("PUT", path, self._token, {"key": key})
        if answer.status == 401:
            self._token = ""
            raise Interrupted("the session ended again while reconnecting", sent=False)

    def _note_tried(self, id: str, token: str) -> None:
        self._tried[id] = token
        if len(self._tried) > _TRIED_MAX:
            self._tried.pop(next(iter(self._tried)))
