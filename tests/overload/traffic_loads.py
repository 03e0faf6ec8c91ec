"""Loads that fill the cluster with messages in transit."""

from dataclasses import replace

from checks import await_all, for_each, race, together
from load import Load, PublishingLoad
from mqtt_client import Client, Inbox
from packets import Connect, Message


class FanOut(PublishingLoad):
    """Messages for offline sessions, and for a clean subscriber on each node."""

    stores_state = True
    sessions: int

    async def prepare(self) -> None:
        await for_each(range(self.sessions), self.create_queue)
        self._live: dict[Client, Inbox] = {}
        for node in range(self.settings.nodes):
            inbox = Inbox(self.payload)
            client = await self.subscriber(node, Connect(f"{self.name}/live/{node}"), f"{self.name}/#", inbox)
            self._live[client] = inbox

    async def settle(self) -> None:
        for client, inbox in self._live.items():
            # A clean session is owed messages only while it is connected.
            delivery = await_all(self.accepted, inbox.numbers, f"messages for {client.login.client_id}")
            await race(delivery, client.closed())
            if not client.is_open:
                self.notes.append(f"lost the subscriber on {client.node.name} ({client.close_cause})")

    async def verify(self) -> None:
        await for_each(range(self.sessions), self.consume_queue)


class Large(FanOut):
    """Publishes messages of the Maximum Packet Size from 90 clients, to 24 offline sessions and to every node."""

    name = "large"
    publishers = 90
    window = 4
    sessions = 24

    async def prepare(self) -> None:
        self.payload = await self.largest_payload()
        await super().prepare()


class Burst(FanOut):
    """Pipelines messages of 8 kB from 600 clients, half of which use MQTT 3.1.1."""

    name = "burst"
    publishers = 600
    window = 1000
    payload_bytes = 8000
    sessions = 2

    def login(self, publisher: int) -> Connect:
        return replace(super().login(publisher), v5=publisher % 2 == 0)


class SlowReaders(PublishingLoad):
    """Publishes with QoS 0 and 1 to 300 subscribers on other nodes, which have their own topics and never read."""

    name = "slow-readers"
    publishers = 300
    window = 256
    payload_bytes = 32_000

    def message(self, publisher: int, number: int) -> Message:
        return Message(f"{self.name}/{publisher}/{number}", self.payload, qos=publisher % 2)

    async def prepare(self) -> None:
        # The event loop holds no reference to a connection that neither reads nor writes.
        self._readers = await together(map(self._stalled_reader, range(self.publishers)))

    def had_effect(self) -> bool:
        return self.offered_bytes > 0

    async def _stalled_reader(self, number: int) -> Client:
        client = await self.subscriber(number + 1, Connect(f"{self.name}/reader/{number}"), f"{self.name}/{number}/#")
        client.transport.pause_reading()
        return client


class Chatter(Load):
    """Lets 2,500 clients on one node subscribe to one topic, to which each then publishes once."""

    name = "chatter"
    clients = 2500

    async def prepare(self) -> None:
        self._clients: list[Client] = []
        await for_each(range(self.clients), self._join)

    async def push(self) -> None:
        for client in self._clients:
            client.write(Message(self.name, b"", qos=0).header(0))
        # A node handles the packets of a client in order.
        await for_each(range(self.clients), self._confirm, at_once=self.clients)

    async def _join(self, number: int) -> None:
        self._clients.append(await self.subscriber(0, Connect(f"{self.name}/{number}"), self.name))

    async def _confirm(self, number: int) -> None:
        async with self.counting_refusal():
            await self._clients[number].publish(Message(f"{self.name}/{number}", b""))
            self.accepted.add(number)
