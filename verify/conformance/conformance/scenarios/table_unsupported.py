"""Tables: the extended calls with an earlier release's server and a token that lacks their rights."""

from collections.abc import Awaitable, Callable

from proxy import ALWAYS, refuse

from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import TableServer
from ..table_frames import EXTENDED
from ..tables import Tables, integer

_UNKNOWN_OP = 2


def _extended_calls(db: Tables) -> dict[str, Callable[[], Awaitable[object]]]:
    async def in_a_run(op: str, **fields: object) -> None:
        tx = await (await db.run()).put(refused="1")
        await (tx.scan(**fields) if op == "scan" else tx.do(op, **fields))
        await tx.end()

    async def with_position() -> None:
        await (await (await db.run(done=True)).put(refused="1")).end()

    return {
        "reverse scan": lambda: in_a_run("scan", reverse=True),
        "delete_range": lambda: in_a_run("delete_range", prefix="a"),
        "time to live": lambda: in_a_run("put", keys=["refused"], value="", time_to_live_ms=60_000),
        "count": lambda: db.call("count"),
        "read": lambda: db.call("read", parts=[{"op": "keys", "table": db.table}]),
        "drop_table": lambda: db.call("drop_table"),
        "position": with_position,
        "idempotency key": lambda: db.call("put", keys=["refused"], value="", idempotency_key=db.table),
        "filter": lambda: db.follow(tables=[{"table": db.table}]),
        "wait_for_change": lambda: db.call("wait_for_change", key="a", seen=None, wait_ms=50),
        "consume": lambda: db.consume(idle_ms=0),
        "enqueue": lambda: db.call("enqueue", payload=""),
        "cancel_job": lambda: db.call("cancel_job", id="1000000000-1"),
        "retry_job": lambda: db.call("retry_job", id="1000000000-1"),
        "failed_jobs": lambda: db.call("failed_jobs"),
        "work": lambda: db.work(idle_ms=0).next_job(),
    }


async def _plain_calls_work(db: Tables) -> None:
    """These need no extended request, although they are as new as the others."""
    key, counters = ["a", integer(1)], f"{db.table}-counters"
    await db.call("put", keys=[key], value="1")
    await db.call("add", table=counters, key="n", amount="1")
    tx = await db.run(deadline_ms=60_000)
    await tx.do("scan", prefix=["a"])
    equal((await tx.do("next", count=9, tuples=True))["entries"], [[key, "1"]], "a scan of a tuple")
    equal(await tx.get("refused"), None, "the write of a refused call")
    await tx.end()


@scenario()
async def table_server_of_an_earlier_release(stage: Stage) -> None:
    proxy, db, _ = await stage.proxied_tables()
    trap = proxy.trap(EXTENDED, refuse(_UNKNOWN_OP), ALWAYS)
    for number, (name, call) in enumerate(_extended_calls(db).items(), 1):
        error = await fails(call(), "unsupported", retryable=False)
        expect("upgrade" in error["message"].lower(), f"{name}: the remedy in {error['message']!r}")
        equal(len(trap.caught), number, f"{name}: the extended requests so far")
    await _plain_calls_work(db)


@scenario()
async def table_extended_calls_need_rights(stage: Stage) -> None:
    tokens = await stage.token(name="full"), await stage.token("--write", "own", "--read", "shared", "--consumers", "own")
    (stage.directory / "tokens").write_text("".join(made["line"] + "\n" for made in tokens))
    server = await stage.server("--tokens", str(stage.directory / "tokens"), "--dev", kind=TableServer)
    full, db = [await stage.tables(server.address, token=made["token"]) for made in tokens]
    for table in ("own", "shared", "secret"):
        await full.call("put", table=table, keys=["a"], value=table, idempotency_key=table)

    db.table = "secret"
    for call in _extended_calls(db).values():
        await fails(call(), "forbidden", retryable=False)
    counts = [{"op": "count", "table": table} for table in ("own", "shared", "secret")]
    await fails(db.call("read", parts=counts), "forbidden")
    equal((await db.call("read", parts=counts[:2]))["results"], [{"count": 1}] * 2, "the readable tables")

    db.table = "shared"
    for op in ("create_table", "empty_table", "drop_table"):
        await fails(db.call(op), "forbidden")
    await fails((await db.run()).do("delete_range", prefix="a"), "forbidden")
    equal((await db.call("wait_for_change", key="a", seen=None))["value"], "shared", "a readable key")

    db.table = "own"
    selected = [{"table": table} for table in ("own", "shared", "secret")]
    await fails(db.consume(idle_ms=0, tables=selected), "forbidden")
    commits = await db.consume(idle_ms=0, tables=selected[:2])
    equal(sorted(change["value"] for commit in commits for change in commit["changes"]), ["own", "shared"], "a first copy")
    await db.call("put", keys=["b"], value="", idempotency_key="secret")  # A limited token has keys of its own.
    await fails(db.call("put", keys=["b"], value="", idempotency_key="secret"), "already-committed")
    expect((await db.call("drop_table"))["changed"], "it may drop its own table")
