"""The parts that `read` takes. Each function has the arguments of the transaction's method with the same name.

user, posts = db.read(parts.get("users", "alice"), parts.scan("posts", prefix=("alice",), reverse=True, limit=20))
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol, cast, overload

from . import arguments, table_query
from . import table_messages as fields
from .errors import InvalidArgument
from .table_messages import Entry, Key, Page
from .table_query import KeysProgress, Progress, range_part, select
from .table_query import Part as Part
from .wire import Reader

__all__ = ["Part", "count", "counter", "counters", "get", "get_many", "get_text", "keys", "page", "scan"]


def _values(table: str, keys: Iterable[Key]) -> Callable[[], Progress]:
    head, encoded = table_query.VALUES + fields.name(table), fields.keys(keys)
    return lambda: KeysProgress(head, encoded, fields.read_value)


def _counters(table: str, keys: Iterable[Key]) -> Callable[[], Progress]:
    head, encoded = table_query.COUNTERS + fields.name(table), fields.keys(keys)
    return lambda: KeysProgress(head, encoded, Reader.i64)


def get(table: str, key: Key) -> Part[bytes | None]:
    """The value of a key, or None if it is absent."""
    return Part(_values(table, (key,)), lambda found: found.items[0])


def get_text(table: str, key: Key) -> Part[str | None]:
    """As `get`, decoded as UTF-8."""
    return Part(_values(table, (key,)), lambda found: fields.as_text(found.items[0]))


def get_many(table: str, keys: Iterable[Key]) -> Part[list[bytes | None]]:
    """The values in the order of the keys."""
    return Part(_values(table, keys), lambda found: found.items)


def counter(table: str, key: Key) -> Part[int]:
    """The value of a counter, or 0 if it is absent."""
    return Part(_counters(table, (key,)), lambda found: found.items[0])


def counters(table: str, keys: Iterable[Key]) -> Part[list[int]]:
    """The values of counters in the order of the keys."""
    return Part(_counters(table, keys), lambda found: found.items)


def scan(
    table: str,
    *,
    prefix: Key = b"",
    start: Key | None = None,
    end: Key | None = None,
    limit: int | None = None,
    reverse: bool = False,
) -> Part[list[Entry]]:
    """The entries of a range, as a list."""
    return range_part(table_query.ENTRIES, select(table, prefix, start, end, limit, reverse), lambda found: found.items)


def keys(
    table: str,
    *,
    prefix: Key = b"",
    start: Key | None = None,
    end: Key | None = None,
    limit: int | None = None,
    reverse: bool = False,
) -> Part[list[bytes]]:
    """The keys of a range, as a list."""
    return range_part(table_query.KEYS, select(table, prefix, start, end, limit, reverse), lambda found: found.items)


def count(
    table: str, *, prefix: Key = b"", start: Key | None = None, end: Key | None = None, limit: int | None = None
) -> Part[int]:
    """The number of keys in a range, but at most `limit`."""
    return range_part(table_query.SIZE, select(table, prefix, start, end, limit), lambda found: found.count)


def page(
    table: str,
    *,
    limit: int,
    prefix: Key = b"",
    start: Key | None = None,
    end: Key | None = None,
    reverse: bool = False,
    cursor: str | None = None,
) -> Part[Page]:
    """Up to `limit` entries of a range: its first ones, or those after the page that has returned `cursor`."""
    if arguments.integer("limit", limit) < 1:
        raise InvalidArgument("the limit of a page must be at least 1")
    selection = select(table, prefix, start, end, limit, reverse)._replace(cursor=fields.cursor(cursor))
    return range_part(table_query.ENTRIES, selection, lambda found: Page(found.items, found.cursor or None), is_page=True)


class _Read(Protocol):
    """The type of a method `read`, whose results have the types of its parts."""

    @overload
    def __call__[A](self, a: Part[A], /, *, independent: bool = False) -> tuple[A]: ...
    @overload
    def __call__[A, B](self, a: Part[A], b: Part[B], /, *, independent: bool = False) -> tuple[A, B]: ...
    @overload
    def __call__[A, B, C](self, a: Part[A], b: Part[B], c: Part[C], /, *, independent: bool = False) -> tuple[A, B, C]: ...
    @overload
    def __call__[A, B, C, D](
        self, a: Part[A], b: Part[B], c: Part[C], d: Part[D], /, *, independent: bool = False
    ) -> tuple[A, B, C, D]: ...
    @overload
    def __call__(self, *parts: Part[Any], independent: bool = False) -> tuple[Any, ...]: ...


class _AsyncRead(Protocol):
    @overload
    def __call__[A](self, a: Part[A], /, *, independent: bool = False) -> Awaitable[tuple[A]]: ...
    @overload
    def __call__[A, B](self, a: Part[A], b: Part[B], /, *, independent: bool = False) -> Awaitable[tuple[A, B]]: ...
    @overload
    def __call__[A, B, C](
        self, a: Part[A], b: Part[B], c: Part[C], /, *, independent: bool = False
    ) -> Awaitable[tuple[A, B, C]]: ...
    @overload
    def __call__[A, B, C, D](
        self, a: Part[A], b: Part[B], c: Part[C], d: Part[D], /, *, independent: bool = False
    ) -> Awaitable[tuple[A, B, C, D]]: ...
    @overload
    def __call__(self, *parts: Part[Any], independent: bool = False) -> Awaitable[tuple[Any, ...]]: ...


def _typed(method: Callable[..., tuple[Any, ...]]) -> _Read:
    return cast(_Read, method)


def _typed_async(method: Callable[..., Awaitable[tuple[Any, ...]]]) -> _AsyncRead:
    return cast(_AsyncRead, method)
