"""Servers and commands of an earlier release and of this tree."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any, Callable

import kit

import seriatim

ROOT = Path(__file__).resolve().parents[2]
# The release under test is the one whose Python client is on the path.
RELEASE = Path(seriatim.__file__).resolve().parents[3]
IS_FIRST = RELEASE.name == "8ad96bf"
OLD = RELEASE / "target/debug/seriatim"
NEW = Path(os.environ.get("SERIATIM_BIN", ROOT / "target/debug/seriatim"))
STORED = ROOT / f"verify/compat/stored-{RELEASE.name}.tar.gz"
# PostgreSQL refuses to run as root.
UNPRIVILEGED: dict[str, Any] = {"user": 65534, "group": 65534} if os.geteuid() == 0 else {}


def run(*command: object) -> str:
    """The output of a command that has to succeed."""
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=120)
    if done.returncode != 0:
        raise RuntimeError(f"{command} exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


def run_json(*command: object) -> Any:
    return json.loads(run(*command, "-o", "json"))


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    """Polls another process. A command that fails, as during an election, counts as "not yet"."""
    failures: list[RuntimeError] = []

    def holds() -> bool:
        try:
            return condition()
        except RuntimeError as error:
            failures.append(error)
            return False

    try:
        kit.wait_until(what, holds)
    except TimeoutError as timeout:
        raise timeout from failures[-1] if failures else None


class Server(kit.Server):
    """A running server on free ports. A restart keeps them all, and may use another binary."""

    def __init__(self, binary: Path, data: Path, *options: str) -> None:
        super().__init__(binary, data, "--conflict-index-mb", "4", address=kit.reserved_address())
        self.start_as(binary, *options)

    def start_as(self, binary: Path, *options: str) -> None:
        self.binary = binary
        self.start(*(f"--{name}={self.ports.get(name) or kit.reserved_address()}" for name in ("admin", "peers")), *options)


class Case(unittest.TestCase):
    """A test with a directory and servers of its own."""

    def setUp(self) -> None:
        self.assertEqual(RELEASE.parent, (ROOT / "target/compat").resolve(), "run verify/compat/run.sh")
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.directory = Path(scratch.name)

    def serve(self, binary: Path, name: str, *options: str) -> Server:
        server = Server(binary, self.directory / name, *options)
        self.addCleanup(server.kill)
        return server

    def start_redis(self, name: str) -> Path:
        socket = self.directory / name
        self.addCleanup(kit.redis(socket.with_suffix(".log"), "--port", 0, "--unixsocket", socket).kill)
        return socket

    def start_postgres(self) -> str:
        programs = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent
        home = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, home)
        os.chown(home, UNPRIVILEGED.get("user", -1), -1)
        options = {"cwd": home, **UNPRIVILEGED}
        initdb = [str(programs / "initdb"), "-D", "data", "-U", "tester", "-A", "trust", "--no-sync"]
        subprocess.run(initdb, check=True, capture_output=True, **options)
        postgres = kit.Process(home / "log").spawn(programs / "postgres", "-D", "data", "-k", home, "-h", "", "-F", **options)
        self.addCleanup(postgres.stop)
        wait_until("PostgreSQL answers", lambda: bool(run(programs / "pg_isready", "-h", home)))
        return f"postgres://tester@{str(home).replace('/', '%2F')}/postgres"
