"""Reads a client's requests to a table server, and makes up failures, without the code of any client of tables."""

from typing import NamedTuple

from proxy import REPLY, Action, Frame, Proxy, answer

from seriatim.wire import CHAINED, Reader, text, varint

from .servers import Server, until

TRANSACTION, FOLLOW, EXTENDED_TRANSACTION, EXTENDED_FOLLOW = 36, 37, 42, 43
JOB_TRANSACTION, WORKER = 44, 45
TRANSACTIONS = TRANSACTION, EXTENDED_TRANSACTION, JOB_TRANSACTION
TAKE = 0
SERIALIZABLE, ONCE = 1, 2
AGAIN, LOST, UNAVAILABLE, STORE, UNKNOWN = 1, 3, 5, 6, 7
RETRYABLE, AT_ONCE = 1, 2
_ACTIONS = {
    **dict(enumerate(("write", "get", "count", "scan", "commit", "abort", "settle", "query"))),
    9: "manage",
}
_CLAIM = 11
_CANCEL_JOB, _RETRY_JOB = 12, 13


class Begin(NamedTuple):
    flags: int
    timeout_ms: int
    run: int
    site: int
    label: str


class Request(NamedTuple):
    pointer: int
    begin: Begin | None
    action: str
    asked: int
    """The number of keys or entries."""
    writes: int
    spare: Begin | None
    """The begin of the spare that it asks for."""


def _begin(reader: Reader) -> Begin:
    return Begin(reader.u8(), reader.varint(), reader.varint(), reader.varint(), reader.text())


def _open(request: Frame) -> tuple[Begin | None, Reader]:
    """The begin of the spare that a request asks for, and its usual body."""
    reader = Reader(request.body)
    return _begin(reader) if request.flags & CHAINED else None, reader


def _head(reader: Reader) -> tuple[int, Begin | None, str]:
    """A request's pointer, begin and action."""
    pointer = reader.u64()
    begin = None if pointer else _begin(reader)
    return pointer, begin, _ACTIONS[reader.u8()]


def _request(frame: Frame) -> Request:
    (spare, reader), asked, writes = _open(frame), 0, 0
    pointer, begin, action = _head(reader)
    if action in ("get", "count"):
        reader.text()
        for _ in range(asked := reader.varint()):
            reader.text()
    elif action == "scan":
        reader.text(), reader.text(), reader.text(), reader.u8()
        if reader.u8():
            reader.text()
        asked = reader.varint()
    while reader.more():
        kind, _, _ = reader.u8(), reader.text(), reader.text()
        reader.take(reader.varint() if kind in (0, 8) else 8 if kind in (2, 3) else 0)
        writes += 1
    return Request(pointer, begin, action, asked, writes, spare)


def requests(proxy: Proxy[Server]) -> list[Request]:
    return [_request(frame) for frame in proxy.seen(TRANSACTION)]


def _heads(proxy: Proxy[Server]) -> list[tuple[int, Begin | None, str]]:
    return [_head(_open(frame)[1]) for frame in proxy.frames if frame.op in (TRANSACTION, EXTENDED_TRANSACTION)]


def actions(proxy: Proxy[Server]) -> list[str]:
    """The actions of the plain and the extended requests since the last call, but no aborts, which no caller waits for."""
    heads = _heads(proxy)
    proxy.frames.clear()
    return [action + " once" * bool(begin and begin.flags & ONCE) for _, begin, action in heads if action != "abort"]


def claimed_requests(proxy: Proxy[Server]) -> set[tuple[int, int]]:
    """The kind and the hash of the request in each claim of an idempotency key since the last call.

    A claim is the first write of its transaction. It follows an action without fields, or that on a job.
    """
    found = set()
    for reader in (_open(frame)[1] for frame in proxy.frames if frame.op in (EXTENDED_TRANSACTION, JOB_TRANSACTION)):
        if not reader.u64():
            _begin(reader)
        if reader.u8() in (_CANCEL_JOB, _RETRY_JOB):
            reader.text(), reader.text()
        if reader.more() and reader.u8() == _CLAIM:
            reader.text(), reader.sized()
            found.add((reader.u8(), reader.u64()))
    proxy.frames.clear()
    return found


def committed_pointers(proxy: Proxy[Server]) -> set[int]:
    """The transactions for which the client has sent a commit."""
    return {pointer for pointer, _, action in _heads(proxy) if action == "commit"}


def asked_spares(proxy: Proxy[Server]) -> list[Begin]:
    """The begins of the spares that the client has asked for, in any form of a request."""
    return [begin for frame in proxy.frames if frame.op in TRANSACTIONS and (begin := _open(frame)[0])]


def spare_of(reply: Frame) -> int | None:
    return Reader(reply.body[-8:]).u64() if reply.flags & CHAINED else None


def given_spares(proxy: Proxy[Server]) -> set[int]:
    """The spares that the server has begun."""
    return {pointer for frame in proxy.frames if frame.op - REPLY in TRANSACTIONS and (pointer := spare_of(frame))}


def last_actions(proxy: Proxy[Server]) -> list[str]:
    """The latest action of each transaction that has had a request after its begin."""
    return list({pointer: action for pointer, _, action in _heads(proxy) if pointer}.values())


async def sent(proxy: Proxy[Server], last: str) -> list[Request]:
    """Waits for a request with this action. Returns all since the last call."""

    async def arrived() -> bool:
        return any(request.action == last for request in requests(proxy))

    await until(f"the client sends the action {last}", arrived, 15)
    found = requests(proxy)
    proxy.frames.clear()
    return found


def takes(proxy: Proxy[Server]) -> int:
    """The number of times that workers have asked for a job."""
    return sum(frame.body[0] == TAKE for frame in proxy.seen(WORKER))


def failure(kind: int, flags: int = 0, pause_ms: int = 0) -> Action:
    return answer(bytes((kind, flags)) + varint(pause_ms) + text("a failure from the proxy"))
