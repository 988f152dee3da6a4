"""Messages under way: numbered, and kept until a server has answered for good. Pure: no clock, no sockets.

A client instance numbers its messages from 1 without gaps, and a server accepts a number only when it is the next one.
So whatever is sent again, by whatever server, is accepted once and in its order. A number whose message is refused for
good is used up; one that is answered by BUSY or UNKNOWN is not, and what came behind it is out of order. So nothing is
sent behind such a one: the client waits until all that is under way has been answered, and goes on from there.
"""

from __future__ import annotations

import enum
import random
from collections import OrderedDict, deque
from collections.abc import Iterator
from typing import Any

from ovid_chat import chat_pb2 as pb
from ovid_chat.errors import ChatError, Unknown, error_of
from ovid_chat.model import Sent, position_of, time_of
from ovid_chat.window import Window

PAUSE_S_MIN = 0.05
PAUSE_S_MAX = 1.0
BUSY_S_MAX = 5.0
"""A message that all servers have answered by BUSY for so long is given up: those behind it wait for it."""

# Of the answers to a message: it is to be sent again.
_AGAIN = (pb.BUSY, pb.UNKNOWN, pb.OUT_OF_ORDER, pb.CLIENT_FORGOTTEN, pb.NOT_LOGGED_IN)


class Verdict(enum.Enum):
    """How a client goes on after an answer."""

    ON = enum.auto()
    """As before."""
    RENEW = enum.auto()
    """With a new instance: a number that the server waits for will never come."""
    LOG_IN = enum.auto()
    """With another log-in: the server does not know of the last one."""
    FORGOTTEN = enum.auto()
    """With a new instance: the server does not know this one."""


class Post:
    """A message under way."""

    __slots__ = (
        "busy_since",
        "doubtful",
        "group",
        "load",
        "number",
        "sent_at",
        "size",
        "text",
        "ticket",
        "to",
    )

    def __init__(self, ticket: object, to: str, text: str, group: bool, size: int) -> None:
        self.ticket = ticket
        self.to = to
        self.text = text
        self.group = group
        # Of the text, in bytes.
        self.size = size
        # None yet: 0.
        self.number = 0
        # Whether it was sent on an earlier connection that broke before the answer.
        self.doubtful = False
        self.busy_since: float | None = None
        # When it was sent last, and how many bytes were under way then, with it.
        self.sent_at = 0.0
        self.load = 0

    def message(self, sender: str) -> pb.Message:
        """What goes out. It is made each time: many messages may wait, and each would be there twice."""
        return pb.Message(
            type=pb.Message.GROUP if self.group else pb.Message.SINGLE,
            senderId=sender,
            payload=self.text,
            receiverId=self.to,
            timestamp="",
            action=pb.Message.POST,
            number=self.number,
        )


class Outbox:
    """All messages under way, in their order."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        # Those that were never sent have no number yet.
        self._waiting: deque[Post] = deque()
        self._posts: OrderedDict[int, Post] = OrderedDict()
        self._next = 1
        # Those that were sent are to be sent again from this number on.
        self._again = 1
        # Those that were sent on this connection and not answered yet, by the ids of their requests.
        self._by_id: dict[int, Post] = {}
        self.load = 0
        """How many bytes of text they have."""
        self._window = Window()
        # Whether one is to be sent again, and all under way has to be answered first; whether it was too much.
        self._holds = False
        self._was_refused = False
        self._pauses = 0
        self._pause_until = 0.0
        self.settled: list[tuple[Any, Sent | None, ChatError | None]] = []
        """Tickets of messages that were answered for good; whoever reads them clears them."""

    def __len__(self) -> int:
        return len(self._posts) + len(self._waiting)

    def put(self, post: Post) -> None:
        """Takes a message."""
        self._waiting.append(post)

    def deadline(self, in_flight_max: int) -> float | None:
        """When there will be something to send; none if that depends on answers."""
        return self._pause_until if self._next_one(in_flight_max) else None

    def take(self, now: float, in_flight_max: int, payload_bytes_max: int | None) -> Iterator[Post]:
        """What is to be sent now; whoever takes it calls `note_sent` for each."""
        if now < self._pause_until:
            return
        while (post := self._next_one(in_flight_max)) is not None:
            if not post.number:
                self._waiting.popleft()
                error = too_long(post.size, payload_bytes_max)
                if error is not None:
                    self.settled.append((post.ticket, None, error))
                    continue
                post.number = self._next
                self._posts[post.number] = post
                self._next += 1
            yield post

    def _next_one(self, in_flight_max: int) -> Post | None:
        """What is to be sent next, if it may be under way together with what is."""
        if self._holds:
            return None
        # Some were answered for good although one before them is to be sent again.
        while self._again < self._next and self._again not in self._posts:
            self._again += 1
        if self._again < self._next:
            post = self._posts[self._again]
        elif self._waiting:
            post = self._waiting[0]
        else:
            return None
        messages = len(self._by_id) + 1
        has_room = messages <= in_flight_max and self._window.has_room(messages, self.load + post.size)
        return post if has_room else None

    def note_sent(self, now: float, post: Post, route_id: int) -> None:
        """A message has left under this id."""
        self._by_id[route_id] = post
        self.load += post.size
        self._again = post.number + 1
        post.sent_at, post.load = now, self.load

    def has(self, route_id: int) -> bool:
        """Whether this is the id of a message that waits for its answer."""
        return route_id in self._by_id

    def measure(self, now: float, route_id: int) -> tuple[int, float]:
        """How many bytes had to leave until a message that was answered now had, and how long that took."""
        post = self._by_id[route_id]
        return post.load, now - post.sent_at

    def answered(self, now: float, route: pb.Route, cluster: bytes) -> Verdict:
        """Takes the answer to a message, of a server of this cluster."""
        messages, size = len(self._by_id), self.load
        post = self._by_id.pop(route.id)
        self.load -= post.size
        response = route.response
        code = pb.NONE if response.success else response.errorCode
        verdict = Verdict.ON
        if code == pb.NONE:
            self._pauses = 0
            self._window.accepted(post.size)
            self._settle(post, sent_of(route, cluster), None)
        elif code not in _AGAIN:
            self._settle(post, None, error_of(code, response.message))
        elif code == pb.CLIENT_FORGOTTEN:
            return Verdict.FORGOTTEN
        elif code == pb.NOT_LOGGED_IN:
            return Verdict.LOG_IN
        else:
            self._holds = True
            if code == pb.OUT_OF_ORDER:
                # The number that is expected is not under way: this one would be out of order for ever.
                if route.posted.HasField("expected") and route.posted.expected < self.first():
                    verdict = Verdict.RENEW
            else:
                if not self._was_refused:
                    self._was_refused = True
                    self._window.refused(messages, size)
                    self._pause(now)
                if code == pb.BUSY:
                    verdict = self._busy(now, post, error_of(code, response.message))
                else:
                    post.doubtful, post.busy_since = True, None
        if self._holds and not self._by_id:
            self._go_on()
        return verdict

    def _go_on(self) -> None:
        """Nothing is under way: what is not settled is to be sent, from the first on."""
        self._holds = self._was_refused = False
        self._again = self.first()

    def _busy(self, now: float, post: Post, error: ChatError) -> Verdict:
        if post.busy_since is None:
            post.busy_since = now
        # Where another copy may yet be accepted it cannot be said that it was not.
        if post.number != self.first() or now - post.busy_since < BUSY_S_MAX or post.doubtful:
            return Verdict.ON
        self._settle(post, None, error)
        return Verdict.RENEW

    def _pause(self, now: float) -> None:
        longest = min(PAUSE_S_MIN * 2.0 ** min(self._pauses, 16), PAUSE_S_MAX)
        self._pauses += 1
        self._pause_until = now + longest * self._rng.uniform(0.5, 1.0)

    def _settle(self, post: Post, sent: Sent | None, error: ChatError | None) -> None:
        del self._posts[post.number]
        self.settled.append((post.ticket, sent, error))

    def disconnected(self) -> None:
        """Everything that is not settled is to be sent again, from the first."""
        for post in self._by_id.values():
            post.doubtful = True
        self._forget_sent()
        self._pause_until, self._pauses = 0.0, 0

    def _forget_sent(self) -> None:
        self._by_id.clear()
        self.load = 0
        self._go_on()

    def first(self) -> int:
        """The number of the first message that was sent and is not settled, or that of the next one."""
        return next(iter(self._posts), self._next)

    def has_doubtful(self) -> bool:
        """Whether an unanswered message may have been accepted."""
        return any(post.doubtful for post in self._posts.values())

    def renew(self, forgotten: bool) -> None:
        """The client begins a new instance: messages are numbered from 1 again. Call it between two connections.

        Without `forgotten`, a number before the first one under way was never accepted and never will be, and so none
        of these was. With it, nobody knows what became of those that were under way when a connection broke.
        """
        posts = list(self._posts.values())
        self._posts.clear()
        self._next = 1
        self._forget_sent()
        kept = []
        for post in posts:
            if post.doubtful and forgotten:
                error = Unknown(
                    "the servers no longer know this client; the message may or may not have been sent"
                )
                self.settled.append((post.ticket, None, error))
                continue
            post.number, post.doubtful, post.busy_since = 0, False, None
            kept.append(post)
        self._waiting.extendleft(reversed(kept))

    def give_up(self, error: ChatError) -> None:
        """Nothing will be sent any more."""
        under_way = {post.number for post in self._by_id.values()}
        for post in [*self._posts.values(), *self._waiting]:
            never = not post.doubtful and post.number not in under_way
            self.settled.append(
                (post.ticket, None, error if never else Unknown(f"{error}; the message may have been sent"))
            )
        self._posts.clear()
        self._waiting.clear()
        self._forget_sent()


def too_long(size: int, payload_bytes_max: int | None) -> ChatError | None:
    """What is wrong with a message of so many bytes, if it is more than the server takes."""
    if payload_bytes_max is None or size <= payload_bytes_max:
        return None
    return error_of(pb.TOO_LONG, f"the message has {size} bytes, but the limit is {payload_bytes_max}")


def sent_of(route: pb.Route, cluster: bytes) -> Sent:
    """What a server of this cluster says of a message that it accepted."""
    posted = route.posted
    return Sent(
        position=position_of(posted.position, cluster) if posted.HasField("position") else None,
        time=time_of(posted.timeMs) if posted.HasField("timeMs") else None,
    )
