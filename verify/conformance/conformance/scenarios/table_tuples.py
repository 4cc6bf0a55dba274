"""Tables: tuples have the same bytes and order in every language, and serializable scans protect only their own prefix."""

import random
import struct
from typing import Any

from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import command
from ..tables import Scope, integer

_SEED = 62_000
_TUPLES = 600
_CHARACTERS = "\0\1ab\x7f\x80ÿ€\ufeff\uffff\U00010000😀"
"""UTF-16 would sort the last three in another order than UTF-8 does."""
_FLOATS = 0.0, -0.0, 1.0, -1.0, 0.5, 2.0**53, 1e-40, float("inf"), float("-inf")
_FORMATS = {"f32": ">f", "f64": ">d"}


def _random_element(chance: random.Random, depth: int) -> Any:
    """Values are few and near the edges of their encodings, so that many tuples differ only in a later element."""
    kind = chance.choice(["constant", "bytes", "text", "int", "int", "f32", "f64", "uuid"] + ["tuple"] * (depth < 3))
    if kind == "constant":
        return chance.choice([None, False, True])
    if kind == "bytes":
        return {kind: bytes(chance.choices([0, 1, 0xFE, 0xFF], k=chance.randrange(4))).hex()}
    if kind == "text":
        return "".join(chance.choices(_CHARACTERS, k=chance.randrange(3)))
    if kind == "int":
        edge = (1 << chance.choice([0, 8, 16, 24, 31, 32, 40, 48, 53, 56, 63])) + chance.choice([-1, 0, 1])
        return integer(chance.choice([-1, 1]) * chance.choice([edge, edge, 2**64 - 1, chance.getrandbits(64)]))
    if kind == "uuid":
        return {kind: (bytes(chance.choices([0, 0x7F, 0x80, 0xFF], k=2)) * 8).hex()}
    if kind == "tuple":
        return _random_tuple(chance, depth + 1)
    return {kind: struct.pack(_FORMATS[kind], chance.choice([*_FLOATS, chance.uniform(-1e9, 1e9)])).hex()}


def _random_tuple(chance: random.Random, depth: int = 0) -> list[Any]:
    return [_random_element(chance, depth) for _ in range(chance.randrange(4))]


def _rank(element: Any) -> tuple[Any, ...]:
    """An element's place in the order of tuples: by type, and then by value."""
    if element is None or isinstance(element, bool):
        return (0,) if element is None else (7, element)
    if isinstance(element, (str, list)):
        return (2, element) if isinstance(element, str) else (3, list(map(_rank, element)))
    ((kind, text),) = element.items()
    if kind in _FORMATS:
        bits = bytes.fromhex(text)
        return 5 if kind == "f32" else 6, struct.unpack(_FORMATS[kind], bits)[0], bits[0] < 0x80  # -0.0 is before 0.0.
    return (4, int(text)) if kind == "int" else (1 if kind == "bytes" else 8, bytes.fromhex(text))


def _packed(element: Any, is_nested: bool = False) -> bytes:
    """The encoding of an element, without the code of any client."""
    if element is None:
        return b"\0\xff" if is_nested else b"\0"
    if isinstance(element, bool):
        return bytes([0x26 + element])
    if isinstance(element, str):
        return b"\2" + element.encode().replace(b"\0", b"\0\xff") + b"\0"
    if isinstance(element, list):
        return b"\5" + b"".join(_packed(inner, True) for inner in element) + b"\0"
    ((kind, text),) = element.items()
    if kind == "int":
        number = int(text)
        size = (number.bit_length() + 7) // 8
        code, digits = (0x14 + size, number) if number >= 0 else (0x14 - size, number + 256**size - 1)
        return bytes([code]) + digits.to_bytes(size, "big")
    data = bytes.fromhex(text)
    if kind in _FORMATS:
        flipped = [byte ^ 0xFF for byte in data] if data[0] >= 0x80 else [data[0] ^ 0x80, *data[1:]]
        return bytes([0x20 if kind == "f32" else 0x21, *flipped])
    return b"\x30" + data if kind == "uuid" else b"\1" + data.replace(b"\0", b"\0\xff") + b"\0"


@scenario()
async def table_random_tuples(stage: Stage) -> None:
    chance = random.Random(_SEED)
    tuples = [_random_tuple(chance) for _ in range(_TUPLES)]
    tuples += [start + _random_tuple(chance) for start in tuples]
    tuples = sorted({repr(each): each for each in tuples if each}.values(), key=_rank)
    packed = (await stage.adapter.step("tuple_pack", tuples=tuples))["packed"]
    unpacked = (await stage.adapter.step("tuple_unpack", packed=packed))["tuples"]
    equal((len(packed), len(unpacked)), (len(tuples), len(tuples)), "the numbers of results")
    for each, key, again in zip(tuples, packed, unpacked):
        equal(key, b"".join(map(_packed, each)).hex(), f"the bytes of {each}")
        equal(again, each, f"the round trip of {key}")
    expect(packed == sorted(set(packed)), "the bytes have the order of the tuples")

    db = await stage.tables()
    await db.fill(chance.sample(tuples, len(tuples)))
    view = await db.snapshot()
    await view.do("scan")
    expect(
        [key for key, _ in (await view.do("next", count=len(tuples) + 1, tuples=True))["entries"]] == tuples,
        "a table has that order",
    )


@scenario()
async def table_malformed_tuples(stage: Stage) -> None:
    cut_short, not_utf8, versionstamp, too_deep = "0261", "02ff00", "33" + "00" * 12, "05" * 33 + "00" * 33
    for key in (cut_short, not_utf8, versionstamp, too_deep):
        await fails(stage.adapter.step("tuple_unpack", packed=[key]), "invalid-argument")
    deep: list[Any] = []
    for _ in range(32):
        deep = [deep]
    equal((await stage.adapter.step("tuple_pack", tuples=[deep]))["packed"], ["05" * 32 + "00" * 32], "32 levels")
    await fails(stage.adapter.step("tuple_pack", tuples=[[deep]]), "invalid-argument")


@scenario()
async def table_tuples_as_keys(stage: Stage) -> None:
    db = await stage.tables()
    under_a = [["a"], ["a", None], ["a", integer(-1)], ["a", integer(9)], ["a", integer(10)]]
    await db.fill([*under_a, ["a\0b"], ["ab"]], "v")
    tx = await db.run()
    equal((await tx.do("get_many", keys=[["a", integer(9)], ["a", "9"]]))["values"], ["v", None], "a number is no text")
    await tx.do("scan", prefix=["a"])
    equal((await tx.do("next", count=9, tuples=True))["entries"], [[key, "v"] for key in under_a], "a prefix")
    equal((await tx.do("keys", prefix=["a"], reverse=True, tuples=True))["keys"], under_a[::-1], "in reverse")
    equal((await tx.do("keys", prefix=["a"], start=under_a[2], end=under_a[4], tuples=True))["keys"], under_a[2:4], "bounds")
    equal((await tx.do("count", prefix=[]))["count"], 7, "the empty tuple")
    equal((await tx.do("delete_range", prefix=["a"]))["count"], 5, "the deleted keys")
    await tx.do("delete", key=["ab"])
    await tx.end()
    equal((await db.call("keys", tuples=True))["keys"], [["a\0b"]], "the remaining keys")

    loser, key = await db.run(attempts=1), ["comments", integer(12345)]
    await loser.do("put", keys=[key], value="")
    await loser.get("unrelated")
    await db.fill([key])
    error = await fails(loser.end(), "conflict")
    expect("comments" in error["message"] and ", 12345)" in error["message"], f"a readable key in {error['message']!r}")


@scenario()
async def table_scans_protect_only_their_prefix(stage: Stage) -> None:
    db = await stage.tables()

    def as_tuple(*numbers: int) -> object:
        return ["comments", *map(integer, numbers)]

    def as_text(*numbers: int) -> object:
        return "comments/" + "".join(f"{number}/" for number in numbers)

    async def reader(op: str, **fields: object) -> Scope:
        tx = await db.run(attempts=1)
        await (tx.scan(**fields) if op == "scan" else tx.do(op, **fields))
        await tx.do("put", table=f"{db.table}-totals", keys=[repr((op, fields))], value="")
        return tx

    for key in (as_tuple, as_text):
        db.table = f"{stage.name}-{key.__name__}"
        await db.fill([key(12345, 1), key(12346, 1)])
        for article in (12346, 12345):
            prefix = key(12345)
            readers = [await reader("scan", prefix=prefix, reverse=reverse) for reverse in (False, True)]
            readers.append(await reader("count", prefix=prefix))
            writer = await db.run(attempts=1)
            await writer.do("put", keys=[key(article, 2)], value="")
            await writer.end()
            for tx in readers:
                await (fails(tx.end(), "conflict", table=db.table, range=True) if article == 12345 else tx.end())


@scenario()
async def table_imported_tuples_are_found(stage: Stage) -> None:
    db, server, source = await stage.tables(), await stage.shared.tables(), stage.directory / "posts.csv"
    source.write_text("author,id,text\nalice,10,second\nalice,9,first\nbob,1,other\n")
    columns = "--key", "author", "--key", "id", "--tuple", "--key-types", "text,integer", "--value", "text"
    places = "--table", db.table, "--addr", server.address, "--temp-dir", str(stage.directory)
    expect(await command("tables", "import", str(source), *columns, *places), "the import succeeds")
    posts = [[["alice", integer(9)], "first"], [["alice", integer(10)], "second"]]
    equal((await db.call("scan", prefix=["alice"], tuples=True))["entries"], posts, "the rows of one author")
