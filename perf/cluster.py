#!/usr/bin/env python3
"""P20: a cluster of three in turn with a standalone server, under `seriatim bench tx`. Exit code 3 if a target is missed.

Prints a Markdown table of medians. With several binaries, such as one before and one after a change, all take turns.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "verify/kit"))
import kit  # noqa: E402

LEADER_MAX, FOLLOWER_MAX, FULL_LOAD = 1.2, 0.5, "16x64"
STEAL_MAX = 5


class Turn(NamedTuple):
    rate: float
    p99_us: float
    leader_us: float
    follower_us: float
    steal: float


def start(stack: contextlib.ExitStack, binary: Path, parent: Path, members: int) -> list[kit.Server]:
    """The first one leads."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="seriatim-bench-", dir=parent)))
    servers = [stack.enter_context(kit.Server(binary, directory / str(number), "--admin", "off")) for number in range(members)]
    servers[0].start(*(["--peers", kit.reserved_address(), "--cluster-init"] if members > 1 else []))
    for server in servers[1:]:
        server.start("--peers", kit.reserved_address(), "--join", servers[0].address).says("as a voter")
    return servers


def turn(servers: list[kit.Server], shape: str, seconds: float) -> Turn:
    leader, (connections, depth) = servers[0], shape.split("x")
    load = f"bench tx --addr {leader.address} --connections {connections} --depth {depth} --secs {seconds} --warmup-secs 0.2 -o json"
    before, (ticks, stolen) = [server.cpu_seconds() for server in servers], kit.machine_ticks()
    ran = subprocess.run([leader.binary, *load.split()], check=False, capture_output=True, text=True)
    if ran.returncode or "no longer the leader" in leader.log.read_text():
        sys.exit(f"the load has failed, or the leader has changed:\n{ran.stderr}")
    report, now = json.loads(ran.stdout), kit.machine_ticks()
    each = [(server.cpu_seconds() - used) / report["whole"]["commits"] * 1e6 for server, used in zip(servers, before)]
    return Turn(
        report["tx_per_s"],
        report["commit_us"]["p99"],
        each[0],
        median(each[1:] or [0]),
        100 * (now[1] - stolen) / (now[0] - ticks),
    )


def report(title: str, rounds: list[tuple[Turn, Turn]]) -> bool:
    """Returns True if the cluster takes more CPU time than its targets."""
    alone, cluster = (Turn(*map(median, zip(*side))) for side in zip(*rounds))
    ratios = (
        (three.rate / one.rate, three.leader_us / one.leader_us, three.follower_us / one.leader_us) for one, three in rounds
    )
    rate, leader, follower = map(median, zip(*ratios))
    disturbed = sum(max(one.steal, three.steal) > STEAL_MAX for one, three in rounds)
    line = f"| {title} | {cluster.rate:.0f} | {alone.rate:.0f} | {rate:.2f} | {cluster.p99_us:.0f}, {alone.p99_us:.0f} "
    print(f"{line}| {alone.leader_us:.3g} | {leader:.2f} | {follower:.2f} | {cluster.steal:.0f}; {disturbed} |", flush=True)
    return bool(leader > LEADER_MAX or follower > FOLLOWER_MAX)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seriatim", type=Path, nargs="+", default=[ROOT / "target/release/seriatim"], help="the binaries")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="where the servers keep their files")
    parser.add_argument("--shapes", nargs="+", default=["1x1", "64x1", FULL_LOAD], help="connections x transactions on each")
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--secs", type=float, default=1)
    arguments, missed = parser.parse_args(), False
    with contextlib.ExitStack() as stack:
        pairs = [[start(stack, binary, arguments.dir, members) for members in (1, 3)] for binary in arguments.seriatim]
        for pair in pairs:
            for servers in pair:
                # A young log fills each new segment with zeros. Later it reuses them.
                turn(servers, FULL_LOAD, 30 * arguments.secs)
        print(
            "| load | cluster, per second | standalone | ratio | p99 of both, µs | standalone's CPU, µs | leader | follower ",
            end="",
        )
        print(f"| steal, %; rounds over {STEAL_MAX} |\n" + "|---" * 9 + "|")
        for shape in arguments.shapes:
            rounds = [
                [(turn(one, shape, arguments.secs), turn(three, shape, arguments.secs)) for one, three in pairs]
                for _ in range(arguments.rounds)
            ]
            for binary, own in zip(arguments.seriatim, zip(*rounds)):
                missed |= report(shape + f", {binary}" * (len(pairs) > 1), list(own))
    return 3 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
