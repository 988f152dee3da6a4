"""What clients have appended and read so far, and what the next read must therefore show."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from itertools import count

from cluster import Reply, append, require


@dataclass(frozen=True)
class Append:
    key: int
    client: str
    number: int

    @property
    def word(self) -> str:
        return f"{self.client}{self.number}"

    def send(self, server: int) -> Reply:
        return append(server, self.key, f"{self.word} ", self.client, self.number)


class History:
    def __init__(self) -> None:
        self._numbers: dict[str, count[int]] = defaultdict(lambda: count(1))
        # For each key: the words that were sent, with those known before each.
        self._sent: dict[int, dict[str, set[str]]] = defaultdict(dict)
        self._known: dict[int, set[str]] = defaultdict(set)
        self._longest: dict[int, list[str]] = defaultdict(list)
        self.acknowledged: list[Append] = []

    def begin(self, key: int, client: str) -> Append:
        """The client's next append."""
        request = Append(key, client, next(self._numbers[client]))
        self._sent[key][request.word] = self.known(key)
        return request

    def acknowledge(self, request: Append) -> None:
        self._known[request.key].add(request.word)
        self.acknowledged.append(request)

    def known(self, key: int) -> set[str]:
        """The words that were acknowledged or read. Call this before a read begins."""
        return self._known[key].copy()

    def check(self, key: int, known: set[str], server: int, value: str) -> None:
        """A read has each known word, once and in a possible order. Of two reads, one begins with the other."""
        words, place = value.split(), f"key {key} is {value!r} at server {server}"
        require(known <= set(words), f"{place}, which lacks {sorted(known - set(words))}")
        for index, word in enumerate(words):
            require(word in self._sent[key], f"{place}, but nobody has appended {word}")
            require(word not in words[:index], f"{place}, with {word} twice")
            require(self._sent[key][word] <= set(words[:index]), f"{place}, with {word} too early")
        longest = self._longest[key]
        require(all(a == b for a, b in zip(words, longest)), f"{place}, but was {' '.join(longest)!r}")
        self._longest[key] = max(longest, words, key=len)
        self._known[key].update(words)
