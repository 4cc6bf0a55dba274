"""A first transaction: start `seriatim serve`, then `PYTHONPATH=clients/python python3 clients/python/examples/first.py`."""

from functools import partial

import seriatim

client = seriatim.connect("127.0.0.1:7600")
accounts = {"alice": {0: 10}, "bob": {0: 0}}  # your store: for every key its versions
client.register_store("accounts")  # before its first write


@client.transactional()
def pay(tx: seriatim.Transaction, payer: str, payee: str, amount: int) -> None:
    for name, change in ((payer, -amount), (payee, amount)):
        tx.write(name)  # if concurrent transactions write this key, the loser retries
        versions = accounts[name]
        balance = versions[max(filter(tx.is_visible, list(versions)))] + change
        if tx.write_pointer not in versions:  # the rollback raises unless the write has arrived
            tx.on_rollback(partial(versions.pop, tx.write_pointer))
        versions[tx.write_pointer] = balance


pay("alice", "bob", 3)
snapshot = client.snapshot()
print({name: versions[max(filter(snapshot.is_visible, versions))] for name, versions in accounts.items()})
