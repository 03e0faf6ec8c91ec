"""The data that version 0.4.0 stored in addition to that of the earlier releases, and the checks that it is intact.

Usage: kept_0_4.py --endpoints HOST:PORT,... --http URL,... --folder DIR [--restored]
DIR is the unpacked kept-0.4.0.tar.gz. Prints one JSON line for each check. write.py called `put` and `put_suspension` once
with the release. The tests call each `check_` function with the current program. The checks delete their connectors, so
they must run before kept_0_3.py, which expects only its own.
"""

import argparse
import json
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parent / "../../external/clients"))

from admin_api import Api
from kept import CENTURY, HOUR, REFUSED, Nodes, expect, texts
from kept_0_2 import BANNED
from kept_connectors import drain, wait_for_lag
from packets import Client, Message
from report import Report, parse_endpoints

# The file with the dead letters as the release listed them.
DEAD_LETTERS_FILE = "dead-letters.json"
# The release's mqtt.session_queue_messages. Only the queue of the connector `overflowing` reaches it.
QUEUE_LIMIT = 300
OVERFLOW = 7

# The sizes surround 512 bytes, below which earlier releases used the database. There are enough messages for a snapshot.
SMALL_PAYLOADS = [f"{number}:".ljust(size, ".")[:size] for number, size in enumerate([0, 1, 80, 440, 480, 511, 512] * 35)]
# Each session with the number of messages that it has already acknowledged.
SMALL_READERS = {"small-reader-1": 0, "small-reader-2": 100}

TENANTS = [("acme", "an anvil"), ("bolt", "a bracket")]
MOUNT_POINT = "tenants/%u/"

TRIAL_USER = ("trial", "a ticket")
LIMITS = {"max_connections": 1, "max_subscriptions": 2, "max_publish_rate": 1_000, "max_publish_bytes_rate": 1_048_576,
          "max_packet_size": 65_536, "max_queued_messages": 5, "max_queued_bytes": 16_777_216,
          "max_session_expiry": CENTURY}
QUOTA_EXCEEDED = 0x97

# The bans of these client IDs are stored in abbreviated form.
BANNED_IDS = ["long-" * 200, "tab\tinside"]

# No payload has the field that the template needs, so every message is rejected.
REJECTING = {"type": "republish", "from": ["letters/#"], "topic": "converted/{payload/line}"}
LETTERS = [json.dumps({"number": number} | ({"padding": "." * 2_000} if number == 4 else {})) for number in range(8)]
OVERFLOWING = {"type": "republish", "from": ["flood/#"], "topic": "overflowing/{topic[2]}"}

SUSPENDED_NODE = "node-3"


def put_small_messages(nodes: Nodes) -> None:
    """Queues small messages for two sessions, one of which acknowledges a part of them."""
    for name in SMALL_READERS:
        reader = nodes.new(name)
        expect("SUBACK", reader.subscribe("small/#", 1), 1)
        reader.leave()
    publisher = nodes.new("small-publisher", expiry=0)
    for payload in SMALL_PAYLOADS:
        publisher.publish("small/x", payload)
    publisher.leave()
    for name, acknowledged in SMALL_READERS.items():
        if acknowledged:
            reader = nodes.back(name)
            expect("messages", texts(reader.take() for _ in range(acknowledged)), SMALL_PAYLOADS[:acknowledged])
            reader.leave()


def check_small_messages(nodes: Nodes) -> None:
    """Checks that each session gets exactly the messages that it has not acknowledged, in order."""
    for name, acknowledged in SMALL_READERS.items():
        reader = nodes.back(name)
        expected = SMALL_PAYLOADS[acknowledged:]
        expect(f"the queue of {name} is intact", texts(reader.take() for _ in expected) == expected, True)
        reader.quiet()
        reader.leave()


def put_tenants(nodes: Nodes, ctl: Callable[..., None]) -> list[Client]:
    """Stores the same topics and client IDs for two tenants. Returns clients with wills, which must stay connected."""
    ctl("role", "set", "tenant", "--mount-point", MOUNT_POINT)
    connected = []
    for user in TENANTS:
        name, password = user
        ctl("user", "add", name, "--role", "tenant", password=password)
        reader = nodes.new("pump", user=user)
        for topic_filter in ("speed", "$share/pumps/job", "$exclusive/lock", "status", "alarm"):
            expect(f"SUBACK of {topic_filter}", reader.subscribe(topic_filter, 1), 1)
        reader.leave()
        device = nodes.new("device", expiry=0, user=user, will=Message("status", name.encode(), 1))
        device.publish("speed", name, retain=True)
        for topic in ("job", "lock", f"$delayed/{HOUR}/alarm"):
            device.publish(topic, name)
        connected.append(device)
    return connected


def check_tenants(nodes: Nodes) -> None:
    """Checks that each tenant gets only its own session and messages, and that other clients see the full topics."""
    for user in TENANTS:
        name = user[0]
        other = nodes.new("other-pump", expiry=0, user=user)
        expect("SUBACK of an exclusive subscription that is taken", other.subscribe("$exclusive/lock"), REFUSED)
        other.leave()
        reader = nodes.back("pump", user=user)
        expected = [(topic, name.encode()) for topic in ("alarm", "job", "lock", "speed", "status")]
        messages = [reader.take() for _ in expected]
        expect("messages", sorted((message.topic, message.payload) for message in messages), expected)
        nodes.publish(f"tenants/{name}/speed", "new")
        expect("a new message", texts([reader.take()]), ["new"])
        reader.quiet()
        reader.leave()
    backend = nodes.new("pump", expiry=0)
    expect("a client without a mount point has a session", backend.session_present, False)
    expect("SUBACK", backend.subscribe("tenants/#"), 2)
    retained = [backend.take() for _ in TENANTS]
    expect("retained messages", {message.topic: message.payload.decode() for message in retained},
           {f"tenants/{name}/speed": name for name, _ in TENANTS})
    backend.leave()


def put_limits(nodes: Nodes, ctl: Callable[..., None]) -> None:
    """Creates a role with every limit, and a session whose queue has exceeded its limit."""
    ctl("role", "set", "trial", *(f"--{name.replace('_', '-')}={value}" for name, value in LIMITS.items()))
    ctl("user", "add", TRIAL_USER[0], "--role", "trial", password=TRIAL_USER[1])
    reader = nodes.new("trial-reader", user=TRIAL_USER)
    for topic_filter in ("trial/a", "trial/b"):
        expect("SUBACK", reader.subscribe(topic_filter, 1), 1)
    reader.leave()
    for number in range(8):
        nodes.publish("trial/a", str(number))


def check_limits(nodes: Nodes, api: Api) -> None:
    """Checks the settings of the roles, and that the limits still apply to the stored session."""
    roles = {role["name"]: role for role in api.call("GET", "/access")["roles"]}
    expect("limits", roles["trial"]["limits"], LIMITS)
    expect("the mount point", roles["tenant"]["mount_point"], MOUNT_POINT)
    nodes.publish("trial/a", "8")
    reader = nodes.back("trial-reader", user=TRIAL_USER)
    expected = [str(number) for number in range(9)][-LIMITS["max_queued_messages"]:]
    expect("messages", texts(reader.take() for _ in expected), expected)
    reader.quiet()
    expect("SUBACK of a third filter", reader.subscribe("trial/c"), QUOTA_EXCEEDED)
    expect("CONNACK of a second connection", nodes.new("trial-other", expiry=0, user=TRIAL_USER).code, QUOTA_EXCEEDED)
    reader.leave()


def check_abbreviated_bans(nodes: Nodes) -> None:
    """Checks that each ban matches its client ID, but not one that differs only at the end."""
    for client_id in BANNED_IDS:
        expect("CONNACK of a banned client", nodes.new(client_id, expiry=0).code, BANNED)
        similar = nodes.new(client_id[:-1] + "x", expiry=0)
        expect("CONNACK of a client with a similar ID", similar.code, 0)
        similar.leave()


def list_dead_letters(api: Api) -> Any:
    """Returns the dead letters of the connector `rejecting`."""
    return api.call("GET", "/connectors/rejecting/dead-letters?payload=true")["items"]


def put_dead_letters(nodes: Nodes, api: Api, folder: Path) -> None:
    """Leaves dead letters. The first one was dropped, the second waits for its retry, and the last one was skipped."""
    api.call("PUT", "/connectors/rejecting", REJECTING)
    for number, payload in enumerate(LETTERS[:-1]):
        nodes.publish(f"letters/{number}", payload)
    api.wait_for("/connectors/rejecting", "dead letters",
                 lambda row: (row["dead_letters"], row["lag_messages"]) == (len(LETTERS) - 1, 0))
    api.call("POST", "/connectors/rejecting/pause")
    api.wait_for("/connectors/rejecting", "a paused worker",
                 lambda row: [worker["state"] for worker in row["workers"]] == ["paused"])
    nodes.publish("letters/skipped", LETTERS[-1])
    wait_for_lag(api, "rejecting", 1)
    api.call("POST", "/connectors/rejecting/skip", {})
    wait_for_lag(api, "rejecting", 0)
    letters = list_dead_letters(api)
    expect("dead letters", [letter["payload"]["text"] for letter in letters], LETTERS)
    for action, letter in zip(("drop", "retry"), letters):
        position = letter["position"]
        api.call("POST", f"/connectors/rejecting/dead-letters/{action}", {"first": position, "last": position})
    wait_for_lag(api, "rejecting", 1)
    (folder / DEAD_LETTERS_FILE).write_text(json.dumps(letters))


def check_dead_letters(nodes: Nodes, api: Api, folder: Path) -> None:
    """Checks the dead letters with their reasons, and that a retry delivers them with their IDs."""
    _dropped, retried, *kept = json.loads((folder / DEAD_LETTERS_FILE).read_text())
    api.wait_for("/connectors/rejecting", f"{len(kept)} dead letters", lambda row: row["dead_letters"] == len(kept))
    for letter, released in zip(list_dead_letters(api), kept, strict=True):
        for field in ("position", "topic", "publisher", "received_ms"):
            expect(f"{field} of a dead letter", letter[field], released[field])
        for field, value in released["dead_letter"].items():
            expect(f"{field} of a dead letter", letter["dead_letter"][field], value)
    api.call("POST", "/connectors/rejecting/dead-letters/retry", {})
    wait_for_lag(api, "rejecting", 1 + len(kept))
    accepting = REJECTING | {"topic": "converted/x", "payload": "{id} {payload}"}
    expect("retried messages", drain(nodes, api, "rejecting", "converted", accepting),
           [f"{letter['dead_letter']['id']} {letter['payload']['text']}" for letter in (retried, *kept)])
    expect("dead letters after the retry", list_dead_letters(api), [])
    api.call("DELETE", "/connectors/rejecting")


def wait_for_drops(api: Api) -> None:
    """Waits until the worker of the connector `overflowing` reports the messages that its queue has dropped."""
    api.wait_for("/connectors/overflowing", f"{OVERFLOW} dropped messages",
                 lambda row: [worker["dropped"] for worker in row["workers"]] == [OVERFLOW])


def put_drops(nodes: Nodes, api: Api) -> None:
    """Leaves a paused connector whose queue has overflowed."""
    api.call("PUT", "/connectors/overflowing", OVERFLOWING)
    api.call("POST", "/connectors/overflowing/pause")
    api.wait_for("/connectors/overflowing", "a paused worker",
                 lambda row: [worker["state"] for worker in row["workers"]] == ["paused"])
    publisher = nodes.new("flood-publisher", expiry=0)
    for number in range(QUEUE_LIMIT + OVERFLOW):
        publisher.publish("flood/x", str(number))
    publisher.leave()
    wait_for_drops(api)


def check_drops(nodes: Nodes, api: Api) -> None:
    """Checks the number of dropped messages, and the rest of the queue."""
    wait_for_drops(api)
    expected = [str(number) for number in range(OVERFLOW, QUEUE_LIMIT + OVERFLOW)]
    expect("the backlog is intact", drain(nodes, api, "overflowing", "overflowing") == expected, True)
    api.call("DELETE", "/connectors/overflowing")


def suspended_node(status: dict[str, Any]) -> Any:
    """Returns the row of the node that `put_suspension` pauses."""
    return next(node for node in status["nodes"] if node["name"] == SUSPENDED_NODE)


def put_suspension(endpoints: list[tuple[str, int]], api: Api, process: subprocess.Popen[bytes]) -> None:
    """Pauses the last node until it is suspended, takes over one of its clients, and resumes it."""
    previous = Client(endpoints[-1], "taken-over", clean=True, expiry=0)
    process.send_signal(signal.SIGSTOP)
    try:
        api.wait_for("/status", "a suspension", lambda status: suspended_node(status).get("suspended"))
        successor = Client(endpoints[0], "taken-over", clean=True, expiry=0)
        expect("CONNACK", successor.code, 0)
        successor.leave()
    finally:
        process.send_signal(signal.SIGCONT)
    api.wait_for("/status", "the end of the suspension", lambda status: not suspended_node(status).get("suspended"))
    previous.cut()


def check_suspension(api: Api) -> None:
    """Checks that the node is known to have been suspended."""
    node = suspended_node(api.call("GET", "/status"))
    expect(f"{node} has a last suspension", bool(node.get("last_suspension")), True)


def put(nodes: Nodes, api: Api, ctl: Callable[..., None], folder: Path) -> list[Client]:
    """Stores everything but the suspension. Returns clients that must stay connected."""
    put_small_messages(nodes)
    put_limits(nodes, ctl)
    for client_id in BANNED_IDS:
        ctl("ban", "add", "--client-id", client_id)
    put_dead_letters(nodes, api, folder)
    put_drops(nodes, api)
    return put_tenants(nodes, ctl)


def main() -> None:
    """Runs all checks."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--endpoints", required=True, type=parse_endpoints)
    parser.add_argument("--http", required=True, type=lambda text: text.split(","))
    parser.add_argument("--folder", required=True, type=Path)
    parser.add_argument("--restored", action="store_true", help="the nodes were created from a backup")
    arguments = parser.parse_args()
    nodes = Nodes(arguments.endpoints)
    api = Api(arguments.http[0])
    checks: dict[str, Callable[[], None]] = {
        "small queued messages": lambda: check_small_messages(nodes),
        "mount points": lambda: check_tenants(nodes),
        "limits of a role": lambda: check_limits(nodes, api),
        "abbreviated bans": lambda: check_abbreviated_bans(nodes),
        "dead letters": lambda: check_dead_letters(nodes, api, arguments.folder),
        "the drops of a connector": lambda: check_drops(nodes, api),
    }
    # A backup contains no nodes.
    if not arguments.restored:
        checks["a past suspension"] = lambda: check_suspension(api)
    report = Report()
    for name, check in checks.items():
        report.check(name, check)
    report.exit()


if __name__ == "__main__":
    main()
