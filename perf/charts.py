#!/usr/bin/env python3
"""Draws the charts of `RESULTS.md` and `docs/benchmarks.md` from the tables of `RESULTS.md`, into `docs/images`.

`docs/check.py` fails if a chart is stale.

With `--tables` it first copies the tables of a benchmark's output into the page, each over the one with the same header:

    seriatim bench tables | perf/charts.py --tables

`measure.py` does that for every section.
"""

import argparse
import math
import re
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from datetime import date
from html import escape
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]
PAGE, IMAGES = ROOT / "perf/RESULTS.md", ROOT / "docs/images"
# In pixels: the picture's width, the ends of the axis, the top of the first row, and the height of each.
WIDTH, LEFT, RIGHT, TOP, ROW = 900, 400, 860, 64, 19
BLUE, ORANGE, GREY = "#1f6fb5", "#c8500a", "#555"
# In pixels, for the charts with bars: the picture's width, the space for a bar's label and for its figure, and a bar's height.
BARS_WIDTH, LABEL, FIGURE, BAR = 760, 190, 70, 18
# In pixels, for the charts with lines.
PANEL_TOP, PANEL_BOTTOM = 80, 280


class Point(NamedTuple):
    """A row of a chart, on a logarithmic axis."""

    label: str
    value: float
    line: tuple[float, float]
    is_blue: bool
    target: float | None = None


class Bar(NamedTuple):
    """A bar of a chart. The bars of Seriatim are blue."""

    label: str
    rates: list[int]
    """One for each column of the chart."""


def table(header: str) -> list[list[str]]:
    """The cells of the table whose header starts with this text."""
    page = PAGE.read_text()
    lines = page[page.index(header) :].split("\n\n")[0].splitlines()[2:]
    return [[cell.strip(" *").replace("`", "") for cell in line.split("|")[1:-1]] for line in lines]


def with_tables(page: str, output: str, day: date | None = None) -> str:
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


def rate(cell: str) -> int:
    """
    >>> rate("20 400"), rate("62.4")
    (20400, 62)
    """
    return round(number(cell))


def tables(callers: int) -> Iterator[tuple[str, list[Bar]]]:
    """A group of bars for each operation, with the columns "cached" and "uncached"."""
    rows = [row for row in table("| callers | rows | operation |") if row[0] == str(callers)]
    for operation in "get", "put", "transfer", "scan":
        ours: dict[str, list[int]] = defaultdict(list)
        alone: dict[str, list[int]] = defaultdict(list)
        for _, _, name, setup, seriatim, store, *_ in rows:
            if name == operation:
                ours[setup].append(rate(seriatim))
                alone[setup].append(rate(store))
        bars = [Bar("Seriatim, embedded", ours["embedded"])]
        for store in "PostgreSQL", "Valkey":
            bars += [Bar(f"Seriatim on {store}", ours[f"on {store}"]), Bar(f"{store} alone", alone[f"on {store}"])]
        yield "scan of 50 rows" if operation == "scan" else operation, bars


def sequencer() -> Iterator[tuple[str, list[Bar]]]:
    """A group of bars for each load. Seriatim was measured beside each system, and its bar has the lowest of those rates."""
    systems = "Redis Lua, synced", "etcd put, synced", "Tephra, not synced", "Omid, low latency"
    for load, title in ("1 x 1", "1 in flight"), ("64 x 1", "64 in flight"), ("16 x 64", "1 024 in flight"):
        rows = [row for row in table("| other system | Seriatim |") if row[0] in systems and row[2] == load]
        ours = Bar("Seriatim, synced", [min(rate(row[4]) for row in rows)])
        yield title, [ours, *(Bar(row[0], [rate(row[3])]) for row in rows)]


def ledger() -> Iterator[tuple[str, list[Bar]]]:
    """A group of bars for each number of callers, with the columns "any account" and "one hot account"."""
    rates = {(callers, system): rate(cell) for callers, system, cell, *_ in table("| callers | system |")}
    for callers in "64", "1 024":
        systems = "Seriatim", "TigerBeetle", "Valkey", "Tarantool", "PostgreSQL"
        yield f"{callers} callers", [Bar(name, [rates[callers, name], rates[f"{callers}, hot", name]]) for name in systems]


class Axis(NamedTuple):
    """The horizontal axis of a panel. It starts at 0, and has a mark at each whole number."""

    label: str
    positions: list[float]


def number(cell: str) -> float:
    """
    >>> number("1 200"), number("0.45")
    (1200.0, 0.45)
    """
    return float(cell.replace(" ", ""))


def overload_chart() -> str:
    """Two panels over the same offered loads: the commits on a linear scale, and their p99 on a logarithmic scale."""
    rows = table("| load, of the closed-loop rate |")
    loads = Axis("offered load, times the closed-loop rate", [number(row[0]) for row in rows])
    commits, p99s = [number(row[2]) / 1e6 for row in rows], [number(row[3]) for row in rows]
    ticks = [step / 2 for step in range(math.ceil(2 * max(commits)) + 1)]
    parts = panel(0, "million commits a second", loads, commits, ticks, float)
    parts += panel(BARS_WIDTH // 2, "p99 of a commit, ms", loads, p99s, [1, 10, 100, 1000], math.log)
    legend = "The p99 leaves out the wait for a begin."
    return picture(BARS_WIDTH, PANEL_BOTTOM + 48, 13, "A sequencer under rising load", legend, parts)


def panel(
    offset: int, heading: str, axis: Axis, values: list[float], ticks: list[float], scale: Callable[[float], float]
) -> list[str]:
    """The axes and the line of one panel, with a value for each position. A value beyond the ticks is drawn at the edge."""
    left, right = offset + 56, offset + BARS_WIDTH // 2 - 20
    end = axis.positions[-1]

    def x(position: float) -> int:
        return round(left + (right - left) * position / end)

    def y(value: float) -> int:
        share = (scale(min(max(value, ticks[0]), ticks[-1])) - scale(ticks[0])) / (scale(ticks[-1]) - scale(ticks[0]))
        return round(PANEL_BOTTOM - (PANEL_BOTTOM - PANEL_TOP) * share)

    parts = [f'<text x="{left}" y="{PANEL_TOP - 12}" font-weight="bold">{heading}</text>']
    for tick in ticks:
        parts.append(f'<path d="M{left} {y(tick)}H{right}" stroke="#ddd"/>')
        parts.append(f'<text x="{left - 6}" y="{y(tick) + 4}" text-anchor="end">{tick:g}</text>')
    for mark in range(math.floor(end) + 1):
        parts.append(f'<text x="{x(mark)}" y="{PANEL_BOTTOM + 18}" text-anchor="middle">{mark}</text>')
    parts.append(f'<text x="{x(end / 2)}" y="{PANEL_BOTTOM + 36}" text-anchor="middle" fill="{GREY}">{axis.label}</text>')
    points = [(x(position), y(value)) for position, value in zip(axis.positions, values)]
    line = " ".join(f"{across},{down}" for across, down in points)
    parts.append(f'<polyline points="{line}" fill="none" stroke="{BLUE}" stroke-width="2"/>')
    parts += [f'<circle cx="{across}" cy="{down}" r="3" fill="{BLUE}"/>' for across, down in points]
    return parts


def picture(width: int, height: int, font_size: int, title: str, legend: str, parts: list[str]) -> str:
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="{font_size}">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        f'<text x="12" y="20" font-size="{font_size + 3}" font-weight="bold">{title}</text>',
        f'<text x="12" y="{25 + font_size}" fill="{GREY}">{legend}</text>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])


def bar_chart(title: str, columns: list[str], groups: Iterable[tuple[str, list[Bar]]]) -> str:
    """An SVG with a linear scale for each group, and the rate beside each bar."""
    parts, y, width = [], 46, (BARS_WIDTH - LABEL) // len(columns)
    for name, bars in groups:
        parts.append(f'<path d="M12 {y}H{BARS_WIDTH - 12}" stroke="#ddd"/>')
        parts.append(f'<text x="12" y="{y + BAR}" font-weight="bold">{name}</text>')
        for column, heading in enumerate(columns):
            parts.append(f'<text x="{LABEL + column * width}" y="{y + BAR}" fill="{GREY}">{heading}</text>')
        y += BAR + 6
        longest = max(max(bar.rates) for bar in bars)
        for bar in bars:
            colour = BLUE if bar.label.startswith("Seriatim") else "#aaa"
            parts.append(f'<text x="{LABEL - 10}" y="{y + 12}" text-anchor="end">{escape(bar.label)}</text>')
            for column, value in enumerate(bar.rates):
                x, length = LABEL + column * width, max(1, round((width - FIGURE) * value / longest))
                parts.append(f'<rect x="{x}" y="{y}" width="{length}" height="{BAR - 4}" fill="{colour}"/>')
                parts.append(f'<text x="{x + length + 5}" y="{y + 12}">{f"{value:,}".replace(",", " ")}</text>')
            y += BAR
        y += 6
    return picture(BARS_WIDTH, y, 13, title, "Longer is faster. Each group has its own scale.", parts)


def chart(title: str, legend: str, ticks: list[float], points: list[Point]) -> str:
    """An SVG with a row for each point. The axis spans the ticks and all lines."""
    # A figure that was rounded to zero has no logarithm, and is drawn at the left end.
    ends = [*ticks, *(end for point in points for end in point.line if end)]
    low, high, bottom = min(ends), max(ends), TOP + ROW * len(points)

    def x(value: float) -> int:
        return round(LEFT + (RIGHT - LEFT) * math.log(max(value, low) / low) / math.log(high / low))

    parts = []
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
    return picture(WIDTH, bottom, 11, title, legend, parts)


def drawn() -> Iterator[tuple[Path, str]]:
    """Each chart's file, and what it should contain."""
    columns = ["10 000 rows, cached", "500 000 rows, mostly not cached"]
    yield IMAGES / "tables-1.svg", bar_chart("Operations a second, one caller", columns, tables(1))
    yield IMAGES / "tables-64.svg", bar_chart("Operations a second, 64 callers", columns, tables(64))
    columns = ["any account pays", "one account pays all"]
    yield IMAGES / "ledger.svg", bar_chart("Durable transfers a second in a ledger", columns, ledger())
    yield IMAGES / "sequencer.svg", bar_chart("Commits a second", [""], sequencer())
    yield IMAGES / "overload.svg", overload_chart()
    title = "Each benchmark divided by its baseline"
    legend = "Dot: median. Line: range of the rounds. Black mark: target. Blue: met. Orange: missed."
    yield IMAGES / "targets.svg", chart(title, legend, [0.1, 0.2, 0.5, 1, 2, 5], list(targets()))
    title = "Seriatim's rate divided by that of other systems"
    legend = "Rows: other system / Seriatim's operation, connections x depth. Blue: Seriatim is faster. Orange: slower."
    yield IMAGES / "other-systems.svg", chart(title, legend, [0.5, 1, 2, 5, 10, 20, 50, 100], list(other_systems()))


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
