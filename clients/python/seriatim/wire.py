"""Integer encodings and framing of the wire protocol, without I/O."""

from collections.abc import Callable
from struct import Struct
from typing import NamedTuple

from .errors import ProtocolError

_HEADER = Struct("<IBBHQ")
_HEADER_BYTES = _HEADER.size
BODY_BYTES_MAX = 16 << 20
ERROR = 0xFF
CHAINED = 2
QUEUED = 4
REGISTERED = 16
PRIORITY = 32
READS = 64
_MORE = 1
_u16, _u32, _u64 = Struct("<H"), Struct("<I"), Struct("<Q")
u64: Callable[[int], bytes] = _u64.pack
_BYTES = [bytes((number,)) for number in range(0x80)]


def varint(number: int) -> bytes:
    """Seven bits a byte, lowest first."""
    if 0 <= number < 0x80:
        return _BYTES[number]
    out = bytearray()
    while number >= 0x80:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


def text(value: str) -> bytes:
    return sized(value.encode())


def sized(value: bytes) -> bytes:
    size = len(value)
    return (_BYTES[size] if size < 0x80 else varint(size)) + value


class Reader:
    """A cursor over a frame body. Reading past the end raises `ProtocolError`."""

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._at = 0

    def take(self, size: int) -> bytes:
        end = self._at + size
        if end > len(self._body):
            raise ProtocolError(f"a body of {len(self._body)} bytes ends too early")
        taken = self._body[self._at : end]
        self._at = end
        return taken

    def rest(self) -> bytes:
        taken, self._at = self._body[self._at :], len(self._body)
        return taken

    def from_start(self) -> Reader:
        return Reader(self._body)

    def more(self) -> bool:
        return self._at < len(self._body)

    def end(self) -> None:
        if self.more():
            raise ProtocolError(f"{len(self._body) - self._at} bytes too many in a body")

    def each[T](self, read: Callable[[Reader], T]) -> list[T]:
        """The items that fill the rest of the body."""
        items = []
        while self._at < len(self._body):
            items.append(read(self))
        return items

    def peek(self) -> int:
        """The next byte, without consuming it."""
        byte = self.u8()
        self._at -= 1
        return byte

    def u8(self) -> int:
        at = self._at
        if at >= len(self._body):
            raise ProtocolError(f"a body of {len(self._body)} bytes ends too early")
        self._at = at + 1
        return self._body[at]

    def u16(self) -> int:
        return int(_u16.unpack(self.take(2))[0])

    def u32(self) -> int:
        return int(_u32.unpack(self.take(4))[0])

    def u64(self) -> int:
        return int.from_bytes(self.take(8), "little")

    def varint(self) -> int:
        body, at = self._body, self._at
        try:
            byte = body[at]
            if byte < 0x80:
                self._at = at + 1
                return byte
            number, shift = byte & 0x7F, 0
            while byte >= 0x80:
                at, shift = at + 1, shift + 7
                if shift > 63:
                    raise ProtocolError("a varint of more than ten bytes")
                byte = body[at]
                number |= (byte & 0x7F) << shift
        except IndexError:
            raise ProtocolError(f"a body of {len(body)} bytes ends too early") from None
        self._at = at + 1
        if number >> 64:
            raise ProtocolError("a varint of more than 64 bits")
        return number

    def zigzag(self) -> int:
        number = self.varint()
        return number >> 1 ^ -(number & 1)

    def i64(self) -> int:
        return int.from_bytes(self.take(8), "little", signed=True)

    def sized(self) -> bytes:
        body, start = self._body, self._at + 1
        if start <= len(body) and (size := body[start - 1]) < 0x80 and (end := start + size) <= len(body):
            self._at = end
            return body[start:end]
        return self.take(self.varint())

    def text(self) -> str:
        return self.sized().decode(errors="replace")


class Frame(NamedTuple):
    op: int
    id: int
    body: bytes
    spare: int | None = None
    """The pointer that has ended the body of a reply with the flag CHAINED, or 0 if the body was too short for one."""


def frame(op: int, request_id: int, body: bytes, flags: int = 0) -> bytes:
    """A request's frame."""
    return _HEADER.pack(len(body), op, flags, 0, request_id) + body


class Frames:
    """Splits the byte stream into replies, and reassembles those that span several frames."""

    def __init__(self) -> None:
        self._bytes = bytearray()
        self._parts: list[bytes] = []
        self._expected: tuple[int, int] = (0, 0)

    def feed(self, data: bytes) -> list[Frame]:
        """The replies that are complete now."""
        buffer = self._bytes
        buffer += data
        replies, at, length = [], 0, len(buffer)
        while (start := at + _HEADER_BYTES) <= length:
            size, op, flags, zero, request_id = _HEADER.unpack_from(buffer, at)
            if size > BODY_BYTES_MAX or flags & ~(_MORE if op == ERROR else _MORE | CHAINED) or zero or op < 0x80:
                if buffer.startswith(b"HTTP/", at):
                    raise ProtocolError(
                        "the server speaks HTTP: this may be the admin port; the client port is usually one lower"
                    )
                raise ProtocolError(f"invalid reply header: {bytes(buffer[at:start]).hex()} (check the address and its port)")
            end = start + size
            if end > length:
                break
            if self._parts and self._expected != (op, request_id):
                raise ProtocolError("the frames of two replies are interleaved")
            body, at = bytes(buffer[start:end]), end
            if flags & _MORE:
                self._parts.append(body)
                self._expected = (op, request_id)
                continue
            if self._parts:
                body, self._parts = b"".join([*self._parts, body]), []
            spare = None
            if flags:
                body, spare = body[:-8], _u64.unpack(body[-8:])[0] if len(body) >= 8 else 0
            replies.append(Frame(op, request_id, body, spare))
        del buffer[:at]
        return replies
