#!/usr/bin/env python3
"""Follows docs/deploy.md on three machines, kills each in turn under load, and checks that no acknowledged commit is lost.

    SERIATIM_BIN=target/release/seriatim verify/deploy/three_machines.py

A machine is a network namespace with an /etc and a /var/lib of its own. This program creates all of them below a user
namespace, so it needs no root and cannot reach any other network. It needs `unshare`, `nsenter`, `ip` and `curl`.

The commands are taken from the page. `rsync` is played by a copy, and `systemctl` by the command of the packaged unit.
The servers' logs lose unsynced writes at a kill, as in a power cut. The store is one Redis on a fourth machine, which
never fails: `seriatim check logged` tests the failover of stores. Exit code 3 if a commit is lost.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

ROOT = Path(__file__).resolve().parents[2]
sys.path[1:1] = [str(ROOT / "clients/python"), str(ROOT / "verify/kit")]

from kit import Process, recent_redis, redis, wait_until  # noqa: E402

import seriatim  # noqa: E402

PAGE = (ROOT / "docs/deploy.md").read_text()
BINARY = Path(os.environ.get("SERIATIM_BIN", ROOT / "target/release/seriatim")).resolve()
HOSTS = {"db1": "10.0.0.1", "db2": "10.0.0.2", "db3": "10.0.0.3", "store": "10.0.0.254"}
FILES_MAX, COMMANDS_MAX = 3, 8
WRITERS = 4
COMMITS_BETWEEN_FAULTS = 100
# Small and frugal servers, whose unsynced writes die with the process.
SETTINGS = {
    "SERIATIM_TABLES_STORAGE": "lossy",
    "SERIATIM_TABLES_CONFLICT_INDEX_MB": "4",
    "SERIATIM_TABLES_NO_BUSY_POLL": "true",
}


def shell(line: str) -> str:
    """Runs a command line as the operator, and returns its output."""
    defined = f'seriatim() {{ {shlex.quote(str(BINARY))} "$@"; }}; {line}'
    done = subprocess.run(["bash", "-ec", defined], capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"{line}: {done.stderr}")
    return done.stdout


def commands_under(heading: str) -> list[str]:
    section = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^\$ (.*)$", section, re.MULTILINE)


class Machine:
    """The namespaces of a machine, which a shell keeps alive until its input closes, and the machine's service."""

    def __init__(self, name: str, stack: ExitStack) -> None:
        self.name, self.root = name, Path(name).resolve()
        for directory in ("etc/seriatim", "lib"):
            (self.root / directory).mkdir(parents=True)
        shutil.copy("hosts", self.root / "etc/hosts")
        mounts = f"mount --bind {name}/lib /var/lib && mount --bind {name}/etc /etc && echo ready && read -r _"
        holder = subprocess.Popen(["unshare", "-nm", "sh", "-c", mounts], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        stack.enter_context(holder)
        assert holder.stdout and holder.stdout.readline() == b"ready\n", "the namespaces cannot be created"
        self._enter = ["nsenter", "-n", "-m", "-t", str(holder.pid)]
        shell(f"ip link add {name} type veth peer name eth0 netns {holder.pid}; ip link set {name} master switch up")
        network = f"ip address add {HOSTS[name]}/24 dev eth0; ip link set eth0 up; ip link set lo up"
        subprocess.run([*self._enter, "sh", "-ec", network], check=True)
        self.service = stack.enter_context(Process(self.root / "log"))

    def start(self, unit: str = "seriatim-tables") -> None:
        shell(f"ip link set {self.name} up")
        (command,) = re.findall(r"^ExecStart=\S+ (.*)$", (ROOT / f"packaging/{unit}.service").read_text(), re.MULTILINE)
        self.service.spawn(*self._enter, BINARY, *command.split(), env={**os.environ, **SETTINGS})

    def cut_power(self) -> None:
        """The cable goes first, so that the others see no connection close."""
        shell(f"ip link set {self.name} down")
        self.service.kill()

    def wait_until_caught_up(self) -> None:
        (probe,) = commands_under("Maintenance")
        command = [*self._enter, *probe.split(), "--noproxy", "*", "--max-time", "5"]
        self.service.wait_until(f"{self.name} catches up", lambda: not subprocess.run(command, capture_output=True).returncode)


def follow_the_page(machines: dict[str, Machine]) -> None:
    commands = commands_under("Start the cluster")
    for line in commands:
        print(f"$ {line}")
        if copy := re.fullmatch(r"rsync (?:-\S+ )+(\S+) root@(\w+):(\S+)", line):
            shell(f"cp {copy[1]} {machines[copy[2]].root}{copy[3]}")
        elif start := re.fullmatch(r"ssh root@(\w+) systemctl enable --now (\S+)", line):
            machines[start[1]].start(start[2])
        else:
            if line == commands[-1]:
                for machine in machines.values():
                    machine.wait_until_caught_up()
            print(shell(line), end="")
    files = {file.name for machine in machines.values() for file in (machine.root / "etc/seriatim").iterdir()}
    print(f"{len(commands)} commands, {len(files)} files: {', '.join(sorted(files))}")
    assert len(files) <= FILES_MAX and len(commands) <= COMMANDS_MAX


def members() -> dict[str, Any]:
    """The result of the page's `cluster status`."""
    export, status, _ = commands_under("Check its health")
    return dict(json.loads(shell(f"{export}; {status} -o json")))


def leader() -> str:
    status = members()
    return next(str(member["peer"]).split(":")[0] for member in status["members"] if member["id"] == status["leader"])


def connect(*hosts: str) -> seriatim.Tables:
    token = Path("seriatim-cluster/app.token").read_text().strip()
    return seriatim.open_tables([f"{host}:7650" for host in hosts], token=token, tls="seriatim-cluster/ca.pem")


class Load:
    """Writers that each raise a number of their own, and leave a receipt for each value."""

    def __init__(self, hosts: list[str]) -> None:
        self.acknowledged: list[str] = []
        self.failures: list[str] = []
        self._longest_pauses: dict[str, float] = {}
        self._done = threading.Event()
        # Each machine is the first choice of some writer.
        orders = [hosts[number % len(hosts) :] + hosts[: number % len(hosts)] for number in range(WRITERS)]
        self._writers = [threading.Thread(target=self._write, args=(f"w{n}", orders[n])) for n in range(WRITERS)]

    def __enter__(self) -> Self:
        for writer in self._writers:
            writer.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        for writer in self._writers:
            writer.join()

    def _write(self, name: str, hosts: list[str]) -> None:
        def count(tx: Any) -> str:
            number = int(tx.get("numbers", name) or 0) + 1
            tx.put("numbers", name, str(number))
            tx.put("receipts", f"{name}/{number}", "")
            return f"{name}/{number}"

        with connect(*hosts) as db:
            last = time.monotonic()
            while not self._done.wait(0.005):
                try:
                    self.acknowledged.append(db.run(count))
                except seriatim.SeriatimError as error:
                    self.failures.append(str(error))
                    continue
                self._longest_pauses[name] = max(self._longest_pauses.get(name, 0.0), time.monotonic() - last)
                last = time.monotonic()

    def wait_for_every_writer(self) -> None:
        seen = len(self.acknowledged)

        def has_progressed() -> bool:
            new = self.acknowledged[seen:]
            return len(new) >= COMMITS_BETWEEN_FAULTS and len({key.split("/")[0] for key in new}) == WRITERS

        wait_until("every writer commits", has_progressed)

    def report(self, what: str) -> None:
        self.wait_for_every_writer()
        pauses, self._longest_pauses = self._longest_pauses, {}
        each = ", ".join(f"{seconds:.1f}" for _, seconds in sorted(pauses.items()))
        print(f"{what}: {len(self.acknowledged)} commits, {len(self.failures)} failed; longest pause of each writer: {each} s")


def settle_after_power_cut(machines: dict[str, Machine]) -> None:
    """A transaction that was open on a dead follower is settled within the client's call timeout, or `settle` raises."""
    leading = leader()
    follower = next(machine for machine in machines.values() if machine.name != leading)
    with connect(follower.name) as lost, connect(leading) as db:
        left_open = lost.snapshot()
        follower.cut_power()
        cut_at = time.monotonic()
        assert not db.settle(left_open._pointer)
        print(f"{follower.name} (follower) killed: its transaction is settled after {time.monotonic() - cut_at:.1f} s")
    follower.start()
    follower.wait_until_caught_up()


def inject_faults(machines: dict[str, Machine], load: Load) -> None:
    load.report("all machines up")
    settle_after_power_cut(machines)
    load.report("the follower is back")
    # The leader goes first, unless it has had its turn, so that most kills cause an election.
    waiting = list(machines)
    while waiting:
        leading = leader()
        machine = machines[leading if leading in waiting else waiting[0]]
        waiting.remove(machine.name)
        machine.cut_power()
        load.report(f"{machine.name} ({'leader' if machine.name == leading else 'follower'}) killed")
        machine.start()
        machine.wait_until_caught_up()

    first = machines["db1"]
    first.cut_power()
    shutil.rmtree(first.root / "lib/seriatim-tables")
    first.start()
    first.wait_until_caught_up()
    assert [member["role"] for member in members()["members"]] == ["voter"] * len(machines)
    load.report("db1 replaced, with an empty disk")

    for machine in machines.values():
        assert machine.service.stop() == 0, f"{machine.name} has not stopped cleanly"
        machine.start()
        machine.wait_until_caught_up()
    load.report("rolling restart")

    for machine in machines.values():
        machine.cut_power()
    for machine in reversed(machines.values()):
        machine.start()
    load.report("all three killed at once")


def count_lost(machines: dict[str, Machine], acknowledged: list[str]) -> int:
    """A commit is lost if its receipt is missing, or if a later commit has got the same number."""
    lost = len(acknowledged) - len(set(acknowledged))
    for machine in machines.values():
        machine.wait_until_caught_up()
        with connect(machine.name) as db:
            receipts = db.run(lambda tx: {key.decode() for key, _ in tx.scan("receipts")})
        missing = len(set(acknowledged) - receipts)
        print(f"through {machine.name}: {missing} of {len(acknowledged)} acknowledged commits are missing")
        lost += missing
    return lost


def main(stack: ExitStack) -> int:
    os.chdir(stack.enter_context(tempfile.TemporaryDirectory(prefix="seriatim-machines-")))
    Path("hosts").write_text("".join(f"{address} {name}\n" for name, address in HOSTS.items()))
    shell("mount --bind hosts /etc/hosts; ip link set lo up; ip link add switch type bridge")
    shell(f"ip address add {HOSTS['store']}/24 dev switch; ip link set switch address 02:00:00:00:00:01 up")
    settings = "--bind", HOSTS["store"], "--requirepass", "PASSWORD", "--appendonly", "yes"
    stack.enter_context(redis(Path("store.log").resolve(), *settings, program=os.environ["REDIS_PROGRAM"]))
    machines = {name: Machine(name, stack) for name in HOSTS if name != "store"}
    try:
        follow_the_page(machines)
        with Load(list(machines)) as load:
            inject_faults(machines, load)
        for failure in sorted(set(load.failures)):
            print(f"a transaction failed with: {failure}")
        return 3 if count_lost(machines, load.acknowledged) else 0
    except Exception:
        for machine in machines.values():
            log = machine.service.log
            print(f"== {machine.name}\n{log.read_text()[-3000:] if log.exists() else ''}", file=sys.stderr)
        raise


if __name__ == "__main__":
    if sys.argv[1:] != ["--isolated"] or os.getpid() != 1:
        # As the first process of new namespaces, whose end takes every other process with it.
        os.environ["REDIS_PROGRAM"] = recent_redis()
        os.environ["PATH"] += ":/usr/sbin"
        isolated = ["unshare", "-rnmp", "--kill-child", "--mount-proc", sys.executable, "-u", str(Path(__file__).resolve())]
        os.execvp("unshare", [*isolated, "--isolated"])
    with ExitStack() as resources:
        sys.exit(main(resources))
