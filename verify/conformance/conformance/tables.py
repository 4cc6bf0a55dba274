"""A client of tables inside an adapter, and the functions that it runs, as objects of the driver."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from .adapter import Adapter, Failure, Json, StepError

Answer = str | Json | None


class Scope:
    """A step that takes operations: a run, a snapshot, a follower, a consumer or a worker."""

    def __init__(self, db: Tables, op: str, options: Json) -> None:
        self._table, self._id = db.table, db.adapter.number()
        self._calls: asyncio.Queue[Json | None] = asyncio.Queue()
        self._answers: dict[int, asyncio.Future[Answer]] = {}
        """For the calls that wait, by their numbers. Only a worker has several."""
        self.current = 0
        """The number of the call that the next answer is for. A scenario sets it to go back to an earlier `perform`."""
        self._step = asyncio.create_task(db.step(op, id=self._id, **options))
        db.adapter.callees[self._id] = self._called
        db.scopes.add(self)

        def ended(step: asyncio.Task[Json]) -> None:
            del db.adapter.callees[self._id]
            db.scopes.remove(self)
            self._calls.put_nowait(None)
            if not step.cancelled():
                step.exception()  # Or asyncio prints that of an abandoned scope.

        self._step.add_done_callback(ended)

    async def _called(self, call: Json) -> Answer:
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._answers[call["call"]] = answer
        self._calls.put_nowait(call)
        return await answer

    async def _next_call(self) -> Json | None:
        """None if the step has succeeded. Raises its error."""
        call = await self._calls.get()
        if call is None:
            self._step.result()
        else:
            self.current = call["call"]
        return call

    async def entered(self) -> Scope:
        if await self._next_call() is None:
            raise Failure("the step ended without a call")
        return self

    async def do(self, op: str, **fields: object) -> Json:
        self.answer({"op": op, "table": self._table, **fields})
        call = await self._next_call()
        if call is None or "last" not in call:
            raise Failure(f"{op} has no result")
        if "error" in call["last"]:
            raise StepError(op, call["last"]["error"])
        return dict(call["last"]["ok"])

    async def is_repeated(self, answer: Answer = None) -> bool:
        """Leaves the function. True if it is called again, and False if the step succeeds."""
        self.answer(answer)
        return await self._next_call() is not None

    async def end(self, answer: Answer = None) -> None:
        """Leaves the function for the last time. A run then commits, unless the answer makes it fail."""
        if await self.is_repeated(answer):
            raise Failure("the function is called again")

    async def retry(self, answer: Answer = None) -> None:
        """Leaves the function, which must be called again."""
        if not await self.is_repeated(answer):
            raise Failure("the run succeeds, and should have made another attempt")

    async def done(self) -> Json:
        """As `end`, and returns the step's result."""
        await self.end()
        return self._step.result()

    async def each_commit(self, effect: Effect | None) -> list[Json]:
        """Plays a consumer's function until the consumer returns. Returns the commits of all its calls."""
        commits = []
        while (call := await self._next_call()) is not None:
            commits.append(call["commit"])
            self.answer(None if effect is None else await effect(self, call["commit"]))
        return commits

    async def next_job(self) -> Json | None:
        """Waits until a worker calls `perform`. None if the worker returns."""
        call = await self._next_call()
        if call is not None and "job" not in call:
            raise Failure(f"the worker has called {call} instead of `perform`")
        return None if call is None else dict(call["job"])

    async def enter_save(self) -> object:
        """Leaves a worker's `perform`, and returns the result that its `save` gets."""
        self.answer()
        call = await self._next_call()
        if call is None or "performed" not in call:
            raise Failure("the worker has not called `save`")
        return call["performed"]

    def answer(self, answer: Answer = None) -> None:
        """Answers the current call, and does not wait for the next call."""
        waiting = self._answers.pop(self.current, None)
        if waiting is not None and not waiting.cancelled():
            waiting.set_result(answer)

    def abandon(self) -> None:
        for number in list(self._answers):
            self.current = number
            self.answer("the scenario is over")
        self._step.cancel()

    async def get(self, key: str, **fields: object) -> str | None:
        value: str | None = (await self.do("get", key=key, **fields))["value"]
        return value

    async def get_many(self, *keys: str) -> list[str | None]:
        return list((await self.do("get_many", keys=keys))["values"])

    async def put(self, **values: str) -> Scope:
        for key, value in values.items():
            await self.do("put", keys=[key], value=value)
        return self

    async def add(self, key: str, amount: int, **fields: object) -> Scope:
        await self.do("add", key=key, amount=str(amount), **fields)
        return self

    async def counter(self, key: str) -> int:
        return int((await self.do("counter", key=key))["value"])

    async def next(self, count: int = 1 << 20) -> list[tuple[str, str]]:
        return [(key, value) for key, value in (await self.do("next", count=count))["entries"]]

    async def scan(self, **fields: object) -> list[tuple[str, str]]:
        await self.do("scan", **fields)
        return await self.next()


RETHROW: Json = {"op": "rethrow"}
Effect = Callable[[Scope, Json], Awaitable[Answer]]
"""What a consumer's function does with its transaction for one commit, and how it ends."""


def integer(number: int) -> Json:
    """An element of a tuple."""
    return {"int": str(number)}


class Tables:
    """Its operations are on `table`, unless they name another."""

    def __init__(self, adapter: Adapter, table: str) -> None:
        self.adapter, self.table, self.name = adapter, table, f"tables-{adapter.number()}"
        self.scopes: set[Scope] = set()

    async def step(self, op: str, **fields: object) -> Json:
        return await self.adapter.step(op, client=self.name, **fields)

    async def open(self, op: str, addresses: Sequence[str], **options: object) -> Tables:
        await self.step(op, addresses=list(addresses), **options)
        return self

    async def close(self) -> None:
        for scope in self.scopes:
            scope.abandon()
        await self.step("close")

    async def run(self, **options: object) -> Scope:
        return await Scope(self, "table_run", options).entered()

    async def snapshot(self, **options: object) -> Scope:
        return await Scope(self, "table_snapshot", options).entered()

    async def follow(self, **options: object) -> Scope:
        return await Scope(self, "table_follow", options).entered()

    async def consume(self, effect: Effect | None = None, **options: object) -> list[Json]:
        """Runs the consumer that has the name of `table`. By default it follows only that table."""
        return await Scope(
            self, "table_consume", {"name": self.table, "tables": [{"table": self.table}], **options}
        ).each_commit(effect)

    def work(self, **options: object) -> Scope:
        """Starts a worker for the queue `table`."""
        return Scope(self, "table_work", {"queue": self.table, **options})

    async def call(self, op: str, **fields: object) -> Json:
        """An operation on the database handle."""
        return await self.step("table_call", do={"op": op, "table": self.table, **fields})

    async def fill(self, keys: Sequence[object], value: str = "", **fields: object) -> None:
        """Gives all these keys one value."""
        tx = await self.run()
        await tx.do("put", keys=keys, value=value, **fields)
        while await tx.is_repeated():
            await tx.do("put", keys=keys, value=value, **fields)

    async def get(self, *keys: str) -> list[str | None]:
        return list((await self.step("table_get", table=self.table, keys=keys))["values"])

    async def put(self, **values: str) -> None:
        tx = await self.run()
        while await (await tx.put(**values)).is_repeated():
            pass

    async def settle(self, pointer: object) -> bool:
        return bool((await self.step("table_settle", pointer=str(pointer)))["committed"])
