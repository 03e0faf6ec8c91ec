"""A pipelining MQTT client, which acknowledges what it receives."""

import asyncio
from collections.abc import Callable

import packets
from checks import PATIENCE_SECONDS
from connection import Connection, Refused
from node import Node
from packets import FIRST_ERROR, Connect, Message

OnAnswer = Callable[[bytes], None]


class Inbox:
    """The numbers of the messages that arrived with the expected payload."""

    def __init__(self, payload: bytes) -> None:
        self.payload = payload
        self.numbers: set[int] = set()


class Client(Connection):
    def __init__(self, node: Node, login: Connect, inbox: Inbox | None = None) -> None:
        super().__init__(node)
        self.login = login
        self.port = node.mqtt_port
        self.session_present = False
        self.receive_maximum = 1024
        self.maximum_packet_size = 16 << 20
        self._inbox = inbox
        self._pending: dict[int, OnAnswer] = {}
        self._last_id = 0

    async def connect(self) -> None:
        connack = await self._log_in()
        if connack[1]:
            self.abort()
            raise Refused(self.node, "CONNECT", hex(connack[1]))
        self.session_present = bool(connack[0])
        if self.login.v5:
            properties = packets.numeric_properties(connack)
            self.receive_maximum = properties.get(packets.RECEIVE_MAXIMUM, 65_535)
            self.maximum_packet_size = properties.get(packets.MAXIMUM_PACKET_SIZE, self.maximum_packet_size)

    async def try_subscribe(self, filters: list[str]) -> bytes:
        """Returns the reason code for each filter."""
        packet_id = self._next_id()
        return (await self._exchange("SUBSCRIBE", packet_id, packets.subscribe(packet_id, filters)))[-len(filters) :]

    async def subscribe(self, topic_filter: str) -> None:
        self._require_success("SUBSCRIBE", (await self.try_subscribe([topic_filter]))[0])

    async def publish(self, message: Message) -> None:
        packet_id = self._next_id()
        puback = await self._exchange("PUBLISH", packet_id, message.header(packet_id) + message.payload)
        self._require_success("PUBLISH", packets.reason(puback))

    async def pipeline(self, message: Message, on_answer: OnAnswer) -> None:
        """Publishes without waiting for the PUBACK or PUBREC, whose body goes to `on_answer`."""
        packet_id = self._next_id()
        if message.qos:
            self._pending[packet_id] = on_answer
        self.write(message.header(packet_id, self.login.v5))
        await self.stream(message.payload)

    async def await_window(self, window: int) -> None:
        await self.until(lambda: len(self._pending) < min(window, self.receive_maximum))

    async def release(self, packet_id: int) -> None:
        pubcomp = await self._exchange("PUBREL", packet_id, packets.packet(0x62, packet_id.to_bytes(2)))
        self._require_success("PUBREL", packets.reason(pubcomp))

    async def disconnect(self) -> None:
        self.write(packets.packet(0xE0, b""))
        timer = asyncio.get_running_loop().call_later(5, self.abort)
        await self.closed()
        timer.cancel()

    def parse(self) -> None:
        while self.input:
            try:
                body = packets.span(self.input, 1)
            except IndexError:
                return
            if body.stop > len(self.input):
                return
            self._handle(self.input[0], bytes(self.input[body]))
            del self.input[: body.stop]

    async def _log_in(self) -> bytes:
        """Returns the body of the CONNACK."""
        await self.dial(self.port)
        return await self._exchange("CONNECT", 0, self.login.encode())

    def _handle(self, first_byte: int, body: bytes) -> None:
        match first_byte >> 4:
            case packets.CONNACK:
                self._pending.pop(0)(body)
            case packets.PUBACK | packets.PUBREC | packets.PUBCOMP | packets.SUBACK:
                self._pending.pop(int.from_bytes(body[:2]))(body)
            case packets.PUBLISH:
                self._receive(first_byte >> 1 & 3, body)
            case packets.DISCONNECT:
                self.close_cause = f"DISCONNECT 0x{body[:1].hex()}"
                self.abort()

    def _receive(self, qos: int, body: bytes) -> None:
        offset = 2 + int.from_bytes(body[:2])
        topic = body[2:offset].decode()
        if qos:
            self.write(b"\x40\x02" + body[offset : offset + 2])
            offset += 2
        if self._inbox and body[packets.span(body, offset).stop :] == self._inbox.payload:
            self._inbox.numbers.add(packets.topic_number(topic))

    async def _exchange(self, what: str, packet_id: int, packet: bytes) -> bytes:
        answers: list[bytes] = []
        self._pending[packet_id] = answers.append
        self.write(packet)
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                await self.until(lambda: answers)
        except TimeoutError as error:
            self.abort()
            raise Refused(self.node, what, "timeout") from error
        return answers[0]

    def _require_success(self, what: str, code: int) -> None:
        if code >= FIRST_ERROR:
            raise Refused(self.node, what, hex(code))

    def _next_id(self) -> int:
        while True:
            self._last_id = self._last_id % 65_535 + 1
            if self._last_id not in self._pending:
                return self._last_id
