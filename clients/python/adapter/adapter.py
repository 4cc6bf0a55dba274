"""The Python client's adapter for the conformance suite: see verify/conformance/ADAPTER.md.

Each step is a coroutine, so that one text serves both clients. With the blocking client it never suspends, and runs in a thread
of its own, or in the main thread if a signal must be able to stop it.
"""

import asyncio
import contextlib
import functools
import inspect
import itertools
import json
import logging
import math
import os
import queue
import signal
import struct
import sys
import threading
import uuid
import warnings
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import seriatim
from seriatim import aio, parts, testing

Json = dict[str, Any]

KINDS: list[tuple[type[BaseException], str]] = [
    (seriatim.Conflict, "conflict"),
    (seriatim.TransactionLost, "lost"),
    (seriatim.StoreFailed, "store"),
    (seriatim.FeedError, "feed"),
    (seriatim.Forbidden, "forbidden"),
    (seriatim.Unsupported, "unsupported"),
    (seriatim.AlreadyCommitted, "already-committed"),
    (seriatim.IdempotencyKeyReused, "idempotency-key-reused"),
    (seriatim.ConditionFailed, "condition-failed"),
    (seriatim.TooOld, "too-old"),
    (seriatim.SnapshotTooOld, "snapshot-too-old"),
    (seriatim.Held, "held"),
    (seriatim.Expired, "expired"),
    (seriatim.NotInProgress, "not-in-progress"),
    (seriatim.BeginRefused, "begin-refused"),
    (seriatim.CommitRefused, "commit-refused"),
    (seriatim.StoreRefused, "store-refused"),
    (seriatim.Unavailable, "unavailable"),
    (seriatim.UnknownOutcome, "unknown-outcome"),
    (seriatim.Untrusted, "untrusted"),
    (seriatim.WentBack, "went-back"),
    (seriatim.ProtocolError, "protocol"),
    (seriatim.InvalidArgument, "invalid-argument"),
    (asyncio.CancelledError, "cancelled"),
    (KeyboardInterrupt, "cancelled"),
]


class Failed(Exception):
    """The driver told a function or a participant to fail."""


def describe(error: BaseException, outcome: seriatim.Outcome | None) -> Json:
    kind = (
        "failed" if isinstance(error, Failed) else next((name for type_, name in KINDS if isinstance(error, type_)), "other")
    )
    described: Json = {"kind": kind, "message": str(error) or repr(error), "retryable": getattr(error, "retryable", False)}
    if outcome is not None:
        described["outcome"] = outcome.value.replace(" ", "-")
    if isinstance(error, seriatim.SeriatimError) and isinstance(error.limit, str):
        described["limit"] = error.limit
    if isinstance(error, seriatim.Conflict):
        key = f"hex:{error.key.hex()}" if isinstance(error.key, bytes) else error.key
        described.update(key=key, winner=str(error.winner), label=error.label, csn=str(error.csn))
        if error.table is not None:
            described.update(table=error.table, key=shown(error.key), range=error.is_range)
    elif isinstance(error, seriatim.FeedError):
        described.update(reason=error.reason, position=error.position or "")
    elif isinstance(error, seriatim.AlreadyCommitted):
        described["result"] = shown(error.result)
    elif isinstance(error, seriatim.ConditionFailed):
        counter = None if error.counter is None else str(error.counter)
        described.update(condition=error.condition, table=error.table, key=shown(error.key))
        described.update(exists=error.exists, found=shown(error.found), counter=counter)
    elif kind == "cancelled" and isinstance(error.__cause__, seriatim.UnknownOutcome):
        described.update(outcome="unknown", pointer=str(error.__cause__.pointer))
    elif isinstance(error, seriatim.NotInProgress):
        described["status"] = error.status.state.name.lower()
    elif isinstance(error, seriatim.UnknownOutcome):
        described["pointer"] = str(error.pointer)
    elif isinstance(error, seriatim.ServerError):
        described.update(kind={10: "wrong-store", 12: "unauthorized"}.get(error.code, "server"), code=error.code)
    return described


def key_of(text: str) -> str | bytes:
    return bytes.fromhex(text[4:]) if text.startswith("hex:") else text


def element_of(given: Any) -> Any:
    """A tuple, or an element of one, from its JSON form."""
    if isinstance(given, list):
        return tuple(map(element_of, given))
    if not isinstance(given, dict):
        return given
    ((kind, text),) = given.items()
    if kind == "int":
        return int(text)
    if kind == "uuid":
        return uuid.UUID(text)
    data = bytes.fromhex(text)
    if kind == "f32":
        return seriatim.Float32(struct.unpack(">f", data)[0])
    return struct.unpack(">d", data)[0] if kind == "f64" else data


def shown_element(element: Any) -> Any:
    if isinstance(element, tuple):
        return list(map(shown_element, element))
    if isinstance(element, seriatim.Float32):
        return {"f32": struct.pack(">f", element).hex()}
    if isinstance(element, float):
        return {"f64": struct.pack(">d", element).hex()}
    if isinstance(element, bytes):
        return {"bytes": element.hex()}
    if isinstance(element, uuid.UUID):
        return {"uuid": element.hex}
    return {"int": str(element)} if type(element) is int else element


def table_key_of(given: Any) -> Any:
    return element_of(given) if isinstance(given, list) else key_of(given)


def shown(data: Any) -> str | None:
    with contextlib.suppress(UnicodeDecodeError):
        if data is None or not data.startswith(b"hex:"):
            return None if data is None else str(data, "utf-8")
    return f"hex:{data.hex()}"


def seconds(step: Json, field: str) -> float | None:
    return step[field] / 1000 if field in step else None


def present(step: Json, *names: str) -> Json:
    return {name: step[name] for name in names if name in step}


def status_of(status: seriatim.Status) -> Json:
    return {"status": status.state.name.lower(), **({} if status.csn is None else {"csn": str(status.csn)})}


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def enter(block: Any) -> Any:
    return await block.__aenter__() if hasattr(block, "__aenter__") else block.__enter__()


async def leave(block: Any, error: BaseException | None) -> None:
    exit_ = block.__aexit__ if hasattr(block, "__aexit__") else block.__exit__
    await done(exit_(None if error is None else type(error), error, None))


def finish(coroutine: Coroutine[Any, Any, None]) -> None:
    with contextlib.suppress(StopIteration):
        coroutine.send(None)
        raise AssertionError("a step of the blocking client was suspended")


class Store:
    """A participant that leaves everything to the driver."""

    def __init__(self, adapter: Adapter, name: str, store: str | None = None) -> None:
        self._adapter, self._name, self.store_name = adapter, name, store

    def _call(self, method: str, tx: Any) -> object:
        return self._adapter.call(tx, method=method, participant=self._name)

    def flush(self, tx: Any) -> object:
        return self._call("flush", tx)

    def rollback(self, tx: Any) -> object:
        return self._call("rollback", tx)

    def committed(self, tx: Any) -> object:
        return self._call("committed", tx)


async def take(scan: Any, count: float = math.inf) -> list[Any]:
    """The next items of an iterator of either kind."""
    found: list[Any] = []
    with contextlib.suppress(StopIteration, StopAsyncIteration):
        while len(found) < count:
            found.append(await scan.__anext__() if hasattr(scan, "__anext__") else next(scan))
    return found


def shown_key(row: seriatim.Entry | seriatim.Change, asked: Json) -> Any:
    return shown_element(row.key_tuple) if asked.get("tuples") else shown(row.key)


def commit_of(commit: seriatim.Committed, asked: Json) -> Json:
    def change(it: seriatim.Change) -> Json:
        more: Json = {"put": {"value": shown(it.value)}, "add": {"amount": str(it.amount)}, "delete": {}}
        return {"table": it.table, "key": shown_key(it, asked), "kind": it.kind, **more[it.kind]}

    messages = [{"topic": topic, "payload": shown(payload)} for topic, payload in commit.messages]
    head = {
        "position": commit.position,
        "pointer": str(commit.pointer),
        "label": commit.label,
        "token_name": commit.token_name,
        "is_copy": commit.is_copy,
        "piece": commit.piece and commit.piece._asdict(),
        "cleared": commit.cleared and commit.cleared._asdict(),
    }
    return {**head, "changes": list(map(change, commit.changes)), "messages": messages}


def filter_of(step: Json) -> Json:
    options = present(step, "topics", "drops")
    if "tables" in step:
        options["tables"] = [
            (it["table"], table_key_of(it["prefix"])) if "prefix" in it else it["table"] for it in step["tables"]
        ]
    return options


def selection_of(asked: Json) -> Json:
    bounds: Json = {bound: table_key_of(asked[bound]) for bound in ("prefix", "start", "end") if bound in asked}
    return {**bounds, **present(asked, "limit", "reverse", "cursor")}


def unknown_option(asked: Json) -> Json:
    return {asked["unknown_option"]: 1} if "unknown_option" in asked else {}


READS = ("get", "get_many", "counter", "counters", "scan", "keys", "page", "count")


def call_read(subject: Any, asked: Json) -> Any:
    """Calls the read of a transaction, a snapshot or a database, or the function of `parts`, that has the operation's name."""
    op, read = asked["op"], getattr(subject, asked["op"])
    if op in ("get", "counter"):
        return read(asked["table"], table_key_of(asked["key"]))
    if op in ("get_many", "counters"):
        return read(asked["table"], map(table_key_of, asked.get("keys", ())))
    return read(asked["table"], **selection_of(asked), **unknown_option(asked))


def shown_read(found: Any, asked: Json) -> Json:
    def entries(rows: list[seriatim.Entry]) -> list[Any]:
        return [[shown_key(row, asked), shown(row.value)] for row in rows]

    op = asked["op"]
    if op in ("get", "counter"):
        return {"value": shown(found) if op == "get" else str(found)}
    if op in ("get_many", "counters"):
        return {"values": list(map(shown if op == "get_many" else str, found))}
    if op == "keys":
        return {"keys": [shown_element(seriatim.unpack(key)) if asked.get("tuples") else shown(key) for key in found]}
    if op == "page":
        return {"entries": entries(found.entries), "cursor": found.cursor}
    return {"count": found} if op == "count" else {"entries": entries(found)}


def bounds_of(asked: Json) -> Json:
    return {name: int(number) for name, number in present(asked, "at_least", "at_most").items()}


pending_numbers: dict[int, seriatim.PendingNumber] = {}


class Operations:
    """Does the driver's operations on a transaction, a snapshot, a follower or the database `db` itself."""

    def __init__(self, subject: Any, db: Any, clients: Json) -> None:
        self._subject, self._db, self._clients = subject, db, clients

    async def do(self, asked: Json) -> Json:
        it, op, table = self._subject, asked["op"], asked.get("table")
        if op == "scan" and it is not self._db:
            self._scan: Any = call_read(it, asked)
            return {}
        if op == "keys" and it is not self._db:
            return shown_read(await take(call_read(it, asked)), asked)
        if op in READS:
            return shown_read(await done(call_read(it, asked)), asked)
        if op == "next":
            return shown_read(await take(self._scan, asked["count"]), asked)
        if op == "read":
            wanted = asked.get("parts", ())
            found = await done(it.read(*(call_read(parts, part) for part in wanted)))
            return {"results": list(map(shown_read, found, wanted))}
        if op == "poll":
            commits = await done(it.poll(seconds(asked, "wait_ms") or 0))
            return {"position": it.position, "commits": [commit_of(commit, asked) for commit in commits]}
        if op == "first_copy":
            copy = await done(it.first_copy())
            try:
                return {"position": it.position, **shown_read(await take(copy.scan(table)), asked)}
            finally:
                await done(copy.close())
        if op == "delete_range":
            deleted = it.delete_range(table, **selection_of(asked), **unknown_option(asked))
            return {"count": await done(deleted)} if asked.get("awaited", True) else deleted.close() or {}
        if op == "enqueue":
            options = {**present(asked, "idempotency_key"), "delay": seconds(asked, "delay_ms") or 0}
            return {"id": await done(it.enqueue(table, key_of(asked["payload"]), **options, **unknown_option(asked)))}
        if op in ("add_and_get", "append"):
            return await self._write_for_number(asked)
        if op == "pending_number":
            with contextlib.suppress(RuntimeError):
                return {"value": str(pending_numbers[asked["count"]].value)}
            return {"value": None}
        if op in ("cancel_job", "retry_job"):
            return {"found": await done(getattr(it, op)(table, asked["id"], **present(asked, "idempotency_key")))}
        if op == "failed_jobs":
            jobs = await done(it.failed_jobs(table, **present(asked, "limit")))
            return {"jobs": [{**job._asdict(), "payload": shown(job.payload)} for job in jobs]}
        if op == "create_table":
            options = {**present(asked, "counters"), "time_to_live": seconds(asked, "time_to_live_ms")}
            return {"changed": await done(it.create_table(table, **options))}
        if op in ("empty_table", "drop_table"):
            return {"changed": await done(getattr(it, op)(table))}
        if op == "wait_for_change":
            key, seen = table_key_of(asked["key"]), None if asked.get("seen") is None else key_of(asked["seen"])
            return {"value": shown(await done(it.wait_for_change(table, key, seen, timeout=seconds(asked, "wait_ms"))))}
        await self._write(asked)
        return {}

    async def _write_for_number(self, asked: Json) -> Json:
        it, table, options = self._subject, asked["table"], present(asked, "idempotency_key")
        if asked["op"] == "append":
            number = await done(it.append(table, (asked["topic"],), key_of(asked["value"]), **options))
        else:
            key = table_key_of(asked["key"])
            number = await done(it.add_and_get(table, key, int(asked["amount"]), **bounds_of(asked), **options))
        if it is self._db:
            return {"value": str(number)}
        pending_numbers[asked["count"]] = number
        return {}

    async def _write(self, asked: Json) -> None:
        """The operations without a result."""
        it, op, table, key = self._subject, asked["op"], asked.get("table"), table_key_of(asked.get("key", ""))
        options = {**present(asked, "idempotency_key"), **unknown_option(asked)}
        if op == "put":
            value = key_of(asked["value"]) * asked.get("times", 1)
            for key in map(table_key_of, asked.get("keys", ())):
                await done(it.put(table, key, value, time_to_live=seconds(asked, "time_to_live_ms"), **options))
        elif op == "delete":
            await done(it.delete(table, key, **options))
        elif op in ("insert", "expect"):
            await done(getattr(it, op)(table, key, key_of(asked["value"]), **options))
        elif op in ("expect_absent", "expect_present"):
            getattr(it, op)(table, key)
        elif op == "emit":
            it.emit(asked["topic"], key_of(asked["payload"]))
        elif op == "stop_workers":
            it.stop_workers()
        elif op == "set_result":
            it.set_result(key_of(asked["value"]))
        elif op == "acknowledge":
            await done(it.acknowledge(asked["position"]))
        elif op == "nested":
            await self._nested(asked, key)
        else:
            await done(getattr(it, op)(table, key, int(asked["amount"]), **bounds_of(asked), **options))

    async def _nested(self, asked: Json, key: Any) -> None:
        def put(tx: Any) -> None:
            tx.put(asked["table"], key, key_of(asked["value"]))

        async def put_in_a_task(tx: Any) -> None:
            put(tx)

        db, call, table = self._clients[asked["client"]] if "client" in asked else self._db, asked["call"], asked["table"]
        arguments = {
            "put": (table, key, key_of(asked.get("value", ""))),
            "get": (table, key),
            "run": (put_in_a_task if isinstance(db, aio.Tables) else put,),
            "snapshot": (),
            "wait_for_change": (table, key, None),
        }
        result = await done(getattr(db, call)(*arguments.get(call, (table,)), **present(asked, "independent")))
        if call == "snapshot":
            await done(result.close())


def attempt_of(attempt: seriatim.Attempt) -> Json:
    return {
        "label": attempt.label,
        "attempt": attempt.number,
        "pointer": attempt.pointer and str(attempt.pointer),
        "start_ms": attempt.start * 1000,
        "duration_ms": attempt.duration * 1000,
        "error": attempt.error and describe(attempt.error, None)["kind"],
        "committed": attempt.committed,
        "will_retry": attempt.will_retry,
    }


class Adapter:
    def __init__(self) -> None:
        self._named: dict[str, Any] = {}
        self._output = threading.Lock()
        self._numbers = itertools.count(1)
        self._calls: dict[int, Future[Json | None]] = {}
        self._stops: dict[int, Callable[[], object]] = {}
        self._outcomes: dict[int, seriatim.Outcome] = {}
        self._attempts: dict[str, list[seriatim.Attempt]] = {}
        self._threads = ThreadPoolExecutor(256)
        self._for_main_thread: queue.SimpleQueue[Json] = queue.SimpleQueue()
        self._loop = asyncio.new_event_loop()

    def serve(self) -> None:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        for target in (self._loop.run_forever, self._read):
            threading.Thread(target=target, daemon=True).start()
        while True:
            step = self._for_main_thread.get()
            self._stops[step["id"]] = lambda: signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
            finish(self._execute(step))

    def _read(self) -> None:
        for line in sys.stdin.buffer:
            step = json.loads(line)
            if "answer" in step:
                call = self._calls.pop(step["answer"])
                call.set_exception(Failed(step["fail"])) if "fail" in step else call.set_result(step.get("do"))
            elif self._is_async(step):
                asyncio.run_coroutine_threadsafe(self._execute_as_task(step), self._loop)
            elif step.get("stoppable"):
                self._for_main_thread.put(step)
            else:
                self._threads.submit(finish, self._execute(step))
        os._exit(0)

    def _is_async(self, step: Json) -> bool:
        subjects = [self._named.get(step.get(field, "")) for field in ("client", "chain", "tx")]
        return step.get("async") or any(
            isinstance(each, (aio.Client, aio.Tables, aio.Chain, aio.Transaction)) for each in subjects
        )

    def _write(self, message: Json) -> None:
        with self._output:
            print(json.dumps(message), flush=True)

    def call(self, about: Any, **fields: object) -> object:
        """Waits for the driver's answer, or returns an awaitable if the transaction `about` is asyncio's."""
        return self._call(isinstance(about, aio.Transaction), pointer=str(about.id), **fields)

    def _call(self, is_async: bool, **fields: object) -> object:
        number = next(self._numbers)
        answer = self._calls[number] = Future()
        answer.set_running_or_notify_cancel()  # The driver may still answer a task that it has stopped.
        self._write({"call": number, **fields})
        return asyncio.wrap_future(answer) if is_async else answer.result()

    async def _execute_as_task(self, step: Json) -> None:
        task = asyncio.current_task()
        assert task is not None
        if step.get("stoppable"):
            self._stops[step["id"]] = lambda: self._loop.call_soon_threadsafe(task.cancel)
        await self._execute(step)

    async def _execute(self, step: Json) -> None:
        try:
            result = {"ok": await getattr(self, f"do_{step['op']}")(step) or {}}
        except BaseException as error:
            result = {"error": describe(error, self._outcomes.pop(step["id"], None))}
        self._write({"id": step["id"], **result})

    async def do_connect(self, step: Json) -> None:
        connect = getattr(aio if step.get("async") else seriatim, step["op"])
        if step.get("trace"):
            connect = functools.partial(connect, on_attempt=self._attempts.setdefault(step["client"], []).append)
        client = connect(
            ",".join(step["addresses"]),
            label=step.get("label", ""),
            timeout=seconds(step, "timeout_ms"),
            reply_timeout=seconds(step, "reply_timeout_ms") or 5.0,
            token=step.get("token"),
            tls=step.get("ca_file"),
            **present(step, "trust_network"),
            **unknown_option(step),
        )
        self._named[step["client"]] = await done(client)

    do_open_tables = do_connect

    async def do_open_temporary(self, step: Json) -> Json:
        db = await (await asyncio.to_thread(testing.temporary_aio_tables)) if step.get("async") else testing.temporary_tables()
        self._named[step["client"]] = db
        return {"address": db.address}

    async def do_close(self, step: Json) -> None:
        await done(self._named[step["client"]].close())

    async def do_begin(self, step: Json) -> Json:
        if "chain" in step:
            tx = self._named[step["chain"]].transaction()
        else:
            tx = self._named[step["client"]].transaction(
                timeout=seconds(step, "lifetime_ms"),
                queue=key_of(step["queue"]) if "queue" in step else None,
                **{option: step[option] for option in ("label", "long", "deferred", "detached") if option in step},
            )
        self._named[step["tx"]] = await enter(tx)
        self._enlist(tx, step)
        return {"pointer": str(tx.id)}

    def _enlist(self, tx: Any, step: Json) -> None:
        for name in step.get("participants", ()):
            tx.enlist(Store(self, name, step.get("store")))
        for name in step.get("undo", ()):
            tx.on_rollback(functools.partial(Store(self, name).rollback, tx))
        with contextlib.suppress(seriatim.Expired):
            _ = tx.write_pointer  # The driver may write.

    async def do_pointer(self, step: Json) -> Json:
        return {"pointer": str(self._named[step["tx"]].write_pointer)}

    async def do_invalid(self, step: Json) -> Json:
        return {"invalid": self._named[step["tx"]].is_invalid(int(step["pointer"]))}

    async def do_change(self, step: Json) -> None:
        tx = self._named[step["tx"]]
        methods = {"writes": tx.write, "reads": tx.read, "marks": tx.mark, "adds": tx.add, "check_adds": tx.check_adds}
        for field, declare in methods.items():
            for key in step.get(field, ()):
                declare(key_of(key))

    async def do_visible(self, step: Json) -> Json:
        return {"visible": [self._named[step["tx"]].is_visible(int(version)) for version in step["versions"]]}

    async def do_checkpoint(self, step: Json) -> Json:
        return {"pointer": str(await done(self._named[step["tx"]].checkpoint()))}

    def _take(self, step: Json) -> Any:
        return self._named[step["tx"]] if step.get("keep") else self._named.pop(step["tx"])

    async def _last(self, step: Json, action: Callable[[Any], Any]) -> Any:
        """The last statement of a `with` block."""
        tx = self._take(step)
        try:
            result = await done(action(tx))
        except BaseException as error:
            await leave(tx, error)
            self._outcomes[step["id"]] = tx.outcome
            raise
        await leave(tx, None)
        return result

    async def do_commit(self, step: Json) -> Json:
        return {"csn": str(await self._last(step, lambda tx: tx.commit(seconds(step, "timeout_ms"))))}

    async def do_record(self, step: Json) -> None:
        await self._last(step, lambda tx: tx.record({store: text.encode() for store, text in step["parts"].items()}))

    async def do_try_record(self, step: Json) -> None:
        await done(self._named[step["tx"]].record({store: text.encode() for store, text in step["parts"].items()}))

    async def do_abort(self, step: Json) -> None:
        await self._last(step, lambda tx: tx.abort())

    async def do_abort_after_rollback(self, step: Json) -> None:
        await self._last(step, lambda tx: tx.abort_after_rollback())

    async def do_invalidate(self, step: Json) -> None:
        await self._last(step, lambda tx: tx.invalidate())

    async def do_end(self, step: Json) -> None:
        ended = self._take(step)
        if not isinstance(ended, seriatim.Snapshot):
            await leave(ended, Failed("only an exception leaves a block without a commit"))

    async def do_run(self, step: Json) -> Json:
        attempts: dict[str, Any] = {}
        wrapped: list[Exception] = []

        async def commit_and_wrap(tx: Any) -> None:
            await done(attempt(tx))
            try:
                await done(tx.commit())
            except seriatim.SeriatimError as error:
                wrapped.append(error)
                raise Failed("the function's commit failed") from error

        def wrapping(tx: Any) -> object:
            if isinstance(tx, aio.Transaction):
                return commit_and_wrap(tx)
            finish(commit_and_wrap(tx))
            return None

        def attempt(tx: Any) -> object:
            name = f"run-{step['id']}-{len(attempts)}"
            attempts[name] = self._named[name] = tx
            self._enlist(tx, step)
            return self.call(tx, method="attempt", step=step["id"], tx=name)

        options = {option: step[option] for option in ("retries", "label") if option in step}
        try:
            await done(self._named[step["client"]].run(wrapping if step.get("commit_and_wrap") else attempt, **options))
            return {"wrapped": len(wrapped)} if step.get("commit_and_wrap") else {}
        except BaseException as error:
            self._outcomes[step["id"]] = getattr(error, "outcome", seriatim.Outcome.NOT_COMMITTED)
            raise
        finally:
            for name in attempts:
                del self._named[name]

    async def do_chain(self, step: Json) -> None:
        self._named[step["chain"]] = await enter(self._named[step["client"]].chain(deferred=True))

    async def do_end_chain(self, step: Json) -> None:
        await leave(self._named.pop(step["chain"]), None)

    async def do_snapshot(self, step: Json) -> None:
        self._named[step["tx"]] = await done(self._named[step["client"]].snapshot())

    async def do_status(self, step: Json) -> Json:
        client = self._named[step["client"]]
        return status_of(await done(client.status(int(step["pointer"]), timeout=seconds(step, "timeout_ms"))))

    async def do_settle(self, step: Json) -> Json:
        client = self._named[step["client"]]
        return status_of(await done(client.settle(int(step["pointer"]), timeout=seconds(step, "timeout_ms"))))

    async def do_timestamps(self, step: Json) -> Json:
        return {"first": str((await done(self._named[step["client"]].timestamps(step["count"])))[0])}

    async def do_lease_batches(self, step: Json) -> Json:
        def described(batch: seriatim.Batch) -> Json:
            parts = {store: writes.decode() for store, writes in batch.parts.values()}
            return {"pointer": str(batch.pointer), "version": str(batch.version), "parts": parts}

        return {"batches": list(map(described, await done(self._named[step["client"]].lease_batches(step["stores"]))))}

    async def do_batch_applied(self, step: Json) -> Json:
        return status_of(await done(self._named[step["client"]].batch_applied(int(step["pointer"]))))

    async def do_register_store(self, step: Json) -> Json:
        return {"new": await done(self._named[step["client"]].register_store(step["store"]))}

    async def do_clean_bound(self, step: Json) -> Json:
        bound = await done(self._named[step["client"]].clean_bound())
        return {"clean": str(bound.clean), "visibility": str(bound.visibility)}

    async def do_store_cleaned(self, step: Json) -> None:
        await done(self._named[step["client"]].store_cleaned(step["store"], int(step["bound"])))

    async def do_tuple_pack(self, step: Json) -> Json:
        return {"packed": [seriatim.pack(element_of(given)).hex() for given in step["tuples"]]}

    async def do_tuple_unpack(self, step: Json) -> Json:
        return {"tuples": [shown_element(seriatim.unpack(bytes.fromhex(packed))) for packed in step["packed"]]}

    async def _operate(self, step: Json, subject: Any, **first: object) -> None:
        """`first` has further fields for the first call."""
        operations, is_async = Operations(subject, self._named[step["client"]], self._named), self._is_async(step)
        last: Json = first
        failure: Exception = Failed("no operation has failed")
        while asked := await done(self._call(is_async, method="operate", step=step["id"], **last)):
            if asked["op"] == "rethrow":
                raise failure
            try:
                last = {"last": {"ok": await operations.do(asked)}}
            except Exception as error:
                failure, last = error, {"last": {"error": describe(error, None)}}

    def _function(self, step: Json, tx: Any, **first: object) -> object:
        """The function of a run or of a consumer, or a worker's `save`."""
        if isinstance(tx, aio.TableTransaction):
            return self._operate(step, tx, **first)
        finish(self._operate(step, tx, **first))
        return None

    async def do_table_run(self, step: Json) -> Json:
        db = self._named[step["client"]]
        options = {
            **present(step, "serializable", "label", "attempts", "idempotency_key", "fingerprint"),
            **unknown_option(step),
        }
        options.update(timeout=seconds(step, "lifetime_ms"), deadline=seconds(step, "deadline_ms"))
        try:
            result = await done((db.commit if step.get("done") else db.run)(lambda tx: self._function(step, tx), **options))
        except BaseException as error:
            self._outcomes[step["id"]] = getattr(error, "outcome", seriatim.Outcome.NOT_COMMITTED)
            raise
        if not step.get("done"):
            return {}
        return {"position": result.position, "pointer": result.pointer and str(result.pointer), "attempts": result.attempts}

    async def do_table_consume(self, step: Json) -> None:
        def function(tx: Any, commit: seriatim.Committed) -> object:
            return self._function(step, tx, commit=commit_of(commit, step))

        options = present(step, "copy", "pieces", "rebuilds", "batch", "serializable", "label", "attempts")
        options.update(filter_of(step), idle=seconds(step, "idle_ms"), timeout=seconds(step, "lifetime_ms"))
        await done(self._named[step["client"]].consume(step["name"], function, **options))

    async def do_table_work(self, step: Json) -> None:
        is_async = self._is_async(step)

        def ask(job: seriatim.Job) -> object:
            described = {"id": job.id, "payload": shown(job.payload), "attempt": job.attempt}
            return self._call(is_async, method="operate", step=step["id"], job=described)

        def perform(job: seriatim.Job) -> str:
            ask(job)
            return job.id

        async def perform_in_a_task(job: seriatim.Job) -> str:
            await done(ask(job))
            return job.id

        def save(tx: Any, performed: str) -> object:
            return self._function(step, tx, performed=performed)

        options = present(step, "concurrency")
        for option in ("idle", "lease", "time_limit", "retry_pause"):
            if f"{option}_ms" in step:
                options[option] = seconds(step, f"{option}_ms")
        if "attempts" in step:
            options["attempts"] = step["attempts"] or None
        functions = perform_in_a_task if is_async else perform, save if step.get("saves", True) else None
        await done(self._named[step["client"]].work(step["queue"], *functions, **options))

    async def do_table_call(self, step: Json) -> Json:
        db = self._named[step["client"]]
        return await Operations(db, db, self._named).do(step["do"])

    async def do_table_attempts(self, step: Json) -> Json:
        recorded = self._attempts[step["client"]]
        return {"attempts": [attempt_of(recorded.pop(0)) for _ in range(len(recorded))]}

    async def do_table_snapshot(self, step: Json) -> None:
        snapshot = await done(self._named[step["client"]].snapshot(timeout=seconds(step, "lifetime_ms")))
        try:
            await self._operate(step, snapshot)
        finally:
            await done(snapshot.close())

    async def do_table_follow(self, step: Json) -> None:
        follower = self._named[step["client"]].follow(holder=step.get("holder"), after=step.get("after"), **filter_of(step))
        await self._operate(step, await done(follower))

    async def do_table_get(self, step: Json) -> Json:
        return await self.do_table_call({**step, "do": {**step, "op": "get_many"}})

    async def do_table_settle(self, step: Json) -> Json:
        return {"committed": await done(self._named[step["client"]].settle(int(step["pointer"])))}

    async def do_table_list(self, step: Json) -> Json:
        def described(table: seriatim.TableInfo) -> Json:
            time_to_live_ms = table.time_to_live and round(table.time_to_live * 1000)
            return {"name": table.name, "counters": table.counters, "time_to_live_ms": time_to_live_ms}

        return {"tables": list(map(described, await done(self._named[step["client"]].tables())))}

    async def do_table_remove_holder(self, step: Json) -> None:
        await done(self._named[step["client"]].remove_holder(step["holder"]))

    async def do_stop(self, step: Json) -> None:
        self._stops.pop(step["step"])()

    async def do_fork(self, step: Json) -> Json:
        reading, writing = os.pipe()
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # About a fork beside threads.
            child = os.fork()
        if child == 0:
            try:
                with self._named[step["client"]] as client, client.transaction() as tx:
                    tx.write(step["key"])
                os.write(writing, json.dumps({"pointer": str(tx.id), "csn": str(tx.csn)}).encode())
            finally:
                os._exit(0)
        os.close(writing)
        os.waitpid(child, 0)
        with os.fdopen(reading) as result:
            return dict(json.load(result))


if __name__ == "__main__":
    if "ADAPTER_WARNINGS" not in os.environ:
        logging.disable(logging.ERROR)  # The driver makes participants fail on purpose.
    Adapter().serve()
