"""The asyncio client with several event loops, and with tasks that are cancelled at every await."""

import asyncio
import gc
import itertools
import threading
import types
import warnings
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

from kit import wait_until

import seriatim
from seriatim import Outcome, State, aio, aio_driver

from .attempt import Attempt
from .fixtures import WithServer


@types.coroutine
def _cancelling(coroutine: Any, at: tuple[int, ...]) -> Generator[Any]:
    resume, value = coroutine.send, None
    for number in itertools.count():
        try:
            awaited = resume(value)
        except StopIteration:
            assert number <= min(at), "a cancellation was swallowed"
            return
        if number in at:
            asyncio.current_task().cancel()
        try:
            resume, value = coroutine.send, (yield awaited)
        except BaseException as error:
            resume, value = coroutine.throw, error


async def cancelled(coroutine: Any, *at: int) -> bool:
    """Runs a task that is cancelled at the suspensions with these numbers. False if it ended before."""

    async def run() -> None:
        await _cancelling(coroutine, at)

    try:
        await asyncio.ensure_future(run())
    except asyncio.CancelledError:
        return True
    return False


class Loops(WithServer):
    durable = True

    def wait_for_connections(self, count: int) -> None:
        wait_until(f"{count} connections", lambda: self.client.state().numbers["connections"] == count, 20)

    def test_each_asyncio_run_connects_and_disconnects(self) -> None:
        client = aio.connect(self.server.address)
        for _ in range(3):
            tx = asyncio.run(client.transaction().__aenter__())
            self.assertGreater(asyncio.run(tx.commit()), 0)
        self.assertEqual(len(client._keeper().loops), 1)
        self.wait_for_connections(1)
        asyncio.run(client.close())

    def test_connection_of_a_loop_closed_by_hand_is_released(self) -> None:
        client, loop = aio.connect(self.server.address), asyncio.new_event_loop()
        loop.run_until_complete(client.ping())
        loop.close()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", ResourceWarning)  # Only its loop could close the transport object.
            asyncio.run(client.ping())
            self.wait_for_connections(1)
            del loop
            gc.collect()

    def test_two_loops_in_threads_share_a_client(self) -> None:
        client, both = aio.connect(self.server.address), threading.Barrier(2, timeout=30)

        async def work() -> list[range]:
            await client.ping()
            both.wait()
            numbers = await asyncio.gather(*(client.timestamps(1) for _ in range(100)))
            if both.wait():
                await client.close()
            both.wait()
            with self.assertRaisesRegex(seriatim.Unavailable, "closed"):
                await client.ping()
            return numbers

        with ThreadPoolExecutor(2) as threads:
            one, other = threads.map(asyncio.run, [work(), work()])
        self.assertEqual(len({*one, *other}), 200)

    def test_cancellation_at_every_pair_of_awaits(self) -> None:
        async def main() -> None:
            for at in itertools.combinations(range(7), 2):
                client = aio.connect(self.server.address)
                attempt = Attempt(client, str(at))
                attempt.tx.on_rollback(lambda: asyncio.sleep(0))
                if not await cancelled(attempt.run_async(), *at):
                    self.assertIs(attempt.reported, Outcome.COMMITTED)
                while (await client.state()).numbers["open"]:
                    pass
                if attempt.pointer is not None:
                    self.assertIsNone(attempt.contradiction(await client.settle(attempt.pointer)), at)
                await client.close()

        asyncio.run(asyncio.wait_for(main(), 20))

    def test_cancelled_connect_leaves_no_connection(self) -> None:
        async def main() -> None:
            for turns in range(1, 30):
                client = aio.connect(self.server.address)
                task = asyncio.ensure_future(client.__aenter__())
                for _ in range(turns):
                    await asyncio.sleep(0)
                if not task.cancel():
                    await client.close()
                await asyncio.wait([task])
                await asyncio.to_thread(self.wait_for_connections, 1)

        asyncio.run(main())

    def test_connection_made_during_the_cancellation_is_closed(self) -> None:
        greeted, withdrawn, offered = threading.Event(), threading.Event(), threading.Event()
        links = []

        class Interleaved(aio_driver._Keeper):
            """Offers the connection after the caller has withdrawn, and before its task has ended."""

            def _greet(self, *arguments):
                links.append(super()._greet(*arguments))
                greeted.set()
                withdrawn.wait(20)
                return links[-1]

            def _take_turn(self, deadline):
                taken = super()._take_turn(deadline)
                if links:
                    offered.set()
                return taken

            def withdraw(self):
                super().withdraw()
                if not withdrawn.is_set():
                    withdrawn.set()
                    offered.wait(20)

        async def main() -> None:
            client = aio.connect(self.server.address)
            task = asyncio.ensure_future(client.__aenter__())
            await asyncio.to_thread(greeted.wait, 20)
            connecting = client._connection.connecting
            task.cancel()
            await asyncio.wait([task, connecting])
            self.assertEqual([link.lost is None for link in links], [False])

        with mock.patch.object(aio.Client, "_KEEPER", Interleaved), mock.patch.object(aio_driver, "TICK_SECONDS", 20):
            asyncio.run(main())

    def test_blocking_client_refuses_async_functions(self) -> None:
        async def nothing(*_: object) -> None:
            pass

        self.assertRaises(seriatim.WrongType, self.client.run, nothing)
        with self.assertLogs("seriatim"), self.assertRaises(ZeroDivisionError), self.client.transaction() as tx:
            pointer = tx.write_pointer
            tx.on_rollback(nothing)
            raise ZeroDivisionError
        self.assertEqual(self.client.status(pointer).state, State.INVALID)
