"""Adds to a counter: the lists of PROTOCOL.md, and their conflicts on a real server."""

import itertools
from typing import Any
from unittest import mock

import seriatim
from seriatim import messages
from seriatim.xxh3 import adds_id, change_id

from .fixtures import WithServer

H = change_id("n")
ADDS = adds_id(H)


def declare(tx: Any, calls: str) -> None:
    for call in calls.split():
        getattr(tx, call)("n")


class Adds(WithServer):
    def test_lists_are_those_of_the_protocol(self) -> None:
        for calls, expected in {
            "add add": ([], [H], [ADDS]),
            "add check_adds": ([], [H, ADDS], [ADDS]),
            "read add": ([], [H, ADDS], [ADDS]),
            "add read": ([], [H, ADDS], [ADDS]),
            "add write": ([H], [H, ADDS], [ADDS]),
            "write check_adds": ([H], [ADDS], []),
            "read check_adds": ([], [H, ADDS], []),
        }.items():
            with self.subTest(calls), mock.patch.object(messages, "commit", wraps=messages.commit) as commit:
                with self.client.transaction() as tx:
                    declare(tx, calls)
                self.assertEqual(commit.call_args.args[1:4], expected)

    def test_only_plain_adds_pass_and_conflicts_name_the_key(self) -> None:
        for first, second in itertools.product(("add", "read add", "write check_adds"), repeat=2):
            with self.subTest(first=first, second=second), self.client.transaction() as tx:
                declare(tx, second)
                self.client.run(lambda other, first=first: declare(other, first))
                if second == "add" and "add" in first.split():
                    self.assertGreater(tx.commit(), 0)
                else:
                    with self.assertRaisesRegex(seriatim.Conflict, "conflict over 'n'") as caught:
                        tx.commit()
                    self.assertEqual(caught.exception.change_id, H if "write" in first else ADDS)

    def test_long_transaction_cannot_add(self) -> None:
        with self.client.transaction(long=True) as tx:
            self.assertRaisesRegex(seriatim.CommitRefused, "LONG transaction cannot add", tx.add, "n")

    def test_ended_transaction_cannot_add(self) -> None:
        tx = self.client.run(lambda tx: tx)
        self.assertRaises(RuntimeError, tx.add, "n")
        self.assertRaises(RuntimeError, tx.check_adds, "n")
