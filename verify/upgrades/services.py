"""A program that uses all that needs layout 2, with the Python client of the earlier release.

That is jobs, consumers, idempotency keys, expiring keys, and tables that were emptied or dropped. Fixtures hold what `fill`
writes, so it must not change.
"""

import sys
import unittest
from typing import Any, Self

import kit
from processes import run, wait_until

import seriatim

DAY_SECS = 86_400
CENTURY_SECS = 36_500 * DAY_SECS
ORDERS = {b"1": b"lamp", b"2": b"desk", b"3": b"chair"}

# A worker whose process ends while it holds a job. Its arguments are the server's address and the lease.
CRASHING_WORKER = """
import os, sys, seriatim
seriatim.open_tables(sys.argv[1], timeout=60).work("mails", lambda job: os._exit(0), lease=float(sys.argv[2]))
"""

check = unittest.TestCase()


def pay(tx: seriatim.TableTransaction) -> None:
    tx.add("payments", "alice", 5)
    tx.set_result("receipt")


def count_orders(tx: seriatim.TableTransaction, commit: seriatim.Committed) -> None:
    for change in commit.changes:
        tx.add("counted", "copied" if commit.is_copy else change.key, 1)


class Services:
    """A connection to a table server, for a `with` block."""

    def __init__(self, server: kit.Server) -> None:
        self.address = server.address
        self.db = seriatim.open_tables(server.address, timeout=60)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.db.close()

    def rows(self, table: str) -> dict[bytes, bytes]:
        return {entry.key: entry.value for entry in self.db.scan(table)}

    def consume(self) -> None:
        self.db.consume("counting", count_orders, tables=["orders"], rebuilds=["counted"], idle=0)

    def fill(self) -> dict[str, Any]:
        """Writes everything, and returns the position of the first order. The consumer has yet to get the last order."""
        first = self.db.commit(lambda tx: tx.put("orders", "1", "lamp"))
        self.consume()
        self.db.put("orders", "2", "desk")
        self.consume()
        self.db.run(pay, idempotency_key="order 1")
        self.fill_queue()
        self.fill_expiring_tables()
        self.fill_cleared_tables()
        self.db.put("orders", "3", "chair")
        return {"first_order": first.position}

    def fill_queue(self) -> None:
        def has_failed() -> bool:
            self.db.work("mails", lambda job: check.fail("the job has no attempt left"), attempts=1, idle=0)
            return bool(self.rows("mails.failed"))

        self.abandon_job("failed", lease_secs=0.5)
        wait_until("the job is given up", has_failed)
        self.abandon_job("leased", lease_secs=DAY_SECS)
        self.db.enqueue("mails", "waiting")
        self.db.enqueue("mails", "delayed", delay=2 * DAY_SECS)

    def abandon_job(self, payload: str, lease_secs: float) -> None:
        self.db.enqueue("mails", payload)
        run(sys.executable, "-B", "-c", CRASHING_WORKER, self.address, lease_secs)

    def fill_expiring_tables(self) -> None:
        self.db.put("sessions", "day", "a", time_to_live=DAY_SECS)
        self.db.put("sessions", "century", "b", time_to_live=CENTURY_SECS)
        self.db.create_table("carts", time_to_live=DAY_SECS)
        self.db.put("carts", "alice", "c")

    def fill_cleared_tables(self) -> None:
        for table in ("emptied", "dropped", "reused"):
            self.db.add(table, "old", 1)
        self.db.empty_table("emptied")
        self.db.add("emptied", "new", 2)
        self.db.drop_table("dropped")
        self.db.drop_table("reused")
        self.db.put("reused", "new", "no counter")

    def perform_due_jobs(self) -> list[tuple[bytes, int]]:
        """Returns the payload of each job with the number of its attempt."""
        jobs: list[seriatim.Job] = []
        self.db.work("mails", jobs.append, idle=0)
        return sorted((job.payload, job.attempt) for job in jobs)

    def assert_same_day(self) -> None:
        """Nothing has expired since `fill`."""
        check.assertEqual(self.rows("sessions"), {b"day": b"a", b"century": b"b"})
        check.assertEqual(self.rows("carts"), {b"alice": b"c"})
        check.assertEqual(self.perform_due_jobs(), [(b"waiting", 1)])
        check.assertEqual([*self.rows("mails").values()], [b"leased", b"delayed"])
        with check.assertRaises(seriatim.AlreadyCommitted) as refused:
            self.db.run(pay, idempotency_key="order 1")
        check.assertEqual(refused.exception.result, b"receipt")
        check.assertEqual(self.db.counter("payments", "alice"), 5)

    def assert_days_later(self) -> None:
        """The lease, the delay, the idempotency key and the times to live of a day have ended since `fill`."""
        check.assertEqual(self.rows("sessions"), {b"century": b"b"})
        check.assertEqual(self.rows("carts"), {})
        performed: list[tuple[bytes, int]] = []

        def queue_is_empty() -> bool:
            performed.extend(self.perform_due_jobs())
            return not self.rows("mails")

        # After a start, the server gives workers some seconds to renew their leases.
        wait_until("the lease has lapsed", queue_is_empty)
        check.assertEqual(sorted(performed), [(b"delayed", 1), (b"leased", 2), (b"waiting", 1)])
        self.db.run(pay, idempotency_key="order 1")
        check.assertEqual(self.db.counter("payments", "alice"), 10)

    def assert_consumer_continues(self) -> None:
        """The consumer gets only the last order. A consumer that started over would copy all three."""
        self.consume()
        check.assertEqual(self.db.counters("counted", ["copied", "2", "3"]), [1, 1, 1])

    def assert_continues(self) -> None:
        """All that does not depend on the time is as `fill` has left it, and a dropped table can be used again."""
        check.assertEqual(self.rows("orders"), ORDERS)
        check.assertEqual([*self.rows("mails.failed").values()], [b"failed"])
        check.assertEqual(self.db.counters("emptied", ["old", "new"]), [0, 2])
        check.assertEqual(self.rows("reused"), {b"new": b"no counter"})
        check.assertNotIn("dropped", [table.name for table in self.db.tables()])
        self.db.put("dropped", "new", "again")
        check.assertEqual(self.rows("dropped"), {b"new": b"again"})
        # The refusal names the consumer that owns the table.
        with check.assertRaisesRegex(seriatim.SeriatimError, "counting"):
            self.db.add("counted", "copied", 1)

    def assert_feed_has(self, table: str, after: str, expected: list[tuple[str, bytes]]) -> None:
        """Waits for the table's changes after a position, each given by its kind and its key."""
        follower = self.db.follow(after=after, tables=[table])
        found: list[tuple[str, bytes]] = []

        def has_all() -> bool:
            found.extend((change.kind, change.key) for commit in follower.poll(1) for change in commit.changes)
            return len(found) >= len(expected)

        wait_until("the feed has the changes", has_all)
        check.assertEqual(found, expected)
