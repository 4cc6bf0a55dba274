"""A file in memory whose writes take 2 ms, any number of them at a time. `slow-volume.sh` puts a loop device on that file.

The program answers the kernel's FUSE requests on its standard input, until the file is unmounted. nbdkit's delay filter would need no
code of ours, but takes 0.3 ms of processor time for a write, and queues all writes beyond the fourth.
"""

import contextlib
import errno
import mmap
import os
import select
import stat
import struct
import time
from collections import deque

FUSE = 0
SIZE = int(os.environ.get("SLOW_VOLUME_GIB", "4")) << 30
WRITE_SECONDS = 0.002
WRITE_BYTES_MAX = 1 << 20

# From the kernel's header `linux/fuse.h`.
GETATTR, SETATTR, OPEN, READ, WRITE, INIT = 3, 4, 14, 15, 16, 26
WITHOUT_REPLY = {2, 36, 42}
BIG_WRITES, ASYNC_DIO, MAX_PAGES = 1 << 5, 1 << 15, 1 << 22
DIRECT_IO = 1
REQUEST = struct.Struct("<4xIQ24x")
"""The operation and the ID of a request."""
RANGE = struct.Struct("<8xQI20x")
"""The offset and the length of a read or a write."""
FIXED_REPLIES = {
    # Version 7.31, no read-ahead, and 1 024 requests in flight.
    INIT: struct.pack("<4I2H2IH34x", 7, 31, 0, BIG_WRITES | ASYNC_DIO | MAX_PAGES, 1024, 1024, WRITE_BYTES_MAX, 1, 256),
    # Attributes that hold for a day: the inode, the size, the blocks, the mode and the links.
    GETATTR: struct.pack("<Q8x3Q36x2I20x", 86_400, 1, SIZE, SIZE // 512, stat.S_IFREG | 0o600, 1),
    OPEN: struct.pack("<8xI4x", DIRECT_IO),
}
FIXED_REPLIES[SETATTR] = FIXED_REPLIES[GETATTR]


def reply(request: int, body: bytes = b"", error: int = 0) -> None:
    # The kernel forgets a request that was interrupted.
    with contextlib.suppress(FileNotFoundError):
        os.write(FUSE, struct.pack("<IiQ", 16 + len(body), -error, request) + body)


class Device:
    def __init__(self) -> None:
        self.content = mmap.mmap(-1, SIZE, flags=mmap.MAP_PRIVATE)
        self.content.madvise(mmap.MADV_HUGEPAGE)
        self.input = memoryview(bytearray(WRITE_BYTES_MAX + 4096))
        self.writes: deque[tuple[float, int, int]] = deque()
        """The writes in flight: when each ends, its request, and its length."""

    def serve(self) -> None:
        while True:
            while self.writes and self.writes[0][0] <= time.monotonic():
                _, request, length = self.writes.popleft()
                reply(request, struct.pack("<I4x", length))
            timeout = max(self.writes[0][0] - time.monotonic(), 0) if self.writes else None
            if select.select([FUSE], [], [], timeout)[0]:
                self.take_request()

    def take_request(self) -> None:
        os.readv(FUSE, [self.input])
        operation, request = REQUEST.unpack_from(self.input)
        offset, length = RANGE.unpack_from(self.input, REQUEST.size)
        if operation == WRITE:
            self.writes.append((time.monotonic() + WRITE_SECONDS, request, length))
            self.content[offset : offset + length] = self.input[REQUEST.size + RANGE.size :][:length]
        elif operation == READ:
            reply(request, self.content[offset : offset + length])
        elif operation in FIXED_REPLIES:
            reply(request, FIXED_REPLIES[operation])
        elif operation not in WITHOUT_REPLY:
            reply(request, error=errno.ENOSYS)


if __name__ == "__main__":
    try:
        Device().serve()
    except OSError as error:
        if error.errno != errno.ENODEV:
            raise
