"""The connectors that version 0.3.0 stored, each with a backlog, and the checks that these are intact.

No stored connector can reach a remote system until a check provides one, because each lacks a secret file.
"""

import json
import queue
import threading
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from admin_api import Api
from kept import HOUR, WRITTEN, Nodes, expect, texts
from kept_0_2 import USER
from packets import DEADLINE

# The user of kept_0_2.py may publish below this topic.
TOPIC = "plant/public/line-4"
# No test listens on this address.
NOWHERE = "127.7.0.1:1"
URL_FILE = "webhook-url"

DEFINITIONS: dict[str, dict[str, Any]] = {
    "webhook": {"type": "webhook", "from": [f"{TOPIC}/#"], "url_file": URL_FILE, "linger_ms": 0},
    "filtered": {"type": "republish", "from": [f"{TOPIC}/#"], "topic": "filtered/{topic[4]}",
                 "where": [{"pointer": "/number", "less_than": 20}]},
    "workers": {"type": "republish", "from": [f"{TOPIC}/#"], "topic": "workers/{topic[4]}", "workers": 3},
    "bridge": {"type": "mqtt", "address": f"mqtt://{NOWHERE}", "user": "bridge", "password_file": "missing",
               "out": [{"filter": "#", "local": f"{TOPIC}/", "remote": "bridged/"}]},
    "postgres": {"type": "postgres", "from": [f"{TOPIC}/#"], "url": f"postgres://zwerm@{NOWHERE}/plant",
                 "password_file": "missing"},
    "kafka": {"type": "kafka", "from": [f"{TOPIC}/#"], "brokers": [NOWHERE], "topic": "plant", "sasl": "plain",
              "user": "zwerm", "password_file": "missing"},
}
PAUSED = {"filtered", "workers", "kafka"}

PAYLOADS = [json.dumps({"number": number} | ({"padding": "." * 20_000} if number % 50 == 15 else {}))
            for number in range(150)]
# The webhook has delivered this many messages, and the other connectors have delivered none.
DELIVERED = 10


class Receiver(ThreadingHTTPServer):
    """The remote system of the webhook. It records every message, and responds with `status`."""

    def __init__(self, secrets: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.status = 200
        self.messages: queue.Queue[dict[str, Any]] = queue.Queue()
        threading.Thread(target=self.serve_forever, daemon=True).start()
        secrets.mkdir(exist_ok=True)
        # The nodes poll the file, and must not read a part of it.
        partial = secrets / "partial"
        partial.write_text(f"http://127.0.0.1:{self.server_port}/")
        partial.rename(secrets / URL_FILE)

    def take(self, count: int) -> list[dict[str, Any]]:
        """Returns the next messages. Delivery is at least once, so those with a repeated ID count once."""
        messages: dict[str, dict[str, Any]] = {}
        while len(messages) < count:
            message = self.messages.get(timeout=DEADLINE)
            messages[message["id"]] = message
        return list(messages.values())


class Handler(BaseHTTPRequestHandler):
    """Handles one request to a Receiver."""

    server: Receiver

    def do_POST(self) -> None:
        """Records the messages of a batch."""
        status = self.server.status
        for message in json.loads(self.rfile.read(int(self.headers["content-length"])))["messages"]:
            self.server.messages.put(message)
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Logs nothing."""


def wait_for_lag(api: Api, name: str, lag: int) -> None:
    """Waits until the queue of a connector has this length."""
    api.wait_for(f"/connectors/{name}", f"a lag of {lag}", lambda row: row["lag_messages"] == lag and not row["missing"])


def put(nodes: Nodes, api: Api, secrets: Path) -> str:
    """Creates the connectors and their backlogs. Returns the ID of the message that the webhook is retrying."""
    receiver = Receiver(secrets)
    for name, definition in DEFINITIONS.items():
        api.call("PUT", f"/connectors/{name}", definition)
        if name in PAUSED:
            api.call("POST", f"/connectors/{name}/pause")
    api.call("PUT", "/connectors/deleted", DEFINITIONS["workers"])
    api.call("DELETE", "/connectors/deleted")
    publisher = nodes.new("connector-publisher", expiry=0, user=USER)
    for number, payload in enumerate(PAYLOADS):
        if number == DELIVERED:
            receiver.take(DELIVERED)
            wait_for_lag(api, "webhook", 0)
            receiver.status = 503
        publisher.publish(f"{TOPIC}/{number % 7}", payload, 1 + number % 2, UserProperty=[("number", str(number))])
    publisher.leave()
    for name in DEFINITIONS:
        wait_for_lag(api, name, len(PAYLOADS) - (DELIVERED if name == "webhook" else 0))
    return str(receiver.take(1)[0]["id"])


def check_definitions(api: Api, restored: bool) -> None:
    """Checks the settings of each connector, and which ones are paused."""
    rows = api.call("GET", "/connectors")["items"]
    expect("definitions", {row["name"]: row["definition"] for row in rows},
           {name: {"name": name} | definition for name, definition in DEFINITIONS.items()})
    expect("paused connectors", {row["name"] for row in rows if row["state"] == "paused"},
           set(DEFINITIONS) if restored else PAUSED)


def check_webhook(api: Api, secrets: Path, retried_id: str, restored: bool, *, keeps_ids: bool) -> None:
    """Checks that the webhook delivers exactly the rest of its backlog, with everything that was stored with it."""
    receiver = Receiver(secrets)
    if restored:
        api.call("POST", "/connectors/webhook/resume")
    messages = receiver.take(len(PAYLOADS) - DELIVERED)
    expect("the backlog is intact", [message["payload"] for message in messages] == PAYLOADS[DELIVERED:], True)
    for number, message in enumerate(messages, DELIVERED):
        expected = {"topic": f"{TOPIC}/{number % 7}", "client": "connector-publisher", "user": USER[0], "retain": False,
                    "properties": {"user_properties": [{"name": "number", "value": str(number)}]}}
        expect(f"message {number}", {key: message[key] for key in expected}, expected)
        age = (datetime.fromisoformat(message["time"]) - WRITTEN).total_seconds()
        expect(f"{message['time']} is the time at which message {number} was received", 0 <= age < HOUR, True)
    # Receivers discard duplicates by their IDs, so an upgrade must keep these. A backup has them from
    # feature level 5 on. After the restore of an older one, the messages must get new IDs.
    expect("the retried message has its old ID", messages[0]["id"] == retried_id, keeps_ids)
    wait_for_lag(api, "webhook", 0)


def drain(nodes: Nodes, api: Api, name: str, prefix: str, definition: dict[str, Any] | None = None) -> list[str]:
    """Starts a connector that publishes below `prefix`, and returns the payloads of its backlog without duplicates."""
    reader = nodes.new(f"{name}-reader")
    expect("SUBACK", reader.subscribe(f"{prefix}/#", 1), 1)
    reader.leave()
    if definition:
        api.call("PUT", f"/connectors/{name}", definition)
    api.call("POST", f"/connectors/{name}/resume")
    wait_for_lag(api, name, 0)
    reader = nodes.back(f"{name}-reader")
    payloads = texts(nodes.until_fence(reader, f"{prefix}/fence"))
    reader.leave()
    return list(dict.fromkeys(payloads))


def check_republish(nodes: Nodes, api: Api) -> None:
    """Checks a connector with a condition, and one with several workers, which keep no order."""
    expect("the filtered backlog is intact", drain(nodes, api, "filtered", "filtered") == PAYLOADS[:20], True)
    expect("the shared backlog is intact", sorted(drain(nodes, api, "workers", "workers")) == sorted(PAYLOADS), True)


def check_bridge(nodes: Nodes, api: Api, address: str) -> None:
    """Checks the backlog of the bridge by making the cluster's own listener at `address` its remote broker."""
    definition = {"type": "mqtt", "address": f"mqtt://{address}", "out": DEFINITIONS["bridge"]["out"]}
    expect("the backlog is intact", drain(nodes, api, "bridge", "bridged", definition) == PAYLOADS, True)


def check_sinks(nodes: Nodes, api: Api) -> None:
    """Checks the backlogs of the PostgreSQL and Kafka sinks without these systems. A change of type keeps the queue."""
    for name in ("postgres", "kafka"):
        definition = {"type": "republish", "from": DEFINITIONS[name]["from"], "topic": f"{name}/{{topic[4]}}"}
        expect(f"the backlog of {name} is intact", drain(nodes, api, name, name, definition) == PAYLOADS, True)
