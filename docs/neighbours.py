#!/usr/bin/env python3
"""An mdBook preprocessor that adds pages from outside `docs/` to the book and rewrites the links to them.

A link to a file that is not in the book is replaced by the file's path. mdBook passes its context
and the book as JSON on stdin, and reads the book back from stdout.
"""

import json
import posixpath
import re
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
# Chapter titles, by path in the repository.
NEIGHBOURS = {
    "ARCHITECTURE.md": "Architecture",
    "DESIGN.md": "Design",
    "CHANGELOG.md": "Changelog",
    "CONTRIBUTING.md": "Contributing",
    "formats/wire/PROTOCOL.md": "Wire protocol",
    "formats/wire/TABLES.md": "Table protocol",
    "formats/wire/JOBS.md": "Protocol of job queues",
    "formats/tephra/PROTOCOL.md": "Tephra's protocol",
    "verify/tephra/METHODS.md": "Tephra's methods",
    "packaging/README.md": "Packaging",
    "packaging/BUILDING.md": "Building the packages",
    "packaging/kubernetes/README.md": "Kubernetes",
    "packaging/valkey.md": "A redundant Valkey",
    "wal/FORMAT.md": "Log format",
    "verify/history/FORMAT.md": "History format",
    "benches/README.md": "Microbenchmarks",
    "verify/README.md": "Testing",
    "verify/TESTS.md": "Tests by guarantee",
    "perf/RESULTS.md": "Targets and results",
    "kv/FORMAT.md": "Rows in the stores",
    "client/SEQUENCER.md": "The sequencer from Rust",
    "clients/python/SEQUENCER.md": "The sequencer from Python",
    "clients/java/SEQUENCER.md": "The sequencer from Java",
    "clients/go/SEQUENCER.md": "The sequencer from Go",
    "clients/node/SEQUENCER.md": "The sequencer from Node",
}
LINK = re.compile(r"\[([^\]]*)\]\(([^)\s]+)\)")


def in_book(file: str) -> str:
    """The path of a repository file in the book, or an empty string if the book does not include it."""
    if file in NEIGHBOURS:
        return file.replace("/README.md", ".md")  # mdBook would rename README.md to index.md.
    return file.removeprefix("docs/") if file.startswith("docs/") and file.endswith((".md", ".svg", ".png")) else ""


def linked(text: str, file: str) -> str:
    """The text of a repository file, with its links rewritten for the book."""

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
        return  # Every renderer is supported, because only the Markdown changes.
    _context, book = json.load(sys.stdin)
    items = book["items"]
    rewrite(items)
    items.append({"PartTitle": "From the source tree"})
    for file, name in NEIGHBOURS.items():
        content = linked((ROOT / file).read_text(), file)
        items.append({"Chapter": {"name": name, "content": content, "number": None, "sub_items": [], "path": in_book(file),
                                  "source_path": None, "parent_names": []}})  # fmt: skip
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
