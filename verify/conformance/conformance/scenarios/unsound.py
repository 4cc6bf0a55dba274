"""Servers that must not be believed: damaged replies, another sequencer, lost state."""

import shutil

from proxy import REPLY, replace

from seriatim.messages import Op
from seriatim.wire import Reader, u64

from ..adapter import StepError
from ..handles import Stores
from ..scenario import Stage, equal, expect, fails, scenario


@scenario()
async def snapshot_with_a_wrong_digest(stage: Stage) -> None:
    server, proxy, client = await stage.proxied()
    trap = proxy.trap(Op.BEGIN + REPLY, replace(lambda body: body[:-1] + bytes((body[-1] ^ 1,))))
    tx = await client.committed("a")
    first = Reader((await trap.first()).body[1:]).u64()
    expect(tx.pointer > first, "the client begins another transaction")
    await server.reaches(first, "aborted")


@scenario()
async def malformed_replies(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    for body in (b"", b"\x63", b"\0" + b"\xff" * 11):
        stores = Stores(client, "a")
        tx = await client.writing("k", participants=stores.names)
        proxy.trap(Op.COMMIT + REPLY, replace(lambda _, body=body: body))  # type: ignore[misc]
        try:
            equal(str(await tx.commit()), (await client.step("status", pointer=str(tx.pointer)))["csn"], "the commit number")
        except StepError as error:
            expect(error.kind in ("protocol", "unknown-outcome"), f"a typed error, not: {error}")
            expect(error.fields["outcome"] != "not-committed", f"a commit that succeeded is not denied: {error}")
        expect("rollback a" not in stores.calls, "a committed transaction is not rolled back")
    await client.committed("k")


@scenario()
async def another_sequencer(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    tx = await client.committed("a")
    proxy.server = await stage.server()
    proxy.disconnect()
    await fails(client.status(tx.pointer), "wrong-store", retryable=False)


@scenario()
async def pointer_issued_twice(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    first = await client.begin()
    proxy.trap(Op.BEGIN + REPLY, replace(lambda body: body[:1] + u64(first.pointer) + body[9:]))
    await fails(client.begin(), "went-back", retryable=False)


@scenario()
async def server_that_lost_commits(stage: Stage) -> None:
    server, client = await stage.direct()
    await server.kill()
    shutil.copytree(server.data, stage.directory / "copy")
    await server.start()
    await client.committed("a")
    await server.kill()
    shutil.rmtree(server.data)
    (stage.directory / "copy").rename(server.data)
    await server.start()
    await fails(client.begin(), "went-back", retryable=False)
