"""What can be entered in the terminal: commands, which are told and completed, as names are."""

from __future__ import annotations

from collections.abc import Iterable

from ovid_chat.rooms import Room

HELP = {
    "/msg NAME [TEXT]": "message a user or group; opens the conversation if TEXT is omitted or none is open",
    "/join NAME": "open a group, accept an invitation to it, or create it if it does not exist",
    "/create NAME": "create a group",
    "/add USER": "add or invite a user to the open group",
    "/part [NAME]": "leave a group, decline an invitation, or close a direct conversation",
    "/block [USER]": "refuse direct messages and invitations from a user, or list the blocked users",
    "/unblock USER": "lift a block",
    "/groups": "list your groups and direct conversations, with unread counts",
    "/who [NAME...]": "show who is online (default: the open group's members, or else all your contacts)",
    "/history [COUNT]": "show older messages of the open conversation; repeat to go further back",
    "/search WORD...": "search your conversations for the newest messages that contain all the words",
    "/password": "change your password (prompts for the old and the new one)",
    "/help": "show this help",
    "/quit": "exit",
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
    elif words[0] in ("/who", "/add", "/block", "/unblock"):
        choices = users
    else:
        return []
    return [choice for choice in choices if choice.lstrip("#").startswith(words[-1].lstrip("#"))]
