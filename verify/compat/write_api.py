"""`write_api.py DIRECTORY ORDINAL` prints Rust code that pins a release's API, from rustdoc's JSON. `pin-api.sh` runs this.

Rustdoc leaves out items with `#[doc(hidden)]`, so they are not pinned. A file that is committed must not change.
"""

from __future__ import annotations

import functools
import json
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

CRATES = ("core", "wal", "quorum", "wire", "net", "client", "kv", "history")


class Export(NamedTuple):
    """An exported item with the crate that defines it. The item is None if only its name is known."""

    home: Crate
    item: Any


class Crate:
    def __init__(self, file: Path) -> None:
        self.file = file
        self.json = json.loads(file.read_text())
        self.seen: set[int] = set()

    def items(self, ids: list[int | None]) -> list[Any]:
        return [self.json["index"][str(key)] for key in ids if str(key) in self.json["index"]]

    def find(self, key: int | None) -> Export:
        """The item with this ID. If another crate of the workspace defines it, it comes from that crate's file."""
        if str(key) in self.json["index"]:
            return Export(self, self.json["index"][str(key)])
        summary = self.json["paths"].get(str(key))
        if summary and (file := self.file.with_name(f"{summary['path'][0]}.json")).exists():
            home = load(file)
            for home_key, other in home.json["paths"].items():
                if (other["path"], other["kind"]) == (summary["path"], summary["kind"]):
                    return Export(home, home.json["index"].get(home_key))
        return Export(self, None)

    def module(self, module: Any, path: str) -> Iterator[str]:
        """One block that imports every name of a module, and pins its types; then the same for its modules."""
        names = dict(sorted(self.exports(module), key=lambda export: export[0]))
        pins = [pin for name, (home, item) in names.items() if item for pin in home.pins(name, item)]
        yield f"const _: () = {{ use {path}::{{{', '.join(names)}}}; {' '.join(pins)} }};"
        for name, (home, item) in names.items():
            if item and "module" in item["inner"]:
                yield from home.module(item, f"{path}::{name}")

    def exports(self, module: Any) -> Iterator[tuple[str, Export]]:
        for item in self.items(module["inner"]["module"]["items"]):
            use = item["inner"].get("use")
            target = self.find(use["id"]) if use else Export(self, item)
            # A crate that exports a whole other crate, as `seriatim_kv::core` does, is pinned by that name alone.
            if use and target.item and target.item["inner"].get("module", {}).get("is_crate") and not use["is_glob"]:
                target = Export(self, None)
            if not use or not use["is_glob"]:
                yield (use or item)["name"], target
            elif target.item and "module" in target.item["inner"]:
                yield from target.home.exports(target.item)

    def pins(self, name: str, item: Any) -> Iterator[str]:
        """A pattern that stops compiling if the type gains or loses a field or variant, and the names of its methods."""
        body = item["inner"].get("struct") or item["inner"].get("enum")
        if not body or is_generic(body) or item["id"] in self.seen:
            return
        self.seen.add(item["id"])
        if "variants" in body:
            arms = [
                self.pattern(f"{name}::{one['name']}", one, one["inner"]["variant"]) for one in self.items(body["variants"])
            ]
            arms += ["_"] * (is_open(item) or body["has_stripped_variants"])
        else:
            arms = [self.pattern(name, item, body)]
        if arms and arms != [f"{name} {{..}}"]:
            yield f"let _ = |it: {name}| match it {{ {' | '.join(arms)} => {{}} }};"
        blocks = [block["inner"]["impl"] for block in self.items(body["impls"])]
        members = [member for block in blocks if not block["trait"] for member in self.items(block["items"])]
        plain = [member["name"] for member in members if not is_generic(member["inner"].get("function"))]
        if plain:
            yield f"let _ = ({', '.join(f'{name}::{member}' for member in plain)},);"

    def pattern(self, path: str, item: Any, body: Any) -> str:
        shape = next(iter(body["kind"].values())) if isinstance(body["kind"], dict) else []
        ids, is_partial = (
            (shape, None in shape) if isinstance(shape, list) else (shape["fields"], shape["has_stripped_fields"])
        )
        fields = [f"{field['name']}:_" for field in self.items(ids)] + [".."] * (is_partial or is_open(item))
        return f"{path} {{{', '.join(fields)}}}"


@functools.cache
def load(file: Path) -> Crate:
    return Crate(file)


def is_open(item: Any) -> bool:
    return "non_exhaustive" in str(item["attrs"])


def is_generic(body: Any) -> bool:
    return bool(body) and any("lifetime" not in parameter["kind"] for parameter in body["generics"]["params"])


if __name__ == "__main__":
    directory, ordinal = sys.argv[1:]
    print(f"//! The names, methods, fields and variants that the {ordinal} release exports. Written by `pin-api.sh`.")
    print("#![allow(unused, clippy::all)]\n#![cfg_attr(rustfmt, rustfmt::skip)]")
    for short in CRATES:
        crate = load(Path(directory) / f"seriatim_{short}.json")
        for block in crate.module(crate.items([crate.json["root"]])[0], f"seriatim_{short}"):
            print(textwrap.fill(block, 200, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False))
