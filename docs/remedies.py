"""Checks that the first remedy which an operator finds for a loss is the one that loses least.

A restore gives up all commits since the backup, while most losses have a remedy that gives up none. So the table at the top of
`backup.md` chooses the remedy, and other pages link to that table. No page has an operator destroy data before its replacement is verified.
"""

import re
from collections.abc import Iterator
from pathlib import Path

from readability import prose

# Words of each loss, and of its best remedy. An operator takes the first row that fits, so the restore comes last.
BEST_REMEDIES = {
    "wrong delete": "`tables put-back`",
    "a block": "`tables rebuild`",
    "a store": "`tables rebuild`",
    "one member": "empty directory",
    "majority": "compare survivor, stores and backup",
    "sequencer's log": "`wal verify`",
    "stores are intact": "`tables salvage`",
    "everything": "`tables restore`",
}
# A migration and the way back to an earlier release have no other remedy than a restore.
PAGES_THAT_MAY_RESTORE = ("SUMMARY.md", "backup.md", "restore.md", "upgrading.md")
ADVICE_TO_RESTORE = re.compile(
    r"(?<!\ba )\brestore (?!of )(?:[\w']+ ){1,4}backup\b|\(restore\.md\)|\$ seriatim tables restore",
    re.IGNORECASE,
)
# A data directory or a damaged file may hold the last copy of some commits, so an operator moves it aside.
ADVICE_TO_DESTROY = re.compile(
    r"\b(?:empty|wipe) (?:the|their|its|all|that|this) (?:[\w']+ ){0,2}(?:director|store)"
    r"|\bdelete (?:that file from the archive|its PersistentVolumeClaim)|\bdeletes the history",
    re.IGNORECASE,
)
SAFEGUARD = re.compile(r"verify the backup|tables backups \S+ --verify|\bRetain\b", re.IGNORECASE)


def check_table_of_losses(page: Path) -> Iterator[str]:
    introduction = prose(page).split("\n## ")[0]
    rows = re.findall(r"^\| (.+?) \| (.+?) \| .+ \|$", introduction, re.MULTILINE)[1:]
    if len(rows) != len(BEST_REMEDIES):
        yield f"{page.name} must begin with a table of {len(BEST_REMEDIES)} losses, each with its remedy and its cost"
        return
    for (loss, remedy), (expected_loss, best_remedy) in zip(rows, BEST_REMEDIES.items()):
        if expected_loss not in loss or best_remedy not in remedy:
            yield f"{page.name}: in place of the row '{loss}', expected '{expected_loss}' with the remedy {best_remedy}"


def check_section(page: Path, section: str) -> Iterator[str]:
    if page.name not in PAGES_THAT_MAY_RESTORE:
        for advice in ADVICE_TO_RESTORE.findall(section):
            yield f"{page.name}: '{advice}': another remedy may lose less, so link to the top of backup.md"
    for advice in ADVICE_TO_DESTROY.finditer(section):
        if not SAFEGUARD.search(section[: advice.start()]):
            yield f"{page.name}: '{advice[0]}…': verify the backup first, or move the data aside"


def check_remedies(pages: list[Path]) -> Iterator[str]:
    for page in pages:
        if page.name == "backup.md":
            yield from check_table_of_losses(page)
        for section in page.read_text().split("\n##"):
            yield from check_section(page, " ".join(section.split()))
