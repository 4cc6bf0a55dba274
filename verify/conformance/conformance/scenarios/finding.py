"""Finding a server among names and addresses that are slow, dead or wrong, and staying connected to it."""

import asyncio
import contextlib
import time
from typing import get_args

from proxy import REPLY, Connection, Frame, cut, hold, refuse, replace

from seriatim.messages import Op

from ..adapter import StepError
from ..handles import NEVER, PATIENT
from ..network import Manner, Name
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import CERTIFICATES, own_host, tls, until

GRACE_SECONDS = 5
STALL_SECONDS = 5
"""What a busy machine may add to a deadline."""

BAD_VERSION = 3
WRONG_STORE = 10


@scenario()
async def address_forms(stage: Stage) -> None:
    path = str(stage.directory / "socket")
    server = await stage.server("--unix", path)
    for address in (path, f"unix:{path}", f" unix:{path}.gone , {server.address} ", Name(server.host).at(server.port)):
        tx = await (await stage.connect(address, timeout_ms=PATIENT)).committed("a")
        equal(await server.status(tx.pointer), "committed", f"through {address}")
    for address in ("", "unix:", "no-port", "a:65536", "a b:1", "tcp://user:secret@a:1"):
        error = await fails(stage.connect(address), "invalid-argument")
        expect("secret" not in error["message"], "the error does not show a password")


@scenario()
async def host_names_with_tls(stage: Stage) -> None:
    server = await stage.server(*tls("names.pem"), host="127.0.0.1")
    options = {"ca_file": str(CERTIFICATES / "names.pem"), "timeout_ms": PATIENT}
    for text in ("db.test", "my_db.test", "other.test"):
        Name(server.host, text=text)
    for host in ("db.test", "db.test.", "my_db.test", "my_db.test."):
        await (await stage.connect(f"{host}:{server.port}", **options)).committed("a")
    await fails(stage.connect(f"other.test.:{server.port}", **options), "untrusted")


@scenario()
async def each_address_of_a_name(stage: Stage) -> None:
    server = await stage.server()
    impostors = [await stage.impostor(manner, server.port) for manner in get_args(Manner)]
    name = Name(*(impostor.host for impostor in impostors), own_host(), server.host)
    await (await stage.connect(name.at(server.port), timeout_ms=PATIENT, reply_timeout_ms=NEVER)).committed("a")


@scenario()
async def each_listed_address(stage: Stage) -> None:
    (stage.directory / "tokens").write_text((await stage.token())["line"] + "\n")
    refusing = [tls("expired.pem"), tls("second.pem"), [], [*tls(), "--tokens", str(stage.directory / "tokens")]]
    servers = [await stage.server(*options, host="127.0.0.1") for options in (*refusing, tls())]
    others = [Name().at(1), "unknown.test:1", (await stage.impostor("foreign")).address]
    client = await stage.connect(
        *others, *(server.address for server in servers), ca_file=str(CERTIFICATES / "first.pem"), timeout_ms=PATIENT
    )
    await client.committed("a")


@scenario()
async def every_address_refuses(stage: Stage) -> None:
    addresses = [(await stage.server(*tls(name), host="127.0.0.1")).address for name in ("expired.pem", "second.pem")]
    connect = stage.connect(*addresses, ca_file=str(CERTIFICATES / "first.pem"), timeout_ms=NEVER)
    error = await fails(connect, "untrusted", retryable=False)
    expect(all(address in error["message"] for address in addresses), f"both are named: {error['message']}")


@scenario()
async def error_lists_the_candidates(stage: Stage) -> None:
    closing = await stage.impostor("closing")
    port = int(closing.address.split(":")[1])
    hosts = [closing.host, (await stage.impostor("frozen", port)).host, own_host()]
    name, nameless = Name(*hosts), Name()
    error = await fails(stage.connect(name.at(port), nameless.at(port), timeout_ms=6000), "unavailable")
    for part in (*(f"{host}:{port}" for host in hosts), name.text, nameless.text):
        expect(part in error["message"], f"{part} is named: {error['message']}")


@scenario()
async def one_refusal_is_not_final(stage: Stage) -> None:
    own, foreign = await stage.proxy(await stage.server()), await stage.proxy(await stage.server())
    foreign.down = True
    client = await stage.connect(own.address, foreign.address, timeout_ms=PATIENT)
    first = await client.committed("a")
    own.down, foreign.down = True, False
    own.disconnect()
    status = asyncio.ensure_future(client.status(first.pointer))

    async def refused_twice() -> bool:
        return status.done() or len(foreign.seen(Op.HELLO)) > 2

    await until("the other sequencer has refused the client", refused_twice)
    own.down = False
    equal(await status, "committed", "once its own sequencer is back")


@scenario()
async def name_leaves_an_address_that_refuses(stage: Stage) -> None:
    first = await stage.proxy(await stage.server())
    second, name = await stage.proxy(first.server, first.port), Name(first.host)
    client = await stage.connect(name.at(first.port), timeout_ms=PATIENT)
    await client.committed("a")
    name.resolves_to(second.host, lookup_ms=200)
    first.trap(Op.HELLO, refuse(WRONG_STORE, closes=True), times=NEVER)
    first.disconnect()
    await client.committed("a")


@scenario()
async def server_that_lacks_a_feature_is_refused(stage: Stage) -> None:
    at = 54  # The features in the reply to a Hello.
    server = await stage.server()

    def without_bit_11(welcome: bytes) -> bytes:
        return welcome[: at + 1] + bytes((welcome[at + 1] & ~8,)) + welcome[at + 2 :]

    for change in (without_bit_11, lambda welcome: welcome[:at]):
        proxy = await stage.proxy(server)
        proxy.trap(Op.HELLO + REPLY, replace(change), times=NEVER)
        error = await fails(stage.connect(proxy.address, timeout_ms=PATIENT), "server", code=BAD_VERSION, retryable=False)
        expect("upgrade the server" in error["message"], f"the remedy in {error['message']!r}")
    await (await stage.connect(proxy.address, server.address, timeout_ms=PATIENT)).committed("a")


@scenario(alone=True)
async def slow_lookups(stage: Stage) -> None:
    server = await stage.server()
    addresses = [Name(server.host, lookup_ms=3000).at(server.port) for _ in range(2)]
    connects = (stage.connect(*addresses[:count], timeout_ms=PATIENT, reply_timeout_ms=2000) for count in (1, 2))
    for client in await asyncio.gather(*connects):
        await client.begin()


@scenario(alone=True)
async def lookup_that_hangs(stage: Stage) -> None:
    server = await stage.server()
    hanging = Name(server.host, lookup_ms=NEVER).at(server.port)
    more = [Name(server.host, lookup_ms=NEVER).at(server.port) for _ in range(3)]  # To fill a pool of threads.
    client = await stage.connect(hanging, *more, Name(server.host).at(server.port), timeout_ms=PATIENT)
    await client.committed("a")
    start = time.monotonic()
    await client.step("close")
    error = await fails(stage.connect(hanging, timeout_ms=1000), "unavailable")
    expect(time.monotonic() - start < 1 + STALL_SECONDS, "neither close nor the deadline waits for the lookup")
    expect(hanging.split(":")[0] in error["message"], f"the message has the name: {error['message']}")


@scenario(("rust", "python", "go", "node"), alone=True)
async def lookup_of_another_client(stage: Stage) -> None:
    """The JVM runs one lookup of a name at a time."""
    server = await stage.server()
    name = Name(server.host, lookup_ms=NEVER)
    await fails(stage.connect(name.at(server.port), timeout_ms=1000), "unavailable")
    name.resolves_to(server.host)
    await (await stage.connect(name.at(server.port), timeout_ms=PATIENT)).committed("a")


@scenario(alone=True)
async def last_answer_is_kept(stage: Stage) -> None:
    first = await stage.proxy(await stage.server())
    second, name = await stage.proxy(first.server, first.port), Name(first.host)
    client = await stage.connect(name.at(first.port), timeout_ms=PATIENT)
    name.resolves_to(second.host)
    await first.kill()
    await client.committed("the name has moved")
    for lookup_ms in (0, NEVER):
        name.resolves_to(lookup_ms=lookup_ms)
        second.disconnect()
        await client.committed("the name service is down")


@scenario()
async def address_that_freezes(stage: Stage) -> None:
    first = await stage.proxy(await stage.server())
    name = Name(first.host, (await stage.proxy(first.server, first.port)).host)
    client = await stage.connect(name.at(first.port), timeout_ms=PATIENT, reply_timeout_ms=NEVER)
    await client.committed("a")
    first.down = True
    await client.committed("a")


@scenario()
async def name_leaves_a_frozen_address(stage: Stage) -> None:
    first = await stage.proxy(await stage.server())
    second, name = await stage.proxy(first.server, first.port), Name(first.host)
    client = await stage.connect(name.at(first.port), timeout_ms=PATIENT, reply_timeout_ms=NEVER)
    await client.committed("a")
    name.resolves_to(second.host, lookup_ms=200)
    first.trap(Op.HELLO + REPLY, hold, times=NEVER)
    first.disconnect()
    await client.committed("a")


@scenario()
async def slow_handshakes(stage: Stage) -> None:
    server = await stage.server()

    def delay(connection: Connection, frame: Frame) -> None:
        asyncio.get_running_loop().call_later(2.5, connection.send, frame)

    proxies = [await stage.proxy(server) for _ in range(2)]
    for proxy in proxies:
        proxy.trap(Op.HELLO + REPLY, delay, times=NEVER)
    client = await stage.connect(*(proxy.address for proxy in proxies), timeout_ms=PATIENT, reply_timeout_ms=PATIENT)
    await client.committed("a")


@scenario(alone=True)
async def callers_share_the_backoff(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    tx = await client.committed("a")
    proxy.down = True
    proxy.disconnect()
    start, before = time.monotonic(), proxy.accepted
    calls = asyncio.gather(*(client.status(tx.pointer) for _ in range(100)))
    await asyncio.sleep(3)
    rate = (proxy.accepted - before) / (time.monotonic() - start)
    proxy.down = False
    equal(set(await calls), {"committed"}, "once the server is back")
    expect(rate <= 20, f"at most 20 connects a second, not {rate:.0f}")


@scenario()
async def cuts_end_no_call_early(stage: Stage) -> None:
    """A caller with a backoff of its own would give up when its next pause passes the deadline."""
    _, proxy, client = await stage.proxied()
    tx = await client.committed("a")
    proxy.trap(Op.STATUS, cut, times=NEVER)

    async def overrun(timeout_ms: int) -> float:
        start = time.monotonic()
        await fails(client.status(tx.pointer, timeout_ms=timeout_ms), "unavailable")
        return time.monotonic() - start - timeout_ms / 1000

    early = -min(await asyncio.gather(*map(overrun, range(1500, 2500, 20))))
    expect(early < 0.005, f"every call lasts until its deadline, but one ended {early:.3f} s before")


@scenario()
async def reconnects_by_itself(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    tx = await client.writing("a", lifetime_ms=PATIENT)
    for _ in range(2):
        known = len(proxy.seen(Op.HELLO + REPLY))

        async def is_back(known: int = known) -> bool:
            return len(proxy.seen(Op.HELLO + REPLY)) > known

        proxy.disconnect()
        await until("the client has reconnected without a call", is_back, GRACE_SECONDS)
    equal(await tx.commit(), 1, "the commit number")


@scenario()
async def cut_leads_to_the_same_server(stage: Stage) -> None:
    """The turns of dead candidates could use up the grace period."""
    dead = await stage.proxy(await stage.server())
    dead.down, proxy = True, await stage.proxy(dead.server)
    client = await stage.connect(dead.address, proxy.address, timeout_ms=PATIENT)
    tx = await client.writing("a", lifetime_ms=PATIENT)
    known, connections = dead.accepted, proxy.accepted
    proxy.disconnect()
    await tx.commit()
    # On a busy machine, a turn may run out.
    expect(dead.accepted - known < proxy.accepted - connections, "no other candidate goes first")


@scenario()
async def expiry_ends_the_reconnects(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    await client.writing("a", lifetime_ms=2_000)
    proxy.down = True
    proxy.disconnect()

    async def rests() -> bool:
        known = proxy.accepted
        await asyncio.sleep(1.5)
        return proxy.accepted == known

    await until("the client no longer connects for the abandoned transaction", rests, 15)


@scenario()
async def finds_the_leader_by_itself(stage: Stage) -> None:
    cluster = await stage.cluster()
    leader = await cluster.leader()
    proxy, followers = await stage.proxy(leader), (member.address for member in cluster.members if member is not leader)
    client = await stage.connect(proxy.address, *followers, timeout_ms=PATIENT)
    tx = await client.writing("a", lifetime_ms=NEVER // 2)
    await client.committed("replicates the begin")
    await proxy.kill()
    await asyncio.sleep(GRACE_SECONDS + 1)
    with contextlib.suppress(OSError):  # A busy machine may cause an election.
        equal(await leader.status(tx.pointer), "open", "after the grace period")


@scenario()
async def closed_client_stays_away(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    await client.writing("a", lifetime_ms=PATIENT)
    proxy.down = True
    proxy.disconnect()
    known = proxy.accepted

    async def tries() -> bool:
        return proxy.accepted > known

    await until("the client tries to reconnect", tries, GRACE_SECONDS)
    with contextlib.suppress(StepError):
        await client.step("close")
    known = proxy.accepted
    await asyncio.sleep(2)
    expect(proxy.accepted <= known + 1, "no connect after the one that was under way")
