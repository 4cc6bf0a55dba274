"""The pool of spares, without a server."""

import unittest
from unittest import mock

from seriatim import table_spares
from seriatim.session import Ask
from seriatim.table_requests import abort
from seriatim.table_spares import AGE_SECONDS, Spares
from seriatim.wire import Frame


class Pool(unittest.TestCase):
    def setUp(self) -> None:
        self.spares, self.now = Spares(), 0.0
        self.posted: list[Ask] = []
        self.enterContext(mock.patch.object(table_spares, "time", mock.Mock(monotonic=lambda: self.now)))

    def add(self, begin: bytes, pointer: int) -> None:
        self.spares.expect(pointer, begin)
        self.spares.receive(Frame(0xA4, pointer, b"", pointer))

    def test_newest_spare_with_the_options_is_taken(self) -> None:
        for pointer, begin in enumerate((b"a", b"a", b"b"), 1):
            self.add(begin, pointer)
        self.assertEqual([self.spares.take(b"a") for _ in range(3)], [(2, True), (1, True), (0, False)])

    def test_full_pool_asks_for_no_more(self) -> None:
        self.spares.note_commit(b"b", used_spare=False)
        for pointer in range(1, 4098):
            self.add(b"a", pointer)
        self.assertEqual(
            [self.spares.take(begin) for begin in (b"b", b"a", b"a", b"b")],
            [(0, False), (4097, False), (4096, True), (0, True)],
        )

    def test_old_spare_is_not_taken_but_aborted(self) -> None:
        self.add(b"a", 1)
        self.now += AGE_SECONDS / 2
        self.add(b"b", 2)
        self.now += AGE_SECONDS / 2
        self.assertEqual(self.spares.take(b"a"), (0, False))
        self.assertAlmostEqual(self.spares.expire(self.posted.append) or 0, AGE_SECONDS / 2)
        self.assertEqual(self.posted, [abort(1)])

    def test_timer_outlasts_a_late_reply_and_its_repetition_adds_nothing(self) -> None:
        self.assertEqual([self.spares.expect(request_id, b"a") for request_id in (1, 2)], [True, False])
        self.spares.receive(Frame(0xFF, 2, b""))
        self.now += 60
        self.assertIsNotNone(self.spares.expire(self.posted.append))
        for _ in range(2):
            self.spares.receive(Frame(0xA4, 1, b"", 7))
            self.now += 1
            self.assertIsNone(self.spares.expire(self.posted.append))
        self.assertEqual(self.posted, [abort(7)])
