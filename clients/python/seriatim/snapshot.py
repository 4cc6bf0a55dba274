"""Snapshots and their wire format: in full, or as a delta from a snapshot that the client has."""

import functools
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from . import arguments
from .errors import ProtocolError, SnapshotTooOld
from .wire import Reader

_64 = 0xFFFF_FFFF_FFFF_FFFF
_GOLDEN = 0x9E3779B97F4A7C15


class Mismatch(ProtocolError):
    """A delta has the wrong base, or the resulting snapshot has the wrong digest."""


def _mix(x: int) -> int:
    x = x + _GOLDEN & _64
    x = (x ^ x >> 30) * 0xBF58476D1CE4E5B9 & _64
    x = (x ^ x >> 27) * 0x94D049BB133111EB & _64
    return x ^ x >> 31


def _members(chunk: int, bits: int) -> Iterator[int]:
    while bits:
        lowest = bits & -bits
        yield (chunk << 8) + lowest.bit_length() - 1
        bits ^= lowest


@functools.lru_cache(maxsize=1024)
def _digest_of(chunk: int, bits: int) -> int:
    """The replies to many concurrent begins are deltas from one base, so they repeat the same changes of a chunk."""
    digest = 0
    for member in _members(chunk, bits):
        digest ^= _mix(member)
    return digest


class PointerSet(NamedTuple):
    """A set of write pointers, as bitmaps of 256 consecutive pointers."""

    chunks: dict[int, int]
    digest: int

    def __contains__(self, pointer: object) -> bool:
        return isinstance(pointer, int) and bool(self.chunks.get(pointer >> 8, 0) >> (pointer & 255) & 1)

    def changed(self, reader: Reader, near: int) -> PointerSet:
        """Returns this set with a delta applied. Apart from one dict copy, the cost (also of the digest) is the
        delta's size.
        """
        header = reader.varint()
        if not header:
            return self
        chunks, digest, chunk = self.chunks.copy(), self.digest, None
        while header:
            distance, form = header >> 2, header & 3
            if distance == 0:
                raise ProtocolError("duplicate chunk in a snapshot")
            if chunk is None:
                distance -= 1
                chunk = near + (distance >> 1 ^ -(distance & 1))
            else:
                chunk += distance
            bits = _bits(reader, form)
            digest ^= _digest_of(chunk, bits ^ chunks.get(chunk, 0))
            if bits:
                chunks[chunk] = bits
            else:
                chunks.pop(chunk, None)
            header = reader.varint()
        return PointerSet(chunks, digest)


@functools.lru_cache(maxsize=1024)
def _spread(present: int, values: bytes) -> int:
    """A bitmap of 32 bytes, of which those that are `present` have these values. It is cached for the same reason as a digest."""
    places = (byte for byte in range(32) if present >> byte & 1)
    return sum(value << 8 * place for place, value in zip(places, values))


def _bits(reader: Reader, form: int) -> int:
    if form == 0:
        return 0
    if form == 1:
        return 1 << reader.u8()
    if form == 2:
        present = reader.u32()
        return _spread(present, bytes(reader.take((present).bit_count())))
    return int.from_bytes(reader.take(32), "little")


_NONE = PointerSet({}, 0)


class Snapshot:
    """The versions that one reader may see."""

    __slots__ = ("boot", "number", "read_pointer", "csn", "in_progress", "invalid", "intervals", "_invalid_version", "_until")

    def __init__(self, boot: int = 0, number: int = 0) -> None:
        self.boot, self.number = boot, number
        self.read_pointer = 0
        self.csn = 0
        """The snapshot holds exactly the commits up to this commit number."""
        self.in_progress = _NONE
        self.invalid = _NONE
        self.intervals: tuple[tuple[int, int], ...] = ()
        """Half-open ranges of write pointers that a crash left unaccounted for."""
        self._invalid_version = 0
        self._until: Callable[[], float] | None = None
        """The monotonic time at which it expires. The end of its transaction brings that forward."""

    def __getstate__(self) -> dict[str, Any]:
        """Another machine has another monotonic clock, so the expiry travels as a time of day."""
        state = {name: getattr(self, name) for name in self.__slots__}
        if self._until is not None:
            state["_until"] = self._until() - time.monotonic() + time.time()
        return state

    def __setstate__(self, state: dict[str, Any]) -> None:
        for name, value in state.items():
            setattr(self, name, value)
        if state["_until"] is not None:
            moment = state["_until"] - time.time() + time.monotonic()
            self._until = lambda: moment

    def is_visible(self, version: int) -> bool:
        """Whether writes with this version are visible in the snapshot."""
        if type(version) is not int:
            version = arguments.integer("version", version)
        self._check_age()
        return version <= self.read_pointer and version not in self.in_progress and not self._names_invalid(version)

    def is_invalid(self, version: int) -> bool:
        """Whether this version belongs to an invalid transaction, also one that a crash left. Cleaning removes those."""
        self._check_age()
        return self._names_invalid(arguments.integer("version", version))

    def _names_invalid(self, version: int) -> bool:
        return version in self.invalid or any(first <= version < end for first, end in self.intervals)

    def _check_age(self) -> None:
        if self._until is not None and time.monotonic() > self._until():
            raise SnapshotTooOld("the snapshot has expired: take a new one")

    def until(self, moment: float) -> Snapshot:
        """A copy that expires at this monotonic time."""
        return self._expiring(lambda: moment)

    def _expiring(self, until: Callable[[], float]) -> Snapshot:
        copy = self._copy()
        copy._until = until
        return copy

    def _copy(self) -> Snapshot:
        copy = object.__new__(Snapshot)
        copy.boot, copy.number, copy._until = self.boot, self.number, self._until
        copy.read_pointer, copy.csn, copy.in_progress = self.read_pointer, self.csn, self.in_progress
        copy.invalid, copy.intervals, copy._invalid_version = self.invalid, self.intervals, self._invalid_version
        return copy

    def _digest(self) -> int:
        digest = 0
        parts = [self.read_pointer, self.csn, self.in_progress.digest, self.invalid.digest]
        for part in parts + [bound for interval in self.intervals for bound in interval]:
            digest = ((digest << 23 | digest >> 41) & _64 ^ part) * _GOLDEN & _64
        return digest

    def _changed(self, reader: Reader, known: Snapshot | None = None) -> None:
        """Applies the content of a reply, whose values are relative to the current ones."""
        flags = reader.u8()
        if flags & ~7 or flags & 6 == 4:
            raise ProtocolError(f"invalid snapshot flags {flags}")
        self.read_pointer += reader.zigzag()
        self.csn += reader.zigzag()
        near = self.read_pointer >> 8
        self.in_progress = self.in_progress.changed(reader, near)
        if flags & 2:
            self._invalid_version += reader.zigzag()
            if known is not None and (known.boot, known._invalid_version) == (self.boot, self._invalid_version):
                # Every request in flight gets the same change, which after a truncation is large.
                while header := reader.varint():
                    _bits(reader, header & 3)
                self.invalid = known.invalid
            else:
                self.invalid = self.invalid.changed(reader, near)
        if flags & 4:
            end, intervals = 0, []
            for _ in range(reader.varint()):
                first = end + reader.varint()
                end = first + reader.varint()
                intervals.append((first, end))
            self.intervals = tuple(intervals)
        if flags & 1 and reader.u64() != self._digest():
            raise Mismatch("the digest of a snapshot does not match")


def read_snapshot(reader: Reader, base: Snapshot | None, known: Snapshot | None = None) -> Snapshot:
    """The snapshot in a reply to a request that named `base`. It shares the invalid set of `known`, if that is the same."""
    kind = reader.u8()
    if kind == 2:
        snapshot = Snapshot(reader.u64(), reader.varint())
    elif kind > 2:
        raise ProtocolError(f"unknown snapshot kind {kind}")
    else:
        number = reader.varint()
        if base is None or base.number != number - (reader.varint() if kind else 0):
            raise Mismatch(f"snapshot {number} is a delta from a different base than requested")
        if kind == 0:
            return base
        snapshot = base._copy()
        snapshot.number = number
    snapshot._changed(reader, known)
    return snapshot
