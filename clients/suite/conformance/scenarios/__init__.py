"""Importing a module registers its scenarios."""

from . import access, deadlines, failover, lost, stores, transactions, unsound

__all__ = ["access", "deadlines", "failover", "lost", "stores", "transactions", "unsound"]
