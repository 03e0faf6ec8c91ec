"""An MQTT client that does nothing by itself: what it acknowledges, and how far, its caller says.

So an exchange can be left half-way and continued years later. Properties are read and written by paho-mqtt. Keeps no
session. Start at Client.
"""

import socket
import struct
from collections import deque
from dataclasses import dataclass, field

from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties, VariableByteIntegers

DEADLINE = 30.0  # seconds; generous because CI machines are busy
NEVER = 0xFFFFFFFF  # a session expiry: it does not

CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP = 0x20, 0x30, 0x40, 0x50, 0x62, 0x70
SUBACK, UNSUBACK, PINGRESP = 0x90, 0xB0, 0xD0
DUP, RETAIN = 8, 1


class Unexpected(Exception):
    """Something else came than had to, or nothing."""


def text(value):
    """A string or bytes behind their length."""
    data = value.encode() if isinstance(value, str) else value
    return struct.pack("!H", len(data)) + data


def packed(kind, values):
    """Properties from their names, as paho-mqtt knows them, and values."""
    properties = Properties(kind)
    for name, value in values.items():
        setattr(properties, name, value)
    return properties.pack()


@dataclass
class Message:
    """A PUBLISH; the same for one that comes and one that is a will."""

    topic: str
    payload: bytes = b""
    qos: int = 0
    retain: bool = False
    properties: dict = field(default_factory=dict)
    dup: bool = False
    id: int = 0

    def body(self, v5):
        """What follows the length of its packet."""
        number = struct.pack("!H", self.id) if self.qos else b""
        properties = packed(PacketTypes.PUBLISH, self.properties) if v5 else b""
        return text(self.topic) + number + properties + self.payload

    @classmethod
    def read(cls, flags, body, v5):
        """The opposite."""
        end = 2 + struct.unpack_from("!H", body)[0]
        topic, rest, qos, number, properties = body[2:end].decode(), body[end:], flags >> 1 & 3, 0, {}
        if qos:
            number, rest = struct.unpack_from("!H", rest)[0], rest[2:]
        if v5:
            read, size = Properties(PacketTypes.PUBLISH).unpack(rest)
            properties, rest = read.json(), rest[size:]
        return cls(topic, rest, qos, bool(flags & RETAIN), properties, bool(flags & DUP), number)


class Client:
    """One connection, to a session that lives for ever unless `expiry` (5.0) says otherwise.

    `limits` are further properties of the CONNECT, such as ReceiveMaximum.
    """

    def __init__(self, endpoint, client_id, *, v5=True, clean=False, expiry=NEVER, will=None, user=None, **limits):
        self.name, self.v5 = client_id, v5
        self._buffer, self._messages, self._last_id = b"", deque(), 0
        self._socket = socket.create_connection(endpoint, DEADLINE)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        flags = 2 * clean
        payload = text(client_id)
        if will:
            flags |= 4 | will.qos << 3 | will.retain << 5
            payload += packed(PacketTypes.WILLMESSAGE, will.properties) if v5 else b""
            payload += text(will.topic) + text(will.payload)
        if user:
            flags |= 0xC0
            payload += text(user[0]) + text(user[1])
        properties = packed(PacketTypes.CONNECT, {"SessionExpiryInterval": expiry} | limits) if v5 else b""
        self.send(0x10, text("MQTT") + bytes([5 if v5 else 4, flags]) + struct.pack("!H", 0) + properties + payload)
        answer = self.expect(CONNACK)
        self.code, self.session_present = answer[1], answer[0] == 1

    def send(self, first, body=b""):
        """A packet."""
        self._socket.sendall(bytes([first]) + VariableByteIntegers.encode(len(body)) + body)

    def _packet(self):
        """First byte and body of the next packet, or None at the end of the connection."""
        while True:
            length = next((at for at in range(1, min(5, len(self._buffer))) if self._buffer[at] < 128), None)
            if length is not None:
                size, width = VariableByteIntegers.decode(self._buffer[1:])
                end = 1 + width + size
                if len(self._buffer) >= end:
                    packet, self._buffer = self._buffer[:end], self._buffer[end:]
                    return packet[0], packet[1 + width:]
            try:
                more = self._socket.recv(65_536)
            except TimeoutError:
                raise Unexpected(f"nothing comes to {self.name}") from None
            if not more:
                return None
            self._buffer += more

    def expect(self, first):
        """The body of the next packet that is no message, which must be of this kind; messages are kept."""
        while True:
            came = self._packet()
            if came is None or came[0] & 0xF0 != PUBLISH:
                break
            self._messages.append(Message.read(came[0], came[1], self.v5))
        if came is None or came[0] != first:
            raise Unexpected(f"{self.name} was to get {first:#x}, got {came}")
        return came[1]

    def acknowledged(self, first, number):
        """Waits for PUBACK, PUBREC, PUBREL or PUBCOMP of a packet identifier; it is no refusal."""
        body = self.expect(first)
        if struct.unpack_from("!H", body)[0] != number or any(code >= 0x80 for code in body[2:3]):
            raise Unexpected(f"{self.name} was to get {first:#x} of {number}, got {body}")

    def acknowledge(self, first, number):
        """Sends one."""
        self.send(first, struct.pack("!H", number))

    def put(self, message):
        """Sends a PUBLISH as it is, and waits for PUBACK or PUBREC."""
        flags = message.dup * DUP | message.qos << 1 | message.retain * RETAIN
        self.send(PUBLISH | flags, message.body(self.v5))
        if message.qos:
            self.acknowledged(PUBACK if message.qos == 1 else PUBREC, message.id)

    def release(self, number):
        """The second half of a QoS 2 exchange."""
        self.acknowledge(PUBREL, number)
        self.acknowledged(PUBCOMP, number)

    def publish(self, topic, payload, qos=1, retain=False, **properties):
        """The whole exchange, under a fresh packet identifier."""
        self._last_id += 1
        self.put(Message(topic, payload.encode(), qos, retain, properties, id=self._last_id))
        if qos == 2:
            self.release(self._last_id)

    def subscribe(self, topic_filter, options=2, **properties):
        """Says the code in the SUBACK."""
        self._last_id += 1
        extra = packed(PacketTypes.SUBSCRIBE, properties) if self.v5 else b""
        self.send(0x82, struct.pack("!H", self._last_id) + extra + text(topic_filter) + bytes([options]))
        return self.expect(SUBACK)[-1]

    def unsubscribe(self, topic_filter):
        """Waits for the UNSUBACK."""
        self._last_id += 1
        self.send(0xA2, struct.pack("!H", self._last_id) + (b"\0" if self.v5 else b"") + text(topic_filter))
        self.expect(UNSUBACK)

    def next(self):
        """The next message, unacknowledged."""
        if self._messages:
            return self._messages.popleft()
        came = self._packet()
        if came is None or came[0] & 0xF0 != PUBLISH:
            raise Unexpected(f"{self.name} was to get a message, got {came}")
        return Message.read(came[0], came[1], self.v5)

    def take(self):
        """The next message, acknowledged to the end."""
        message = self.next()
        if message.qos == 1:
            self.acknowledge(PUBACK, message.id)
        elif message.qos == 2:
            self.acknowledge(PUBREC, message.id)
            self.acknowledged(PUBREL, message.id)
            self.acknowledge(PUBCOMP, message.id)
        return message

    def quiet(self):
        """Nothing comes but answers to PINGREQ: twice, for what waited may go behind the first."""
        for _ in range(2):
            self.send(0xC0)
            self.expect(PINGRESP)
        if self._messages:
            raise Unexpected(f"nothing was to come to {self.name}: {self._messages}")

    def leave(self):
        """DISCONNECT, and waits until the broker has closed: its session is put away."""
        self.send(0xE0)
        while self._packet():
            pass
        self._socket.close()

    def cut(self):
        """Closes the socket without a word."""
        self._socket.close()
