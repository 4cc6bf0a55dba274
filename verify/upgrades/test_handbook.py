"""The programs and commands in the newest release's handbook work with this tree's libraries and binary.

A program that a change breaks on purpose gets its upgrade step in `STEPS`, and `CHANGELOG.md` must have that step.
"""

import json
import os
import re
import shlex
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

import old_examples
from processes import NEW, OLD_TREE, ROOT, Case, run

# This tree's clients beside the release's pages and examples.
TREE = ROOT / "target/compat/handbook"
CLIENTS = ("clients", "formats/wire", "package.json")
PAGES = ("README.md", "docs/*.md", "client/*.md", "clients/*/*.md", "kv/README.md")
RUST_PAGES = ("kv/README.md", "client/README.md", "client/SEQUENCER.md", "docs/rust.md", "docs/embedded.md")
RUST_CRATES = (
    "seriatim_client",
    "seriatim_core",
    "seriatim_engine",
    "seriatim_kv",
    "seriatim_net",
    "signal_hook",
    "tempfile",
    "tokio",
)


class Step(NamedTuple):
    """A change that a user of the release has to make, and words of its entry in the changelog."""

    page: str
    old: str
    new: str
    entry: str


STEPS: tuple[Step, ...] = (Step("examples/shop/orders/go.mod", "go 1.21", "go 1.27", "The Go client needs Go 1.27"),)
# The page of features that are gone, and words of their entry in the changelog.
WITHDRAWN_PAGE, WITHDRAWN_ENTRY = "docs/older.md", "Direct databases and stores in layout 1 are refused"


def setUpModule() -> None:  # noqa: N802
    shutil.rmtree(TREE, ignore_errors=True)
    for name in run("git", "ls-files", "--", *CLIENTS, cwd=ROOT).splitlines():
        copy(name, ROOT)
    for pattern in PAGES:
        for page in OLD_TREE.glob(pattern):
            copy(page.relative_to(OLD_TREE), OLD_TREE)
    (TREE / WITHDRAWN_PAGE).unlink()
    shutil.copytree(OLD_TREE / "examples", TREE / "examples")
    for step in STEPS:
        text = (TREE / step.page).read_text()
        assert step.old in text, f"{step.page} of the release lacks {step.old!r}"
        (TREE / step.page).write_text(text.replace(step.old, step.new))


def copy(name: str | Path, tree: Path) -> None:
    (TREE / name).parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(tree / name, TREE / name)


def blocks(page: Path, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", page.read_text(), re.DOTALL | re.MULTILINE)


class Examples(old_examples.OldExamples):
    tree = TREE


class Pages(Case):
    def test_changelog_has_every_step(self) -> None:
        changelog = " ".join((ROOT / "CHANGELOG.md").read_text().split())
        for entry in (WITHDRAWN_ENTRY, *(step.entry for step in STEPS)):
            self.assertIn(entry, changelog)

    def test_python_programs_run(self) -> None:
        pages = [TREE / "README.md", *sorted(TREE.glob("docs/*.md")), *sorted(TREE.glob("clients/python/*.md"))]
        sequencer, tables = self.box.serve(NEW, "data"), self.box.serve_tables(NEW, self.box.new_path())
        variables = {**os.environ, "PYTHONPATH": str(ROOT / "clients/python"), "SERIATIM_BIN": str(NEW)}
        # The quick start has this command before its program.
        run(NEW, "tables", "put", "purses", "alice", 10, "--addr", tables.address)
        programs = [(page, code) for page in pages for code in blocks(page, "python")]
        self.assertGreater(len(programs), 30)
        for page, code in programs:
            program = code.replace("127.0.0.1:7600", sequencer.address).replace("127.0.0.1:7650", tables.address)
            with self.subTest(page=page.name, code=code):
                run(sys.executable, "-B", "-c", program, env=variables, cwd=self.box.directory)

    def test_commands_are_accepted(self) -> None:
        lines = {line for page in TREE.glob("docs/*.md") for block in blocks(page, "console") for line in block.splitlines()}
        commands = [found[1] for line in lines if (found := re.match(r"\$ (?:\w+=\S+ )*seriatim ([^|>\\]*)", line))]
        self.assertGreater(len(commands), 100)
        for command in commands:
            with self.subTest(command):
                run(NEW, "parse", *shlex.split(command, comments=True))

    def test_rust_programs_compile_and_run(self) -> None:
        """The pages become the documentation tests of a crate, which uses the libraries of the workspace's tests."""
        built = run("cargo", "test", "--workspace", "--no-run", "--locked", "--message-format=json", cwd=ROOT, timeout=3600)
        files = [
            (message["target"]["name"], Path(file))
            for message in map(json.loads, built.splitlines())
            for file in message.get("filenames", ())
        ]
        libraries = {name: file for name, file in files if file.suffix == ".rlib"}
        crate = self.box.directory / "handbook.rs"
        items = (
            f'#[doc = include_str!("{TREE / page}")]\npub struct Page{number};\n' for number, page in enumerate(RUST_PAGES)
        )
        crate.write_text("".join(items))
        externs = [f"--extern={name}={libraries[name]}" for name in RUST_CRATES]
        # Cargo gives each crate a directory of its own.
        search = sorted({f"-Ldependency={file.parent}" for _, file in files if file.suffix in (".rlib", ".so")})
        report = run("rustdoc", "--test", "--edition=2024", *search, *externs, crate, cwd=self.box.directory, timeout=600)
        self.assertGreater(report.count(" ... ok\n"), 30)
