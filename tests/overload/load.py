"""What every load has: its phases, its counts and its clients. Start with `Load`."""

import asyncio
import itertools
import random
import resource
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from weakref import WeakSet

import admin
import packets
from checks import PATIENCE_SECONDS, await_all, race, require, require_all, retry, together
from cluster import Cluster
from connection import Connection, Refused
from mqtt_client import Client, Inbox
from packets import DAY, FIRST_ERROR, Connect, Message


class Load:
    """The phases run in the order of their methods. Topics and client IDs start with `name`, so that loads can mix."""

    name: str
    stores_state = False
    fills_memory = False
    """Whether the load fails unless the cluster becomes full."""
    default_memory_mib = 256
    default_millicores = 500
    default_mbit = 0
    default_seconds = 120.0

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.settings = cluster.settings
        self.random = random.Random(f"{self.settings.seed}/{self.name}")
        self.admin_node = self.random.choice(cluster.nodes)
        self.target_bytes = self.settings.factor * self.settings.memory_bytes
        self.max_sockets = min(resource.getrlimit(resource.RLIMIT_NOFILE)[0] * 9 // 10, 60_000)
        self.numbers = itertools.count()
        self.accepted: set[int] = set()
        self.refused: Counter[str] = Counter()
        self.offered_bytes = 0
        self.notes: list[str] = []
        self.connections: WeakSet[Connection] = WeakSet()

    def configure(self) -> None:
        """Adds to the configuration of the nodes before they start."""

    async def prepare(self) -> None:
        """Creates what the load needs while the cluster still has room."""

    async def push(self) -> None:
        """Offers load until it is cancelled or has nothing more to offer."""
        raise NotImplementedError

    async def settle(self) -> None:
        """Checks what does not survive a restart."""

    async def verify(self) -> None:
        """Checks that everything that was acknowledged is there."""

    async def remove(self) -> None:
        """Removes the excess."""
        self.close_connections()
        await admin.bulk(self.admin_node, "clients/delete", prefix=f"{self.name}/", persistent="true")

    async def overload(self) -> None:
        """Pushes until there is a reason to stop, and notes that reason."""

        async def exhaust() -> str:
            await self.push()
            return "offered all it has"

        async def reach_target() -> str:
            while not (reason := self.target_reached()):
                await asyncio.sleep(0.1)
            return reason

        timeout = asyncio.sleep(self.settings.seconds, "stopped at the time limit")
        self.notes.append(await race(exhaust(), reach_target(), timeout))

    def was_refused(self) -> bool:
        return hex(packets.QUOTA_EXCEEDED) in self.refused

    def target_reached(self) -> str | None:
        factor = self.settings.factor
        # Neither a few early refusals nor those of a node that is only busy show how much state fits.
        surplus = self.refused[hex(packets.QUOTA_EXCEEDED)] if self.stores_state else self.refused.total()
        if surplus > (factor - 1) * max(len(self.accepted), 100):
            return f"offered {factor} times what fits"
        return f"offered {factor} times the memory" if self.offered_bytes >= self.target_bytes else None

    def had_effect(self) -> bool:
        return bool(self.accepted)

    def summary(self) -> str:
        causes = ", ".join(f"{cause}: {count}" for cause, count in self.refused.most_common())
        refused = f"refused {self.refused.total()}" + (f" ({causes})" if causes else "")
        return ", ".join([f"accepted {len(self.accepted)}", refused, *self.notes])

    def record(self, number: int, code: int) -> None:
        if code < FIRST_ERROR:
            self.accepted.add(number)
        else:
            self.refused[hex(code)] += 1

    @asynccontextmanager
    async def counting_refusal(self) -> AsyncIterator[None]:
        try:
            yield
        except Refused as refusal:
            self.refused[refusal.cause] += 1
            await asyncio.sleep(0.05)

    async def require_listed(self, expected: set[int], numbers: Callable[[], AsyncIterator[int]], what: str) -> None:
        """Reads a list of the admin API until it is complete. It comes from replicas that can lag after a restart."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            is_last = time.monotonic() > deadline
            found = {number async for number in numbers()}
            if is_last or expected <= found:
                return require_all(expected, found, what)
            self.notes.append(f"a list lagged by {len(expected - found)} {what}")
            await asyncio.sleep(3)

    def close_connections(self) -> None:
        for connection in list(self.connections):
            connection.abort()

    async def connect(self, number: int, login: Connect, inbox: Inbox | None = None) -> Client:
        client = Client(self.cluster.node(number), login, inbox)
        self.connections.add(client)
        await client.connect()
        return client

    async def subscriber(self, number: int, login: Connect, topics: str, inbox: Inbox | None = None) -> Client:
        async def attempt() -> Client:
            client = await self.connect(number, login, inbox)
            await client.subscribe(topics)
            return client

        return await retry(attempt)

    async def resume(self, number: int, login: Connect, inbox: Inbox | None = None) -> Client:
        client = await retry(partial(self.connect, number, login, inbox))
        require(client.session_present, f"the session {login.client_id} is lost")
        return client

    async def listed_sessions(self, min_queued: int = 0) -> AsyncIterator[int]:
        async for row in admin.items(self.admin_node, "clients", prefix=f"{self.name}/session/"):
            if not min_queued or row["queued_messages"] >= min_queued:
                yield packets.topic_number(row["id"])

    def session(self, number: int) -> Connect:
        return Connect(f"{self.name}/session/{number}", expiry=DAY)

    async def largest_payload(self) -> bytes:
        """Returns a payload that fills the Maximum Packet Size, except for room for the header."""
        client = await retry(partial(self.connect, 0, Connect(f"{self.name}/size")))
        await client.disconnect()
        return self.random.randbytes(client.maximum_packet_size - 48)

    async def publish_largest(self) -> None:
        """Sends a packet of the Maximum Packet Size that adds no state, which even a full node must admit."""
        payload = await self.largest_payload()
        for number in range(self.settings.nodes):
            client = await retry(partial(self.connect, number, Connect(f"{self.name}/largest")))
            await client.publish(Message("largest", payload))
            await client.disconnect()


class PublishingLoad(Load):
    """Publishers that pipeline numbered messages, and reconnect when they are disconnected."""

    publishers = 30
    window = 32
    payload_bytes = 16

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.payload = self.random.randbytes(self.payload_bytes)
        self._publishing: dict[int, Client] = {}

    def login(self, publisher: int) -> Connect:
        return Connect(f"{self.name}/publisher/{publisher}")

    def message(self, publisher: int, number: int) -> Message:
        return Message(f"{self.name}/{number}", self.payload)

    async def push(self) -> None:
        try:
            await together(map(self._keep_publishing, range(self.publishers)))
        finally:
            for client in self._publishing.values():
                client.abort()

    async def offer(self, publisher: int, client: Client) -> None:
        number = next(self.numbers)
        await client.pipeline(self.message(publisher, number), partial(self.answered, publisher, number))
        self.offered_bytes += len(self.payload)

    def answered(self, publisher: int, number: int, answer: bytes) -> None:
        self.record(number, packets.reason(answer))

    async def create_queue(self, number: int) -> None:
        """Leaves an offline session that subscribes to all messages of the load."""
        await (await self.subscriber(number, self.session(number), f"{self.name}/#")).disconnect()

    async def consume_queue(self, number: int) -> None:
        inbox = Inbox(self.payload)
        client = await self.resume(number, self.session(number), inbox)
        await await_all(self.accepted, inbox.numbers, f"messages for {client.login.client_id}")
        await client.disconnect()

    async def _keep_publishing(self, publisher: int) -> None:
        while True:
            async with self.counting_refusal():
                client = self._publishing[publisher] = await self.connect(publisher, self.login(publisher))
                while True:
                    await client.await_window(self.window)
                    await self.offer(publisher, client)
            await asyncio.sleep(0.5)
