"""The chat room's model: checks a history against the promises of docs/lab/chatroom.md.

`model_room.py` works out what the script entitles the master to expect. This file compares the answers with that.

Almost every violation counts as timing: at the fast pace the master goes on before a start or a crash has had its
full time, and until then a correct server may miss, repeat or reorder messages.
"""

from __future__ import annotations

from collections import Counter

from history import History, Violation
from model_episodes import ChatEpisodes
from model_room import Broadcast, Query, Room, pieces
from model_scripts import RANGES, explore, generate
from text import clipped, common_length

__all__ = ["EPISODES", "RANGES", "check", "explore", "generate"]

EPISODES = ChatEpisodes
START, CRASH, ORDER, OWN, RESTART, DELIVERY = "Start", "Crash", "Order", "Own messages", "Restart", "Delivery"
SHOWN_CHARACTERS_MAX, SIMILAR_CHARACTERS_MIN = 40, 8


def check(history: History) -> Violation | None:
    """The first broken promise, or None."""
    room = Room(history)
    previous: dict[int, Query] = {}  # the last `get` of each incarnation, by the line of its start
    for query in room.queries:
        if query.answer is None:
            text = f"Server {query.server.id} did not answer `{query.verb}`."
            return Violation(START, text, [query.sent], is_timing=True)
        if query.verb == "alive":
            violation = _check_alive(room, query)
        elif room.has_exact_messages:
            violation = _check_log(room, query, previous.get(query.server.start.line))
            violation = violation or _check_traffic(room, query, history.traffic)
            previous[query.server.start.line] = query
        else:
            continue
        if violation:
            return violation
    for server in room.incarnations:
        if not server.was_ready and room.ended_at > server.start.at:
            text = f"Server {server.id} never accepted the master's connection."
            return Violation(RESTART if server.is_restart else START, text, [server.start], is_timing=True)
        if server.death is not None and not server.death.text:
            text = f"Server {server.id} exited or closed the master's connection, although nobody crashed it."
            return Violation(START, text, [server.start, server.death], is_timing=True)
    return None


def _check_alive(room: Room, query: Query) -> Violation | None:
    asked, words = query.server, pieces(query.body)
    is_numeric = all(word.isascii() and word.isdigit() and len(word) < 10 for word in words)
    ids = [int(word) for word in words] if is_numeric else []
    if asked.id not in ids or ids != sorted(set(ids)):
        text = (
            f"Server {asked.id} reported {_shown(query.body)} as alive, which is not an ascending list of ids "
            "that includes its own."
        )
        return Violation(START, text, query.events, is_timing=True)
    begun = [server for server in room.incarnations if server.start.at <= query.answered_at]
    for server in begun:
        is_member = max(server.member_from, asked.member_from) <= query.sent.at
        if is_member and server.died_at > query.answered_at and server.id not in ids:
            text = f"Server {asked.id} did not report server {server.id} alive, although it was running."
            promise = RESTART if server.is_restart or asked.is_restart else START
            return Violation(promise, text, [server.start, *query.events], is_timing=True)
    latest = {server.id: server for server in begun}
    for each in ids:
        if each not in latest:
            text = f"Server {asked.id} reported server {each} alive, which was never started."
            return Violation(START, text, query.events, is_timing=True)
        death = latest[each].death
        if death is not None and latest[each].gone_from <= query.sent.at:
            text = f"Server {asked.id} still reported server {each} alive after its crash."
            return Violation(CRASH, text, [death, *query.events], is_timing=True)
    return None


def _check_log(room: Room, query: Query, previous: Query | None) -> Violation | None:
    """Compares the pieces between commas, because the answer does not show where a message with a comma ends."""
    sent = [each for each in room.broadcasts if each.sent.at <= query.answered_at]
    allowed = [each for each in sent if each.due_at > query.server.start.at]
    log = pieces(query.body)
    counts = Counter(log)
    return (
        _check_surplus(query, counts, sent, allowed)
        or _check_kept(room, query, counts, previous)
        or _check_missing(query, counts, allowed)
        or _check_order(query, log, allowed)
        or _check_indentation(query, allowed)
    )


def _check_indentation(query: Query, allowed: list[Broadcast]) -> Violation | None:
    """Pieces have no white space at their ends, so this checks that a message has kept what it began with."""
    entries = query.body.split(",")
    for each in allowed:
        text = each.sent.text.removeprefix("broadcast ")
        is_indented = text[:1].isspace() and "," not in text
        if is_indented and _is_required(each, query) and text not in entries:
            sentence = (
                f"The log of server {query.server.id} has {_shown(text)} without its leading white space."
            )
            return Violation(DELIVERY, sentence, [each.sent, *query.events])
    return None


def _check_surplus(
    query: Query, counts: Counter[str], sent: list[Broadcast], allowed: list[Broadcast]
) -> Violation | None:
    surplus = counts - Counter(piece for each in allowed for piece in each.pieces)
    if not surplus:
        return None
    piece, server = next(iter(surplus)), query.server
    sources = [each for each in sent if piece in each.pieces]
    if not sources:
        return _foreign(query, piece, sent)
    if sources[0].due_at <= server.start.at:
        text = (
            f"The log of server {server.id} contains {_shown(piece)}, which was broadcast before it started."
        )
        return Violation(RESTART, text, [sources[0].sent, server.start, *query.events], is_timing=True)
    text = f"The log of server {server.id} contains {_shown(piece)} more often than it was broadcast."
    return Violation(DELIVERY, text, [sources[0].sent, *query.events], is_timing=True)


def _foreign(query: Query, piece: str, sent: list[Broadcast]) -> Violation:
    """Compares an entry that nobody has broadcast with the most similar message."""
    has = f"The log of server {query.server.id} contains"
    alike = [(common_length(piece, own), own, each) for each in sent for own in each.pieces]
    common, own, source = max(alike, key=lambda match: match[0], default=(0, "", None))
    if source is None or common < min(len(piece), SIMILAR_CHARACTERS_MIN):
        return Violation(DELIVERY, f"{has} {_shown(piece)}, which no server broadcast.", query.events)
    if common == len(piece):
        text = f"{has} only the first {common} of the {len(own)} characters of {_shown(own)}."
    else:
        text = f"{has} {_shown(piece, own)}, but server {source.sender.id} broadcast {_shown(own, piece)}."
    return Violation(DELIVERY, text, [source.sent, *query.events])


def _check_kept(room: Room, query: Query, counts: Counter[str], previous: Query | None) -> Violation | None:
    if previous is None:
        return None
    lost = Counter(pieces(previous.body)) - counts
    if not lost:
        return None
    text = f"Server {query.server.id} had {_shown(next(iter(lost)))} in its log and then lost it."
    deaths = [each.death for each in room.incarnations if each.death]
    between = [death for death in deaths if previous.sent.at <= death.at <= query.answered_at]
    evidence = [*previous.events, *between[:1], *query.events]
    return Violation(CRASH if between else DELIVERY, text, evidence, is_timing=True)


def _check_missing(query: Query, counts: Counter[str], allowed: list[Broadcast]) -> Violation | None:
    required = [each for each in allowed if _is_required(each, query)]
    if not Counter([piece for each in required for piece in each.pieces]) - counts:
        return None
    needed: Counter[str] = Counter()
    for each in required:
        needed.update(each.pieces)
        if any(needed[piece] > counts[piece] for piece in each.pieces):
            is_own = each.sender is query.server
            whose = "its own broadcast" if is_own else f"server {each.sender.id}'s broadcast"
            text = f"The log of server {query.server.id} lacks {whose} {_shown(each.text)}."
            promise = OWN if is_own else CRASH if each.sender.died_at < query.sent.at else DELIVERY
            return Violation(promise, text, [each.sent, *query.events], is_timing=True)
    return None


def _check_order(query: Query, log: list[str], allowed: list[Broadcast]) -> Violation | None:
    """Checks the order of the pieces that only one broadcast can have put into the log."""
    counts = Counter(piece for each in allowed for piece in each.pieces)
    sources = {piece: each for each in allowed for piece in each.pieces if counts[piece] == 1}
    newest: Broadcast | None = None
    newest_of: dict[int, Broadcast] = {}
    for current in (sources[piece] for piece in log if piece in sources):
        own = newest_of.get(current.sender.start.line)
        if own and own.sent.line > current.sent.line:
            return _misordered(query, current, own, "the same server broadcast them in the opposite order")
        if newest and newest.sent.at >= current.due_at and _is_required(current, query):
            return _misordered(query, current, newest, "it was broadcast later, after a quiet period")
        newest_of[current.sender.start.line] = current
        if newest is None or current.sent.line > newest.sent.line:
            newest = current
    return None


def _misordered(query: Query, earlier: Broadcast, later: Broadcast, reason: str) -> Violation:
    text = (
        f"The log of server {query.server.id} has {_shown(later.text)} before {_shown(earlier.text)}, "
        f"but {reason}."
    )
    return Violation(ORDER, text, [earlier.sent, later.sent, *query.events], is_timing=True)


def _check_traffic(room: Room, query: Query, traffic: dict[tuple[int, int], int] | None) -> Violation | None:
    """A server that received nothing over the network cannot know the messages of other servers."""
    server = query.server.id
    if traffic is None or any(size for (_, receiver), size in traffic.items() if receiver == server):
        return None
    own = {piece for each in room.broadcasts if each.sender.id == server for piece in each.pieces}
    foreign = [piece for piece in pieces(query.body) if piece not in own]
    if not foreign:
        return None
    text = f"Server {server} has {_shown(foreign[0])} in its log, but no other server ever sent it a byte."
    return Violation(DELIVERY, text, query.events)


def _is_required(broadcast: Broadcast, query: Query) -> bool:
    """Whether the answer to this `get` must contain the broadcast."""
    sender, receiver = broadcast.sender, query.server
    if sender is receiver:
        return broadcast.sent.line < query.sent.line
    were_members = max(sender.member_from, receiver.member_from) <= broadcast.sent.at
    return were_members and broadcast.due_at <= min(query.sent.at, sender.died_at)


def _shown(text: str, other: str = "") -> str:
    return f"`{clipped(text, SHOWN_CHARACTERS_MAX, other)}`"
