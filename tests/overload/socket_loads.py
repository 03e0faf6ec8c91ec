"""Loads that hold connections open. Each aims at one node, because the test has a limited number of sockets."""

import asyncio

import admin
from checks import Unavailable, for_each, together
from load import Load
from packets import Connect, Message
from socketio_client import Socket, frame_header


class Connections(Load):
    """Opens idle connections, as many as the limit on open files allows."""

    name = "connections"

    async def push(self) -> None:
        node = self.random.randrange(self.settings.nodes)
        at_once = self.max_sockets // 16

        async def keep_connecting() -> None:
            while len(self.accepted) + at_once < self.max_sockets:
                number = next(self.numbers)
                async with self.counting_refusal():
                    await self.connect(node, Connect(f"{self.name}/{number}"))
                    self.accepted.add(number)

        await together(keep_connecting() for _ in range(at_once))
        self.notes.append("ran out of sockets")


class Unfinished(Load):
    """Sends the first half of packets of the Maximum Packet Size, and then stalls."""

    name = "unfinished"

    async def prepare(self) -> None:
        payload = await self.largest_payload()
        self._half = Message(self.name, payload).header(1) + payload[: len(payload) // 2]
        self._node = self.random.randrange(self.settings.nodes)
        self._connecting = asyncio.Semaphore(100)

    async def push(self) -> None:
        senders = min(self.target_bytes // len(self._half) + 1, self.max_sockets)
        await for_each(self.numbers, self._stall, senders)

    def target_reached(self) -> str | None:
        # The kernel takes much of the data at once, so the node gets time to read it, until it closes a connection.
        return super().target_reached() if self.refused else None

    async def _stall(self, number: int) -> None:
        async with self.counting_refusal():
            async with self._connecting:
                client = await self.connect(self._node, Connect(f"{self.name}/{number}"))
            self.accepted.add(number)
            await client.stream(self._half)
            self.offered_bytes += len(self._half)
            await client.closed()
            self.refused[client.close_cause] += 1


class SocketIo(Load):
    """Opens Socket.IO sockets that stay idle, join 200 rooms or leave a frame of 900 kB unfinished."""

    name = "socketio"
    rooms = 200
    frame_bytes = 900_000

    async def prepare(self) -> None:
        self._unfinished = frame_header(self.frame_bytes) + b'42["event","'.ljust(self.frame_bytes - 100, b"x")
        self._node = self.random.choice(self.cluster.nodes)
        self._connecting = asyncio.Semaphore(100)
        self._joined = 0

    async def push(self) -> None:
        sockets = min(3 * self.target_bytes // self.frame_bytes, self.max_sockets)
        try:
            await for_each(self.numbers, self._hold, sockets)
        finally:
            self.notes.append(f"joined {self._joined} rooms")

    async def remove(self) -> None:
        self.close_connections()
        await admin.bulk(self.admin_node, "clients/delete", protocol="socketio")

    async def _hold(self, number: int) -> None:
        socket = Socket(self._node)
        self.connections.add(socket)
        async with self.counting_refusal():
            async with self._connecting:
                await socket.connect(recovery=number % 2 == 0)
            self.accepted.add(number)
            if number % 3 == 1:
                joined = await socket.join([f"{number}-{room}-".ljust(200, "x") for room in range(self.rooms)])
                self._joined += joined
            elif number % 3 == 2:
                socket.answers_pings = False
                await socket.stream(self._unfinished)
                self.offered_bytes += len(self._unfinished)
            await socket.closed()


class Polling(Load):
    """Opens long-polling Engine.IO connections with a query of 7 kB, and abandons them."""

    name = "polling"
    path = "/socket.io/?EIO=4&transport=polling" + "&a" * 3500

    async def push(self) -> None:
        self._node = self.random.choice(self.cluster.nodes)
        await for_each(self.numbers, self._open, at_once=20)

    async def _open(self, number: int) -> None:
        try:
            await admin.request(self._node, "GET", self.path, port=self._node.websocket_port)
            self.accepted.add(number)
        except Unavailable:
            self.refused["not opened"] += 1
