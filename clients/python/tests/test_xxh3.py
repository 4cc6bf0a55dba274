"""Change IDs against reference values; `xxh3.txt` explains how to regenerate them."""

import unittest
from pathlib import Path

from seriatim.xxh3 import change_id, xxh3_64

PATTERN = bytes(131 * i + 7 * (i >> 8) + 17 & 255 for i in range(1 << 15))


class Xxh3(unittest.TestCase):
    def test_every_length_hashes_as_the_reference_does(self) -> None:
        lines = Path(__file__).with_name("xxh3.txt").read_text().splitlines()
        values = [line.split() for line in lines if not line.startswith("#")]
        self.assertGreater(len(values), 70)
        for length, expected in values:
            with self.subTest(length=length):
                self.assertEqual(f"{xxh3_64(PATTERN[: int(length)]):016x}", expected)

    def test_change_id_matches_xxh3_for_text_and_bytes(self) -> None:
        self.assertEqual(change_id("Käse"), xxh3_64("Käse".encode()))
        self.assertEqual(change_id(bytearray(PATTERN[:300])), xxh3_64(PATTERN[:300]))
