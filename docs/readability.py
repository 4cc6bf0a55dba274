"""The rules that keep the handbook readable, as far as a program can check them. `check.py` reports what these functions yield."""

import re
from collections.abc import Iterator
from pathlib import Path

DOCS = Path(__file__).resolve().parent
LANGUAGE_PAGES = {"python.md": "python", "java.md": "java", "go.md": "go", "node.md": "(js|ts)", "rust.md": "rust"}
# The parts of SUMMARY.md that a user of tables reads, and the subjects that have pages of their own instead.
PARTS_FOR_TABLES = ("Deciding", "Writing an application")
SPECIAL_SUBJECTS = re.compile(r"write\s+pointer|earlier\s+release", re.IGNORECASE)
TABLE_SHARE_MAX = 0.2


def prose(page: Path) -> str:
    """A page without its blocks."""
    return re.sub(r"^ *```.*?^ *```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def pages_by_part() -> dict[str, list[Path]]:
    parts = (DOCS / "SUMMARY.md").read_text().split("\n# ")[1:]
    return {part.splitlines()[0]: [page for page in sorted(DOCS.glob("*.md")) if f"({page.name})" in part] for part in parts}


def table_share() -> float:
    """The share of the text outside the reference pages that is in tables. Code blocks do not count as text."""
    pages = [page for part, pages in pages_by_part().items() if part != "Looking up" for page in pages]
    lines = [line for page in pages for line in prose(page).splitlines()]
    return sum(len(line) for line in lines if line.startswith("|")) / sum(map(len, lines))


def check_tables(pages: list[Path]) -> Iterator[str]:
    """Reports too many tables, and rows with another number of cells than their header, which belong to another table."""
    if table_share() > TABLE_SHARE_MAX:
        yield f"{table_share():.0%} of the handbook is in tables: move reasons and explanations into paragraphs"
    for page in pages:
        for table in re.findall(r"(?:^\|.*\n)+", prose(page), re.MULTILINE):
            header, *rows = table.replace("\\|", "").splitlines()
            for row in rows:
                if row.count("|") != header.count("|"):
                    yield f"{page.name}: this row does not have the cells of its header: {row[:60]}"


def check_subjects() -> Iterator[str]:
    """Reports a special subject on a page for users of tables. A paragraph that links to the subject's own page may name it."""
    for part in PARTS_FOR_TABLES:
        for page in pages_by_part()[part]:
            for paragraph in [] if page.name == "concepts.md" else prose(page).split("\n\n"):
                found = SPECIAL_SUBJECTS.search(paragraph)
                if found and not re.search(r"\]\((sequencer|upgrading)\.md", paragraph):
                    yield f"{page.name}: `{found[0]}` belongs in sequencer.md or upgrading.md"


def sections_with_examples(page: str) -> list[tuple[str, bool]]:
    """Each main heading of a language's page, and whether its section has an example in that language."""
    # A `###` section is about a habit of that language alone, such as Python's asyncio.
    sections = [section.split("\n### ")[0] for section in (DOCS / page).read_text().split("\n## ")[1:]]
    return [(section.splitlines()[0], bool(re.search(f"\n```{LANGUAGE_PAGES[page]}", section))) for section in sections]


def check_languages() -> Iterator[str]:
    """Reports a section or an example that not all five languages have."""
    expected = sections_with_examples("python.md")
    for page in LANGUAGE_PAGES:
        if sections_with_examples(page) != expected:
            yield f"{page}: its sections, and which have examples, differ from python.md: {sections_with_examples(page)}"
