#!/usr/bin/env python3
"""Checks the documentation: links, code blocks, commands, charts, the tables of errors, warnings and alarms, and readability.

The commands of the quick start are run. Commands on other pages are only parsed. The recipes for a certificate and
for nginx are tried with a server.

    python3 docs/check.py --seriatim target/release/seriatim

Rust blocks are compiled by `cargo test --doc -p seriatim-kv`, which reads the same pages. Exit code 1 if anything is wrong.
"""

import argparse
import http.client
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from neighbours import NEIGHBOURS, in_book
from readability import check_languages, check_subjects, check_tables, prose
from remedies import check_remedies

sys.path.insert(1, str(Path(__file__).resolve().parents[1]))
sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "verify/kit"))
from kit import Process, Server, TableServer
from perf import charts

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
OTHERS = ("README.md", "ARCHITECTURE.md", "DESIGN.md", "kv/migrate/FORMAT.md", "CHANGELOG.md", "examples/shop/README.md", "CONTRIBUTING.md", "formats/wire/PROTOCOL.md", "wal/FORMAT.md", "verify/history/FORMAT.md",
          "formats/tephra/PROTOCOL.md", "benches/README.md", "clients/python/README.md",
          "clients/java/README.md", "clients/go/README.md", "clients/node/README.md", "verify/conformance/ADAPTER.md",
          "verify/TESTS.md", "formats/wire/TABLES.md", "formats/wire/JOBS.md", "verify/README.md", "verify/upgrades/README.md",
          "kv/FORMAT.md", "perf/RESULTS.md", "client/SEQUENCER.md", "clients/python/SEQUENCER.md", "clients/java/SEQUENCER.md",
          "clients/go/SEQUENCER.md", "clients/node/SEQUENCER.md", "verify/tephra/METHODS.md")  # fmt: skip
TROUBLESHOOTING = DOCS / "failures.md"
# A message states its own next step if a clause starts with one of these verbs, or if it says what is expected.
REMEDIES = """add begin call change check choose commit connect convert correct delete empty end fix free give join keep let list lower
    name open pass promote put raise read remove repeat restore restrict retry run serve start stop take try upgrade use wait write""".split()
NEXT_STEP = re.compile(
    rf"[:;,.] (?:{'|'.join(REMEDIES)}) |: `seriatim |\bmust (?:be|have) |^expected |, or write |did you mean", re.IGNORECASE
)
# Files with user-facing errors. A message without a next step needs a row in the page above.
MESSAGES = """engine/src/failure.rs net/src/transport/tokens.rs net/src/transport/rights.rs
    net/src/transport/tls.rs wal/src/error.rs wal/src/options.rs client/src/error.rs
    client/src/context/failure.rs client/src/context/executor.rs client/src/config/tls.rs client/src/config/address.rs
    core/types/src/transaction.rs core/types/src/store.rs core/src/limits.rs
    kv/src/error.rs kv/src/error/mismatch.rs
    kv/stores/src/lib.rs kv/stores/src/fjall/error.rs formats/wire/src/members.rs engine/quorum/src/raft/bootstrap.rs engine/quorum/src/raft/persistent_state.rs
    engine/quorum/src/two_phase.rs kv/src/sequencer.rs wal/src/archive.rs formats/values/src/time_arg.rs
    formats/tephra/src/snapshot.rs cli/discovery/src/error.rs kv/server/src/server.rs""".split()
SETTINGS = {"packaging/seriatim.toml": ["config"], "packaging/tables.toml": ["config", "tables"]}
LOGGING = (
    "cli/src",
    "cli/console/src",
    "cli/table-server/src",
    "cli/generator/src",
    "cli/server/src",
    "net/src",
    "engine/src",
    "wal/src",
    "engine/quorum/src",
    "cli/discovery/src",
    "kv/backup/src",
    "kv/server/src",
    "kv/src/hosted",
)
PRODUCT = ("cli", "client", "core", "engine", "formats", "kv", "net", "perf", "tables", "wal")
ADDRESS = "127.0.0.1:7600"  # the address in the pages, so that their examples run unchanged
TABLES_ADDRESS = "127.0.0.1:7650"
COMMAND_TIMEOUT = 120  # seconds


class Block(NamedTuple):
    page: Path
    line: int
    language: str
    text: str
    file: str | None  # the file that the block quotes, if a preceding comment names one

    def where(self) -> str:
        return f"{self.page.relative_to(ROOT)}:{self.line}"


def blocks(page: Path) -> Iterator[Block]:
    """The fenced blocks of a page."""
    lines = page.read_text().splitlines()
    start: int | None = None
    for number, line in enumerate(lines):
        if not line.lstrip().startswith("```"):
            continue
        if start is None:
            start = number
            continue
        before = re.fullmatch(r"<!-- (\S+) -->", lines[start - 1]) if start else None
        language = lines[start].strip().strip("`")
        yield Block(page, start + 1, language, "\n".join(lines[start + 1 : number]) + "\n", before and before[1])
        start = None
    if start is not None:
        yield Block(page, start + 1, "", "", None)


def anchors(page: Path) -> set[str]:
    """The anchors of a page's headings, as code hosts and mdBook generate them."""
    found: set[str] = set()
    for heading in re.findall(r"^#+ +(.+)$", prose(page), re.MULTILINE):
        text = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", heading).lower()
        anchor = re.sub(r"[^\w\- ]", "", text).replace(" ", "-")
        number = 0
        while (f"{anchor}-{number}" if number else anchor) in found:
            number += 1
        found.add(f"{anchor}-{number}" if number else anchor)
    return found


def check_links(pages: list[Path]) -> Iterator[str]:
    for page in pages:
        for target in re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", prose(page))):
            if re.match(r"[a-z]+:", target):
                continue
            name, _, anchor = target.partition("#")
            file = (page.parent / name).resolve() if name else page
            if not file.exists():
                yield f"{page.relative_to(ROOT)}: broken link to {target}"
            elif anchor and file.suffix == ".md" and anchor not in anchors(file):
                yield f"{page.relative_to(ROOT)}: {target}: no heading has this anchor"


def check_summary() -> Iterator[str]:
    listed = set(re.findall(r"\]\(([^)]+)\)", (DOCS / "SUMMARY.md").read_text()))
    there = {page.name for page in DOCS.glob("*.md")} - {"SUMMARY.md"}
    for name in sorted(there - listed):
        yield f"docs/SUMMARY.md does not list {name}"
    for name in sorted(listed - there):
        yield f"docs/SUMMARY.md lists {name}, which does not exist"
    for old, new in re.findall(r'^"/(\S+)\.html" = "(\S+)\.html"', (DOCS / "book.toml").read_text(), re.MULTILINE):
        if f"{old}.md" in listed or f"{new}.md" not in {*listed, *map(in_book, NEIGHBOURS)}:
            yield f"docs/book.toml: the redirect of {old}.html must lead from a removed page to a page of the book"


def unescaped(literal: str) -> str:
    """Rust source without the line continuations and escaped quotes of its strings."""
    return re.sub(r"\\\n\s*", "", literal).replace('\\"', '"')


def is_documented(message: str, handbook: str) -> bool:
    """Whether the handbook contains the start of the message's first constant fragment."""
    pieces = [piece.strip(" ,()") for piece in re.split(r"\{[^}]*\}|[:;]", message)]
    words = next((piece for piece in pieces if len(piece) >= 8), max(pieces, key=len))
    return words[:24].strip() in handbook


def warnings() -> Iterator[tuple[Path, str]]:
    """The message of each `warn!` and `error!` call: its first string literal with more than one word."""
    text = r'"(?:[^"\\]|\\.)*"'
    inner = rf"(?:{text}|[^\"()])*"
    brackets = rf"{inner}(?:\({inner}(?:\({inner}\){inner})*\){inner})*"
    for directory in LOGGING:
        for file in sorted([*(ROOT / directory).rglob("*.rs"), *ROOT.glob(f"{directory}.rs")]):
            for call in re.findall(rf"\b(?:warn|error)!\(({brackets})\)", file.read_text(), re.DOTALL):
                texts = re.findall(text, call, re.DOTALL)
                yield file.relative_to(ROOT), next((literal for literal in texts if " " in literal), texts[0])[1:-1]


def errors() -> Iterator[tuple[Path, str]]:
    for file in MESSAGES:
        for message in re.findall(r'#\[error\(\s*"((?:[^"\\]|\\.|\\\n)*)"', (ROOT / file).read_text()):
            yield Path(file), message


def check_messages() -> Iterator[str]:
    """Reports alarms without a row, and errors and log warnings with neither a row nor a next step of their own."""
    handbook = " ".join(TROUBLESHOOTING.read_text().split())
    for file, literal in (*errors(), *warnings()):
        message = unescaped(literal)
        if not NEXT_STEP.search(message) and not is_documented(message, handbook):
            yield f"{file}: add the next step to this message, or a row to docs/failures.md: {message}"
    alarms = set(re.findall(r'(?:=>|name:) "([a-z_]+)"', (ROOT / "formats/wire/src/alarm.rs").read_text()))
    rows = set(re.findall(r"\| `([a-z_]+)` \|", handbook))
    for name in sorted(alarms ^ rows):
        yield f"docs/failures.md lacks the alarm {name}" if name in alarms else f"docs/failures.md: no alarm is named {name}"


def check_rows() -> Iterator[str]:
    """Reports rows that quote, in their first cell, words that no source contains."""
    files = (file for folder in PRODUCT for file in (ROOT / folder).rglob("*.rs") if "src" in file.relative_to(ROOT).parts)
    source = "".join(unescaped(file.read_text()) for file in files)
    for cell in re.findall(r"^\| (.*?) \|", TROUBLESHOOTING.read_text(), re.MULTILINE):
        for quoted in re.findall(r"`([^`]+)`", cell):
            if not all(piece.strip(" ,()") in source for piece in re.split(r"[…:;]", quoted)):
                yield f"docs/failures.md: no source has the message `{quoted}`"


def check_charts() -> Iterator[str]:
    for file, drawn in charts.drawn():
        if not file.exists() or file.read_text() != drawn:
            yield f"{file.relative_to(ROOT)} differs from its table: run perf/charts.py"


class Runner:
    """Runs the examples with the given binary and server."""

    def __init__(self, binary: Path, server: Server, directory: Path, with_cargo: bool) -> None:
        self.binary, self.server, self.directory, self.with_cargo = binary, server, directory, with_cargo
        path = os.pathsep.join(filter(None, [str(ROOT / "clients/python"), os.environ.get("PYTHONPATH")]))
        self.environment = {**os.environ, "PYTHONPATH": path, "SERIATIM_BIN": str(binary)}

    def run(self, where: str, command: list[str], shown: str) -> str | None:
        """Runs a command, and returns an error message if it fails."""
        try:
            done = subprocess.run(command, cwd=ROOT, env=self.environment, capture_output=True, text=True,
                                  timeout=COMMAND_TIMEOUT)  # fmt: skip
        except subprocess.TimeoutExpired:
            return f"{where}: timed out after {COMMAND_TIMEOUT} s: {shown}"
        if done.returncode != 0:
            return f"{where}: exit code {done.returncode}: {shown}\n    " + "\n    ".join(done.stderr.splitlines()[-8:])
        return None

    def python(self, block: Block) -> str | None:
        text = block.text.replace(ADDRESS, self.server.address)
        return self.run(block.where(), [sys.executable, "-c", text], "the Python block")

    def settings(self, block: Block) -> str | None:
        """Reads a block of TOML as the settings of a server. A comment in its first line may name the file."""
        first_line = block.text.splitlines()[0]
        if "stores.toml" in first_line:
            return None  # Reading a stores file would connect to its stores.
        config = ["config", "tables"] if "tables.toml" in first_line else ["config"]
        file = self.directory / "checked.toml"
        file.write_text(block.text)
        # `config check` would require the files named in the settings to exist.
        return self.run(block.where(), [str(self.binary), *config, "show", "-c", str(file)], "the configuration")

    def certificate(self, block: Block) -> str | None:
        """Makes a certificate as the block says, for the name localhost, and connects to a server that has it."""
        home = self.directory / "tls"
        home.mkdir()
        command = f"cd {shlex.quote(str(home))} && {block.text.removeprefix('$ ').replace('db.example', 'localhost')}"
        if error := self.run(block.where(), ["sh", "-c", command], "openssl"):
            return error
        files = [f"--tls-cert={home}/cert.pem", f"--tls-key={home}/key.pem"]
        with Server(self.binary, home / "data", "--conflict-index-mb=4", *files).start() as server:
            target = [f"--addr={server.address.replace('127.0.0.1', 'localhost')}", f"--tls-ca={home}/cert.pem"]
            return self.run(block.where(), [str(self.binary), "status", *target], "status with this certificate")

    def nginx(self, block: Block) -> str | None:
        """Puts the block's proxy in front of the admin port: it has to pass on reads for any host, and no writes."""
        program = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
        if not program:
            print(f"not run without nginx: {block.where()}")
            return None
        settings, path = self.directory / "nginx.conf", str(self.directory / "nginx.socket")
        files = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        site = f"server {{ listen unix:{path}; {block.text} }}"
        settings.write_text(f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {files} {site} }}")

        def status(method: str, route: str) -> int:
            connection = http.client.HTTPConnection("db.example")
            with socket.socket(socket.AF_UNIX) as connection.sock:
                nginx.wait_until("nginx listens", lambda: connection.sock.connect_ex(path) == 0)
                connection.request(method, route, headers={"x-seriatim": "1"})
                return connection.getresponse().status

        command = program, "-p", self.directory, "-e", "stderr", "-c", settings
        with Process(self.directory / "nginx.log").spawn(*command) as nginx:
            found = [status("GET", "/status"), status("POST", "/transactions/1/invalidate")]
        return None if found == [200, 403] else f"{block.where()}: a read and a write through nginx get {found}"

    def parse(self, where: str, line: str) -> str | None:
        """Checks that a `seriatim` command line parses, without running it."""
        typed = re.sub(r"\bcargo run --release -- ", "seriatim ", line)
        ours = re.match(r"(?:\w+=\S+ |docker exec \S+ )*seriatim ([^|>]*)", typed)
        words = shlex.split(ours[1], comments=True) if ours else []
        return self.run(where, [str(self.binary), "parse", *words], line) if ours else None

    def line(self, where: str, line: str) -> str | None:
        """Runs one command line from a page."""
        typed = re.sub(r"\bcargo run --release -- ", "seriatim ", line)
        if re.search("seriatim (tables )?serve", typed):
            return None  # The server is already running.
        # Reuse the example binary if `cargo test` has built it.
        example = re.search(r"\bcargo run --release -p [\w-]+ --example (\w+)", typed)
        built = self.binary.parent / "examples" / example[1] if example else None
        if example and built and built.exists():
            typed = typed.replace(example[0], str(built))
        words = shlex.split(typed, comments=True)
        if "cargo" in words and not self.with_cargo:
            print(f"not run without --cargo: {line}")
            return None
        if words[0] == "seriatim":
            words[0] = str(self.binary)
            words += [] if words[1] == "tables" else ["--addr", self.server.address]
        for place, word in enumerate(words):
            if word.endswith(".py"):  # The script hard-codes the default address.
                copy = self.directory / Path(word).name
                copy.write_text((ROOT / word).read_text().replace(ADDRESS, self.server.address))
                words[place] = str(copy)
        return self.run(where, ["env", *words], line)


def check_blocks(every: list[Block], runner: Runner) -> Iterator[str | None]:
    for block in every:
        if not block.language:
            yield f"{block.where()}: the block has no language, or no closing fence"
        if block.file:
            # Skip the file's header comment and the blank line after it.
            shown = (ROOT / block.file).read_text().split("\n", 2)[2]
            if shown.strip() != block.text.strip():
                yield f"{block.where()}: the block differs from {block.file}"
        if block.language == "python" and (block.page.parent in (DOCS, ROOT) or block.page.name == "SEQUENCER.md"):
            yield runner.python(block)
        if block.language == "toml" and block.page.parent == DOCS and not block.text.startswith("[dependencies]"):
            yield runner.settings(block)
        if block.language == "nginx":
            yield runner.nginx(block)
        if block.text.startswith("$ openssl req") and block.page.name == "security.md":
            yield runner.certificate(block)
        if block.language == "console":
            for line in block.text.splitlines():
                if line.startswith("$ "):
                    yield (runner.line if block.page.name == "start.md" else runner.parse)(block.where(), line[2:])


def check_text(pages: list[Path]) -> list[str]:
    """The findings of all checks that need no server."""
    wrong = [*check_links(pages), *check_summary(), *check_messages(), *check_rows(), *check_charts()]
    return [*wrong, *check_tables(pages), *check_subjects(), *check_languages(), *check_remedies(pages)]


def check_examples(every: list[Block], binary: Path, with_cargo: bool) -> list[str]:
    """Starts both servers on the addresses that the pages name, and tries the blocks with them."""
    wrong: list[str] = []
    with tempfile.TemporaryDirectory(prefix="seriatim-docs-") as name:
        directory = Path(name)
        server = Server(binary, directory / "data", address=ADDRESS).start()
        try:
            runner = Runner(binary, server, directory, with_cargo)
            with TableServer(binary, directory / "tables", address=TABLES_ADDRESS).start():
                wrong += filter(None, check_blocks(every, runner))
            for file, config in SETTINGS.items():
                wrong += filter(None, [runner.run(file, [str(binary), *config, "check", file], "config check")])
        finally:
            code = server.stop(signal.SIGINT)
        if code != 0:
            wrong.append(f"the server exited with {code}: {server.log.read_text()}")
    return wrong


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seriatim", type=Path, default=ROOT / "target/release/seriatim", help="the binary to run")
    parser.add_argument("--cargo", action="store_true", help="also run the commands that build with cargo")
    parser.add_argument("--text", action="store_true", help="check only the text, which needs no binary")
    arguments = parser.parse_args()
    binary = arguments.seriatim.resolve()
    if not arguments.text and not binary.exists():
        parser.error(f"{binary} does not exist: build it with `cargo build --release`, or name one with --seriatim")

    pages = sorted([*DOCS.glob("*.md"), *ROOT.glob("packaging/**/*.md")]) + [ROOT / name for name in OTHERS]
    every = [block for page in pages for block in blocks(page)]
    wrong = check_text(pages)
    if not arguments.text:
        wrong += check_examples(every, binary, arguments.cargo)
    for line in wrong:
        print(line, file=sys.stderr)
    print(f"{len(pages)} pages, {len(every)} blocks: {len(wrong) or 'nothing'} wrong")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
