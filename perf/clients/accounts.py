"""The accounts of the transfer benchmarks: behind a table server, or in one synced Redis."""

from __future__ import annotations

import contextlib
import functools
import json
import re
import socket
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT), str(ROOT / "verify/kit"), str(ROOT / "clients/python")]
import kit  # noqa: E402
from perf.rounds import cpu_seconds  # noqa: E402

import seriatim  # noqa: E402

TABLE, BALANCE = "accounts", 1000
KEYS = [f"account:{number}" for number in range(100_000)]
CHUNKS = [KEYS[start : start + 1000] for start in range(0, len(KEYS), 1000)]
QUIET_SECONDS = 4
"""Longer than the snapshot age of 1 s and the pause between two collections of old versions."""


def _ask(store: kit.Store, *command: object) -> Any:
    """One command to Redis. No argument may have a space."""
    with socket.create_connection((store.host, store.port)) as connection, connection.makefile("rb") as replies:

        def reply() -> Any:
            kind, line = replies.read(1), replies.readline().decode()
            if kind == b"*":
                return [reply() for _ in range(int(line))]
            if kind not in (b"$", b"+"):
                raise RuntimeError(f"Redis answers {command[0]} with {line!r}")
            return replies.read(int(line) + 2).decode() if kind == b"$" and int(line) >= 0 else None

        connection.sendall(" ".join(map(str, command)).encode() + b"\r\n")
        return reply()


def _info(store: kit.Store, name: str) -> int:
    return int(re.findall(rf"\n{name}[:=](\d+)", _ask(store, "INFO", "persistence", "commandstats"))[0])


class Accounts(ABC):
    address: str
    _processes: dict[str, list[kit.Process]]

    def cpu_seconds(self) -> dict[str, float]:
        return {name: cpu_seconds(*processes) for name, processes in self._processes.items()}

    def has_right_sum(self) -> bool:
        """Reads every account."""
        return sum(int(value or 0) for keys in CHUNKS for value in self._read(keys)) == len(KEYS) * BALANCE

    @abstractmethod
    def _read(self, keys: list[str]) -> Any: ...

    @abstractmethod
    def commits(self) -> int:
        """A number that grows by one with each transfer."""

    @abstractmethod
    def finish(self) -> None:
        """Waits for the end of the work that the servers have deferred."""


class InRedis(Accounts):
    def __init__(self, stack: contextlib.ExitStack, directory: Path) -> None:
        self._store = stack.enter_context(kit.Store(directory / "baseline", "always").start())
        self.address, self._processes = self._store.address, {"stores": [self._store]}
        for keys in CHUNKS:
            _ask(self._store, "MSET", *(word for key in keys for word in (key, BALANCE)))

    def _read(self, keys: list[str]) -> Any:
        return _ask(self._store, "MGET", *keys)

    def commits(self) -> int:
        return _info(self._store, "cmdstat_mset:calls")

    def finish(self) -> None:
        kit.wait_until("Redis has rewritten its file", lambda: not _info(self._store, "aof_rewrite_in_progress"))


class InTables(Accounts):
    def __init__(self, stack: contextlib.ExitStack, directory: Path, binary: Path, snapshot_age_secs: int = 1) -> None:
        self._stores = [stack.enter_context(kit.Store(directory / f"store-{number}").start()) for number in range(3)]
        options = "--admin", "off", "--snapshot-age-secs", str(snapshot_age_secs)
        self._sequencer = stack.enter_context(kit.Server(binary, directory / "sequencer", *options).start())
        options = "--stores", kit.stores_file(directory, self._stores), "--addr", self._sequencer.address
        self.server = stack.enter_context(kit.TableServer(binary, directory / "tables", *options).start())
        self.address = self.server.address
        self._processes = {"tables": [self.server], "sequencer": [self._sequencer], "stores": [*self._stores]}
        self._db = stack.enter_context(seriatim.open_tables(self.address))

        def load(keys: list[str], tx: Any) -> None:
            for key in keys:
                tx.put(TABLE, key, str(BALANCE))

        for keys in CHUNKS:
            self._db.run(functools.partial(load, keys))

    def _read(self, keys: list[str]) -> Any:
        return self._db.get_many(TABLE, keys)

    def _feed(self) -> Any:
        command = [self._sequencer.binary, "feed", "ls", "--addr", self._sequencer.address, "-o", "json"]
        return json.loads(subprocess.check_output(command))["feeds"][0]

    def commits(self) -> int:
        return int(self._feed()["end"].split(":")[1])

    def finish(self) -> None:
        def writes() -> int:
            return sum(_info(store, "rdb_changes_since_last_save") for store in self._stores)

        deadline, before, since = time.monotonic() + 120, writes(), time.monotonic()
        while time.monotonic() < since + QUIET_SECONDS or self._feed()["bytes"]:
            if time.monotonic() > deadline:
                raise TimeoutError("the table server does not stop writing to its stores")
            time.sleep(0.5)
            if (now := writes()) != before:
                before, since = now, time.monotonic()
        kit.wait_until("the rewrites end", lambda: not any(_info(each, "aof_rewrite_in_progress") for each in self._stores))
