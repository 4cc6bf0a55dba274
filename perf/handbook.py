"""Tables in the form of `docs/benchmarks.md`, and their column for the host's steal, as in `src/markdown.rs`."""

from __future__ import annotations

from collections.abc import Iterable
from statistics import median

import kit

STEAL_MAX = 5
STEAL = f"steal, % (rounds over {STEAL_MAX})"


def steal_since(before: tuple[int, int]) -> float:
    """The percentage of the processors that the host has taken since this result of `kit.machine_ticks`."""
    ticks, stolen = kit.machine_ticks()
    return 100 * (stolen - before[1]) / max(1, ticks - before[0])


def disturbance(*sides: Iterable[float]) -> str:
    """The cell under `STEAL`. A round counts with the steal of its worst side.

    >>> disturbance([0, 9, 5], [1, 0, 2])
    '5.0 (1 of 3)'
    """
    rounds = [max(each) for each in zip(*sides)]
    return f"{median(rounds):.1f} ({sum(steal > STEAL_MAX for steal in rounds)} of {len(rounds)})"


def rounded(value: float) -> str:
    """Three significant digits.

    >>> rounded(2_036_000), rounded(0.5812)
    ('2 040 000', '0.581')
    """
    return f"{float(f'{value:.3g}'):,.12g}".replace(",", " ")


def with_range(ratios: list[float]) -> str:
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def row(*cells: object) -> str:
    return f"| {' | '.join(map(str, cells))} |"


def header(columns: str) -> str:
    """The start of a table with these columns, and then `STEAL`."""
    return f"{row(columns, STEAL)}\n{'|---' * (columns.count('|') + 2)}|"
