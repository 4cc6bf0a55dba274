"""A network between clients and a cluster in which lookups are slow, each name's first address is frozen, and connections are cut."""

import asyncio
import random

from proxy import ALWAYS, Proxy, replace

from seriatim.wire import ERROR, Reader, text

from .network import Impostor, Name
from .servers import Cluster, Server, own_host

_NOT_LEADER = 11
_LOOKUPS_MS = (0, 300, 1200, 2500)
_CUT_EVERY_SECONDS = 0.3


class BadNetwork:
    def __init__(self) -> None:
        self._ways: list[tuple[Name, Impostor, Proxy[Server]]] = []
        self.cuts = 0

    @property
    def addresses(self) -> list[str]:
        return [name.at(proxy.port) for name, _, proxy in self._ways]

    async def start(self, cluster: Cluster) -> None:
        for member in cluster.members:
            proxy = await Proxy(member).start(own_host())
            proxy.trap(ERROR, replace(self._redirect_to_a_name), times=ALWAYS)
            frozen = await Impostor("frozen", own_host(), proxy.port).start()
            self._ways.append((Name(frozen.host, proxy.host, lookup_ms=1200), frozen, proxy))

    def _redirect_to_a_name(self, error: bytes) -> bytes:
        """A member names the leader's own address, which would take a client around this network."""
        head, message = error[:5], error[5:]
        if head[0] != _NOT_LEADER:
            return error
        names = {proxy.server.address: name.at(proxy.port) for name, _, proxy in self._ways}
        return head + text(names.get(Reader(message).text(), ""))

    async def disturb(self) -> None:
        """Runs until it is cancelled. One name service in five fails."""
        while True:
            await asyncio.sleep(random.expovariate(1 / _CUT_EVERY_SECONDS))
            name, frozen, proxy = random.choice(self._ways)
            name.resolves_to(*(frozen.host, proxy.host) * (random.random() < 0.8), lookup_ms=random.choice(_LOOKUPS_MS))
            proxy.frames.clear()
            if connections := [each for _, _, proxy in self._ways for each in proxy.connections if each.is_open]:
                random.choice(connections).close()
                self.cuts += 1

    async def kill(self) -> None:
        for _, frozen, proxy in self._ways:
            await frozen.kill()
            await proxy.kill()
