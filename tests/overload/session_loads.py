"""Loads that fill the cluster with sessions and what belongs to them."""

from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial

import admin
from checks import await_all, for_each, retry, together
from load import Load
from mqtt_client import Inbox
from packets import DAY, Connect, Message, topic_number


class Sessions(Load):
    """Creates persistent sessions with client IDs of 200 bytes, and leaves them offline."""

    name = "sessions"
    stores_state = fills_memory = True

    def session(self, number: int) -> Connect:
        return Connect(f"{self.name}/session/{number:0183}", expiry=DAY)

    async def push(self) -> None:
        await for_each(self.numbers, self._create, at_once=600)

    async def verify(self) -> None:
        await self.require_listed(self.accepted, self.listed_sessions, "sessions")
        sample = self.random.sample(sorted(self.accepted), min(30, len(self.accepted)))
        await together(self.resume(number, self.session(number)) for number in sample)

    async def _create(self, number: int) -> None:
        async with self.counting_refusal():
            client = await self.connect(number, self.session(number))
            self.accepted.add(number)
            await client.disconnect()


class SessionsLarge(Sessions):
    """The same with client IDs of 16 kB, which fill a large pod in minutes."""

    name = "sessions-large"

    def session(self, number: int) -> Connect:
        return Connect(f"{self.name}/session/{number}{'x' * 16_000}/{number}", expiry=DAY)


class Subscriptions(Load):
    """Subscribes to filters of 1 kB, from persistent and clean sessions."""

    name = "subscriptions"
    stores_state = fills_memory = True
    clients = 120

    async def prepare(self) -> None:
        self._padding = self.random.randbytes(500).hex()
        self._persistent: set[int] = set()

    async def push(self) -> None:
        await together(map(self._keep_subscribing, range(self.clients)))

    async def verify(self) -> None:
        def numbers() -> AsyncIterator[int]:
            listed = admin.items(self.admin_node, "subscriptions")
            return (topic_number(row["filter"]) async for row in listed if row["filter"].startswith(f"{self.name}/"))

        await self.require_listed(self.accepted & self._persistent, numbers, "persistent subscriptions")

    async def _keep_subscribing(self, index: int) -> None:
        login = self.session(index) if index % 2 else Connect(f"{self.name}/clean/{index}")
        # The route of a filter with three wildcards keeps its text on every node.
        wildcards = self.random.choice(["", "+/", "+/+/+/"])
        while True:
            async with self.counting_refusal():
                client = await self.connect(index, login)
                while True:
                    numbers = [next(self.numbers) for _ in range(16)]
                    filters = [f"{self.name}/{number}{self._padding}/{wildcards}{number}" for number in numbers]
                    self.offered_bytes += sum(map(len, filters))
                    if login.expiry:
                        self._persistent.update(numbers)
                    for number, code in zip(numbers, await client.try_subscribe(filters), strict=True):
                        self.record(number, code)


class Wills(Load):
    """Registers wills of 60 kB, for connected clean sessions and for offline persistent ones."""

    name = "wills"
    stores_state = fills_memory = True

    async def prepare(self) -> None:
        self._payload = self.random.randbytes(60_000)
        self._delayed: set[int] = set()

    async def push(self) -> None:
        await for_each(self.numbers, self._register)

    async def verify(self) -> None:
        await self.require_listed(self._delayed, self.listed_sessions, "sessions with a will")

    async def remove(self) -> None:
        """Ends the sessions, which must publish their wills."""
        inbox = Inbox(self._payload)
        await self.subscriber(0, Connect(f"{self.name}/watcher"), f"{self.name}/#", inbox)
        await for_each(self._delayed, self._end_session, at_once=30)
        await await_all(self._delayed, inbox.numbers, "wills")
        await super().remove()

    async def _register(self, number: int) -> None:
        stays = number % 2 == 0 and len(self.accepted) < self.max_sockets
        will = Message(f"{self.name}/{number}", self._payload)
        self.offered_bytes += len(self._payload)
        async with self.counting_refusal():
            client = await self.connect(number, replace(self.session(number), expiry=0 if stays else DAY, will=will))
            self.accepted.add(number)
            if not stays:
                self._delayed.add(number)
                client.abort()

    async def _end_session(self, number: int) -> None:
        client = await retry(partial(self.connect, number, replace(self.session(number), expiry=0)))
        await client.disconnect()
