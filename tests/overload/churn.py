"""Short-lived clients, which must leave nothing behind."""

from collections import defaultdict

from checks import for_each, require, retry
from cluster import mebibytes
from connection import Refused
from load import Load
from node import Node
from packets import DAY, Connect, Message
from settings import MIB

SAMPLES = 300
GROWTH_FACTOR = 1.1
# Logs grow and are purged in large steps, so the disk gets more slack.
SLACK_BYTES = {"memory": 8 * MIB, "disk": 64 * MIB}


class Churn(Load):
    """Lets --clients clients come and go. Memory and disk use must level off. It runs only when it is named."""

    name = "churn"
    default_seconds = DAY

    async def prepare(self) -> None:
        self._history: dict[str, dict[Node, list[int]]] = {resource: defaultdict(list) for resource in SLACK_BYTES}

    async def push(self) -> None:
        await for_each(range(self.settings.clients), lambda number: retry(lambda: self._visit(number)), at_once=600)

    async def verify(self) -> None:
        """Compares the peak during the last third of the clients with the peak before."""
        growing = []
        for resource, history in self._history.items():
            count = len(history[self.admin_node])
            require(count >= 9, "too few clients came to show a trend")
            earlier: list[float] = [max(history[node][: -count // 3]) for node in self.cluster.nodes]
            later: list[float] = [max(history[node][-count // 3 :]) for node in self.cluster.nodes]
            self.notes.append(f"{resource} went from {mebibytes(earlier)} to {mebibytes(later)}")
            if any(new > old * GROWTH_FACTOR + SLACK_BYTES[resource] for old, new in zip(earlier, later, strict=True)):
                growing.append(resource)
        require(not growing, f"the use of {' and '.join(growing)} does not level off")

    async def _visit(self, number: int) -> None:
        """Every second client has a session that expires after a second, and every fifth leaves its will."""
        topic = f"{self.name}/{number}"
        try:
            client = await self.connect(number, Connect(topic, expiry=number % 2, will=Message(topic, b"gone")))
            await client.subscribe(topic)
            await client.publish(Message(topic, b"here"))
        except Refused as refusal:
            self.refused[refusal.cause] += 1
            raise
        if number % 5:
            await client.disconnect()
        else:
            client.abort()
        self.accepted.add(number)
        if len(self.accepted) % max(self.settings.clients // SAMPLES, 1) == 0:
            for node in self.cluster.nodes:
                self._history["memory"][node].append(node.rss())
                self._history["disk"][node].append(node.disk_use())
