"""Clients and transactions inside an adapter, as objects of the driver."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from .adapter import Adapter, AdapterExited, Json, StepError
from .servers import until

PATIENT = 60_000
"""A deadline, in milliseconds, that a busy machine meets even during an election."""
NEVER = 600_000
"""Longer than a scenario may take."""


async def patiently[T](step: Callable[[], Awaitable[T]]) -> T:
    """Repeats a step that only prepares a test, for a client whose deadline a busy machine can miss."""
    for _ in range(5):
        try:
            return await step()
        except StepError as error:
            if error.kind != "unavailable":
                raise
    return await step()


class Snapshot:
    def __init__(self, adapter: Adapter, name: str) -> None:
        self._adapter, self.name = adapter, name

    async def step(self, op: str, **fields: object) -> Json:
        return await self._adapter.step(op, tx=self.name, **fields)

    async def sees(self, *versions: int) -> list[bool]:
        return list((await self.step("visible", versions=list(map(str, versions))))["visible"])

    async def end(self) -> None:
        await self.step("end")


class Transaction(Snapshot):
    def __init__(self, adapter: Adapter, name: str, pointer: int) -> None:
        super().__init__(adapter, name)
        self.pointer = pointer

    async def change(self, **keys: Sequence[str]) -> Transaction:
        await self.step("change", **keys)
        return self

    async def checkpoint(self) -> int:
        return int((await self.step("checkpoint"))["pointer"])

    async def commit(self, **fields: object) -> int:
        return int((await self.step("commit", **fields))["csn"])


class Client:
    def __init__(self, adapter: Adapter, name: str) -> None:
        self.adapter, self.name = adapter, name

    @staticmethod
    async def connect(adapter: Adapter, addresses: Sequence[str], **options: object) -> Client:
        client = Client(adapter, f"client-{adapter.number()}")
        await client.step("connect", addresses=list(addresses), **options)
        return client

    async def step(self, op: str, **fields: object) -> Json:
        return await self.adapter.step(op, client=self.name, **fields)

    async def close(self) -> None:
        await self.step("close")

    async def begin(self, **options: object) -> Transaction:
        name = f"tx-{self.adapter.number()}"
        step = self.adapter.step if "chain" in options else self.step
        return Transaction(self.adapter, name, int((await step("begin", tx=name, **options))["pointer"]))

    async def writing(self, *keys: str, **options: object) -> Transaction:
        """An open transaction that has declared writes to the keys."""
        return await (await self.begin(**options)).change(writes=keys)

    async def committed(self, *keys: str, **options: object) -> Transaction:
        tx = await self.writing(*keys, **options)
        await tx.commit()
        return tx

    async def snapshot(self) -> Snapshot:
        snapshot = Snapshot(self.adapter, f"snapshot-{self.adapter.number()}")
        await self.step("snapshot", tx=snapshot.name)
        return snapshot

    async def status(self, pointer: int, **fields: object) -> str:
        return str((await self.step("status", pointer=str(pointer), **fields))["status"])

    async def settle(self, pointer: int, **fields: object) -> str:
        return str((await self.step("settle", pointer=str(pointer), **fields))["status"])

    async def ends(self, pointer: int) -> str:
        """The final status of a transaction that this client must end, which it may do along with later calls."""

        async def ended() -> bool:
            return await self.status(pointer, timeout_ms=PATIENT) not in ("open", "deciding")

        await until(f"the client ends transaction {pointer}", ended, 15)
        return await self.status(pointer, timeout_ms=PATIENT)

    async def run(self, function: Callable[[Transaction], Awaitable[str | None]], **options: object) -> Json:
        """The client's retrying loop. If `function` returns a text, the attempt fails with it. What it raises is raised here."""
        step = self.adapter.number()
        raised: list[Exception] = []

        async def attempt(call: Json) -> str | None:
            try:
                return await function(Transaction(self.adapter, call["tx"], int(call["pointer"])))
            except AdapterExited:
                return "the adapter has exited"
            except Exception as error:
                raised.append(error)
                return str(error)

        self.adapter.callees[step] = attempt
        try:
            return await self.step("run", id=step, **options)
        finally:
            del self.adapter.callees[step]
            if raised:
                raise raised[0]


class Stores:
    """Participants that note their calls, such as "flush a", and fail at those listed in `failing`."""

    def __init__(self, client: Client, *names: str, failing: Sequence[str] = ()) -> None:
        self.names = [f"{name}-{client.adapter.number()}" for name in names]
        self.calls: list[str] = []
        self.before_answer: Callable[[], Awaitable[object]] = lambda: asyncio.sleep(0)
        self._failing = failing
        client.adapter.callees.update((name, self._answer) for name in self.names)

    async def _answer(self, call: Json) -> str | None:
        noted = f"{call['method']} {call['participant'].split('-')[0]}"
        self.calls.append(noted)
        await self.before_answer()
        return f"{noted} failed" if noted in self._failing else None
