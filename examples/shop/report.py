"""Prints the sales of each item. All figures are of one moment, so they agree while orders go on."""

import os
from collections import Counter

import seriatim

db = seriatim.open_tables(os.environ.get("TABLES", "127.0.0.1:7650"))
with db.snapshot() as view:
    orders = Counter(item for _, item in view.scan("orders"))
    for stock in view.scan("stock"):
        sold = view.counter("sold", stock.key)
        print(f"{stock.key.decode()}: {orders[stock.key]} orders, {sold} sold, {stock.counter} left")
