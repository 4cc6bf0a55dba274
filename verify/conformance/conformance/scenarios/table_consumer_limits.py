"""Tables: consumers whose work is too much for one transaction."""

import contextlib

from ..adapter import Json, StepError
from ..handles import NEVER
from ..scenario import Stage, equal, expect, fails, names, scenario
from ..servers import SMALL, TableServer, until
from ..tables import RETHROW, Answer, Scope, Tables

_MEBIBYTE = "v" * (1 << 20)


def _keys(commit: Json) -> list[str]:
    return [change["key"] for change in commit["changes"]]


async def _count(db: Tables, tx: Scope, commit: Json) -> None:
    """The effect that shows how often each change has taken effect."""
    for key in _keys(commit):
        await tx.add(key, 1, table=f"{db.table}-counts")


async def _check_counts(db: Tables, keys: list[str]) -> None:
    view = await db.snapshot()
    counts = await view.do("counters", table=f"{db.table}-counts", keys=keys)
    equal(counts["values"], ["1"] * len(keys), "how often each change has taken effect")
    await view.end()


def _check_pieces(commits: list[Json], keys: list[str]) -> None:
    """A busy machine may have made the function run twice for a piece, so the last call for each number counts."""
    pieces = list({commit["piece"]["number"]: commit for commit in commits if commit["piece"]}.values())
    places = [(piece["piece"]["number"], piece["piece"]["is_last"]) for piece in pieces]
    equal(places, [(number, number == len(pieces)) for number in range(1, len(pieces) + 1)], "the places of the pieces")
    equal([key for piece in pieces for key in _keys(piece)], keys, "the changes of the pieces")
    whole = next(commit for commit in commits if _keys(commit) == keys)
    equal({(it["position"], it["pointer"]) for it in pieces}, {(whole["position"], whole["pointer"])}, "their commit")


async def _outlast_lifetime(tx: Scope, op: str, **fields: object) -> Answer:
    async def is_lost() -> bool:
        try:
            await tx.do(op, **fields)
        except StepError as error:
            equal(error.kind, "lost", "the error after the lifetime")
            return True
        return False

    await until("the transaction is lost", is_lost)
    return RETHROW


@scenario(timed=True)
async def table_consumer_shrinks_slow_work(stage: Stage) -> None:
    """First a batch is too slow, and then one of its commits alone. Neither uses up an attempt."""
    db, large = await stage.tables((await stage.shared.tables_with_drops()).address), ["b", "c", "d"]
    overruns = 0

    async def effect(tx: Scope, commit: Json) -> Answer:
        nonlocal overruns
        try:
            await _count(db, tx, commit)
        except StepError as error:
            # On a busy machine, the lifetime may be over before the function has begun to wait.
            equal(error.kind, "lost", "the error of a late effect")
            overruns += _keys(commit) == large
            return RETHROW
        if _keys(commit) != large:
            return None
        overruns += 1
        if overruns == 1:
            return await _outlast_lifetime(tx, "get", key="a")
        # A write makes no request, so only the client can stop this function.
        return await _outlast_lifetime(tx, "delete", key="absent")

    await db.consume(idle_ms=0)
    for keys in (["a"], large, ["e"]):
        await db.fill(keys)
    commits = await db.consume(effect, idle_ms=0, lifetime_ms=700, attempts=1, pieces=True)
    expect(overruns >= 2, "a commit is split only after it was too slow twice")
    _check_pieces(commits, large)
    await _check_counts(db, list("abcde"))


@scenario()
async def table_consumer_gets_pieces_if_it_asks(stage: Stage) -> None:
    db, large = await stage.tables((await stage.shared.tables_with_drops()).address), ["a", "b", "c"]

    async def overflow(tx: Scope, commit: Json) -> None:
        """Swallows the error, which must not let the transaction commit without the refused writes."""
        await _count(db, tx, commit)
        if _keys(commit) == large:
            with contextlib.suppress(StepError):
                await tx.do("put", keys=[str(number) for number in range(65)], value=_MEBIBYTE)

    async def refuse(tx: Scope, commit: Json) -> Answer:
        equal((_keys(commit), commit["piece"]), (large, None), "a commit after an error of the function")
        return "no funds"

    async def stop_halfway(tx: Scope, commit: Json) -> Answer:
        if commit["piece"] and commit["piece"]["number"] == 2:
            return "no funds"
        first_calls.append(commit)
        await overflow(tx, commit)
        return None

    async def overflow_always(tx: Scope, commit: Json) -> Answer:
        with contextlib.suppress(StepError):
            await tx.do("put", keys=[str(number) for number in range(65)], value=_MEBIBYTE)
        return RETHROW

    first_calls: list[Json] = []
    await db.consume(idle_ms=0)
    await db.fill(large)
    for _ in range(3):
        await fails(db.consume(refuse, idle_ms=0, pieces=True), "failed")
    names(await fails(db.consume(overflow, idle_ms=0), "invalid-argument", retryable=False), "pieces")
    equal((await db.call("count", table=f"{db.table}-counts"))["count"], 0, "the effects of a consumer that wants no pieces")
    await fails(db.consume(stop_halfway, idle_ms=0, attempts=1, pieces=True), "failed")
    _check_pieces(first_calls + await db.consume(overflow, idle_ms=0, pieces=True), large)
    await _check_counts(db, large)

    await db.fill(["one change"])
    await fails(db.consume(overflow_always, idle_ms=0, pieces=True), "invalid-argument")


@scenario()
async def table_consumer_batch_shrinks_and_grows(stage: Stage) -> None:
    """The effects of the first copy's rows, and later those of a batch of commits, exceed the server's memory."""
    server = await stage.server(*SMALL, "--buffer-mb", "1", kind=TableServer)
    db = await stage.tables(server.address)
    rows, heavy, light = ([f"{name}{n:02}" for n in range(count)] for name, count in (("r", 4), ("h", 4), ("l", 24)))

    async def effect(tx: Scope, commit: Json) -> None:
        await _count(db, tx, commit)
        if large := [key for key in _keys(commit) if key not in light]:
            await tx.do("put", table="effects", keys=large, value=_MEBIBYTE[:250_000])

    await db.fill(rows)
    await db.consume(effect, idle_ms=0, attempts=1)
    for key in heavy + light:
        await db.fill([key])
    follower = await db.follow(tables=[{"table": f"{db.table}-counts"}])
    await db.consume(effect, idle_ms=0, attempts=1)
    await _check_counts(db, rows + heavy + light)
    batches: list[int] = []
    while sum(batches) < len(heavy + light):
        batches += [len(commit["changes"]) for commit in (await follower.do("poll", wait_ms=NEVER))["commits"]]
    expect(batches[0] < len(heavy) <= max(batches), f"small batches and then larger ones in {batches}")
