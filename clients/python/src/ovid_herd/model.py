"""Groups, people, messages and events."""

from __future__ import annotations

import datetime
from dataclasses import dataclass, field
from typing import Any, Union

Json = dict[str, Any]


@dataclass(frozen=True)
class Message:
    """A message, from the history or as an event."""

    where: str
    """The conversation: a group such as `#mercury`, or the other person, such as `@bob`. `say` takes it as it
    is."""
    sender: str
    text: str
    kind: str
    """`message`, `action` ("ann waves"), or `notice`, which programs should not answer."""
    own: bool
    """Whether you wrote it."""
    time: datetime.datetime
    """UTC."""
    id: str | None
    """None if the server does not keep the message."""


@dataclass(frozen=True)
class Person:
    """A person. As an event: something about the person has changed."""

    nick: str
    name: str
    account: str | None
    online: bool
    away: str | None
    """Why the person is away, if so."""
    bot: bool


@dataclass(frozen=True)
class Member(Person):
    """A person in a group."""

    operator: bool
    """Whether the person manages the group."""


@dataclass(frozen=True)
class Group:
    """A group, which the HTTP interface and IRC call a channel."""

    name: str
    topic: str | None
    size: int
    followed: bool
    """Whether you are in it."""
    by_invitation: bool
    members: tuple[Member, ...] = field(default=(), repr=False)
    """Only from `group` and `follow`."""


@dataclass(frozen=True)
class Conversation:
    """A group that you follow, or a person with whom you have written."""

    where: str
    """As in `Message`."""
    last: datetime.datetime | None
    """When the last message was written (UTC)."""
    unread: int | None
    """None if the server does not count unread messages."""
    online: bool | None
    """Whether the person is online. None for groups."""


class Found(list[Message]):
    """The result of a search, the newest message first."""

    complete = True
    """Whether there are no further matches."""


@dataclass(frozen=True)
class Missed:
    """Some events before this one are lost: too many have happened since the connection broke, or the server has
    started again. `messages` has the messages, if the server keeps them."""


@dataclass(frozen=True)
class Joined:
    """A person has followed the group."""

    group: str
    nick: str


@dataclass(frozen=True)
class Left:
    """A person has left the group, or all groups if `group` is None."""

    group: str | None
    nick: str
    why: str | None
    by: str | None
    """Who removed the person. None if they left by themselves."""


@dataclass(frozen=True)
class Renamed:
    """A person has changed their nickname."""

    nick: str
    to: str


@dataclass(frozen=True)
class Topic:
    """The group has another topic, or none if `text` is empty."""

    group: str
    text: str
    by: str


@dataclass(frozen=True)
class Invited:
    """A person was invited to the group, perhaps you."""

    group: str
    nick: str
    by: str


@dataclass(frozen=True)
class Removed:
    """A message was removed."""

    where: str
    id: str
    by: str


@dataclass(frozen=True)
class Remark:
    """The server has something to say to you."""

    text: str


Event = Union[Message, Missed, Joined, Left, Renamed, Topic, Invited, Person, Removed, Remark]


def name_of_group(name: str) -> str:
    """The name with its `#`, which may be left out."""
    return name if name.startswith("#") else f"#{name}"


def message_of(data: Json, nick: str, person: str | None = None) -> Message:
    """`nick` is your own nickname, and `person` the conversation if it is known to be one with a person."""
    sender, to = data["from"], data["to"]
    return Message(
        where=person or _where(to, sender, nick),
        sender=sender,
        text=data["text"],
        kind=data["kind"],
        own=sender == nick,
        time=time_of(data["time_ms"]),
        id=data["id"],
    )


def _where(to: str, sender: str, nick: str) -> str:
    # A message to the operators of a group begins with @#.
    group = to.lstrip("@+")
    if group.startswith("#"):
        return group
    return f"@{to if sender == nick else sender}"


def person_of(data: Json) -> Person:
    return Person(**_person(data))


def group_of(data: Json) -> Group:
    members = data.get("members", ())
    return Group(
        name=data["name"],
        topic=data["topic"],
        size=data["size"],
        followed=data["joined"],
        by_invitation=data["by_invitation"],
        members=tuple(Member(**_person(one), operator=one["operator"]) for one in members),
    )


def conversation_of(data: Json) -> Conversation:
    name, last = data["name"], data["last_ms"]
    return Conversation(
        where=name if name.startswith("#") else f"@{name}",
        last=None if last is None else time_of(last),
        unread=data["unread"],
        online=data.get("online"),
    )


def event_of(name: str, data: Json, nick: str) -> Event | None:
    """None if the event is not for programs. `nick` is your own nickname."""
    if name == "message":
        return message_of(data, nick)
    if name == "joined":
        return Joined(data["channel"], data["nick"])
    if name == "left":
        return Left(data["channel"], data["nick"], data.get("why"), data.get("by"))
    if name == "renamed":
        return Renamed(data["from"], data["to"])
    if name == "topic":
        return Topic(data["channel"], data["text"], data["by"])
    if name == "invited":
        return Invited(data["channel"], data["nick"], data["by"])
    if name == "person":
        return person_of(data)
    if name == "removed":
        return Removed(_where(data["to"], data["by"], nick), data["id"], data["by"])
    if name == "remark":
        return Remark(data["text"])
    return None


def time_of(time_ms: int) -> datetime.datetime:
    """Milliseconds since 1970 (UTC) as a time."""
    return _EPOCH + datetime.timedelta(milliseconds=time_ms)


def ms_of(time: datetime.datetime) -> int:
    """A time as milliseconds since 1970 (UTC)."""
    return (time - _EPOCH) // datetime.timedelta(milliseconds=1)


def _person(data: Json) -> Json:
    return {name: data[name] for name in ("nick", "name", "account", "online", "away", "bot")}


_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.timezone.utc)
