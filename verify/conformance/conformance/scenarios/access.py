"""TLS and tokens."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable

from ..handles import NEVER
from ..scenario import Stage, equal, expect, fails, names, scenario
from ..servers import CERTIFICATES, Server, TableServer, tls

CERTIFICATE = CERTIFICATES / "first.pem"


async def _with_tokens(stage: Stage, *options: str, kind: type[Server] = Server) -> tuple[Server, str]:
    made = await stage.token()
    (stage.directory / "tokens").write_text(made["line"] + "\n")
    return await stage.server(
        "--tokens", str(stage.directory / "tokens"), *tls(), *options, host="127.0.0.1", kind=kind
    ), made["token"]


@scenario()
async def tls_and_tokens(stage: Stage) -> None:
    server, token = await _with_tokens(stage)
    der = stage.directory / "ca.der"
    der.write_bytes(ssl.PEM_cert_to_DER_cert(CERTIFICATE.read_text()))
    for host, file, given in (("127.0.0.1", CERTIFICATE, token), ("localhost", der, f" {token}\r\n")):
        client = await stage.connect(server.address.replace("127.0.0.1", host), ca_file=str(file), token=given)
        await asyncio.gather(*(client.committed(f"key-{number}") for number in range(16)))
        await client.committed(*(f"key-{number}" for number in range(5000)))  # Several TLS records.
    equal(await (await client.begin()).commit(), 35, "the last commit number")


@scenario()
async def wrong_tokens(stage: Stage) -> None:
    server, token = await _with_tokens(stage)
    await fails(stage.connect(server.address, ca_file=str(CERTIFICATE)), "unauthorized", retryable=False)
    wrong = token[:-1] + ("a" if token[-1] != "a" else "b")
    error = await fails(stage.connect(server.address, ca_file=str(CERTIFICATE), token=wrong), "unauthorized")
    expect(wrong[-20:] not in str(error), "the error does not show the token")


@scenario()
async def untrusted_certificates(stage: Stage) -> None:
    server, other_host = await stage.server(*tls(), host="127.0.0.1"), await stage.server(*tls())
    await fails(stage.connect(server.address, ca_file=str(CERTIFICATES / "second.pem")), "untrusted", retryable=False)
    await fails(stage.connect(other_host.address, ca_file=str(CERTIFICATE)), "untrusted", retryable=False)


async def _keeps_token_on_loopback(stage: Stage, connect: Callable[..., Awaitable[object]], kind: type[Server]) -> None:
    """0.0.0.0 is no loopback address, and still leads to this machine."""
    made = await stage.token()
    (stage.directory / "tokens").write_text(made["line"] + "\n")
    server = await stage.server("--tokens", str(stage.directory / "tokens"), *["--dev"] * (kind is TableServer), kind=kind)
    proxy = await stage.proxy(server, host="127.0.0.1")
    beyond = f"0.0.0.0:{proxy.port}"
    names(await fails(connect(beyond, token=made["token"]), "untrusted", retryable=False), "TLS", "trust.?network")
    equal(proxy.accepted, 0, "the connections")
    await connect(beyond, proxy.address, token=made["token"])
    await connect(beyond, token=made["token"], trust_network=True)
    await fails(connect(beyond), "unauthorized")


@scenario()
async def plain_token_stays_on_loopback(stage: Stage) -> None:
    await _keeps_token_on_loopback(stage, stage.connect, Server)


@scenario()
async def table_plain_token_stays_on_loopback(stage: Stage) -> None:
    await _keeps_token_on_loopback(stage, stage.tables, TableServer)


@scenario()
async def table_tls_and_tokens(stage: Stage) -> None:
    server, token = await _with_tokens(stage, "--dev", kind=TableServer)
    db = await stage.tables(server.address, ca_file=str(CERTIFICATE), token=token)
    await db.put(a="x" * 50_000)  # Several TLS records.
    equal(await db.get("a"), ["x" * 50_000], "the value")
    await fails(stage.tables(server.address, ca_file=str(CERTIFICATE)), "unauthorized", retryable=False)
    await fails(stage.tables(server.address, ca_file=str(CERTIFICATES / "second.pem"), token=token), "untrusted")


@scenario()
async def table_token_is_limited_and_named(stage: Stage) -> None:
    made = await stage.token("--write", stage.name)
    (stage.directory / "tokens").write_text(made["line"] + "\n")
    server = await stage.server("--tokens", str(stage.directory / "tokens"), "--dev", kind=TableServer)
    db = await stage.tables(server.address, token=made["token"])
    follower = await db.follow()
    tx = await (await db.run()).put(a="refused with the message")
    await tx.do("emit", topic="mail", payload="")
    error = await fails(tx.end(), "forbidden", retryable=False)
    expect("`emit=mail`" in error["message"], "the error says how to grant the right")
    await db.put(b="1")
    (commit,) = (await follower.do("poll", wait_ms=NEVER))["commits"]
    equal((commit["token_name"], commit["changes"][0]["key"]), ("suite", "b"), "the token and the key of the commit")
    await db.follow(after=commit["position"])
