#!/usr/bin/env python3
"""P20: a cluster of three in turn with a standalone server, under `seriatim bench tx`. Exit code 3 if a target is missed.

Prints a Markdown table of medians. With several binaries, such as one before and one after a change, all take turns.
With --etcd, a second table compares each cluster with three members of etcd.
"""

import argparse
import contextlib
import functools
import json
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median

sys.path.insert(1, str(Path(__file__).resolve().parents[1]))
sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "verify/kit"))
import kit

from perf import ROOT
from perf.rounds import Figures, alternate, cpu_seconds, header, median_of, medians, ratios, row, steal, steal_since

LEADER_MAX, FOLLOWER_MAX, FULL_LOAD = 1.2, 0.5, "16x64"

Servers = tuple[kit.Server, ...]


def start(stack: contextlib.ExitStack, binary: Path, parent: Path, members: int) -> Servers:
    """The first one leads."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="seriatim-bench-", dir=parent)))
    servers = [stack.enter_context(kit.Server(binary, directory / str(number), "--admin", "off")) for number in range(members)]
    servers[0].start(*(["--peers", kit.reserved_address(), "--cluster-init"] if members > 1 else []))
    for server in servers[1:]:
        server.start("--peers", kit.reserved_address(), "--join", servers[0].address).says("as a voter")
    return tuple(servers)


def output(leader: kit.Server, command: list[str | Path]) -> str:
    ran = subprocess.run(command, cwd=leader.data.parent, check=False, capture_output=True, text=True)
    if ran.returncode or "no longer the leader" in leader.log.read_text():
        sys.exit(f"the load has failed, or the leader has changed:\n{ran.stderr}")
    return ran.stdout


def turn(servers: Servers, shape: str, seconds: float) -> Figures:
    leader, (connections, depth) = servers[0], shape.split("x")
    load = f"bench tx --addr {leader.address} --connections {connections} --depth {depth} --secs {seconds} --warmup-secs 0.2 -o json"
    before, ticks = list(map(cpu_seconds, servers)), kit.machine_ticks()
    report = json.loads(output(leader, [Path(leader.binary).resolve(), *load.split()]))
    each = [(cpu_seconds(server) - used) / report["whole"]["commits"] * 1e6 for server, used in zip(servers, before)]
    return {
        "per_second": report["tx_per_s"],
        "p99_us": report["commit_us"]["p99"],
        "leader_us": each[0],
        "follower_us": median(each[1:] or [0]),
        "steal": steal_since(ticks),
    }


def report(title: str, alone: list[Figures], cluster: list[Figures]) -> bool:
    """Returns True if the cluster takes more CPU time than its targets."""
    leader = median(ratios(cluster, alone, "leader_us"))
    follower = median(three["follower_us"] / one["leader_us"] for one, three in zip(alone, cluster))
    rates = medians(cluster, "per_second"), medians(alone, "per_second"), f"{median(ratios(cluster, alone)):.2f}"
    p99 = f"{median_of(cluster, 'p99_us'):.0f}, {median_of(alone, 'p99_us'):.0f}"
    targets = (leader, LEADER_MAX), (follower, FOLLOWER_MAX)
    cpu = (f"{ratio:.2f} (≤ {most}: {'missed' if ratio > most else 'met'})" for ratio, most in targets)
    print(row(title, *rates, p99, medians(alone, "leader_us"), *cpu, steal(alone, cluster)), flush=True)
    return any(ratio > most for ratio, most in targets)


def against_etcd(leader: kit.Server, arguments: argparse.Namespace) -> bool:
    """Returns True if etcd is ahead in a row."""
    sizes = f"--shapes {','.join(arguments.shapes)} --rounds {arguments.rounds} --side-ms {1000 * arguments.secs:.0f}"
    table = output(
        leader, [arguments.etcd.resolve(), *f"peers etcd-cluster --addr {leader.address} {sizes} -o markdown".split()]
    )
    print(f"\n{table}", end="", flush=True)
    return any(float(ratio) < 1 for ratio in table.split("**")[1::2])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seriatim", type=Path, nargs="+", default=[ROOT / "target/release/seriatim"], help="the binaries")
    parser.add_argument("--etcd", type=Path, metavar="SERIATIM_PERF", help="also measure etcd, with this seriatim-perf")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="where the servers keep their files")
    parser.add_argument("--shapes", nargs="+", default=["1x1", "64x1", FULL_LOAD], help="connections x transactions on each")
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--secs", type=float, default=1)
    arguments, missed = parser.parse_args(), False
    with contextlib.ExitStack() as stack:
        pairs = [[start(stack, binary, arguments.dir, members) for members in (1, 3)] for binary in arguments.seriatim]
        sides = [servers for pair in pairs for servers in pair]
        for servers in sides:
            # A young log fills each new segment with zeros. Later it reuses them.
            turn(servers, FULL_LOAD, 30 * arguments.secs)
        print(
            header(
                "load | cluster, per second | standalone | ratio | p99 of a commit in both, µs | standalone's CPU, µs | leader | follower"
            )
        )
        for shape in arguments.shapes:
            found = alternate(arguments.rounds, sides, functools.partial(turn, shape=shape, seconds=arguments.secs))
            for binary, (one, three) in zip(arguments.seriatim, pairs):
                missed |= report(shape.replace("x", " x ") + f", {binary}" * (len(pairs) > 1), found[one], found[three])
        for _, three in pairs if arguments.etcd else []:
            missed |= against_etcd(three[0], arguments)
    return 3 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
