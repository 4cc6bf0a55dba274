"""Tuples as keys, in FoundationDB's tuple encoding: the bytes of two tuples sort as the tuples do, element by element."""

import struct
from typing import Any
from uuid import UUID

from . import arguments
from .errors import InvalidArgument, WrongType

Element = bool | int | float | str | bytes | bytearray | memoryview | UUID | tuple[Any, ...] | None

_NULL, _BYTES, _TEXT, _NESTED = 0x00, 0x01, 0x02, 0x05
_LONG_NEGATIVE, _ZERO, _LONG_POSITIVE = 0x0B, 0x14, 0x1D
_FLOAT32, _FLOAT64, _FALSE, _TRUE, _UUID = 0x20, 0x21, 0x26, 0x27, 0x30
_ESCAPED_NULL = b"\0\xff"
_DEPTH_MAX = 32
_SHORT_INTEGER_BYTES_MAX, _INTEGER_BYTES_MAX = 8, 255


class Float32(float):
    """A float that is packed with 32 bits, and rounded to them. A plain `float` is packed with 64 bits."""

    __slots__ = ("_bits",)
    _bits: bytes
    """Kept beside the value, because converting a NaN to 64 bits and back may change it."""

    def __new__(cls, value: float = 0.0) -> Float32:  # noqa: PYI034
        try:
            return _float32(struct.pack(">f", float(value)))
        except OverflowError:
            raise InvalidArgument(f"{value!r} is too large for 32 bits: use a plain float") from None

    def __reduce__(self) -> tuple[Any, ...]:
        return _float32, (self._bits,)

    def __repr__(self) -> str:
        return f"Float32({float.__repr__(self)})"


def _float32(bits: bytes) -> Float32:
    number = float.__new__(Float32, struct.unpack(">f", bits)[0])
    number._bits = bits
    return number


def pack(elements: tuple[Element, ...]) -> bytes:
    """The key for a tuple of None, bools, ints, floats, strings, bytes, UUIDs and further tuples."""
    if not isinstance(elements, tuple):
        raise arguments.wrong_type("the argument of pack", "a tuple", elements)
    return b"".join([_pack(element, 0) for element in elements])


def _pack(element: object, depth: int) -> bytes:
    """`depth` is the number of nested tuples around the element."""
    if isinstance(element, str):
        return _pack_string(_TEXT, arguments.utf8("a text in a tuple", element))
    if isinstance(element, bool):
        return bytes((_TRUE if element else _FALSE,))
    if isinstance(element, int):
        return _pack_integer(element)
    if element is None:
        return _ESCAPED_NULL if depth else b"\0"
    if isinstance(element, (bytes, bytearray, memoryview)):
        return _pack_string(_BYTES, bytes(element))
    if isinstance(element, Float32):
        return bytes((_FLOAT32,)) + _sortable(element._bits)
    if isinstance(element, float):
        return bytes((_FLOAT64,)) + _sortable(struct.pack(">d", element))
    if isinstance(element, UUID):
        return bytes((_UUID,)) + element.bytes
    if isinstance(element, tuple):
        if depth == _DEPTH_MAX:
            raise InvalidArgument(f"a tuple may contain at most {_DEPTH_MAX} levels of nested tuples")
        return b"".join([bytes((_NESTED,)), *(_pack(inner, depth + 1) for inner in element), b"\0"])
    kinds = "None, bool, int, float, str, bytes, UUID and tuple"
    raise WrongType(f"a tuple cannot contain a {type(element).__name__}: convert it to one of {kinds}")


def _pack_string(code: int, data: bytes) -> bytes:
    return bytes((code,)) + data.replace(b"\0", _ESCAPED_NULL) + b"\0"


def _pack_integer(number: int) -> bytes:
    size = (number.bit_length() + 7) // 8
    if size > _INTEGER_BYTES_MAX:
        raise InvalidArgument(f"an integer in a tuple has at most {_INTEGER_BYTES_MAX} bytes, not {size}")
    is_short = size <= _SHORT_INTEGER_BYTES_MAX
    if number >= 0:
        return bytes((_ZERO + size,) if is_short else (_LONG_POSITIVE, size)) + number.to_bytes(size, "big")
    return bytes((_ZERO - size,) if is_short else (_LONG_NEGATIVE, size ^ 0xFF)) + _inverted((-number).to_bytes(size, "big"))


def _inverted(data: bytes) -> bytes:
    return bytes(byte ^ 0xFF for byte in data)


def _other_sign(bits: bytes) -> bytes:
    return bytes((bits[0] ^ 0x80,)) + bits[1:]


def _sortable(bits: bytes) -> bytes:
    """Turns the bits of a float into bytes that sort as the numbers do."""
    return _inverted(bits) if bits[0] & 0x80 else _other_sign(bits)


def _float_bits(sortable: bytes) -> bytes:
    return _other_sign(sortable) if sortable[0] & 0x80 else _inverted(sortable)


def unpack(key: bytes | bytearray | memoryview) -> tuple[Any, ...]:
    """The tuple that `pack` has turned into this key."""
    if not isinstance(key, (bytes, bytearray, memoryview)):
        raise arguments.wrong_type("the argument of unpack", "bytes", key)
    return _Unpacker(bytes(key)).all()


class _Unpacker:
    def __init__(self, key: bytes) -> None:
        self._key, self._at = key, 0

    def all(self) -> tuple[Any, ...]:
        elements = []
        while self._at < len(self._key):
            elements.append(self._element(0))
        return tuple(elements)

    def _refusal(self, why: str) -> InvalidArgument:
        return InvalidArgument(f"the key is no packed tuple: {why}. Only keys that were written as tuples can be unpacked")

    def _take(self, size: int) -> bytes:
        start, self._at = self._at, self._at + size
        if self._at > len(self._key):
            raise self._refusal("it ends within an element")
        return self._key[start : self._at]

    def _skips(self, expected: bytes) -> bool:
        """Moves past these bytes if they come next."""
        is_next = self._key.startswith(expected, self._at)
        if is_next:
            self._at += len(expected)
        return is_next

    def _element(self, depth: int) -> Element:
        code = self._take(1)[0]
        if code == _TEXT:
            try:
                return self._string().decode()
            except UnicodeDecodeError:
                raise self._refusal("a text is not UTF-8") from None
        if _LONG_NEGATIVE <= code <= _LONG_POSITIVE:
            return self._integer(code)
        if code == _NULL:
            return None
        if code == _BYTES:
            return self._string()
        if code == _NESTED:
            return self._nested(depth + 1)
        if code == _FLOAT32:
            return _float32(_float_bits(self._take(4)))
        if code == _FLOAT64:
            return float(struct.unpack(">d", _float_bits(self._take(8)))[0])
        if code in (_FALSE, _TRUE):
            return code == _TRUE
        if code == _UUID:
            return UUID(bytes=self._take(16))
        raise self._refusal(f"byte {self._at - 1} has the unknown type code {code:02x}")

    def _string(self) -> bytes:
        start = self._at
        while (end := self._key.find(b"\0", self._at)) >= 0:
            self._at = end + 1
            if not self._skips(b"\xff"):
                return self._key[start:end].replace(_ESCAPED_NULL, b"\0")
        raise self._refusal("it ends within an element")

    def _integer(self, code: int) -> int:
        is_negative, is_long = code < _ZERO, code in (_LONG_NEGATIVE, _LONG_POSITIVE)
        size = self._take(1)[0] ^ (0xFF if is_negative else 0) if is_long else abs(code - _ZERO)
        digits = _inverted(self._take(size)) if is_negative else self._take(size)
        # Some bindings of FoundationDB write 2**64 - 1 and its negative in the long form.
        should_be_short = is_long and size <= _SHORT_INTEGER_BYTES_MAX and digits != b"\xff" * _SHORT_INTEGER_BYTES_MAX
        if should_be_short or digits.startswith(b"\0"):
            raise self._refusal("an integer is not in its shortest form")
        magnitude = int.from_bytes(digits, "big")
        return -magnitude if is_negative else magnitude

    def _nested(self, depth: int) -> tuple[Any, ...]:
        if depth > _DEPTH_MAX:
            raise self._refusal(f"it has more than {_DEPTH_MAX} levels of nested tuples")
        elements: list[Element] = []
        while True:
            if self._skips(_ESCAPED_NULL):
                elements.append(None)
            elif self._skips(b"\0"):
                return tuple(elements)
            else:
                elements.append(self._element(depth))


def readable(key: bytes) -> str:
    """A key for a message. Printable text counts as text, although some texts, such as `&`, are packed tuples too."""
    if not key.decode(errors="surrogateescape").isprintable():
        try:
            return repr(unpack(key))
        except InvalidArgument:
            pass
    return repr(key)
