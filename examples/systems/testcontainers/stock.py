"""Keeps the stock of a shop in Redis, and retries when a connection fails."""

import time
from collections.abc import Callable

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry


class Stock:
    def __init__(self, host: str, port: int) -> None:
        self.redis = redis.Redis(host, port, retry=Retry(NoBackoff(), 0))

    def fill(self, item: str, count: int) -> None:
        retry(lambda: self.redis.set(item, count))

    def take(self, item: str) -> object:
        """Returns how many are left. The bug: Redis may have carried out a command whose reply is lost."""
        return retry(lambda: self.redis.decr(item))


def retry(call: Callable[[], object]) -> object:
    while True:
        try:
            return call()
        except redis.ConnectionError:
            time.sleep(0.1)
