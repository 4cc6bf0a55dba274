#!/usr/bin/env python3
"""Turns the output of `seriatim bench tables -o json`, on standard input, into the tables of `RESULTS.md`:

perf/table_report.py < tables.json | perf/charts.py --tables
"""

import itertools
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any

sys.path.insert(1, str(Path(__file__).resolve().parents[1]))
from perf.rounds import Figures, header, medians, ratios, row, steal, with_range

Result = dict[str, Any]
"""One setup in one cell, with one number of callers."""

SETUPS = {"embedded": "embedded", "valkey": "on Valkey", "postgres": "on PostgreSQL"}
TABLES = "cached", "uncached", "accounts"
OPERATIONS = "get", "put", "transfer", "scan", "reverse-scan"
COLUMNS = {"get": "get", "put": "put", "transfer": "transfer", "scan": "scan", "overwritten-scan": "scan of overwritten rows"}
"""The cells in the table of targets, with their titles. The cell "depth" is a row of its own, with only a transfer."""
SERVERS = "tables_us", "sequencer_us", "stores_us"


def verdict(result: Result) -> str:
    """
    >>> rounds = {role: [{"per_second": rate}] for role, rate in (("before", 1), ("seriatim", 6), ("baseline", 2))}
    >>> verdict({"rounds": rounds, "ratio": 3, "target": 4, "met": False})
    '0.50 → **3.00** (≥ 4: missed)'
    >>> verdict({"rounds": {}, "ratio": 3, "target": None})
    '**3.00**'
    """
    rounds, text = result["rounds"], f"**{result['ratio']:.2f}**"
    if "before" in rounds:
        text = f"{median(ratios(rounds['before'], rounds['baseline'])):.2f} → {text}"
    if result["target"] is not None:
        text += f" (≥ {result['target']}: {'met' if result['met'] else 'missed'})"
    return text


def targets(results: list[Result]) -> Iterator[str]:
    rows: dict[tuple[str, str], dict[str, str]] = {}
    for result in sorted(results, key=lambda each: (each["cell"] == "depth", -each["callers"])):
        is_depth = result["cell"] == "depth"
        callers, column = ("at full depth", "transfer") if is_depth else (str(result["callers"]), result["cell"])
        if column in COLUMNS and result["ratio"] is not None:
            rows.setdefault((callers, result["setup"]), {})[column] = verdict(result)
    if rows:
        yield row("callers", "setup", *COLUMNS.values())
        yield "|---" * (2 + len(COLUMNS)) + "|"
        for (callers, setup), cells in rows.items():
            yield row(callers, SETUPS[setup], *(cells.get(column, "-") for column in COLUMNS))
        yield ""


def cpu(turns: list[Figures]) -> str:
    """
    >>> cpu([{"client_us": 1, "tables_us": 2, "sequencer_us": 3, "stores_us": 4}]), cpu([{"client_us": 1, "stores_us": 4}])
    ('1, 2 + 3 + 4', '1, 4')
    """
    return f"{medians(turns, 'client_us')}, {' + '.join(medians(turns, name) for name in SERVERS if name in turns[0])}"


def beside(ours: list[Figures], theirs: list[Figures] | None) -> list[str]:
    """The figures of a row of the details."""
    if theirs is None:
        return [medians(ours, "per_second"), "-", "-", "-", medians(ours, "p99_us"), cpu(ours), steal(ours)]
    return [
        medians(ours, "per_second"),
        medians(theirs, "per_second"),
        with_range(ratios(ours, theirs)),
        f"{median(ratios(ours, theirs, 'load_only')):.2f}",
        f"{medians(ours, 'p99_us')}, {medians(theirs, 'p99_us')}",
        f"{cpu(ours)}; {cpu(theirs)}",
        steal(ours, theirs),
    ]


def details(results: list[Result]) -> Iterator[str]:
    def order(result: Result) -> tuple[int, int, int]:
        """`charts.py` takes the first row of a setup for the cached table."""
        return result["callers"], TABLES.index(result["table"]), OPERATIONS.index(result["operation"])

    if not results:
        return
    rates = "callers | rows | operation | setup | Seriatim, per second | store alone | ratio (range) | ratio, load only"
    yield header(f"{rates} | p99 of both, µs | CPU of client, servers, µs: Seriatim; store alone")
    for result, role in itertools.product(sorted(results, key=order), ("before", "seriatim")):
        rounds, setup = result["rounds"], SETUPS[result["setup"]] + ", before" * (role == "before")
        if role in rounds:
            yield row(
                result["callers"], result["table"], result["operation"], setup, *beside(rounds[role], rounds.get("baseline"))
            )
    yield ""


def readme_example(result: Result) -> Iterator[str]:
    turns = result["rounds"]["seriatim"]
    yield header("`pay` calls a second | p50, µs | p99, µs")
    yield row(*(medians(turns, name) for name in ("per_second", "p50_us", "p99_us")), steal(turns))
    yield ""


def remarks(report: dict[str, Any]) -> Iterator[str]:
    for side, peak in report["peak_memory_mib"].items():
        last = report["last_memory_mib"][side]
        yield f"{side}: the table server had at most {peak:.0f} MiB, loading included, and {last:.0f} MiB at the end."
    for side, micros in report["late_us_per_row"].items():
        yield f"{side}: has no flag for the snapshot age, so each written row is charged the mean of its late work, {micros:.1f} µs."
    for wrong in report["wrong_sums"]:
        yield f"FAILED: the sum of the table {wrong} is wrong."
    settings = report["settings"]
    yield f"Medians of {settings['rounds']} rounds of {settings['secs']} s. The run took {report['seconds']:.0f} s."


def markdown(report: dict[str, Any]) -> str:
    results = [result for result in report["results"] if result["cell"] != "readme"]
    examples = (line for result in report["results"] if result["cell"] == "readme" for line in readme_example(result))
    return "\n".join([*targets(results), *details(results), *examples, *remarks(report)])


if __name__ == "__main__":
    print(markdown(json.load(sys.stdin)))
