"""Importing a module registers its scenarios."""

from . import (
    access,
    callers,
    deadlines,
    ends,
    failover,
    finding,
    hot_keys,
    lost,
    stores,
    table_api,
    table_faults,
    table_feed,
    table_isolation,
    table_requests,
    transactions,
    unsound,
)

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
    "table_api",
    "table_faults",
    "table_feed",
    "table_isolation",
    "table_requests",
    "transactions",
    "unsound",
]
