"""Numbered messages for durable subscribers while something happens to the cluster, and what became of them.

    with Load(host) as load: ...        the load runs meanwhile
    load.result                         afterwards: acknowledged, lost, twice, out of order, longest silence, and so on

A strict client of MQTT 3.1.1: after a broken connection it first repeats, in order, what was not answered. Every other
publisher uses QoS 2. Knows nothing of Kubernetes. Start at Load.
"""

import asyncio
import collections
import itertools
import os
import struct
import threading
import time

KEEP_ALIVE, PATIENCE = 8, 180  # seconds
# In seconds. A Service keeps the pods of a lost machine for a while, and only a new connection can get another pod.
TCP_TIMEOUT, TLS_TIMEOUT = 1, 5
WINDOW = 100  # messages that a publisher has under way at most
CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP, SUBACK = 2, 3, 4, 5, 6, 7, 9


def text(value):
    return struct.pack(">H", len(value.encode())) + value.encode()


def packet(first, body):
    length, rest = b"", len(body)
    while True:
        rest, digit = divmod(rest, 128)
        length += bytes([digit | (128 if rest else 0)])
        if not rest:
            return bytes([first]) + length + body


async def read(reader):
    """The first byte of the next packet, and what follows its length."""
    first = (await reader.readexactly(1))[0]
    length = shift = 0
    while True:
        digit = (await reader.readexactly(1))[0]
        length |= (digit & 127) << shift
        shift += 7
        if digit < 128:
            return first, await reader.readexactly(length)


class Client:
    """A session that connects again and again; what it is for is in `connected` and `received`."""

    def __init__(self, place, login, name, events):
        self.place, self.login, self.name, self.events = place, login, name, events
        self.writer = None
        self.had_session = False
        self.first_host = None  # where the session begins, instead of at `place`
        self.failures = []  # when each connection or attempt ended
        self.connected_at = None

    async def live(self):
        while True:
            try:
                await self.connection()
            except (OSError, EOFError, TimeoutError) as error:
                self.events[f"{type(error).__name__}: {error}"[:60]] += 1
                self.failures.append(time.monotonic())
            finally:
                if self.writer:
                    self.writer.close()
                self.writer = None
            await asyncio.sleep(0.2)

    async def connection(self):
        place = self.place | {"host": self.first_host} if self.first_host and not self.had_session else self.place
        reader, writer = await asyncio.wait_for(asyncio.open_connection(**place), TLS_TIMEOUT if place["ssl"] else TCP_TIMEOUT)
        try:
            flags = 0xC0 if self.login else 0
            writer.write(packet(0x10, text("MQTT") + bytes([4, flags]) + struct.pack(">H", KEEP_ALIVE) + text(self.name)
                                + b"".join(text(part) for part in self.login)))
            first, body = await asyncio.wait_for(read(reader), 10)
            if first >> 4 != CONNACK or body[1]:
                raise OSError(f"refused, code {body[1]}")
            if self.had_session and not body[0]:
                self.events["sessions lost"] += 1
            self.had_session, self.writer, self.connected_at = True, writer, time.monotonic()
            self.connected(session_present=bool(body[0]))
            pings = asyncio.create_task(self.ping(writer))
            try:
                while True:
                    self.received(*await asyncio.wait_for(read(reader), KEEP_ALIVE * 1.5))
            finally:
                pings.cancel()
        finally:
            writer.close()

    async def ping(self, writer):
        while True:
            await asyncio.sleep(KEEP_ALIVE / 2)
            writer.write(b"\xc0\x00")

    def send(self, data):
        if self.writer:
            self.writer.write(data)


class Publisher(Client):
    def __init__(self, number, subscribers, prefix, *client):
        super().__init__(*client)
        self.topics = [f"{prefix}/{number}/{subscriber}" for subscriber in range(subscribers)]
        self.qos = 1 + number % 2
        self.next = self.identifier = 0
        self.open = {}  # packet identifier -> (number, released), in the order of sending
        self.acknowledged = []

    def publish(self):
        if not self.writer or len(self.open) >= WINDOW:
            return False
        self.identifier = self.identifier % 65535 + 1
        self.open[self.identifier] = (self.next, False)
        self.send(self.message(self.identifier, self.next, again=False))
        self.next += 1
        return True

    def message(self, identifier, number, again):
        body = text(self.topics[number % len(self.topics)]) + struct.pack(">H", identifier) + str(number).encode()
        return packet(0x30 | self.qos << 1 | (8 if again else 0), body)

    def connected(self, session_present):
        for identifier, (number, released) in self.open.items():
            release = packet(0x62, struct.pack(">H", identifier))
            self.send(release if released else self.message(identifier, number, again=True))

    def received(self, first, body):
        kind, identifier = first >> 4, struct.unpack(">H", body[:2])[0] if body else 0
        if kind in (PUBACK, PUBCOMP) and identifier in self.open:
            self.acknowledged.append(self.open.pop(identifier)[0])
        elif kind == PUBREC:
            if identifier in self.open:
                self.open[identifier] = (self.open[identifier][0], True)
            self.send(packet(0x62, body[:2]))


class Subscriber(Client):
    def __init__(self, filter_, *client):
        super().__init__(*client)
        self.filter, self.subscribed = filter_, False
        self.unreleased = set()
        self.got = collections.defaultdict(list)  # publisher -> numbers as they came
        self.silence, self.last = 0.0, None
        self.silence_parts = "no gap"

    def connected(self, session_present):
        if not session_present:
            self.unreleased.clear()
        if not (session_present and self.subscribed):
            self.send(packet(0x82, b"\x00\x01" + text(self.filter) + b"\x02"))

    def received(self, first, body):
        kind, qos = first >> 4, first >> 1 & 3
        if kind == SUBACK:
            self.subscribed = body[2] == 2
        elif kind == PUBREL:
            self.unreleased.discard(body[:2])
            self.send(packet(0x70, body[:2]))
        elif kind == PUBLISH:
            self.message(qos, body)

    def message(self, qos, body):
        end = 2 + struct.unpack(">H", body[:2])[0]
        identifier = body[end:end + 2]
        if identifier not in self.unreleased:
            self.got[int(body[2:end].split(b"/")[-2])].append(int(body[end + 2:]))
            now = time.monotonic()
            if self.last and now - self.last > self.silence:
                self.silence, self.silence_parts = now - self.last, self.describe_gap(self.last, now)
            self.last = now
        if qos == 2:
            self.unreleased.add(identifier)
        self.send(packet(0x50 if qos == 2 else 0x40, identifier))

    def describe_gap(self, start, end):
        """Splits the time between two messages into its parts."""
        failures = [at for at in self.failures if at > start]
        if not failures:
            return f"{end - start:.1f} s while connected"
        return (f"{end - start:.1f} s = {failures[0] - start:.1f} until the connection ended"
                f" + {self.connected_at - failures[0]:.1f} to reconnect ({len(failures) - 1} failed attempts)"
                f" + {end - self.connected_at:.1f} until a message")


def verdict(publishers, subscribers, events):
    """What was promised, held against what came."""
    lost = twice = disorder = 0
    for number, publisher in enumerate(publishers):
        came = collections.Counter(n for subscriber in subscribers for n in subscriber.got[number])
        lost += sum(1 for n in publisher.acknowledged if not came[n])
        twice += sum(count - 1 for count in came.values()) if publisher.qos == 2 else 0
        for subscriber in subscribers:
            first_time = list(dict.fromkeys(subscriber.got[number]))
            disorder += sum(1 for before, after in itertools.pairwise(first_time) if after < before)
    return {
        "acknowledged": sum(len(publisher.acknowledged) for publisher in publishers),
        "lost": lost, "twice": twice, "out of order": disorder,
        "never answered": sum(len(publisher.open) for publisher in publishers),
        "sessions lost": events.pop("sessions lost", 0),
        "longest silence": round(max(subscriber.silence for subscriber in subscribers), 1),
        "gaps": [subscriber.silence_parts for subscriber in subscribers],
        "events": dict(events),
    }


class Load:
    """Publishers and subscribers in a thread of their own, from `with` to its end."""

    # What no result may have any of.
    BROKEN = ("lost", "twice", "out of order", "never answered", "sessions lost")

    def __init__(self, host, port=1883, login=(), tls=None, name=None, publishers=8, subscribers=4, rate=10, first_hosts=()):
        """The clients begin on `first_hosts` in turn, if there are any, and reconnect through `host`."""
        self.run, self.events = f"load-{os.urandom(4).hex()}", collections.Counter()
        client = ({"host": host, "port": port, "ssl": tls, "server_hostname": name}, login)
        self.subscribers = [Subscriber(f"{self.run}/+/{n}", *client, f"{self.run}-s{n}", self.events)
                            for n in range(subscribers)]
        self.publishers = [Publisher(n, subscribers, self.run, *client, f"{self.run}-p{n}", self.events)
                           for n in range(publishers)]
        for each, first_host in zip(self.subscribers + self.publishers, itertools.cycle(first_hosts)):
            each.first_host = first_host
        self.rate = rate  # messages a second of each publisher
        self.flows, self.enough = threading.Event(), threading.Event()
        self.thread = threading.Thread(target=lambda: asyncio.run(self.live()), daemon=True)
        self.result = None

    def __enter__(self):
        self.thread.start()
        if not self.flows.wait(PATIENCE):
            self.enough.set()
            raise AssertionError(f"no message came within {PATIENCE} s of the load's start: {dict(self.events)}")
        return self

    def __exit__(self, *_):
        self.enough.set()
        self.thread.join()

    def goes_on(self):
        """Waits until every subscriber has got another message."""
        before, until = [subscriber.last for subscriber in self.subscribers], time.monotonic() + PATIENCE
        while any(subscriber.last == last for subscriber, last in zip(self.subscribers, before, strict=True)):
            if time.monotonic() > until:
                raise AssertionError(f"a subscriber got nothing for {PATIENCE} s: {dict(self.events)}")
            time.sleep(0.05)

    def delivered(self):
        return sum(len(numbers) for subscriber in self.subscribers for numbers in list(subscriber.got.values()))

    async def live(self):
        tasks = [asyncio.create_task(client.live()) for client in self.subscribers]
        while not all(subscriber.subscribed for subscriber in self.subscribers) and not self.enough.is_set():
            await asyncio.sleep(0.05)
        tasks += [asyncio.create_task(client.live()) for client in self.publishers]
        began = time.monotonic()
        while not self.enough.is_set():
            due = (time.monotonic() - began) * self.rate
            for publisher in self.publishers:
                while publisher.next < due and publisher.publish():
                    pass
            if all(subscriber.last for subscriber in self.subscribers):
                self.flows.set()
            await asyncio.sleep(1 / self.rate)
        await self.rest()
        self.result = verdict(self.publishers, self.subscribers, self.events)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    async def rest(self):
        """Until all is answered and delivered, or PATIENCE is over."""
        until = time.monotonic() + PATIENCE
        while time.monotonic() < until:
            answered = not any(publisher.open for publisher in self.publishers)
            if answered and not verdict(self.publishers, self.subscribers, collections.Counter())["lost"]:
                break
            await asyncio.sleep(0.2)
        # What comes once more comes now.
        before = -1
        while (now := self.delivered()) != before:
            before = now
            await asyncio.sleep(1)
