"""Divides the work of the Python tests between a commit and a release, as `ovid_sim::tiers` does in Rust."""

import os

ALL_SEEDS = "OVID_ALL_SEEDS"
_BOTH, _RELEASE = "both", "release"


def has_all_seeds():
    return ALL_SEEDS in os.environ


def size(small, full):
    """`small` for a commit, and `full` for a release. The test must be marked as `sampled`."""
    return full if has_all_seeds() else small


def sampled(test):
    """Marks a test or a class that a release runs again, with all its seeds or variants."""
    test.tier = _BOTH
    return test


def release_only(test):
    """Marks a test or a class that repeats, with further seeds or variants, what another test shows."""
    test.tier = _RELEASE
    return test


def selects(test, is_release):
    method = getattr(test, test.id().rpartition(".")[2], None)
    tier = getattr(method, "tier", getattr(test, "tier", None))
    return tier is not None if is_release else tier != _RELEASE or has_all_seeds()
