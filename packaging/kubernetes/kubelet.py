"""The part of Kubernetes that a StatefulSet relies on, played with local processes.

Each pod gets a new loopback address in place of 0.0.0.0, and a directory in place of each mount path. Probes run ten times as
often as the manifest says, with its timeouts and thresholds.
"""

import asyncio
import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]
from conformance.adapter import Failure
from conformance.network import Name, name_service
from conformance.servers import BINARY, own_host, until

Object = dict[str, Any]

NAMESPACE = "test"
"""The name service of the tests answers for names that contain ".test"."""
_FASTER = 10
_SMALL = {
    f"{prefix}_{setting}": value
    for prefix in ("SERIATIM", "SERIATIM_TABLES")
    for setting, value in {"CONFLICT_INDEX_MB": "4", "OPEN_MAX": "16384", "NO_BUSY_POLL": "true"}.items()
}


def _expand(text: str, variables: dict[str, str]) -> str:
    """Replaces $(NAME) if that variable is defined, and $$ by $."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)


class Pod:
    """One ordinal of the set. Its name and volume outlast its process."""

    def __init__(self, owner: Object, ordinal: int, headless: Object, directory: Path) -> None:
        self.name = f"{owner['metadata']['name']}-{ordinal}"
        self._spec, self._headless = owner["spec"]["template"]["spec"], headless
        (self._container,) = self._spec["containers"]
        (claim,) = owner["spec"]["volumeClaimTemplates"]
        self.volume, self.log = directory / self.name, directory / f"{self.name}.log"
        # A secret is the directory of its name.
        sources = {each["name"]: directory / each["secret"]["secretName"] for each in self._spec.get("volumes", [])}
        sources[claim["metadata"]["name"]] = self.volume
        self.mounts: dict[str, Path] = {each["mountPath"]: sources[each["name"]] for each in self._container["volumeMounts"]}
        assert self.volume in self.mounts.values(), "the volume is not persistent"
        self._record = Name(text=f"{self.name}.{headless['metadata']['name']}.{NAMESPACE}")
        self._record.remove()
        self.host_name = f"{self._record.text}.svc"
        self.ip, self.is_ready, self.is_in_dns = "", False, True
        self.faults: list[str] = []
        self._process: asyncio.subprocess.Process | None = None
        self._kubelet: asyncio.Task[None] | None = None

    def _local(self, text: str) -> str:
        for path, source in self.mounts.items():
            text = text.replace(path, str(source))
        return text.replace("0.0.0.0", self.ip)

    def _environment(self) -> dict[str, str]:
        fields, variables = {"metadata.name": self.name, "metadata.namespace": NAMESPACE}, dict[str, str]()
        if self._spec.get("enableServiceLinks", True):
            variables["SERIATIM_PORT"] = "tcp://127.0.0.1:7600"
        for entry in self._container["env"]:
            field = entry.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            variables[entry["name"]] = fields[field] if field else self._local(_expand(entry["value"], variables))
        return {"PATH": f"{Path(BINARY).resolve().parent}:{os.environ['PATH']}", **name_service(), **_SMALL, **variables}

    def port(self, name: str) -> int:
        return int(next(port["containerPort"] for port in self._container["ports"] if port["name"] == name))

    def publish(self) -> None:
        """Brings the pod's DNS record up to date."""
        if self._process and self.is_in_dns and (self.is_ready or self._headless["spec"].get("publishNotReadyAddresses")):
            self._record.resolves_to(self.ip)
        else:
            self._record.remove()

    async def start(self) -> None:
        self.ip = own_host()
        (self.volume / "lost+found").mkdir(parents=True, exist_ok=True)
        environment = self._environment()
        command = [self._local(_expand(word, environment)) for word in self._container["command"]]
        with self.log.open("wb") as log:
            self._process = await asyncio.create_subprocess_exec(
                *command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self.publish()
        self._kubelet = asyncio.create_task(self._watch(self._process))

    async def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        """Deletes the pod. With SIGTERM it has to exit cleanly within its grace period."""
        process, self._process, self.is_ready = self._process, None, False
        if process is None or self._kubelet is None:
            return
        self._kubelet.cancel()
        self.publish()
        try:
            if number == signal.SIGTERM:
                process.terminate()
                if code := await asyncio.wait_for(process.wait(), self._spec["terminationGracePeriodSeconds"]):
                    raise Failure(f"{self.name} stopped with {code}")
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()

    def sleeps(self) -> bool:
        """Whether the pod's script is in a `sleep` command."""
        assert self._process is not None
        with contextlib.suppress(OSError):
            children = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text().split()
            return any(Path(f"/proc/{child}/comm").read_text() == "sleep\n" for child in children)
        return False

    async def execute(self, *words: str) -> str:
        """`kubectl exec`. The pod's name stands for its own loopback address here."""
        own = ["--addr", f"{self.host_name}:{self.port('client')}"] if words[0] == "seriatim" else []
        process = await asyncio.create_subprocess_exec(
            *map(self._local, words), *own, env=self._environment(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        output = (await process.communicate())[0].decode()
        if process.returncode:
            raise Failure(f"{' '.join(words)} in {self.name}: {output}")
        return output

    async def probe(self, kind: str) -> str:
        """The body of the probe's reply: "ok" if it passes."""
        probe = self._container[f"{kind}Probe"]

        async def get() -> bytes:
            reader, writer = await asyncio.open_connection(self.ip, self.port(probe["httpGet"]["port"]))
            with contextlib.closing(writer):
                writer.write(f"GET {probe['httpGet']['path']} HTTP/1.1\r\nHost: {self.ip}\r\n\r\n".encode())
                return await reader.read()

        try:
            head, _, body = (await asyncio.wait_for(get(), probe["timeoutSeconds"])).decode().partition("\r\n\r\n")
        except TimeoutError, OSError:
            return "no answer"
        return "ok" if head.startswith("HTTP/1.1 200 ") else body.strip()

    async def _until_probe(self, kind: str, passes: bool) -> None:
        """Returns at the first success, or when the failures in a row reach the threshold."""
        probe, count = self._container[f"{kind}Probe"], 0
        while True:
            count = count + 1 if (await self.probe(kind) == "ok") == passes else 0
            if count >= (1 if passes else probe["failureThreshold"]):
                return
            await asyncio.sleep(probe["periodSeconds"] / _FASTER)

    async def _watch(self, process: asyncio.subprocess.Process) -> None:
        """Runs the probes. What would restart the container is recorded as a fault."""

        async def exits() -> None:
            self.faults.append(f"{self.name} exited with {await process.wait()}")

        async def liveness() -> None:
            await self._until_probe("liveness", False)
            self.faults.append(f"{self.name} failed its liveness probe")

        async def readiness() -> None:
            while True:
                await self._until_probe("readiness", not self.is_ready)
                self.is_ready = not self.is_ready
                self.publish()

        async def probes() -> None:
            await self._until_probe("startup", True)
            await asyncio.gather(liveness(), readiness())

        await asyncio.gather(exits(), probes())


class StatefulSet:
    def __init__(self, manifest: Path, directory: Path) -> None:
        objects = {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(manifest.read_text())}
        (owner,) = (each for (kind, _), each in objects.items() if kind == "StatefulSet")
        self._spec, self.objects = owner["spec"], objects
        labels = self._spec["template"]["metadata"]["labels"]
        for key, each in objects.items():
            selector = each["spec"].get("selector") or each["spec"]["podSelector"]
            assert selector.get("matchLabels", selector).items() <= labels.items(), f"{key} selects no pod"
        allowed = objects["PodDisruptionBudget", owner["metadata"]["name"]]["spec"]["maxUnavailable"]
        assert 0 < allowed < self._spec["replicas"] / 2, "evictions have to leave a majority"
        headless = objects["Service", self._spec["serviceName"]]
        assert headless["spec"]["clusterIP"] == "None", "only a headless service gives names to pods"
        self.pods = [Pod(owner, ordinal, headless, directory) for ordinal in range(self._spec["replicas"])]

    async def until_ready(self, *pods: Pod) -> None:
        async def ready() -> bool:
            self.check()
            return all(pod.is_ready for pod in pods)

        await until(f"{', '.join(pod.name for pod in pods)} are ready", ready, 60)

    def check(self) -> None:
        if faults := [fault for pod in self.pods for fault in pod.faults]:
            raise Failure("; ".join(faults))

    async def create(self) -> None:
        for pod in self.pods:
            await pod.start()
            if self._spec.get("podManagementPolicy") != "Parallel":
                await self.until_ready(pod)

    async def roll(self) -> None:
        """Replaces each pod, the last first, as soon as the one before is ready."""
        assert self._spec["updateStrategy"] == {"type": "RollingUpdate"}
        for pod in reversed(self.pods):
            await pod.stop()
            await pod.start()
            await self.until_ready(pod)

    async def kill(self) -> None:
        await asyncio.gather(*(pod.stop(signal.SIGKILL) for pod in self.pods))

    def print_logs(self) -> None:
        for pod in self.pods:
            print(f"== {pod.name}\n{pod.log.read_text()[-3000:] if pod.log.exists() else ''}", file=sys.stderr)

    def answer_lookups(self) -> None:
        """Lets clients in this process resolve the names of the pods and of the service, and no other name."""
        lookup = socket.getaddrinfo

        def getaddrinfo(host: Any, *more: Any, **named: Any) -> Any:
            if not (addresses := [host] if host.startswith("127.") else self.resolve(host)):
                raise socket.gaierror(socket.EAI_NONAME, f"{host} has no address")
            return lookup(addresses[0], *more, **named)

        socket.getaddrinfo = getaddrinfo

    def resolve(self, host: str) -> list[str]:
        """The addresses behind a name. The service for clients stands for one ready pod, as a proxy would choose it."""
        if ("Service", host) in self.objects:
            return [pod.ip for pod in self.pods if pod.is_ready][:1]
        return [pod.ip for pod in self.pods if pod.host_name == host]
