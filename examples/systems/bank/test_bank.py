"""An ordinary integration test, which knows nothing about ovid."""

import bank
import psycopg
import pytest


@pytest.fixture(autouse=True)
def accounts() -> None:
    bank.execute(bank.SCHEMA)
    bank.execute("DELETE FROM accounts")
    bank.open_account("a", 100)
    bank.open_account("b", 0)


def test_each_transfer_moves_its_amount_once() -> None:
    for moved in range(10, 101, 10):
        bank.transfer("a", "b", 10)
        assert bank.balances() == {"a": 100 - moved, "b": moved}


def test_an_overdraft_changes_nothing() -> None:
    with pytest.raises(psycopg.errors.CheckViolation):
        bank.transfer("a", "b", 101)
    assert bank.balances() == {"a": 100, "b": 0}
