#!/usr/bin/env python3
"""Runs every scenario with every client, and prints the table. Exit code 1 if one fails.

SERIATIM_BIN names the server's binary; the default is target/debug/seriatim.
"""

import argparse
import asyncio
import contextlib
import sys
import tempfile
import time
import traceback
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients/python"))  # The driver uses its encoders.

import conformance.scenarios  # noqa: F401
from conformance.adapter import BOTH_APIS, BOTH_TABLE_APIS, LANGUAGES, Adapter, build
from conformance.scenario import SCENARIOS, Scenario, Stage
from conformance.servers import Shared

SCENARIO_SECONDS = 90


async def perform(scenario: Scenario, language: str, shared: Adapter, futures: bool, servers: Shared) -> str | None:
    """What went wrong, or None."""
    adapter = await Adapter.start(language) if scenario.alone else shared
    with tempfile.TemporaryDirectory(prefix="seriatim-suite-") as directory:
        stage = Stage(language, adapter, futures, Path(directory), servers)
        task = asyncio.create_task(scenario.function(stage))
        try:
            done, _ = await asyncio.wait([task], timeout=SCENARIO_SECONDS)
            task.cancel()
            await task
            return None
        except (Exception, asyncio.CancelledError) as error:
            places = [
                place for place in traceback.extract_tb(error.__traceback__) if "scenarios" in Path(place.filename).parts
            ]
            where = ", ".join(f"{Path(place.filename).name}:{place.lineno}" for place in places)
            what = f"{type(error).__name__}: {error}" if done else f"no end after {SCENARIO_SECONDS} s"
            return f"{'with futures, ' * futures}{where}: {what[:1000]}"
        finally:
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(stage.close_clients(), 10)
            await stage.stop_servers()
            if scenario.alone:
                await adapter.kill()


async def run(
    scenarios: list[Scenario], languages: list[str], jobs: int, directory: Path
) -> dict[tuple[str, str], list[str | None]]:
    """For each scenario and language, the result with each API."""
    adapters = {language: await Adapter.start(language) for language in languages}
    results: dict[tuple[str, str], list[str | None]] = {}
    slots, servers = asyncio.Semaphore(jobs), Shared(directory)
    to_repeat: list[tuple[Scenario, str, bool, str]] = []

    async def one(scenario: Scenario, language: str, futures: bool) -> None:
        async with slots:
            result = await perform(scenario, language, adapters[language], futures, servers)
        if result and scenario.timed:
            to_repeat.append((scenario, language, futures, result))
        else:
            results.setdefault((scenario.name, language), []).append(result)

    async def repeat(scenario: Scenario, language: str, futures: bool, result: str | None) -> None:
        """Runs after all other scenarios, whose load may have been the cause of the failure."""
        for _ in range(2):
            if result:
                print(f"{language}, {scenario.name}: repeated after {result}", file=sys.stderr)
                result = await perform(scenario, language, adapters[language], futures, servers)
        results.setdefault((scenario.name, language), []).append(result)

    def apis(scenario: Scenario, language: str) -> list[bool]:
        if language not in scenario.languages:
            return []
        both = BOTH_TABLE_APIS if scenario.name.startswith("table ") else BOTH_APIS
        return [scenario.futures] if scenario.futures is not None else [False, True] if language in both else [False]

    try:
        await asyncio.gather(*(one(each, name, api) for each in scenarios for name in languages for api in apis(each, name)))
        for failed in to_repeat:
            await repeat(*failed)
    finally:
        await servers.kill()
        for adapter in adapters.values():
            await adapter.kill()
    return results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", nargs="+", choices=LANGUAGES, default=list(LANGUAGES))
    parser.add_argument("--only", nargs="+", default=[""], metavar="TEXT", help="the scenarios whose names contain a text")
    parser.add_argument("--jobs", type=int, default=12, help="scenarios that run at once")
    parser.add_argument("--no-build", action="store_true", help="use the adapters that are in target/clients")
    arguments = parser.parse_args()
    scenarios = [each for each in SCENARIOS if any(text.replace("_", " ") in each.name for text in arguments.only)]
    if not scenarios:
        parser.error("no scenario has such a name")
    for language in [] if arguments.no_build else arguments.clients:
        build(language)
    start = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="seriatim-suite-") as directory:
        results = asyncio.run(run(scenarios, arguments.clients, arguments.jobs, Path(directory)))

    width = max(len(scenario.name) for scenario in scenarios)
    print(" " * width + "".join(f"{language:>8}" for language in arguments.clients))
    for scenario in scenarios:
        row = [results.get((scenario.name, language)) for language in arguments.clients]
        print(
            f"{scenario.name:{width}}"
            + "".join(f"{'-' if cell is None else 'FAILED' if any(cell) else 'ok':>8}" for cell in row)
        )
    failures = [f"{language}, {name}: {why}" for (name, language), cell in sorted(results.items()) for why in cell if why]
    print(*failures, sep="\n", end="\n" * bool(failures))
    runs, minutes = sum(map(len, results.values())), (time.monotonic() - start) / 60
    print(
        f"{len(scenarios)} scenarios, {runs} runs, {len(failures)} failed, {minutes:.1f} minutes; -: the language has no such thing"
    )
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
