"""Exceptions. Their texts are the server's reasons."""

from __future__ import annotations


class HerdError(Exception):
    """A request failed. `status` is the HTTP status of the answer, if there was one."""

    def __init__(self, text: str, status: int | None = None) -> None:
        super().__init__(text)
        self.status = status


class Invalid(HerdError):
    """The request makes no sense, or the server cannot do it."""


class TooLong(Invalid):
    """The text has more bytes than the server accepts."""


class Forbidden(HerdError):
    """You may not do that, or the password is wrong."""


class NotFound(HerdError):
    """There is no such group, person or message."""


class Conflict(HerdError):
    """The name is taken, or the person is in the group already."""


class Busy(HerdError):
    """The server has too much to do. Nothing was done; try again later."""


class Unknown(HerdError):
    """The answer was lost, and with it whether the request was carried out.

    After `say`, `id` is the id of the message: `say` with the same `id` posts it if that has not happened. It is None
    if there is no way to find out."""

    def __init__(self, text: str, status: int | None = None, id: str | None = None) -> None:
        super().__init__(text, status)
        self.id = id


class Unreachable(HerdError, ConnectionError):
    """There is no server, or it does not answer."""


class Untrusted(Unreachable):
    """The server's certificate is not trusted, or without TLS the local user who runs it."""


def error_of(status: int, text: str) -> HerdError:
    """The exception for an answer of the server."""
    kind = _KINDS.get(status, Invalid if status < 500 else HerdError)
    return kind(text, status)


_KINDS: dict[int, type[HerdError]] = {
    403: Forbidden,
    404: NotFound,
    409: Conflict,
    413: TooLong,
    429: Busy,
    502: Unknown,
    503: Busy,
    504: Unknown,
}
