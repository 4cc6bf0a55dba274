#!/usr/bin/env python3
"""Draws the charts of `RESULTS.md` and `docs/benchmarks.md` from the tables of `RESULTS.md`, into `docs/images`.

`docs/check.py` fails if a chart is stale.

With `--tables` it first copies the tables of a benchmark's output into the page, each over the one with the same header:

    seriatim bench workloads | perf/charts.py --tables

`measure.py` does that for every section.
"""

import argparse
import math
import re
import sys
from datetime import date
from html import escape
from pathlib import Path
from typing import Iterator, NamedTuple, Optional

ROOT = Path(__file__).resolve().parents[1]
PAGE, IMAGES = ROOT / "perf/RESULTS.md", ROOT / "docs/images"
# In pixels: the picture's width, the ends of the axis, the top of the first row, and the height of each.
WIDTH, LEFT, RIGHT, TOP, ROW = 900, 400, 860, 64, 19
BLUE, ORANGE, GREY = "#1f6fb5", "#c8500a", "#555"


class Point(NamedTuple):
    """A row of a chart, on a logarithmic axis."""

    label: str
    value: float
    line: tuple[float, float]
    is_blue: bool
    target: Optional[float] = None


def table(header: str) -> list[list[str]]:
    """The cells of the table whose header starts with this text."""
    page = PAGE.read_text()
    lines = page[page.index(header) :].split("\n\n")[0].splitlines()[2:]
    return [[cell.strip(" *").replace("`", "") for cell in line.split("|")[1:-1]] for line in lines]


def with_tables(page: str, output: str, day: Optional[date] = None) -> str:
    r"""The page with the output's tables, and the date below each. Tables with the same header are joined.

    >>> page = "|a|\n|-|\n|0|\n\nMeasured on 2001-01-01.\n\nText\n"
    >>> with_tables(page, "|a|\n|-|\n|1|\nremark\n|a|\n|-|\n|2|\n", date(2002, 2, 2))
    '|a|\n|-|\n|1|\n|2|\n\nMeasured on 2002-02-02.\n\nText\n'
    >>> with_tables(page, "|b|\n|-|\n|1|\n")
    Traceback (most recent call last):
    ValueError: the page has no table with this header, and is unchanged: |b|
    """
    tables: dict[str, str] = {}
    for header, rule, rows in re.findall(r"^(\|.*)\n(\|.*\n)((?:\|.*\n)+)", output, re.MULTILINE):
        tables[header] = tables.get(header, rule) + rows
    if not tables or "FAILED" in output:
        raise ValueError("the input has no table of a run that passed: the page is unchanged")
    for header, rows in tables.items():
        old = re.search(rf"^{re.escape(header)}\n(?:\|.*\n)+(?:\nMeasured on .*\n)?", page, re.MULTILINE)
        if not old:
            raise ValueError(f"the page has no table with this header, and is unchanged: {header}")
        page = page.replace(old[0], f"{header}\n{rows}\nMeasured on {day or date.today()}.\n")
    return page


def targets() -> Iterator[Point]:
    for name, what, _, _, ratio, target, verdict, _ in table("| | benchmark |"):
        median, low, high = map(float, re.findall(r"[\d.]+", ratio))
        yield Point(f"{name}: {what} ({target})", median, (low, high), verdict == "met", float(target.split()[1]))


def other_systems() -> Iterator[Point]:
    for other, ours, load, _, _, ratio, *_ in table("| other system | Seriatim |"):
        yield Point(f"{other} / {ours}, {load}", float(ratio), (1, float(ratio)), float(ratio) >= 1)


def workloads() -> Iterator[Point]:
    for name, direct, logged, *_ in table("| workload | direct,"):
        for kind, rate in ("direct", direct), ("logged", logged):
            median, low, high = map(float, re.findall(r"[\d.]+", rate))
            yield Point(f"{name}, {kind}", median, (low, high), kind == "logged")


def chart(title: str, legend: str, ticks: list[float], points: list[Point]) -> str:
    """An SVG with a row for each point. The axis spans the ticks and all lines."""
    # A figure that was rounded to zero has no logarithm, and is drawn at the left end.
    ends = [*ticks, *(end for point in points for end in point.line if end)]
    low, high, bottom = min(ends), max(ends), TOP + ROW * len(points)

    def x(value: float) -> int:
        return round(LEFT + (RIGHT - LEFT) * math.log(max(value, low) / low) / math.log(high / low))

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {bottom}" font-family="sans-serif" font-size="11">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        f'<text x="12" y="20" font-size="14" font-weight="bold">{title}</text>',
        f'<text x="12" y="36" fill="{GREY}">{legend}</text>',
    ]
    for tick in ticks:
        parts.append(f'<path d="M{x(tick)} {TOP - 6}V{bottom}" stroke="{GREY if tick == 1 else "#ddd"}"/>')
        parts.append(f'<text x="{x(tick)}" y="{TOP - 11}" text-anchor="middle">{tick:g}</text>')
    for row, point in enumerate(points):
        y, colour = TOP + ROW * row + 4, BLUE if point.is_blue else ORANGE
        parts.append(f'<text x="{LEFT - 10}" y="{y + 4}" text-anchor="end">{escape(point.label)}</text>')
        parts.append(f'<path d="M{x(point.line[0])} {y}H{x(point.line[1])}" stroke="{colour}" stroke-width="3" opacity=".4"/>')
        parts.append(f'<circle cx="{x(point.value)}" cy="{y}" r="4" fill="{colour}"/>')
        if point.target:
            parts.append(f'<path d="M{x(point.target)} {y - 7}v14" stroke="#000" stroke-width="2"/>')
    return "\n".join([*parts, "</svg>\n"])


def drawn() -> Iterator[tuple[Path, str]]:
    """Each chart's file, and what it should contain."""
    title = "Each benchmark divided by its baseline"
    legend = "Dot: median. Line: range of the rounds. Black mark: target. Blue: met. Orange: missed."
    yield IMAGES / "targets.svg", chart(title, legend, [0.1, 0.2, 0.5, 1, 2, 5], list(targets()))
    title = "Seriatim's rate divided by that of other systems"
    legend = "Rows: other system / Seriatim's operation, connections x depth. Blue: Seriatim is faster. Orange: slower."
    yield IMAGES / "other-systems.svg", chart(title, legend, [0.5, 1, 2, 5, 10, 20, 50, 100], list(other_systems()))
    title = "Transactions a second on one Redis"
    legend = "Dot: median. Line: quartiles. Orange: a direct database. Blue: a logged one."
    yield IMAGES / "workloads.svg", chart(title, legend, [300, 1_000, 3_000, 10_000, 30_000], list(workloads()))


def write(page: str) -> None:
    """Writes the page and its charts."""
    PAGE.write_text(page)
    for file, text in drawn():
        file.write_text(text)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tables", action="store_true", help="first copy the tables on standard input into the page")
    copies = parser.parse_args().tables
    output = sys.stdin.read() if copies else ""
    print(output, end="")  # Its other lines describe the run.
    try:
        write(with_tables(PAGE.read_text(), output) if copies else PAGE.read_text())
    except ValueError as error:
        sys.exit(str(error))
