"""Loads in which the memory changes after the data was accepted."""

import asyncio
from collections.abc import AsyncIterator

import admin
from checks import Failure, await_all, for_each, race, retry, together
from load import PublishingLoad
from message_loads import Retained
from mqtt_client import Inbox
from packets import Connect, Message, subscribe, topic_number


class Due(PublishingLoad):
    """Delays 20,000 messages that then go to 1,000 offline sessions each. One session must get them all in the end."""

    name = "due"
    stores_state = True
    sessions = 1000
    delay_seconds = 10

    def message(self, publisher: int, number: int) -> Message:
        return Message(f"$delayed/{self.delay_seconds}/{self.name}/{number}", self.payload)

    def target_reached(self) -> str | None:
        return "offered all it has" if len(self.accepted) >= 20_000 else None

    async def prepare(self) -> None:
        await for_each(range(self.sessions), self.create_queue)
        self._keeper = Connect(f"{self.name}/keeper", expiry=3600)
        await (await self.subscriber(0, self._keeper, f"{self.name}/#")).disconnect()

    async def settle(self) -> None:
        await asyncio.sleep(3 * self.delay_seconds)

    async def verify(self) -> None:
        await admin.bulk(self.admin_node, "clients/delete", prefix=f"{self.name}/session/", persistent="true")
        inbox = Inbox(self.payload)
        await self.resume(0, self._keeper, inbox)
        await await_all(self.accepted, inbox.numbers, "delayed messages")


class Replays(Retained):
    """Fills the cluster with retained messages, to which 600 clients on one node then subscribe without reading."""

    name = "replays"

    async def settle(self) -> None:
        clients = await together(self.connect(0, Connect(f"{self.name}/reader/{number}")) for number in range(600))
        for client in clients:
            client.transport.pause_reading()
            client.write(subscribe(1, [f"{self.name}/#"]))
        await asyncio.sleep(20)


class Fragments(Retained):
    """Repeatedly fills the cluster with larger retained messages, and deletes seven eighths of them."""

    name = "fragments"

    def message(self, publisher: int, number: int) -> Message:
        return Message(f"{self.name}/{'gap' if number % 8 else 'kept'}/{number}", self.payload, retain=True)

    async def overload(self) -> None:
        async def fill() -> None:
            self.refused.clear()
            while not self.was_refused():
                await asyncio.sleep(0.1)

        for size in (2200, 2800, 3300, 3900, 4800, 5800, 6800, 7800):
            self.payload = self.random.randbytes(size)
            await race(fill(), self.push())
            await admin.bulk(self.admin_node, "retained/delete", filter=f"{self.name}/gap/#")
            await asyncio.sleep(1)

    async def verify(self) -> None:
        def numbers() -> AsyncIterator[int]:
            listed = admin.items(self.admin_node, "retained", filter=f"{self.name}/kept/#")
            return (topic_number(item["topic"]) async for item in listed)

        await self.require_listed({number for number in self.accepted if number % 8 == 0}, numbers, "retained messages")


class Resize(Retained):
    """Fills the cluster with retained messages, and then doubles its limit, which must make room without a restart."""

    name = "resize"

    async def settle(self) -> None:
        for node in self.cluster.nodes:
            if not node.cgroups.memory:
                raise Failure("this load needs writable cgroups (v1)")
            (node.cgroups.memory / "memory.limit_in_bytes").write_text(str(2 * self.settings.memory_bytes))
        client = await self.connect(0, self.login(0))
        await retry(lambda: client.publish(self.message(0, next(self.numbers))))
