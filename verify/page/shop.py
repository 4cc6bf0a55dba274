#!/usr/bin/env python3
"""A small shop that gives every panel of a table server's live page something to show.

    seriatim tables serve --data /tmp/shop --backup-to /tmp/shop-backups &
    verify/page/shop.py --secs 330

It fills four tables, places orders that conflict over the stock of a few articles, and keeps one report open for too long. It
has two consumers, of which one is slow, and two job queues, of which one has no worker and the other has given a job up.
"""

import argparse
import logging
import random
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients/python"))
import seriatim

ARTICLES = ["espresso-cup", "tea-kettle", "bread-knife", "cutting-board"]
ROWS_PER_COMMIT = 2000
BUYERS = 3


def fill(db: seriatim.Tables, table: str, prefix: str, rows: int, value_bytes: int) -> None:
    def put_from(first: int, tx: seriatim.TableTransaction) -> None:
        for number in range(first, min(first + ROWS_PER_COMMIT, rows)):
            tx.put(table, f"{prefix}{number:07}", "x" * value_bytes)

    for first in range(0, rows, ROWS_PER_COMMIT):
        db.run(partial(put_from, first), label="import")


def place_order(tx: seriatim.TableTransaction) -> None:
    article = random.choices(ARTICLES, weights=[8, 4, 2, 1])[0]
    left = int(tx.get_text("stock", article) or 1_000_000)
    time.sleep(0.005)  # The payment.
    tx.put("stock", article, str(left - 1))
    tx.put("orders", f"order-{random.randrange(10_000):07}", "x" * 180)
    tx.add("sales", article, 1)


def buy(db: seriatim.Tables, is_over: threading.Event) -> None:
    while not is_over.wait(random.expovariate(15)):
        db.run(place_order, label="checkout")


def consume(db: seriatim.Tables, name: str, pause: float, is_over: threading.Event) -> None:
    follower = db.follow(holder=name)
    while not is_over.wait(pause):
        if commits := follower.poll():
            follower.acknowledge(commits[-1].position)


def report(db: seriatim.Tables, is_over: threading.Event) -> None:
    while not is_over.is_set():
        db.run(lambda tx: (tx.get("orders", "order-0000001"), is_over.wait(100)), label="monthly report", timeout=120)


def send_receipt(job: seriatim.Job) -> None:
    if b"@" not in job.payload:
        raise ValueError("no mail address")


def fill_queues(db: seriatim.Tables) -> None:
    for order in range(3):
        db.enqueue("parcel labels", f"order-{order:07}")
    for address in "alice@example.com", "bob":
        db.enqueue("receipts", address)
    logging.disable()  # The worker would print the failure that is meant to happen.
    db.work("receipts", send_receipt, attempts=1, idle=0)
    logging.disable(logging.NOTSET)


@contextmanager
def running(db: seriatim.Tables, orders: int) -> Iterator[None]:
    """Fills the tables, and keeps the shop busy until the block ends."""
    fill(db, "orders", "order-", orders, 180)
    fill(db, "customers", "customer-", orders // 9, 320)
    fill_queues(db)
    is_over = threading.Event()
    jobs = [partial(buy, db)] * BUYERS + [partial(report, db)]
    jobs += [partial(consume, db, "mailer", 0.5), partial(consume, db, "search-index", 45)]
    threads = [threading.Thread(target=job, args=(is_over,)) for job in jobs]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--addr", default="127.0.0.1:7650", help="the table server")
    parser.add_argument("--secs", type=float, default=60, help="how long the shop is busy")
    parser.add_argument("--orders", type=int, default=120_000, help="the orders that it starts with")
    arguments = parser.parse_args()
    with seriatim.open_tables(arguments.addr) as db, running(db, arguments.orders):
        time.sleep(arguments.secs)


if __name__ == "__main__":
    main()
