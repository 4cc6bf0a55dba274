#!/usr/bin/env python3
"""Plays seriatim.yaml and the steps of README.md through with real servers. Needs PyYAML, OpenSSL and a C compiler.

SERIATIM_BIN names the binary, which has to be called `seriatim`. Exits with 1 at the first failure, and prints the pods' logs.
"""

import asyncio
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import AsyncIterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[1:1] = [str(ROOT / "clients/python"), str(ROOT / "verify/conformance")]

from conformance.adapter import Failure  # noqa: E402
from conformance.servers import BINARY, until  # noqa: E402
from kubelet import NAMESPACE, Pod, StatefulSet  # noqa: E402

import seriatim  # noqa: E402

PAGE = (ROOT / "packaging/kubernetes/README.md").read_text().split("\n## Sequencers alone\n")[1]


def documented(pattern: str) -> str:
    (found,) = re.findall(pattern, PAGE, re.MULTILINE)
    return str(found)


async def waits(pod: Pod) -> None:
    """Returns once an empty pod has looked for the others, and has decided to look again."""

    async def decided() -> bool:
        if (pod.volume / "data").exists():
            raise Failure(f"{pod.name} has started a server by itself")
        return pod.sleeps()

    await until(f"{pod.name} waits", decided)
    assert documented(r'until it says "(.*)"') in pod.log.read_text()


async def answers(pod: Pod, words: str) -> None:
    async def found() -> bool:
        return words in await pod.probe("readiness")

    await until(f"the readiness probe of {pod.name} says {words!r}", found)


class Play:
    def __init__(self, cluster: StatefulSet, directory: Path) -> None:
        self.cluster, self.pods, self.directory = cluster, cluster.pods, directory
        self.address = documented(r"Clients connect to `(\S+)`")
        self.committed: list[int] = []

    def create_secret(self) -> None:
        """Runs the page's commands up to `kubectl create secret`, which a link plays."""
        secret, source = documented(r"^\$ kubectl create secret generic (\S+ --from-file=\S+)$").split(" --from-file=")
        commands = documented(r"^\$ (mkdir [\s\S]*?)^\$ kubectl create secret").replace("\n$ ", "\n")
        script = f"{commands.replace('.default.', f'.{NAMESPACE}.')}ln -s {source} {secret}"
        environment = {**os.environ, "PATH": f"{Path(BINARY).resolve().parent}:{os.environ['PATH']}"}
        subprocess.run(["bash", "-ec", script], cwd=self.directory, env=environment, check=True)

    def connect(self, address: str) -> seriatim.Client:
        files = self.pods[0].mounts["/etc/seriatim"]
        token = (files / "app.token").read_text().strip()
        return seriatim.connect(address, token=token, tls=str(files / "cert.pem"), timeout=30)

    async def execute(self, start: str, *more: str, member: str = "") -> str:
        """Runs the `kubectl exec` line of the page whose command starts so."""
        name, _, *words = documented(rf"^\$ kubectl exec (\S+ -- {start}.*)$").split()
        pod = next(pod for pod in self.pods if pod.name == name)
        return await pod.execute(*(member if word.isdigit() else word for word in words), *more)

    async def voters(self) -> dict[str, str]:
        """The IDs of the voters, by pod."""
        members = json.loads(await self.execute("seriatim cluster status", "-o", "json"))["members"]
        return {member["peer"].split(".")[0]: member["id_str"] for member in members if member["role"] == "voter"}

    @contextlib.asynccontextmanager
    async def load(self) -> AsyncIterator[None]:
        """Commits from before the block until after it. No call may fail."""
        done = threading.Event()

        def commit() -> None:
            with self.connect(self.address) as client:
                while not done.wait(0.002):
                    self.committed.append(client.run(write))

        def write(tx: seriatim.Transaction) -> int:
            tx.write(str(tx.id))
            return tx.id

        async def progress() -> None:
            count = len(self.committed) + 10

            async def reached() -> bool:
                return len(self.committed) >= count or writers.done()

            await until("transactions commit", reached)

        writers = asyncio.gather(*(asyncio.to_thread(commit) for _ in range(2)))
        try:
            await progress()
            yield
            await progress()
        finally:
            done.set()
            await writers

    def verify(self) -> None:
        """Each pod leads a client to a sequencer that has every acknowledged commit."""
        for pod in self.pods:
            with self.connect(f"{pod.host_name}:{pod.port('client')}") as client:
                snapshot, sample = client.snapshot(), self.committed[-20:]
                lost = [tx for tx in self.committed if not snapshot.is_visible(tx)]
                lost += [tx for tx in sample if client.status(tx).state.name != "COMMITTED"]
                if lost or client.state().numbers["csn"] < len(self.committed):
                    raise Failure(f"through {pod.name}, commits are lost: {lost[:5]}")

    async def first_start(self) -> None:
        """All pods run before any name resolves. The last pod's name comes later than its request to join."""
        first, second, last = self.pods
        for pod in self.pods:
            pod.is_in_dns = False
        await self.cluster.create()
        for pod in self.pods:
            await waits(pod)
        await self.execute("touch")
        await self.cluster.until_ready(first)
        for pod in (first, second):
            pod.is_in_dns = True
            pod.publish()
        await self.cluster.until_ready(second)
        await answers(last, "not a member")
        last.is_in_dns = True
        last.publish()
        await self.cluster.until_ready(*self.pods)
        assert len(await self.voters()) == len(self.pods)

    async def rolling_restart(self) -> None:
        async with self.load():
            await self.cluster.roll()

    async def all_pods_at_once(self) -> None:
        await self.cluster.kill()
        await self.cluster.create()
        await self.cluster.until_ready(*self.pods)

    async def first_pod_loses_its_volume(self) -> None:
        """It comes back alone, which looks like a first start. A request to found a cluster is left from earlier."""
        first, *others = self.pods
        before = await self.voters()
        await self.execute("touch")
        await self.cluster.kill()
        shutil.rmtree(first.volume / "data")
        await first.start()
        await waits(first)
        # One that waits has to stop on request, too.
        await first.stop()
        shutil.rmtree(first.volume)
        await self.cluster.create()
        await self.cluster.until_ready(*others)
        await answers(first, "not a member")
        async with self.load():
            await self.execute("seriatim cluster remove", member=before[first.name])
            await self.cluster.until_ready(first)
        after = await self.voters()
        assert [before[pod.name] == after[pod.name] for pod in self.pods] == [False, True, True]
        # Ready means that the others can do without one more.
        await others[0].stop(signal.SIGKILL)
        async with self.load():
            await others[0].start()


async def main(directory: Path) -> int:
    cluster = StatefulSet(Path(__file__).with_name("seriatim.yaml"), directory)
    cluster.answer_lookups()
    play = Play(cluster, directory)
    play.create_secret()
    try:
        for step in (play.first_start, play.rolling_restart, play.all_pods_at_once, play.first_pod_loses_its_volume):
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
    with tempfile.TemporaryDirectory(prefix="seriatim-pods-") as name:
        sys.exit(asyncio.run(main(Path(name))))
