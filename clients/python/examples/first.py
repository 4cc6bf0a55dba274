"""A first transaction: start `seriatim serve`, then `PYTHONPATH=clients/python python3 clients/python/examples/first.py`."""

import seriatim

client = seriatim.connect("127.0.0.1:7600")
accounts = {"alice": {0: 10}, "bob": {0: 0}}  # your store: for every key its versions


@client.transactional()
def pay(tx: seriatim.Transaction, payer: str, payee: str, amount: int) -> None:
    for name, change in ((payer, -amount), (payee, amount)):
        versions = accounts[name]
        newest = max(version for version in versions if tx.is_visible(version))
        versions[tx.write_pointer] = versions[newest] + change
        tx.write(name)  # if concurrent transactions write this key, the loser retries


pay("alice", "bob", 3)
snapshot = client.snapshot()
print({name: versions[max(filter(snapshot.is_visible, versions))] for name, versions in accounts.items()})
