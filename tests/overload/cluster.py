"""The nodes, which are started, killed and observed together."""

import asyncio
import secrets
from collections import defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path

import admin
from checks import Unavailable, require, together
from network import Network
from node import Node
from settings import MIB, Settings

GAUGES = {"zwerm_memory_allocated_bytes": "allocated", "zwerm_memory_state_bytes": "state"}
START_SECONDS = 180


class Cluster:
    def __init__(self, root: Path, settings: Settings, cleanup: ExitStack) -> None:
        self.root = root
        self.settings = settings
        network = Network(settings.nodes, settings.mbit, cleanup)
        self.nodes = [Node(index, root, settings, network, cleanup) for index in range(settings.nodes)]
        self._samples: dict[str, dict[Node, list[float]]] = defaultdict(lambda: {node: [0] for node in self.nodes})
        secret = root / "secret"
        secret.touch(0o600)
        secret.write_text(secrets.token_hex(24))
        for node in self.nodes:
            node.configure([peer.peer_address for peer in self.nodes], secret)

    def node(self, number: int) -> Node:
        """Spreads any numbers over the nodes."""
        return self.nodes[number % len(self.nodes)]

    async def start(self) -> None:
        for node in self.nodes:
            node.start()
        await together(admin.await_ready(node, START_SECONDS) for node in self.nodes)

    async def restart(self) -> None:
        for node in self.nodes:
            node.check()
            node.kill()
        await self.start()

    async def watch(self) -> None:
        """Samples the nodes until one of them dies, and then fails."""
        await together([self._watch_processes(), *map(self._watch_gauges, self.nodes)])

    async def finish(self) -> None:
        for node in self.nodes:
            await self._sample(node)
            node.check()
            require(b"panicked" not in node.log.read_bytes(), f"{node.name} panicked")

    def memory_summary(self) -> str:
        parts = [f"peak RssAnon {mebibytes([node.peak_rss for node in self.nodes])}"]
        if self.settings.charge_sockets:
            parts.append(f"with sockets {mebibytes([node.peak_charge for node in self.nodes])}")
        for gauge, samples in self._samples.items():
            peak = mebibytes([max(values) for values in samples.values()])
            final = mebibytes([values[-1] for values in samples.values()])
            parts.append(f"{GAUGES[gauge]} peak {peak}, final {final}")
        return "; ".join(parts)

    async def _watch_processes(self) -> None:
        while True:
            for node in self.nodes:
                node.check()
            await asyncio.sleep(0.05)

    async def _watch_gauges(self, node: Node) -> None:
        while True:
            await asyncio.sleep(1)
            await self._sample(node)

    async def _sample(self, node: Node) -> None:
        with suppress(Unavailable):
            for gauge, value in (await admin.metrics(node, *GAUGES)).items():
                self._samples[gauge][node].append(value)


def mebibytes(sizes: list[float]) -> str:
    return "/".join(f"{size / MIB:.0f}" for size in sizes) + " MiB"
