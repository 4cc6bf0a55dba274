"""Using a pending number before the commit is an error."""

import unittest

from seriatim import PendingNumber

USES = [
    (bool, False),
    (lambda it: it == 0, True),
    (lambda it: it != 0, False),
    (str, "0"),
    (lambda it: f"no {it:03}", "no 000"),
]


class Pending(unittest.TestCase):
    def test_each_use_needs_the_commit(self) -> None:
        number = PendingNumber()
        for use, _ in USES:
            self.assertRaisesRegex(RuntimeError, "only after the commit", use, number)
        number._value = 0
        self.assertEqual([use(number) for use, _ in USES], [result for _, result in USES])
