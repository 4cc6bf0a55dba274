"""The Python client's adapter for the conformance suite: see verify/conformance/ADAPTER.md.

Each step is a coroutine, so that one text serves both clients. With the blocking client it never suspends, and runs in a thread
of its own, or in the main thread if a signal must be able to stop it.
"""

from __future__ import annotations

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
import sys
import threading
from collections.abc import Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Callable, Optional, Union

import seriatim
from seriatim import aio

Json = dict[str, Any]

KINDS: list[tuple[type[BaseException], str]] = [
    (seriatim.Conflict, "conflict"),
    (seriatim.TransactionLost, "lost"),
    (seriatim.StoreFailed, "store"),
    (seriatim.FeedError, "feed"),
    (seriatim.Forbidden, "forbidden"),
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


def describe(error: BaseException, outcome: Optional[seriatim.Outcome]) -> Json:
    kind = (
        "failed" if isinstance(error, Failed) else next((name for type_, name in KINDS if isinstance(error, type_)), "other")
    )
    described: Json = {"kind": kind, "message": str(error) or repr(error), "retryable": getattr(error, "retryable", False)}
    if outcome is not None:
        described["outcome"] = outcome.value.replace(" ", "-")
    if isinstance(error, seriatim.Conflict):
        key = f"hex:{error.key.hex()}" if isinstance(error.key, bytes) else error.key
        described.update(key=key, winner=str(error.winner), label=error.label, csn=str(error.csn))
        if error.table is not None:
            described.update(table=error.table, key=shown(error.key), range=error.is_range)
    elif isinstance(error, seriatim.FeedError):
        described.update(reason=error.reason, position=error.position or "")
    elif kind == "cancelled" and isinstance(error.__cause__, seriatim.UnknownOutcome):
        described.update(outcome="unknown", pointer=str(error.__cause__.pointer))
    elif isinstance(error, seriatim.NotInProgress):
        described["status"] = error.status.state.name.lower()
    elif isinstance(error, seriatim.UnknownOutcome):
        described["pointer"] = str(error.pointer)
    elif isinstance(error, seriatim.ServerError):
        described.update(kind={10: "wrong-store", 12: "unauthorized"}.get(error.code, "server"), code=error.code)
    return described


def key_of(text: str) -> Union[str, bytes]:
    return bytes.fromhex(text[4:]) if text.startswith("hex:") else text


def shown(data: Any) -> Optional[str]:
    with contextlib.suppress(UnicodeDecodeError):
        if data is None or not data.startswith(b"hex:"):
            return None if data is None else str(data, "utf-8")
    return f"hex:{data.hex()}"


def seconds(step: Json, field: str) -> Optional[float]:
    return step[field] / 1000 if field in step else None


def status_of(status: seriatim.Status) -> Json:
    return {"status": status.state.name.lower(), **({} if status.csn is None else {"csn": str(status.csn)})}


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def enter(block: Any) -> Any:
    return await block.__aenter__() if hasattr(block, "__aenter__") else block.__enter__()


async def leave(block: Any, error: Optional[BaseException]) -> None:
    exit_ = block.__aexit__ if hasattr(block, "__aexit__") else block.__exit__
    await done(exit_(None if error is None else type(error), error, None))


def finish(coroutine: Coroutine[Any, Any, None]) -> None:
    with contextlib.suppress(StopIteration):
        coroutine.send(None)
        raise AssertionError("a step of the blocking client was suspended")


class Store:
    """A participant that leaves everything to the driver."""

    def __init__(self, adapter: Adapter, name: str, store: Optional[str] = None) -> None:
        self._adapter, self._name, self.store_name = adapter, name, store

    def _call(self, method: str, tx: Any) -> object:
        return self._adapter.call(tx, method=method, participant=self._name)

    def flush(self, tx: Any) -> object:
        return self._call("flush", tx)

    def rollback(self, tx: Any) -> object:
        return self._call("rollback", tx)

    def committed(self, tx: Any) -> object:
        return self._call("committed", tx)


async def entries(scan: Any, count: float = math.inf) -> list[list[Optional[str]]]:
    found: list[list[Optional[str]]] = []
    with contextlib.suppress(StopIteration, StopAsyncIteration):
        while len(found) < count:
            found.append(list(map(shown, await scan.__anext__() if isinstance(scan, aio.Scan) else next(scan))))
    return found


def commit_of(commit: seriatim.Committed) -> Json:
    def change(it: seriatim.Change) -> Json:
        more: Json = {"put": {"value": shown(it.value)}, "add": {"amount": str(it.amount)}, "delete": {}}
        return {"table": it.table, "key": shown(it.key), "kind": it.kind, **more[it.kind]}

    messages = [{"topic": topic, "payload": shown(payload)} for topic, payload in commit.messages]
    head = {
        "position": commit.position,
        "pointer": str(commit.pointer),
        "label": commit.label,
        "token_name": commit.token_name,
    }
    return {**head, "changes": list(map(change, commit.changes)), "messages": messages}


class Operations:
    """Does the driver's operations on a transaction, a snapshot or a follower."""

    def __init__(self, subject: Any) -> None:
        self._subject = subject

    async def do(self, asked: Json) -> Json:
        it, op, table = self._subject, asked["op"], asked.get("table")
        key, keys = key_of(asked.get("key", "")), map(key_of, asked.get("keys", ()))
        if op == "get":
            return {"value": shown(await done(it.get(table, key)))}
        if op == "counter":
            return {"value": str(await done(it.counter(table, key)))}
        if op == "get_many":
            return {"values": list(map(shown, await done(it.get_many(table, keys))))}
        if op == "next":
            return {"entries": await entries(self._scan, asked["count"])}
        if op == "poll":
            commits = await done(it.poll(seconds(asked, "wait_ms") or 0))
            return {"position": it.position, "commits": list(map(commit_of, commits))}
        if op == "first_copy":
            copy = await done(it.first_copy())
            try:
                return {"position": it.position, "entries": await entries(copy.scan(table))}
            finally:
                await done(copy.close())
        if op == "put":
            for key in keys:
                it.put(table, key, key_of(asked["value"]) * asked.get("times", 1))
        elif op == "delete":
            it.delete(table, key)
        elif op == "emit":
            it.emit(asked["topic"], key_of(asked["payload"]))
        elif op == "scan":
            bounds = {bound: key_of(asked[bound]) for bound in ("prefix", "start", "end") if bound in asked}
            self._scan: Any = it.scan(table, limit=asked.get("limit"), **bounds)
        elif op == "acknowledge":
            await done(it.acknowledge(asked["position"]))
        else:
            {"add": it.add, "set_counter": it.set_counter}[op](table, key, int(asked["amount"]))
        return {}


class Adapter:
    def __init__(self) -> None:
        self._named: dict[str, Any] = {}
        self._output = threading.Lock()
        self._numbers = itertools.count(1)
        self._calls: dict[int, Future[Optional[Json]]] = {}
        self._stops: dict[int, Callable[[], object]] = {}
        self._outcomes: dict[int, seriatim.Outcome] = {}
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
        client = connect(
            ",".join(step["addresses"]),
            label=step.get("label", ""),
            timeout=seconds(step, "timeout_ms"),
            reply_timeout=seconds(step, "reply_timeout_ms") or 5.0,
            token=step.get("token"),
            tls=step.get("ca_file"),
        )
        self._named[step["client"]] = await done(client)

    do_open_tables = do_connect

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

    async def _operate(self, step: Json, subject: Any) -> None:
        operations, is_async = Operations(subject), self._is_async(step)
        last: Json = {}
        failure: Exception = Failed("no operation has failed")
        while asked := await done(self._call(is_async, method="operate", step=step["id"], **last)):
            if asked["op"] == "rethrow":
                raise failure
            try:
                last = {"last": {"ok": await operations.do(asked)}}
            except Exception as error:
                failure, last = error, {"last": {"error": describe(error, None)}}

    async def do_table_run(self, step: Json) -> None:
        def attempt(tx: Any) -> object:
            if isinstance(tx, aio.TableTransaction):
                return self._operate(step, tx)
            finish(self._operate(step, tx))
            return None

        options = {option: step[option] for option in ("serializable", "label", "attempts") if option in step}
        try:
            await done(self._named[step["client"]].run(attempt, timeout=seconds(step, "lifetime_ms"), **options))
        except BaseException as error:
            self._outcomes[step["id"]] = getattr(error, "outcome", seriatim.Outcome.NOT_COMMITTED)
            raise

    async def do_table_snapshot(self, step: Json) -> None:
        snapshot = await done(self._named[step["client"]].snapshot(timeout=seconds(step, "lifetime_ms")))
        try:
            await self._operate(step, snapshot)
        finally:
            await done(snapshot.close())

    async def do_table_follow(self, step: Json) -> None:
        follower = self._named[step["client"]].follow(holder=step.get("holder"), after=step.get("after"))
        await self._operate(step, await done(follower))

    async def do_table_get(self, step: Json) -> Json:
        return await Operations(self._named[step["client"]]).do({**step, "op": "get_many"})

    async def do_table_settle(self, step: Json) -> Json:
        return {"committed": await done(self._named[step["client"]].settle(int(step["pointer"])))}

    async def do_table_list(self, step: Json) -> Json:
        tables = await done(self._named[step["client"]].tables())
        return {"tables": [{"name": table.name, "counters": table.counters} for table in tables]}

    async def do_table_remove_holder(self, step: Json) -> None:
        await done(self._named[step["client"]].remove_holder(step["holder"]))

    async def do_stop(self, step: Json) -> None:
        self._stops.pop(step["step"])()

    async def do_fork(self, step: Json) -> Json:
        reading, writing = os.pipe()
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
    logging.disable(logging.ERROR)  # The driver makes participants fail on purpose.
    Adapter().serve()
