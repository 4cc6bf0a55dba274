#!/usr/bin/env python3
"""For mdBook: brings pages that stand elsewhere in the repository into the book, where the book's own pages link to them.

A link to any other file, which a book cannot hold, becomes that file's name. mdBook calls this as a preprocessor, with its context
and the book as JSON on stdin, and reads the book back from stdout.
"""

import json
import posixpath
import re
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
# By their places in the repository.
NEIGHBOURS = {
    "ARCHITECTURE.md": "The house at a glance",
    "wire/PROTOCOL.md": "The protocol, every byte",
    "wal/FORMAT.md": "The log, every byte",
    "history/FORMAT.md": "Recorded histories",
    "perf/README.md": "How fast it ought to be",
    "benches/README.md": "What single steps cost",
}
LINK = re.compile(r"\[([^\]]*)\]\(([^)\s]+)\)")


def in_book(file: str) -> str:
    """Where a file of the repository is in the book; empty if it is not."""
    if file in NEIGHBOURS:
        return file.replace("/README.md", ".md")  # mdBook has ideas of its own about that name.
    return file.removeprefix("docs/") if file.startswith("docs/") and file.endswith(".md") else ""


def linked(text: str, file: str) -> str:
    """The text of a file of the repository, with links as they are in the book."""

    def link(match: re.Match[str]) -> str:
        words, target = match.groups()
        name, hash_sign, anchor = target.partition("#")
        if not name or re.match(r"[a-z]+:", target):
            return match[0]
        wanted = posixpath.normpath(posixpath.join(posixpath.dirname(file), name))
        place = in_book(wanted)
        if place:
            return f"[{words}]({posixpath.relpath(place, posixpath.dirname(in_book(file)) or '.')}{hash_sign}{anchor})"
        return words if wanted in words else f"{words} (`{wanted}`)"

    return LINK.sub(link, text)


def rewrite(items: list[Any]) -> None:
    for item in items:
        chapter = item.get("Chapter") if isinstance(item, dict) else None
        if chapter:
            if chapter.get("source_path"):
                chapter["content"] = linked(chapter["content"], f"docs/{chapter['source_path']}")
            rewrite(chapter["sub_items"])


def main() -> None:
    if sys.argv[1:2] == ["supports"]:
        return  # Whatever the renderer: only text changes.
    _context, book = json.load(sys.stdin)
    items = book["items"]
    rewrite(items)
    items.append({"PartTitle": "To look up"})
    for file, name in NEIGHBOURS.items():
        content = linked((ROOT / file).read_text(), file)
        items.append({"Chapter": {"name": name, "content": content, "number": None, "sub_items": [], "path": in_book(file),
                                  "source_path": None, "parent_names": []}})  # fmt: skip
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
