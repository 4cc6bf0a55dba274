"""The calls of a client that need no function of the program, each in a transaction of its own. Without I/O."""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from . import table_jobs
from . import table_messages as fields
from .base import BaseClient
from .table_messages import Data, Key
from .table_numbers import PendingNumber
from .table_run import Options, Run
from .tuples import Element


class Write[T](NamedTuple):
    encoded: bytes
    """The request that an idempotency key stands for."""
    perform: Callable[[Any], T | Awaitable[T]]
    """Takes either client's transaction. The server tells the kinds of write apart by this function."""

    def run(self, client: BaseClient[Any], deadline: float | None, key: Key | None, independent: bool) -> Run:
        return Run(
            client, self.perform, Options(deadline=deadline, idempotency_key=key, independent=independent, write=self.encoded)
        )


def put(table: str, key: Key, value: Data, time_to_live: float | None) -> Write[None]:
    encoded = fields.put(table, key, value, time_to_live)
    return Write(encoded, lambda tx: tx._buffer(encoded))


def delete(table: str, key: Key) -> Write[None]:
    encoded = fields.write(fields.DELETE, table, key)
    return Write(encoded, lambda tx: tx._buffer(encoded))


def insert(table: str, key: Key, value: Data) -> Write[None]:
    encoded = fields.insert(table, key, value)
    return Write(encoded, lambda tx: tx._buffer(encoded))


def add(table: str, key: Key, amount: int, at_least: int | None, at_most: int | None) -> Write[None]:
    encoded = fields.add(table, key, amount, at_least, at_most)
    return Write(encoded, lambda tx: tx._buffer(encoded))


def add_and_get(table: str, key: Key, amount: int, at_least: int | None, at_most: int | None) -> Write[PendingNumber]:
    encoded = fields.add_and_get(table, key, amount, at_least, at_most)
    return Write(encoded, lambda tx: tx._buffer_numbered(encoded))


def append(table: str, prefix: tuple[Element, ...], value: Data) -> Write[PendingNumber]:
    encoded = fields.append(table, prefix, value)
    return Write(encoded, lambda tx: tx._buffer_numbered(encoded))


def enqueue(queue: str, payload: Data, delay: float) -> Write[str]:
    return Write(fields.enqueue(queue, payload, delay), lambda tx: tx._enqueue_alone(queue, payload, delay))


def cancel_job(queue: str, job_id: str) -> Write[bool]:
    return Write(table_jobs.change(fields.CANCEL, queue, job_id), lambda tx: tx.cancel_job(queue, job_id))


def retry_job(queue: str, job_id: str) -> Write[bool]:
    return Write(table_jobs.change(fields.RETRY, queue, job_id), lambda tx: tx.retry_job(queue, job_id))


def read(client: BaseClient[Any], function: object, independent: bool) -> Run:
    """A read is retried as `run` does. The program has passed no function, so `on_attempt` is not called."""
    return Run(client, function, Options(serializable=False, independent=independent), reports_attempts=False)
