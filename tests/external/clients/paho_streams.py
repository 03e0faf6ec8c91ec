"""paho-mqtt reads a stream with message_callback_add, which passes on only the topics that match its filter.

Usage: paho_streams.py --endpoints NODE
The stream "orders" must keep shop/#, and anonymous clients must be its readers. Start at main.
"""

import argparse
import queue
from functools import partial

import paho.mqtt.client as mqtt  # type: ignore[import-untyped, import-not-found]
from paho_client import DEADLINE
from report import Report, parse_endpoints

PREFIX = "$SYS/stream/orders/-15m/"


def read(endpoint: tuple[str, int], protocol: int) -> None:
    """Checks that a stored message and a new one reach the callback of the subscription's filter."""
    topic = f"shop/paho-{protocol}/order"
    subscription = f"{PREFIX}shop/paho-{protocol}/+"
    received: queue.Queue[tuple[str, str, bytes]] = queue.Queue()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, protocol=protocol)
    client.on_message = lambda _client, _data, message: received.put(("other", message.topic, message.payload))
    client.message_callback_add(
        subscription, lambda _client, _data, message: received.put(("filter", message.topic, message.payload))
    )

    def expect(payload: bytes) -> None:
        found = received.get(timeout=DEADLINE)
        if found != ("filter", PREFIX + topic, payload):
            raise AssertionError(f"expected {payload!r}, got {found}")

    client.connect(*endpoint)
    client.loop_start()
    try:
        client.publish(topic, "stored", qos=1).wait_for_publish(DEADLINE)
        client.subscribe(subscription, qos=1)
        expect(b"stored")
        client.publish(topic, "new", qos=1)
        expect(b"new")
    finally:
        client.disconnect()
        client.loop_stop()


def main() -> None:
    """Runs the check with both protocol versions."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--endpoints", required=True, type=parse_endpoints)
    (endpoint,) = parser.parse_args().endpoints
    report = Report()
    for name, protocol in [("3.1.1", mqtt.MQTTv311), ("5.0", mqtt.MQTTv5)]:
        report.check(f"the callback of the filter gets the messages in MQTT {name}", partial(read, endpoint, protocol))
    report.exit()


if __name__ == "__main__":
    main()
