"""What programs and people hand over as text, checked before anything is done with it."""

from __future__ import annotations

from ovid_chat.errors import BadText


def text_of(what: str, text: str) -> str:
    """`text`, if it can be sent. Raises `BadText`, and `TypeError` for what is no text at all."""
    if isinstance(text, (bytes, bytearray)):
        # Who hands over UTF-8 was always understood.
        try:
            return text.decode()
        except UnicodeDecodeError as error:
            raise BadText(f"{what} contains invalid UTF-8 (byte {error.start + 1})") from None
    if not isinstance(text, str):
        raise TypeError(f"{what} must be a string, not {type(text).__name__}")
    if not text.isascii():
        try:
            text.encode()
        except UnicodeEncodeError as error:
            code = ord(text[error.start])
            why = "invalid UTF-8" if 0xDC80 <= code <= 0xDCFF else "an unpaired surrogate"
            raise BadText(f"{what} contains {why} (character {error.start + 1}, U+{code:04X})") from None
    return text


def name_of(what: str, name: str) -> str:
    """As `text_of`, for what is no message. Raises `BadText` for what is longer than any server takes, too: servers end
    a connection on which that comes."""
    name = text_of(what, name)
    if len(name) > NAME_LENGTH_MAX:
        raise BadText(f"{what} is too long: {len(name)} characters, but the limit is {NAME_LENGTH_MAX}")
    return name


NAME_LENGTH_MAX = 10_000
