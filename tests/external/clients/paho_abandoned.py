"""paho-mqtt publishes with QoS 2 before the CONNACK of a paused node, gives up, and finishes on another node.

Usage: paho_abandoned.py --endpoints PAUSED,HEALTHY
It prints {"event": "pause"} and {"event": "resume"}, and the caller writes a line when the first node is suspended or has
dealt with the abandoned connections. Start at main.
"""

import argparse
import sys

import paho.mqtt.client as mqtt  # type: ignore[import-untyped, import-not-found]
from paho_client import DEADLINE
from report import Report, parse_endpoints

Endpoint = tuple[str, int]
TOPIC = "payments/paho"


def new_client() -> mqtt.Client:
    """Returns a client of the persistent session, whose first message gets packet ID 1."""
    return mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id="paho", clean_session=False)


def finish(client: mqtt.Client, message: mqtt.MQTTMessageInfo) -> None:
    """Waits for the PUBCOMP of a message, and disconnects."""
    client.loop_start()
    message.wait_for_publish(DEADLINE)
    if not message.is_published():
        raise TimeoutError("no PUBCOMP")
    client.disconnect()
    client.loop_stop()


def ask(report: Report, event: str) -> None:
    """Asks the caller to act, and waits until it has."""
    report.event(event)
    if not sys.stdin.readline():
        raise EOFError(f"no answer to {event}")


def publish_twice(report: Report, paused: Endpoint, healthy: Endpoint) -> None:
    """Publishes "first" and "second" with the same packet ID."""
    ask(report, "pause")
    client = new_client()
    client.connect(*paused)
    first = client.publish(TOPIC, "first", qos=2)
    if client.want_write():
        raise AssertionError("paho has not sent the message before the CONNACK")
    client.connect(*healthy)
    finish(client, first)
    ask(report, "resume")
    restarted = new_client()
    restarted.connect(*healthy)
    finish(restarted, restarted.publish(TOPIC, "second", qos=2))


def main() -> None:
    """Runs the only check."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--endpoints", required=True, type=parse_endpoints)
    paused, healthy = parser.parse_args().endpoints
    report = Report()
    report.check("both messages are completed", lambda: publish_twice(report, paused, healthy))
    report.exit()


if __name__ == "__main__":
    main()
