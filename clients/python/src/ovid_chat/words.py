"""What can be entered in the terminal: commands, which are told and completed, as names are."""

from __future__ import annotations

from collections.abc import Iterable

from ovid_chat.rooms import Room

HELP = {
    "/msg NAME [TEXT]": "write to somebody or to a group; without a text, or if none is open, open the conversation",
    "/join NAME": "open a group; a name that is free becomes a new group",
    "/create NAME": "make a group",
    "/add USER": "take somebody into the open group",
    "/part [NAME]": "leave a group; a conversation with one other is closed",
    "/groups": "groups and whom you write with, and what is unread there",
    "/who [NAME...]": "who is there: of the open group, of these, or of all whom you write with",
    "/history [COUNT]": "older messages of the open conversation; again, and still older ones",
    "/search WORD...": "the newest messages with all these words, in all your conversations",
    "/password": "get another password; it is asked for",
    "/help": "this",
    "/quit": "end",
}


def completions(text: str, rooms: Iterable[Room], online: Iterable[str]) -> list[str]:
    """What the last word of a line may become."""
    words = text.split(" ")
    if len(words) == 1:
        names = [command.split()[0] for command in HELP]
        return [name for name in names if text.startswith("/") and name.startswith(text)]
    known = set(rooms)
    groups = sorted(str(room) for room in known if room.is_group)
    users = sorted({room.name for room in known if not room.is_group} | set(online))
    if words[0] in ("/join", "/part") and len(words) == 2:
        choices = groups
    elif words[0] == "/msg" and len(words) == 2:
        choices = [*users, *groups]
    elif words[0] in ("/who", "/add"):
        choices = users
    else:
        return []
    return [choice for choice in choices if choice.lstrip("#").startswith(words[-1].lstrip("#"))]
