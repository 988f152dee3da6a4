"""A flaky test among sound ones. With FIXED=1, its race is gone."""

import contextlib
import os
import threading

import pytest


class Stock:
    def __init__(self):
        self.items = {"pen": 1}
        self.sold = []
        self.lock = threading.Lock() if "FIXED" in os.environ else contextlib.nullcontext()

    def left(self, name):
        return self.items[name]

    def sell(self, name):
        with self.lock:
            if self.left(name) > 0:
                self.sold.append(name)
                self.items[name] = self.left(name) - 1


@pytest.mark.parametrize("count", range(6))
def test_before(count):
    assert sum(range(count * 50_000)) >= 0


def test_the_last_item_is_sold_once():
    stock = Stock()
    threads = [threading.Thread(target=stock.sell, args=["pen"]) for _ in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert stock.sold == ["pen"]


@pytest.mark.parametrize("count", range(6))
def test_after(count):
    assert sum(range(count * 50_000)) >= 0
