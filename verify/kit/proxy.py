"""A proxy between a client and its server that loses, holds, repeats and replaces single frames."""

import asyncio
import contextlib
import struct
import sys
import threading
from collections.abc import Callable, Container
from typing import NamedTuple

from kit import Listener

from seriatim.wire import ERROR, text, varint

Ops = int | Container[int]

_HEADER = struct.Struct("<IBBHQ")
REPLY = 0x80
"""Added to a request's op for that of its reply."""
REPLIES = range(REPLY, 256)
ALWAYS = sys.maxsize


class Frame(NamedTuple):
    op: int
    flags: int
    id: int
    body: bytes

    def encode(self) -> bytes:
        return _HEADER.pack(len(self.body), self.op, self.flags, 0, self.id) + self.body


class Connection:
    """One connection of the client, and the proxy's own to the server."""

    def __init__(self, client: asyncio.StreamWriter, server: asyncio.StreamWriter) -> None:
        self._client, self._server = client, server
        self._unsent = {client: bytearray(), server: bytearray()}
        self._loop = asyncio.get_running_loop()

    def send(self, frame: Frame) -> None:
        """A request goes to the server, and a reply to the client."""
        self._unsent[self._client if frame.op >= REPLY else self._server] += frame.encode()
        # Frames that arrived together leave together, as a commit's reply and that of its chained begin do.
        self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        for writer, unsent in self._unsent.items():
            if unsent and not writer.is_closing():
                writer.write(bytes(unsent))
            unsent.clear()

    @property
    def is_open(self) -> bool:
        return not self._client.is_closing()

    def close(self) -> None:
        self._flush()
        self._client.close()
        self._server.close()


Action = Callable[[Connection, Frame], object]


def cut(connection: Connection, frame: Frame) -> None:
    connection.close()


def hold(connection: Connection, frame: Frame) -> None:
    """Keeps the frame until `Trap.release`, if that is ever called. Other frames pass it."""


def repeat(connection: Connection, frame: Frame) -> None:
    connection.send(frame)
    connection.send(frame)


def replace(change: Callable[[bytes], bytes]) -> Action:
    return lambda connection, frame: connection.send(frame._replace(body=change(frame.body)))


def answer(body: bytes) -> Action:
    """Answers a request in the server's place."""
    return lambda connection, frame: connection.send(Frame(frame.op + REPLY, 0, frame.id, body))


def refuse(code: int, closes: bool = False, asked: int = 0) -> Action:
    """Answers with an error frame, in place of the server or of its reply."""

    def action(connection: Connection, frame: Frame) -> None:
        body = code.to_bytes(2, "little") + bytes((closes,)) + varint(asked) + varint(0) + text("")
        connection.send(Frame(ERROR, 0, frame.id, body))
        if closes:
            connection.close()

    return action


class Trap:
    def __init__(self, ops: Ops, action: Action, times: int) -> None:
        self.ops, self.action, self.times = [ops] if isinstance(ops, int) else ops, action, times
        self.caught: list[tuple[Connection, Frame]] = []
        self._sprung = asyncio.Event()

    def spring(self, connection: Connection, frame: Frame) -> None:
        self.caught.append((connection, frame))
        self.action(connection, frame)
        self._sprung.set()

    async def first(self) -> Frame:
        await self._sprung.wait()
        return self.caught[0][1]

    def release(self) -> None:
        self.times = 0
        for connection, frame in self.caught:
            connection.send(frame)


class Proxy[Server: Listener](Listener):
    def __init__(self, server: Server) -> None:
        self.server = server
        self.address = ""
        self.down = False
        """Whether requests are lost, and new connections are closed at once."""
        self.accepted = 0
        """The number of connections, with those that were closed at once."""
        self.connections: list[Connection] = []
        self.frames: list[Frame] = []
        """All that arrived, from both sides."""
        self._traps: list[Trap] = []
        self._listener: asyncio.AbstractServer | None = None

    async def start(self, host: str, port: int = 0) -> Proxy[Server]:
        listener = self._listener = await asyncio.start_server(self._serve, host, port)
        self.address = "{}:{}".format(*listener.sockets[0].getsockname())
        return self

    def trap(self, ops: Ops, action: Action, times: int = 1) -> Trap:
        """Applies `action` to the next frames with these ops, instead of forwarding them. Earlier traps come first."""
        self._traps.append(Trap(ops, action, times))
        return self._traps[-1]

    def seen(self, op: int) -> list[Frame]:
        return [frame for frame in self.frames if frame.op == op]

    def disconnect(self) -> None:
        for connection in self.connections:
            connection.close()

    def go_down(self, connection: Connection, frame: Frame) -> None:
        """An action: the frame is lost, and the server is out of reach from now on."""
        self.down = True
        self.disconnect()

    def lose_reply(self, op: int, action: Action = cut) -> Trap:
        """The next such request is the last to reach the server, however long its reply takes. `action` gets that reply."""

        def last(connection: Connection, frame: Frame) -> None:
            connection.send(frame)
            self.down = True

        self.trap(op, last)
        return self.trap(op + REPLY, action)

    async def kill(self) -> None:
        self.down = True
        self.disconnect()
        if self._listener is not None:
            self._listener.close()

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with contextlib.closing(client), contextlib.suppress(OSError, asyncio.CancelledError):
            self.accepted += 1
            if not self.down:
                replies, server = await asyncio.open_connection(self.server.host, self.server.port)
                connection = Connection(client, server)
                self.connections.append(connection)
                await asyncio.gather(self._forward(requests, connection), self._forward(replies, connection))

    async def _forward(self, reader: asyncio.StreamReader, connection: Connection) -> None:
        with contextlib.closing(connection), contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while True:
                size, op, flags, _, request = _HEADER.unpack(await reader.readexactly(_HEADER.size))
                frame = Frame(op, flags, request, await reader.readexactly(size))
                self.frames.append(frame)
                if self.down and op < REPLY:
                    continue
                trap = next((trap for trap in self._traps if op in trap.ops and len(trap.caught) < trap.times), None)
                trap.spring(connection, frame) if trap else connection.send(frame)


class ProxyThread[Server: Listener](Proxy[Server]):
    """A running proxy with an event loop of its own, for callers that have none or block theirs."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        listens = threading.Event()

        async def serve() -> None:
            self._loop, self._closing = asyncio.get_running_loop(), asyncio.Event()
            await self.start("127.0.0.1")
            listens.set()
            await self._closing.wait()
            await self.kill()

        self._thread = threading.Thread(target=asyncio.run, args=(serve(),), daemon=True)
        self._thread.start()
        listens.wait()

    def call[Result](self, function: Callable[..., Result], *arguments: object) -> Result:
        """Calls a function on the proxy's thread, as is necessary to send a frame or to close a connection."""

        async def call() -> Result:
            return function(*arguments)

        return asyncio.run_coroutine_threadsafe(call(), self._loop).result()

    def trap(self, ops: Ops, action: Action, times: int = 1) -> Trap:
        return self.call(super().trap, ops, action, times)

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._closing.set)
        self._thread.join()
