"""Prints src/second_api.rs from rustdoc's JSON. It documents how that file came about; the file itself must not change.

In a checkout of the release, run `RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS="-Z unstable-options --output-format json" cargo doc --workspace
--no-deps`, and pass `target/doc`.
"""

from __future__ import annotations

import json
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

CRATES = ("core", "wal", "quorum", "wire", "net", "client", "kv", "history")


class Crate:
    def __init__(self, file: Path) -> None:
        self.json = json.loads(file.read_text())
        self.seen: set[int] = set()

    def items(self, ids: list[int | None]) -> list[Any]:
        return [self.json["index"][str(key)] for key in ids if str(key) in self.json["index"]]

    def module(self, module: Any, path: str) -> Iterator[str]:
        """One block that imports every name of a module, and pins its types; then the same for its modules."""
        names = dict(sorted(self.exports(module), key=lambda export: export[0]))
        pins = [pin for name, item in names.items() if item for pin in self.pins(name, item)]
        yield f"const _: () = {{ use {path}::{{{', '.join(names)}}}; {' '.join(pins)} }};"
        for name, item in names.items():
            if item and "module" in item["inner"]:
                yield from self.module(item, f"{path}::{name}")

    def exports(self, module: Any) -> Iterator[tuple[str, Any]]:
        for item in self.items(module["inner"]["module"]["items"]):
            use = item["inner"].get("use")
            target = next(iter(self.items([use["id"]])), None) if use else item
            if not use or not use["is_glob"]:
                yield (use or item)["name"], target
            elif target and "module" in target["inner"]:
                yield from self.exports(target)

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


def is_open(item: Any) -> bool:
    return "non_exhaustive" in str(item["attrs"])


def is_generic(body: Any) -> bool:
    return bool(body) and any("lifetime" not in parameter["kind"] for parameter in body["generics"]["params"])


if __name__ == "__main__":
    print("//! The names, methods, fields and variants that the second release exports. Written by `compat/write_api.py`.")
    print("#![allow(unused, clippy::all)]\n#![cfg_attr(rustfmt, rustfmt::skip)]")
    for short in CRATES:
        crate = Crate(Path(sys.argv[1]) / f"seriatim_{short}.json")
        for block in crate.module(crate.items([crate.json["root"]])[0], f"seriatim_{short}"):
            print(textwrap.fill(block, 200, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False))
