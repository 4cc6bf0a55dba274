"""Importing a module registers its scenarios."""

from . import access, callers, deadlines, ends, failover, finding, hot_keys, lost, stores, transactions, unsound

__all__ = [
    "access",
    "callers",
    "deadlines",
    "ends",
    "failover",
    "finding",
    "hot_keys",
    "lost",
    "stores",
    "transactions",
    "unsound",
]
