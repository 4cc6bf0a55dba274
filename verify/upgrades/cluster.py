"""A cluster whose members run the earlier release or this tree."""

import contextlib
import socket
from pathlib import Path
from typing import Any

from processes import NEW, RELEASE, Sandbox, Server, commit, run, run_json, wait_until

import seriatim


class Cluster:
    """The members, and the transactions that the cluster has acknowledged. `console` is the binary for operator commands."""

    def __init__(self, box: Sandbox, console: Path = NEW) -> None:
        self.box, self.console = box, console
        self.members: list[Server] = []
        self.committed: list[int] = []

    def form(self, *binaries: Path) -> Cluster:
        """Founds the cluster with the first binary, and adds a member for each further one."""
        for binary in binaries:
            self.add(binary, self.box.directory / str(len(self.members)))
        return self

    def add(self, binary: Path, data: Path, ports: dict[str, str] | None = None) -> None:
        if self.members:
            self.members.append(self.box.serve(binary, data, "--join", self.addresses(), ports=ports))
            wait_until("the member votes", lambda: len(self.voters()) == len(self.members))
        else:
            self.members.append(self.box.serve(binary, data, "--cluster-init", ports=ports))
            self.commit_and_verify()

    def addresses(self) -> str:
        return ",".join(member.address for member in self.members)

    def voters(self) -> dict[str, Any]:
        members = run_json(self.console, "cluster", "status", "--addr", self.addresses())["members"]
        return {member["client"]: member for member in members if member["role"] == "voter"}

    def make_leader(self, member: Server, console: Path | None = None) -> None:
        def leads() -> bool:
            voter = self.voters()[member.address]
            if not voter["leads"]:
                run(console or self.console, "cluster", "transfer", voter["id"], "--addr", self.addresses())
            return bool(voter["leads"])

        wait_until("the member leads", leads)

    def commit_and_verify(self) -> None:
        """Commits five transactions, and checks that every acknowledged one is still committed."""
        with seriatim.connect(self.addresses(), timeout=60) as client:
            self.committed += [commit(client) for _ in range(5)]
            states = {client.status(tx).state for tx in self.committed}
        assert states == {seriatim.State.COMMITTED}, states
        assert self.committed == sorted(set(self.committed)), self.committed


def claim_stored_ports(box: Sandbox) -> list[dict[str, str]]:
    """The addresses of the three members in the release's fixture. They belong to the caller until the sandbox closes.

    A member's directory holds the addresses of the other members, so a stored cluster cannot take free ports. Each release has a
    loopback address of its own instead, made from its commit. A socket on a further port makes two runs on one machine take turns.
    """
    first, second = bytes.fromhex(RELEASE[:4])
    host = f"127.{first}.{second}.1"
    lock = box.enter_context(socket.socket())

    def takes_lock() -> bool:
        with contextlib.suppress(OSError):
            lock.bind((host, 17699))
            return True
        return False

    wait_until(f"no other test uses {host}", takes_lock)
    return [{"client": f"{host}:{17600 + number}", "peers": f"{host}:{17610 + number}"} for number in range(3)]
