#!/usr/bin/env python3
"""Plays tables.yaml and its steps in README.md through with real servers. Needs PyYAML, a C compiler and Redis.

SERIATIM_BIN names the binary, which has to be called `seriatim`. Exits with 1 at the first failure, and prints the pods' logs.
"""

import asyncio
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[1:1] = [str(ROOT / folder) for folder in ("clients/python", "verify/conformance", "verify/kit")]

from conformance.adapter import Failure  # noqa: E402
from conformance.servers import BINARY, until  # noqa: E402
from kit import Store  # noqa: E402
from kubelet import NAMESPACE, Pod, StatefulSet  # noqa: E402

import seriatim  # noqa: E402

PAGE = (ROOT / "packaging/kubernetes/README.md").read_text().split("\n## Sequencers alone\n")[0]


def documented(pattern: str) -> str:
    (found,) = re.findall(pattern, PAGE, re.MULTILINE)
    return str(found)


async def finds_no_cluster(pod: Pod) -> None:
    async def waits() -> bool:
        return "it finds no cluster" in await pod.probe("readiness")

    await until(f"{pod.name} waits", waits)


class Play:
    def __init__(self, cluster: StatefulSet, directory: Path) -> None:
        self.cluster, self.pods, self.directory = cluster, cluster.pods, directory
        self.committed: list[str] = []

    def create_secret(self, store: Store) -> None:
        """Runs the page's commands up to `kubectl create secret`, which a link plays."""
        secret, source = documented(r"^\$ kubectl create secret generic (\S+ --from-file=\S+)$").split(" --from-file=")
        setup = re.sub(r"redis://\S+", f"redis://{store.address}", documented(r"^\$ (seriatim tables setup .*)$"))
        setup = setup.replace(".default.", f".{NAMESPACE}.")
        mounted = self.pods[0].mounts["/etc/seriatim"]
        environment = {**os.environ, "PATH": f"{Path(BINARY).resolve().parent}:{os.environ['PATH']}"}
        script = f"{setup} --settings-dir {mounted}; ln -s {source} {secret}"
        subprocess.run(["bash", "-ec", script], cwd=self.directory, env=environment, check=True, stdout=subprocess.DEVNULL)

    def connect(self, address: str) -> seriatim.Tables:
        files = self.directory / "seriatim-cluster"
        token = (files / "app.token").read_text().strip()
        return seriatim.open_tables(address, token=token, tls=str(files / "ca.pem"), timeout=60)

    def write_until(self, done: threading.Event) -> None:
        """No transaction may fail."""
        with self.connect(documented(r"Applications connect to `(\S+)`")) as db:
            while not done.wait(0.01):
                key = str(len(self.committed))
                db.run(lambda tx: tx.put("receipts", str(len(self.committed)), ""))
                self.committed.append(key)

    def verify(self) -> None:
        for pod in self.pods:
            with self.connect(f"{pod.host_name}:{pod.port('client')}") as db:
                found = db.run(lambda tx: {key.decode() for key, _ in tx.scan("receipts")})
            if lost := set(self.committed) - found:
                raise Failure(f"through {pod.name}, commits are lost: {sorted(lost)[:5]}")

    async def first_start(self) -> None:
        """All pods run before any name resolves, and pass their liveness probe meanwhile."""
        for pod in self.pods:
            pod.is_in_dns = False
        await self.cluster.create()
        for pod in self.pods:
            await finds_no_cluster(pod)
            assert await pod.probe("liveness") == "ok"
        for pod in self.pods:
            pod.is_in_dns = True
            pod.publish()

    async def rolling_restart(self) -> None:
        done = threading.Event()
        writer = asyncio.create_task(asyncio.to_thread(self.write_until, done))
        try:
            await self.cluster.roll()
        finally:
            done.set()
            await writer
        assert self.committed

    async def first_pod_loses_its_volume(self) -> None:
        """All pods die, and the first comes back alone, which looks like a first start."""
        first, *others = self.pods
        await self.cluster.kill()
        shutil.rmtree(first.volume)
        await first.start()
        await finds_no_cluster(first)
        for pod in others:
            await pod.start()


async def main(directory: Path, store: Store) -> int:
    cluster = StatefulSet(Path(__file__).with_name("tables.yaml"), directory)
    cluster.answer_lookups()
    play = Play(cluster, directory)
    play.create_secret(store)
    try:
        for step in (play.first_start, play.rolling_restart, play.first_pod_loses_its_volume):
            started = time.monotonic()
            await step()
            await cluster.until_ready(*cluster.pods)
            await asyncio.to_thread(play.verify)
            print(f"{step.__name__}: {len(play.committed)} commits kept, {time.monotonic() - started:.1f} s")
    except Exception:
        cluster.print_logs()
        raise
    finally:
        await cluster.kill()
    return 0


if __name__ == "__main__":
    # The pods have sessions of their own, so a signal to this process group does not reach them. They are killed on the way out.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="seriatim-pods-") as name, Store(Path(name) / "store").start() as redis:
        sys.exit(asyncio.run(main(Path(name), redis)))
