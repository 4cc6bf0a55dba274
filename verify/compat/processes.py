"""Servers and commands of an earlier release and of this tree."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import time
import unittest
from pathlib import Path
from typing import Any, Callable

import seriatim

ROOT = Path(__file__).resolve().parents[2]
# The release under test is the one whose Python client is on the path.
RELEASE = Path(seriatim.__file__).resolve().parents[3]
IS_FIRST = RELEASE.name == "8ad96bf"
OLD = RELEASE / "target/debug/seriatim"
NEW = Path(os.environ.get("SERIATIM_BIN", ROOT / "target/debug/seriatim"))
STORED = ROOT / f"verify/compat/stored-{RELEASE.name}.tar.gz"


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
    deadline, failure = time.monotonic() + 60, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except RuntimeError as error:
            failure = error
        time.sleep(0.02)
    raise TimeoutError(f"waited 60 s until {what}") from failure


class Server:
    """`serve` on free ports. A restart keeps the directory and the ports, and may use another binary."""

    def __init__(self, binary: Path, data: Path, *options: str) -> None:
        self.data = data
        self.ports = dict.fromkeys(("client", "admin", "peers"), "127.0.0.1:0")
        self.start(binary, *options)

    @property
    def address(self) -> str:
        return self.ports["client"]

    def start(self, binary: Path, *options: str) -> None:
        ports, log = self.data.with_suffix(".ports"), self.data.with_suffix(".log")
        ports.unlink(missing_ok=True)
        command = [str(binary), "serve", "--data", str(self.data), "--ports-file", str(ports), "--conflict-index-mb", "4"]
        command += ["--listen", self.address, "--admin", self.ports["admin"], "--peers", self.ports["peers"], *options]
        with log.open("ab") as output:
            self._process = subprocess.Popen(command, stdout=output, stderr=output)
        try:
            wait_until("the server listens", lambda: ports.exists() or self._process.poll() is not None)
            self.ports.update({name: port for name, port in json.loads(ports.read_text()).items() if port})
        except OSError as error:
            self.kill()
            raise RuntimeError(f"the server did not start: {log.read_text()}") from error

    def stop(self) -> None:
        self._process.terminate()
        self._process.wait()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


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
