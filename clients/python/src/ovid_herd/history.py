"""Earlier messages, in as many pages as it takes."""

from __future__ import annotations

import contextlib
from typing import Union
from urllib.parse import urlencode

from ovid_herd.errors import Invalid, NotFound
from ovid_herd.model import Conversation, Found, Message, conversation_of, message_of
from ovid_herd.session import Session
from ovid_herd.wire import quoted

# The most messages in one answer of the server.
_PAGE_MAX = 100

Place = Union[Message, str]
"""A message, or its id."""


async def history(
    session: Session, where: str, limit: int, side: str = "", place: Place | None = None
) -> list[Message]:
    """The last messages of a conversation, or those on one side of a place: `before`, `after` or `around`. The oldest
    one is first."""
    found: list[Message] = []
    query: dict[str, object] = {} if place is None else {side: id_of(place)}
    while len(found) < limit:
        query["limit"] = min(limit - len(found), _PAGE_MAX)
        data = await session.call("GET", f"{path_of(where)}/messages{query_of(**query)}")
        # You may have had another nickname when it was written.
        person = where if where.startswith("@") else None
        page = [message_of(one, session.nick, person) for one in data["messages"]]
        found = found + page if side == "after" else page + found
        # Without ids there is no way to go on.
        if not page or side == "around" or not (page[0].id and page[-1].id and data.get("more", True)):
            break
        query = {"after": page[-1].id} if side == "after" else {"before": page[0].id}
    return found


async def conversations(session: Session) -> list[Conversation]:
    return [conversation_of(one) for one in await session.call("GET", "/v1/conversations")]


async def unread(session: Session) -> list[Message]:
    """The unread messages of all conversations, the oldest one first. Empty if the server does not count them."""
    found: list[Message] = []
    for one in await conversations(session):
        # The user may have left the conversation in the meantime.
        with contextlib.suppress(NotFound):
            found += await _unread_of(session, one.where, one.unread or 0)
    return sorted(found, key=lambda message: message.time)


async def _unread_of(session: Session, where: str, count: int) -> list[Message]:
    found = await history(session, where, count)
    own = sum(one.own for one in found)
    # The chat, which requires accounts, counts all messages after the read mark. Other servers leave out your own.
    if own and (await session.call("GET", "/v1/service"))["accounts"] != "required":
        while own:
            earlier = await history(session, where, own, "before", found[0])
            found, own = earlier + found, sum(one.own for one in earlier)
    return found


async def search(session: Session, words: str, name: str | None, limit: int) -> Found:
    """The newest matches, in as many pages as it takes."""
    found, cursor = Found(), None
    while True:
        query = query_of(q=words, limit=min(limit - len(found), _PAGE_MAX), cursor=cursor, **{"in": name})
        data = await session.call("GET", f"/v1/search{query}")
        found.extend(message_of(one, session.nick) for one in data["messages"])
        found.complete, cursor = data["complete"], data.get("cursor")
        if not cursor or len(found) >= limit:
            return found


def path_of(where: str) -> str:
    """The path of a conversation: a group with or without its `#`, or a person with `@`."""
    if where.startswith("@"):
        return f"/v1/people/{quoted(where[1:])}"
    return f"/v1/channels/{quoted(where)}"


def id_of(place: Place) -> str:
    id = place if isinstance(place, str) else place.id
    if not id:
        raise Invalid("the message has no id because the server does not store it")
    return id


def query_of(**values: object) -> str:
    """Leaves out what is empty."""
    try:
        text = urlencode({name: value for name, value in values.items() if value not in (None, "")})
    except UnicodeEncodeError:
        raise Invalid("a parameter contains a character that cannot be encoded as UTF-8") from None
    return f"?{text}" if text else ""
