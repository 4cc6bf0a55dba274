"""Checks the client's encoding against the examples in PROTOCOL.md."""

import re
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any

from seriatim import errors, messages
from seriatim.messages import Begin, HotId, Op, State, Status
from seriatim.snapshot import Mismatch, Snapshot, read_snapshot
from seriatim.wire import CHAINED, Frames, Reader, frame, text, u64, varint
from seriatim.xxh3 import adds_id, change_id

PAGE = (Path(__file__).parents[3] / "formats/wire/PROTOCOL.md").read_text()
EXAMPLES = {
    name: bytes.fromhex(numbers)
    for name, numbers in re.findall(r"^(\w[^:\n]*): ([0-9a-f ]+)$", PAGE.partition("\n## Examples\n")[2], re.MULTILINE)
}

POINTER = 0x18D7_5B84_23F3_0001
BOOT = 0x4D
BASE = Snapshot(BOOT, 41)

REQUESTS: dict[str, tuple[int, int, bytes]] = {
    "hello": (Op.HELLO, 1, messages.hello(0x0123_4567_89AB_CDEF, None, "bank")),
    "begin": (Op.BEGIN, 2, messages.begin(Begin(), BASE)),
    "commit of a and the empty key": (Op.COMMIT, 3, messages.commit(POINTER, [change_id(b"a"), change_id(b"")])),
    "abort": (Op.ABORT, 4, u64(POINTER)),
    "truncate": (16, 6, u64(POINTER)),
    "truncate before": (17, 7, u64(POINTER)),
    "register store": (Op.REGISTER_STORE, 8, text("purses")),
    "remove store": (Op.REMOVE_STORE, 9, text("purses")),
    "clean bound": (Op.CLEAN_BOUND, 10, b""),
    "store cleaned": (Op.STORE_CLEANED, 11, text("purses") + u64(POINTER)),
    "pruning": (24, 12, b""),
    "hot ids": (Op.HOT_IDS, 13, b""),
    "members": (26, 14, b""),
    "change members, one more": (27, 15, b"\0" + u64(3) + text("c:7602") + text("c:7600") + text("")),
}


def begun(reader: Reader) -> Any:
    refusal, pointer, count = messages.read_refusal(reader), reader.u64(), reader.varint()
    snapshot = read_snapshot(reader, BASE)
    return refusal, pointer, count, snapshot.number, snapshot.csn, snapshot.in_progress.chunks


def pruning(reader: Reader) -> Any:
    bounds = reader.u64(), reader.u64(), reader.varint()
    holder = reader.u8(), reader.u64(), reader.u8(), messages.read_status(reader), reader.varint()
    stores = [(reader.text(), reader.u64(), reader.varint(), reader.varint()) for _ in range(reader.varint())]
    return bounds, holder, stores


def members(reader: Reader) -> Any:
    head = reader.u64(), reader.u64(), reader.varint(), reader.varint(), reader.varint()
    read = (Reader.u64, Reader.text, Reader.text, Reader.text, Reader.u8, Reader.varint, Reader.u64)
    return head, [tuple(field(reader) for field in read) for _ in range(reader.varint())]


def shown(read: Callable[[Reader], Any]) -> Callable[[Reader], str]:
    return lambda reader: str(read(reader))


A = change_id(b"a")
REPLIES: dict[str, tuple[int, int, Callable[[Reader], Any], Any]] = {
    "hello reply": (
        Op.HELLO, 1, messages.read_welcome,
        (1, b"\xcd\xab" + bytes(14), BOOT, 1_790_000_000_000, 1 << 24, 1 << 20, 1024, 60_000, 5_000),
    ),
    "begin reply, unchanged": (Op.BEGIN, 2, begun, (None, POINTER, 1, 41, 0, {})),
    "begin reply, difference": (Op.BEGIN, 2, begun, (None, POINTER, 1, 42, 1, {-4: 1 << 161})),
    "commit reply, committed": (Op.COMMIT, 3, messages.read_outcome, 1_234_568),
    "commit reply, conflict": (
        Op.COMMIT, 3, shown(messages.read_outcome), f"conflict over change ID {A:016x} with commit 9",
    ),
    "abort reply, aborted": (Op.ABORT, 4, messages.read_status, Status(State.ABORTED)),
    "error": (0x7F, 5, shown(messages.read_error), "UnknownOp: op 14 is not known"),
    "truncate reply, forgotten": (16, 6, Reader.u8, 1),
    "truncate before reply, 3": (17, 7, lambda reader: (reader.u8(), reader.varint()), (0, 3)),
    "register store reply, new": (
        Op.REGISTER_STORE, 8, lambda reader: (messages.read_store_refusal(reader), reader.u8()), (None, 1),
    ),
    "remove store reply, was there": (Op.REMOVE_STORE, 9, Reader.u8, 1),
    "clean bound reply": (Op.CLEAN_BOUND, 10, lambda reader: (reader.u64(), reader.u64()), (POINTER, POINTER - 1)),
    "store cleaned reply, refused": (
        Op.STORE_CLEANED, 11, shown(messages.read_store_refusal),
        f"clean bound {POINTER} is above the highest issued, {POINTER - 1}: call clean_bound() and clean again",
    ),
    "pruning reply": (
        24, 12, pruning,
        (
            (POINTER, POINTER - 1, 1),
            (3, POINTER, 0, Status(State.INVALID, cause=messages.Cause.EXPIRED), 60_000),
            [("purses", 5, 1_790_000_000_000, 0)],
        ),
    ),
    "hot ids reply, one": (Op.HOT_IDS, 13, messages.read_hot_ids, [HotId(A, 300, 4, "bank")]),
    "members reply, two": (
        26, 14, members,
        ((1, 1, 7, 900, 899), [(1, "a:7602", "a:7600", "", 0, 900, 2**64 - 1), (2, "b:7602", "b:7600", "b", 1, 1800, 40)]),
    ),
    "change members reply, refused": (27, 15, lambda reader: (reader.u8(), reader.varint()), (5, 300)),
}  # fmt: skip


class Page(unittest.TestCase):
    def test_every_example_is_covered(self) -> None:
        self.assertEqual(set(EXAMPLES), {*REQUESTS, *REPLIES})

    def test_requests_are_written_as_on_the_page(self) -> None:
        for name, (op, request_id, body) in REQUESTS.items():
            with self.subTest(name):
                self.assertEqual(frame(op, request_id, body).hex(), EXAMPLES[name].hex())

    def test_replies_are_read_as_on_the_page(self) -> None:
        for name, (op, request_id, read, expected) in REPLIES.items():
            with self.subTest(name):
                [reply] = Frames().feed(EXAMPLES[name])
                self.assertEqual((reply.op, reply.id), (op + 0x80, request_id))
                reader = Reader(reply.body)
                self.assertEqual(read(reader), expected)
                reader.end()

    def test_error_codes_match_the_page(self) -> None:
        rows = re.findall(r"^\| (\d+) \| (\w+) \|", PAGE.partition("\n## Errors")[2], re.MULTILINE)
        self.assertEqual([(int(code), name) for code, name in rows], [(code, row.name) for code, row in errors.CODES.items()])

    def test_hashes_and_digests_match_the_page(self) -> None:
        hashes = re.findall(r"`([0-9a-f]{16})`", PAGE)
        snapshot = Snapshot()
        content = b"\x07" + varint(2000) + varint(14)  # Flags, read pointer, commit number.
        content += varint(1 << 2 | 1) + bytes((998 - 768, 0))  # In progress: its chunk is that of the read pointer.
        content += varint(2) + varint((1 + 5) << 2 | 1) + bytes((5, 0))  # Invalid: three chunks before.
        content += b"\x01" + varint(10) + varint(10)
        snapshot._changed(Reader(content + u64(int(hashes[3], 16))))
        self.assertEqual([f"{change_id(key):016x}" for key in ("a", "")], hashes[:2])
        self.assertEqual(f"{adds_id(change_id('a')):016x}", hashes[2])
        self.assertEqual([at for at in (5, 9, 10, 19, 20, 998, 1000, 1001) if snapshot.is_visible(at)], [9, 20, 1000])


class Bytes(unittest.TestCase):
    def test_replies_arrive_byte_by_byte_and_in_several_frames(self) -> None:
        more = bytearray(frame(0x88, 7, b"first, "))
        more[5] = 1
        data, frames = bytes(more) + frame(0x88, 7, b"last") + frame(0x8D, 8, b""), Frames()
        replies = [reply for byte in data for reply in frames.feed(bytes((byte,)))]
        self.assertEqual(replies, [(0x88, 7, b"first, last", None), (0x8D, 8, b"", None)])

    def test_spare_is_taken_off_the_end_of_a_reply(self) -> None:
        replies = Frames().feed(frame(0xA4, 7, b"body" + u64(9), CHAINED) + frame(0xA4, 8, b"short", CHAINED))
        self.assertEqual(replies, [(0xA4, 7, b"body", 9), (0xA4, 8, b"", 0)])
        self.assertRaises(errors.ProtocolError, Frames().feed, frame(0xFF, 9, bytes(16), CHAINED))

    def test_interleaved_replies_are_refused(self) -> None:
        more = bytearray(frame(0x88, 7, b"first"))
        more[5] = 1
        with self.assertRaises(errors.ProtocolError):
            Frames().feed(bytes(more) + frame(0x88, 8, b"other"))

    def test_body_truncated_at_any_byte_is_refused(self) -> None:
        for name, (_, _, read, _) in REPLIES.items():
            [reply] = Frames().feed(EXAMPLES[name])
            if name != "hot ids reply, one":
                read = (lambda whole: lambda reader: (whole(reader), reader.end()))(read)
            for end in range(1, len(reply.body)):
                with self.subTest(name, end=end), self.assertRaises(errors.ProtocolError):
                    read(Reader(reply.body[:end]))

    def test_delta_from_the_wrong_base_is_refused(self) -> None:
        [reply] = Frames().feed(EXAMPLES["begin reply, difference"])
        for base in (None, Snapshot(BOOT, 40)):
            with self.assertRaises(Mismatch):
                read_snapshot(Reader(reply.body[10:]), base)
