"""Importing a module registers its scenarios."""

from . import access, deadlines, ends, failover, lost, stores, transactions, unsound

__all__ = ["access", "deadlines", "ends", "failover", "lost", "stores", "transactions", "unsound"]
