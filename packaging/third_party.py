#!/usr/bin/env python3
"""Prints the licences of the libraries in the `seriatim` binary, which most of them require a distribution to include.

packaging/third_party.py x86_64-unknown-linux-gnu
"""

import json
import platform
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LICENCE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)", re.IGNORECASE)
GLIBC = [Path("/usr/share/doc/libc6/copyright"), Path("/usr/share/common-licenses/LGPL-2.1")]  # on Debian


def cargo(*arguments: str) -> str:
    return subprocess.run(["cargo", *arguments, "--locked"], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def libraries(target: str) -> Iterator[tuple[str, str, list[Path]]]:
    """The name, licence and licence files of each library."""
    tree = cargo("tree", "-p", "seriatim-cli", "--target", target, "--edges", "normal,no-proc-macro", "--prefix", "none")
    linked = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    for package in json.loads(cargo("metadata", "--format-version", "1", "--filter-platform", target))["packages"]:
        name = f"{package['name']} v{package['version']}"
        if package["source"] and name in linked:
            directory = Path(package["manifest_path"]).parent
            # A crate that bundles another project, as that of mimalloc does, has the project's licence in a subfolder.
            files = sorted(file for file in directory.rglob("*") if file.is_file() and LICENCE_FILE.match(file.name))
            yield name, package["license"] or "see below", files
    yield "The Rust standard library", "MIT OR Apache-2.0", []
    yield "uPlot", "MIT", [ROOT / "net/src/admin/page/uPlot.LICENSE"]
    yield f"glibc {platform.libc_ver()[1]}", "LGPL-2.1-or-later", GLIBC


def main() -> None:
    users: dict[str, list[str]] = defaultdict(list)
    print("The seriatim binary contains these libraries. The licence files that they supply follow the list.\n")
    for name, licence, files in libraries(sys.argv[1]):
        print(f"{name}: {licence}")
        for file in files:
            users[file.read_text(errors="replace").strip()].append(name)
    for text, names in users.items():
        print("", "=" * 79, *names, "=" * 79, "", text, sep="\n")


if __name__ == "__main__":
    main()
