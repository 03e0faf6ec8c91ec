#!/usr/bin/env python3
"""Makes a mosquitto.db with a real mosquitto, on a free port of loopback:

    make.py FILE [SESSIONS [MESSAGES]]

Sessions device-0 and so on are away and have so many messages each (to/N, QoS 1 and 2 in turn, payload "0", "1", ...) and
as many that all have (all). half-in, half-out, sent-1 and sent-2 left in the middle of an exchange: see `exchanges`.
halves.db is of `make.py halves.db 3 4`; mosquitto.db and mosquitto-5.db are of mosquitto 2.0.11, too.
"""

import pathlib
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time

CONNECT, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP, SUBSCRIBE, DISCONNECT = 0x10, 0x30, 0x40, 0x50, 0x62, 0x70, 0x82, 0xE0


def text(value):
    return struct.pack(">H", len(value)) + value.encode()


class Client:
    """A 3.1.1 client, packet by packet; packets are short."""

    def __init__(self, port, name, clean=False):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=20)
        self.buffer = b""
        self.send(CONNECT, b"\0\x04MQTT\x04" + bytes([2 if clean else 0]) + b"\0\0" + text(name))
        assert self.next()[0] == 0x20

    def send(self, first, rest):
        assert len(rest) < 128
        self.socket.sendall(bytes([first, len(rest)]) + rest)

    def next(self):
        while len(self.buffer) < 2 or len(self.buffer) < 2 + self.buffer[1]:
            more = self.socket.recv(65536)
            assert more, "the connection has ended"
            self.buffer += more
        end = 2 + self.buffer[1]
        packet, self.buffer = (self.buffer[0], self.buffer[2:end]), self.buffer[end:]
        return packet

    def subscribe(self, *filters):
        self.send(SUBSCRIBE, b"\0\1" + b"".join(text(name) + b"\2" for name in filters))
        assert self.next()[0] == 0x90

    def publish(self, topic, payload, qos=1, retain=0, packet_id=1):
        self.send(PUBLISH | qos << 1 | retain, text(topic) + struct.pack(">H", packet_id) + payload.encode())
        kind, rest = self.next()
        assert kind == (PUBACK if qos == 1 else PUBREC), kind
        if qos == 2:
            self.send(PUBREL, rest)
            assert self.next()[0] == PUBCOMP

    def leave(self):
        self.send(DISCONNECT, b"")
        self.socket.close()


def exchanges(port, publisher):
    # From a client: it has PUBREC, its PUBREL has not come.
    client = Client(port, "half-in")
    client.send(PUBLISH | 2 << 1, text("half/in") + struct.pack(">H", 7) + b"once")
    assert client.next()[0] == PUBREC
    client.socket.close()
    # To clients: PUBREC was sent, PUBCOMP was not; and nothing was sent at all.
    for name, qos in ("half-out", 2), ("sent-1", 1), ("sent-2", 2):
        client = Client(port, name)
        client.subscribe(f"exchange/{name}")
        # Five that are done, so that identifiers do not begin at 1.
        for number in range(6):
            publisher.publish(f"exchange/{name}", str(number), qos)
            kind, rest = client.next()
            assert kind >> 4 == 3
            packet_id = rest[2 + rest[1] :][:2]
            if number == 5 and name != "half-out":
                break
            client.send(PUBACK if qos == 1 else PUBREC, packet_id)
            if qos == 2:
                assert client.next() == (PUBREL, packet_id)
                if number < 5:
                    client.send(PUBCOMP, packet_id)
        client.socket.close()
        publisher.publish(f"exchange/{name}", "6", qos)


def fill(port, sessions, messages):
    for number in range(sessions):
        client = Client(port, f"device-{number}")
        client.subscribe(f"to/{number}", "all")
        client.leave()
    publisher = Client(port, "publisher", clean=True)
    exchanges(port, publisher)
    for message in range(messages):
        for number in range(sessions):
            publisher.publish(f"to/{number}", str(message), 1 + message % 2)
        publisher.publish("all", str(message))
    for number in range(10):
        publisher.publish(f"retained/{number}", str(number), retain=1)
    publisher.leave()


def main(file, sessions=1000, messages=10):
    folder = tempfile.mkdtemp(prefix="mosquitto-")
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    settings = f"listener {port} 127.0.0.1\nallow_anonymous true\npersistence true\npersistence_location {folder}/\n"
    settings += "max_queued_messages 0\nset_tcp_nodelay true\nuser root\n"
    pathlib.Path(folder, "mosquitto.conf").write_text(settings)
    broker = subprocess.Popen(["mosquitto", "-c", f"{folder}/mosquitto.conf"], stderr=subprocess.DEVNULL)
    try:
        for _ in range(100):
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    break
            time.sleep(0.1)
        fill(port, int(sessions), int(messages))
    finally:
        broker.send_signal(signal.SIGTERM)
        broker.wait()
    shutil.copyfile(f"{folder}/mosquitto.db", file)
    shutil.rmtree(folder)


main(*sys.argv[1:])
