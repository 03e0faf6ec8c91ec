"""What a released zwerm was given to keep, and how today's shows that all of it is whole.

Usage: kept.py --endpoints HOST:PORT,... [--restored]
Prints a JSON line per check. Each class below is one kind of thing: `put` was called once, by write.py, when the clocks
of the release said WRITTEN; `check` is called with today's nodes, on the data directories or on what was restored from
the backup. So the data lay still for years. Start at KEPT.
"""

import argparse
import itertools
import os
import sys
import time
from datetime import datetime, timezone

sys.path.append(os.path.join(os.path.dirname(__file__), "../../external/clients"))

from packets import NEVER, PUBCOMP, PUBREC, PUBREL, Client, Message, Unexpected  # noqa: E402
from report import Report, parse_endpoints  # noqa: E402

WRITTEN = datetime(2025, 1, 1, tzinfo=timezone.utc)  # what the clocks of the release said
HOUR = 3_600  # seconds: long over
CENTURY = 3_155_760_000
REFUSED = 0x97  # an exclusive subscription that another client has
WRONG_PASSWORD = 0x86
USER = ("anna", "correct horse")  # of the file that `zwerm passwd` of the release wrote


def expect(what, seen, wanted):
    """Fails with both values."""
    if seen != wanted:
        raise Unexpected(f"{what}: expected {wanted!r}, saw {seen!r}")


class Nodes:
    """Connects each client to the next node."""

    def __init__(self, endpoints, restored=False):
        self._turns = itertools.cycle(endpoints)
        self.restored = restored

    def connect(self, client_id, **arguments):
        """Any client."""
        return Client(next(self._turns), client_id, **arguments)

    def new(self, client_id, **arguments):
        """A client that has no session yet. In 3.1.1 only a session that is not begun clean outlives its connection."""
        return self.connect(client_id, clean=arguments.get("v5", True), **arguments)

    def back(self, client_id, **arguments):
        """A client whose session is there."""
        client = self.connect(client_id, **arguments)
        expect(f"session of {client_id}", client.session_present, True)
        return client

    def publish(self, topic, payload, qos=1, **arguments):
        """From a client that leaves nothing behind."""
        publisher = self.new("publisher", expiry=0)
        publisher.publish(topic, payload, qos, **arguments)
        publisher.leave()

    def until_fence(self, client, topic):
        """All that comes to a client before what is published now to one of its topics."""
        self.publish(topic, "fence", 2)
        return list(itertools.takewhile(lambda message: message.payload != b"fence", iter(client.take, None)))


def texts(messages):
    """Payloads as text."""
    return [message.payload.decode() for message in messages]


def left_of(properties):
    """The same properties without the expiry of a century, which must be shorter by the age of the message."""
    rest = dict(properties)
    age = CENTURY - rest.pop("MessageExpiryInterval")
    if abs(age - (time.time() - WRITTEN.timestamp())) > HOUR:
        raise Unexpected(f"a message says that it is {age} s old")
    return rest


class Retained:
    """Retained messages: with and without properties, large, replaced, deleted, expired."""

    PROPERTIES = {
        "PayloadFormatIndicator": 1,
        "ContentType": "text/plain",
        "ResponseTopic": "answers/ä",
        "CorrelationData": b"\x00\xff",
        "UserProperty": [("unit", "°C"), ("unit", "K"), ("", "")],
    }
    LARGE = "0123456789abcdef" * 5_000
    REPLACED = 150  # so often that its shard has a snapshot, and a log behind that
    VALUES = {f"retained/{number}": f"value {number}" for number in range(20)} | {"retained/large": LARGE}

    def put(self, nodes):
        publisher = nodes.new("keeper", expiry=0)
        for number, (topic, value) in enumerate(self.VALUES.items()):
            publisher.publish(topic, value, number % 3, retain=True)
        publisher.publish("retained/full", "21.5", 2, retain=True, MessageExpiryInterval=CENTURY, **self.PROPERTIES)
        publisher.publish("retained/deleted", "gone", retain=True)
        publisher.publish("retained/deleted", "", retain=True)
        publisher.publish("retained/expired", "gone", retain=True, MessageExpiryInterval=HOUR)
        for number in range(self.REPLACED):
            publisher.publish("retained/replaced", str(number), retain=True)
        publisher.leave()

    def check(self, nodes):
        reader = nodes.new("retained-reader", expiry=0)
        expect("SUBACK", reader.subscribe("retained/#"), 2)
        wanted = self.VALUES | {"retained/full": "21.5", "retained/replaced": str(self.REPLACED - 1)}
        seen = {message.topic: message for message in (reader.take() for _ in wanted)}
        reader.quiet()
        expect("values", {topic: message.payload.decode() for topic, message in seen.items()}, wanted)
        expect("retain flags", {message.retain for message in seen.values()}, {True})
        expect("qos", [seen[topic].qos for topic in self.VALUES], [number % 3 for number in range(len(self.VALUES))])
        properties = self.PROPERTIES | {"CorrelationData": self.PROPERTIES["CorrelationData"].hex()}
        expect("properties", left_of(seen["retained/full"].properties), properties)
        reader.leave()


class Queue:
    """A durable session that was away: its subscriptions with their options, and its queue of QoS 1 and 2."""

    COUNT = 60

    def __init__(self, v5):
        self.v5 = v5
        self.name = f"queue-{'5' if v5 else '3'}"

    def put(self, nodes):
        reader = nodes.new(self.name, v5=self.v5)
        # retain as published, no local
        expect("SUBACK", reader.subscribe(f"{self.name}/#", 2 | 12 * self.v5, SubscriptionIdentifier=268_435_455), 2)
        reader.leave()
        publisher = nodes.new("filler", expiry=0)
        for number in range(self.COUNT):
            publisher.publish(f"{self.name}/{number % 7}", str(number), 1 + number % 2, retain=number % 5 == 0,
                              UserProperty=[("number", str(number))], MessageExpiryInterval=CENTURY)
        publisher.publish(f"{self.name}/0", "expired", MessageExpiryInterval=HOUR)
        publisher.leave()

    def check(self, nodes):
        reader = nodes.back(self.name, v5=self.v5)
        seen = nodes.until_fence(reader, f"{self.name}/fence")
        expect("messages", texts(seen), [str(number) for number in range(self.COUNT)])
        for number, message in enumerate(seen):
            expect("topic and qos", (message.topic, message.qos), (f"{self.name}/{number % 7}", 1 + number % 2))
            expect("retain flag", message.retain, self.v5 and number % 5 == 0)
            if self.v5:
                properties = {"UserProperty": [("number", str(number))], "SubscriptionIdentifier": [268_435_455]}
                expect("properties", left_of(message.properties), properties)
        if self.v5:  # no local
            reader.publish(f"{self.name}/own", "own")
            expect("its own messages", nodes.until_fence(reader, f"{self.name}/fence"), [])
        reader.leave()


class ToClient:
    """Under way to a client: a message without its PUBACK, one without its PUBREC, one without its PUBCOMP."""

    # packet identifiers, which a client knows them by
    RELEASED, SENT, PLAIN = 1, 2, 3

    def put(self, nodes):
        taker = nodes.new("taker")
        expect("SUBACK", taker.subscribe("taker/#"), 2)
        for payload, qos, number in (("released", 2, self.RELEASED), ("sent", 2, self.SENT), ("plain", 1, self.PLAIN)):
            nodes.publish("taker/x", payload, qos)
            expect("message", (taker.next().id, payload), (number, payload))
        taker.acknowledge(PUBREC, self.RELEASED)
        taker.acknowledged(PUBREL, self.RELEASED)
        taker.cut()

    def check(self, nodes):
        taker = nodes.back("taker")
        taker.acknowledged(PUBREL, self.RELEASED)
        taker.acknowledge(PUBCOMP, self.RELEASED)
        seen = nodes.until_fence(taker, "taker/fence")
        expect("messages", [(message.id, message.dup, message.payload) for message in seen],
               [(self.SENT, True, b"sent"), (self.PLAIN, True, b"plain")])
        taker.leave()


class FromClient:
    """Under way from a client: PUBREC had come, PUBREL had not been sent."""

    AGAIN, RELEASED = 7, 65_535  # packet identifiers

    def put(self, nodes):
        reader = nodes.new("giver-reader")
        expect("SUBACK", reader.subscribe("giver/#"), 2)
        reader.leave()
        giver = nodes.new("giver")
        for number in (self.AGAIN, self.RELEASED):
            giver.put(Message("giver/x", str(number).encode(), qos=2, id=number))
        giver.cut()

    def check(self, nodes):
        giver = nodes.back("giver")
        giver.put(Message("giver/x", b"a repeat is not delivered", qos=2, id=self.AGAIN, dup=True))
        giver.release(self.AGAIN)
        giver.release(self.RELEASED)
        reader = nodes.back("giver-reader")
        expect("messages", sorted(texts([reader.take(), reader.take()])), ["65535", "7"])
        expect("more messages", nodes.until_fence(reader, "giver/fence"), [])
        giver.leave()
        reader.leave()


class Delayed:
    """A message that was due long ago; one that is due in a century is counted by the caller."""

    def put(self, nodes):
        reader = nodes.new("later-reader")
        expect("SUBACK", reader.subscribe("later/#"), 2)
        reader.leave()
        nodes.publish(f"$delayed/{HOUR}/later/due", "due", 2, UserProperty=[("a", "b")])
        nodes.publish(f"$delayed/{CENTURY}/later/far", "due in a century")

    def check(self, nodes):
        reader = nodes.back("later-reader")
        due = reader.take()
        expect("message", (due.topic, due.payload, due.qos), ("later/due", b"due", 2))
        expect("properties", due.properties, {"UserProperty": [("a", "b")]})
        expect("more messages", nodes.until_fence(reader, "later/fence"), [])
        reader.leave()


class Exclusive:
    """An exclusive subscription of a durable session that is away."""

    FILTER = "$exclusive/only/one"

    def put(self, nodes):
        holder = nodes.new("holder")
        expect("SUBACK", holder.subscribe(self.FILTER), 2)
        holder.leave()

    def check(self, nodes):
        other = nodes.new("other", expiry=0)
        expect("SUBACK of another client", other.subscribe(self.FILTER), REFUSED)
        holder = nodes.back("holder")
        nodes.publish("only/one", "for the holder")
        expect("messages", texts([holder.take()]), ["for the holder"])
        holder.unsubscribe(self.FILTER)
        expect("SUBACK of another client, when it is free", other.subscribe(self.FILTER), 2)
        holder.leave()
        other.leave()


class Shared:
    """Two durable members of a shared subscription, with what was queued for them."""

    MEMBERS = ("member-1", "member-2")
    MAX_FENCES = 1000
    COUNT = 40

    def put(self, nodes):
        for name in self.MEMBERS:
            member = nodes.new(name)
            expect("SUBACK", member.subscribe("$share/team/work/#"), 2)
            expect("SUBACK", member.subscribe(f"{name}/fence"), 2)
            member.leave()
        self._publish(nodes, range(self.COUNT))

    @staticmethod
    def _publish(nodes, numbers):
        for number in numbers:
            nodes.publish(f"work/{number % 3}", str(number), 1 + number % 2)

    def check(self, nodes):
        members = [nodes.back(name) for name in self.MEMBERS]
        for numbers in (range(self.COUNT), range(self.COUNT, 2 * self.COUNT)):
            if numbers.start:
                self._publish(nodes, numbers)
            # The backlog of the member that returns later may be moving to the other one, and a fence can overtake it.
            seen = []
            for _ in range(self.MAX_FENCES):
                fenced = (nodes.until_fence(member, f"{member.name}/fence") for member in members)
                seen += [int(text) for text in texts(itertools.chain(*fenced))]
                if len(seen) >= len(numbers):
                    break
            expect("messages of both members", sorted(seen), list(numbers))
        for member in members:
            member.leave()


class Wills:
    """Wills: of a client that was connected, of one that had gone, and of one whose session lives on."""

    PROPERTIES = {"ContentType": "text/plain", "UserProperty": [("why", "died")]}

    def put(self, nodes):
        reader = nodes.new("will-reader")
        expect("SUBACK", reader.subscribe("wills/#"), 2)
        reader.leave()

        def will(name, delay):
            return Message(f"wills/{name}", name.encode(), 2, True, self.PROPERTIES | {"WillDelayInterval": delay})

        nodes.new("gone", will=will("gone", HOUR)).cut()
        # these two are still there when the nodes are killed
        self.connected = [nodes.new("connected", expiry=0, will=will("connected", 0)),
                          nodes.new("patient", will=will("patient", NEVER))]

    def check(self, nodes):
        if nodes.restored:  # what was left of the delay is left from the restore on
            nodes.new("gone", expiry=0).leave()
        reader = nodes.back("will-reader")
        seen = sorted((reader.take() for _ in range(2)), key=lambda message: message.topic)
        expect("wills", [(will.topic, will.payload, will.qos) for will in seen],
               [("wills/connected", b"connected", 2), ("wills/gone", b"gone", 2)])
        expect("properties", [will.properties for will in seen], [self.PROPERTIES] * 2)
        expect("more wills", nodes.until_fence(reader, "wills/fence"), [])
        nodes.new("patient", expiry=0).leave()  # ends the session that the will waited for
        expect("will of a session that ended", texts([reader.take()]), ["patient"])
        reader.leave()
        late = nodes.new("late", expiry=0)
        late.subscribe("wills/#")
        expect("retained wills", sorted(texts(late.take() for _ in range(3))), ["connected", "gone", "patient"])
        late.leave()


class Expiry:
    """A session that ended an hour after its client had gone. A backup keeps what it had left, however old it is."""

    def put(self, nodes):
        nodes.new("mayfly", expiry=HOUR).leave()

    def check(self, nodes):
        mayfly = nodes.connect("mayfly", expiry=0)
        expect("session present", mayfly.session_present, nodes.restored)
        mayfly.leave()


class Users:
    """The file of users, beside the data."""

    def put(self, nodes):
        """`write.py` does it."""

    def check(self, nodes):
        name, password = USER
        for given, code in ((password, 0), (password + " ", WRONG_PASSWORD)):
            expect("CONNACK", nodes.new("user", expiry=0, user=(name, given)).code, code)


KEPT = {
    "retained messages": Retained(),
    "queue of a 5.0 session": Queue(v5=True),
    "queue of a 3.1.1 session": Queue(v5=False),
    "QoS 2 to a client": ToClient(),
    "QoS 2 from a client": FromClient(),
    "delayed messages": Delayed(),
    "an exclusive subscription": Exclusive(),
    "members of a shared subscription": Shared(),
    "wills": Wills(),
    "a session that expires": Expiry(),
    "users": Users(),
}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--endpoints", required=True, type=parse_endpoints)
    parser.add_argument("--restored", action="store_true", help="the nodes were made of the backup")
    arguments = parser.parse_args()
    nodes = Nodes(arguments.endpoints, arguments.restored)
    report = Report()
    for name, kept in KEPT.items():
        report.check(name, lambda kept=kept: kept.check(nodes))
    report.exit()


if __name__ == "__main__":
    main()
