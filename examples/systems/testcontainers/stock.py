"""Keeps the stock of a shop in Redis, and retries when a connection fails."""

import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry


class Stock:
    def __init__(self, host: str, port: int) -> None:
        self.redis = redis.Redis(host, port, retry=Retry(NoBackoff(), 0))

    def fill(self, item: str, count: int) -> None:
        self._call("SET", item, count)

    def take(self, item: str) -> int:
        """Returns how many are left. The bug: Redis may have carried out a command whose reply is lost."""
        return int(self._call("DECR", item))

    def _call(self, *command: object) -> int:
        while True:
            try:
                return self.redis.execute_command(*command)
            except redis.ConnectionError:
                time.sleep(0.1)
