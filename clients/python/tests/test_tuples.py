"""The tuple encoding, against the vectors that all clients share."""

import pickle
import struct
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

from seriatim import Float32, InvalidArgument, WrongType, pack, table_messages, tuples, unpack

LINES = (Path(__file__).parents[3] / "formats/wire/tuples.txt").read_text().splitlines()
VECTORS = [line.split(" ") for line in LINES if line and not line.startswith("#")]
PARSERS: dict[str, Any] = {
    "null": lambda _: None,
    "false": lambda _: False,
    "true": lambda _: True,
    "int": int,
    "bytes": bytes.fromhex,
    "text": lambda digits: bytes.fromhex(digits).decode(),
    "float32": lambda digits: tuples._float32(bytes.fromhex(digits)),
    "float64": lambda digits: struct.unpack(">d", bytes.fromhex(digits))[0],
    "uuid": UUID,
}


def parse(words: Iterator[str]) -> tuple[Any, ...]:
    elements = []
    for word in iter(lambda: next(words, ")"), ")"):
        kind, _, value = word.partition(":")
        elements.append(parse(words) if kind == "(" else PARSERS[kind](value))
    return tuple(elements)


class Tuples(unittest.TestCase):
    def test_shared_vectors(self) -> None:
        self.assertEqual({kind for kind, *_ in VECTORS}, {"valid", "big", "accepted", "invalid"})
        for kind, digits, *words in VECTORS:
            key, elements = bytes.fromhex(digits.strip("-")), parse(iter(words))
            with self.subTest(digits[:80]):
                if kind == "invalid":
                    self.assertRaises(InvalidArgument, unpack, key)
                    continue
                self.assertEqual(repr(unpack(key)), repr(elements))  # `==` takes 1 for True, and no NaN for itself.
                self.assertEqual(pack(unpack(key)), pack(elements))
                self.assertEqual(pack(elements) == key, kind != "accepted")

    def test_elements_without_an_encoding_are_refused(self) -> None:
        for element in (256**255, -(256**255), "\udc00"):
            self.assertRaises(InvalidArgument, pack, (element,))
        for wrong in ([1], "text", ([1],), ({},), (1j,)):
            self.assertRaises(WrongType, pack, wrong)
        self.assertRaises(WrongType, unpack, "text")
        self.assertRaises(InvalidArgument, Float32, 1e39)

    def test_float32_is_rounded_and_survives_pickling(self) -> None:
        self.assertEqual(Float32(0.1), struct.unpack("f", struct.pack("f", 0.1))[0])
        self.assertEqual(pack(pickle.loads(pickle.dumps((Float32(0.5),)))).hex(), "20bf000000")

    def test_tuple_with_its_own_bytes_keeps_them_as_a_key(self) -> None:
        class Account(NamedTuple):
            name: str

            def __bytes__(self) -> bytes:
                return self.name.encode()

        self.assertEqual(table_messages.key(Account("alice")), b"alice")

    def test_text_that_is_also_a_tuple_is_shown_as_text(self) -> None:
        shown = [tuples.readable(key) for key in (b"&", b"\xff", pack(("a", 1)))]
        self.assertEqual(shown, ["b'&'", r"b'\xff'", "('a', 1)"])
