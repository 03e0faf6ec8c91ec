"""The data that version 0.5.0 stored in addition to that of the earlier releases, and the checks that it is intact.

Usage: kept_0_5.py --endpoints HOST:PORT,... --http URL,... --folder DIR [--restored]
DIR is the unpacked kept-0.5.0.tar.gz. Prints one JSON line for each check. write.py called `put` and `put_bridge` once with
the release. The tests call each `check_` function with the current program. The checks delete their connectors, so they
must run before kept_0_3.py, which expects only its own.
"""

import argparse
import json
import sys
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parent / "../../external/clients"))

from admin_api import Api
from kept import CENTURY, Nodes, expect, texts
from kept_0_2 import NOT_AUTHORIZED
from kept_0_4 import QUOTA_EXCEEDED
from packets import Client, Message
from report import Report, parse_endpoints

Endpoint = tuple[str, int]

# The file with the messages and the size of the streams as the release listed them.
STREAMS_FILE = "streams.json"
READER = ("greta", "a ledger")
MAX_MESSAGES = 150
ROLLED_OVER = 20
# There are enough messages for a snapshot of the stream's shard, and a log after it.
ORDERS = [f"{number}:".ljust(5_000 if number % 50 == 25 else 8, ".") for number in range(MAX_MESSAGES + ROLLED_OVER)]
# The number of the newest messages that the release replayed into a session.
REPLAYED = 5
STREAM = {"type": "stream", "from": ["orders/#"], "max_age": "36500d", "max_messages": MAX_MESSAGES, "max_bytes": "1MiB",
          "readers": ["historian"]}
PURGED_STREAM = STREAM | {"from": ["purged/#"]}

# The checkpoint of the first bridge is in a snapshot of the control group, and that of the second is only in its log.
SNAPSHOT_BRIDGE = "mirror-1"
LOG_BRIDGE = "mirror-2"

BRANCH_USERS = [("hanna", "a hinge"), ("ivo", "an inkwell")]


def list_messages(api: Api, stream: str) -> Any:
    """Returns all messages of a stream with their whole payloads."""
    path = f"/connectors/{stream}/messages?limit=1000&payload_bytes=8192"
    return api.wait_for(path, "a complete list", lambda page: not page["missing"] and not page["next"])["items"]


def wait_for_usage(api: Api, stream: str, **expected: int) -> Any:
    """Waits until a stream reports these fields of its usage, which lags behind its messages, and returns all fields."""
    row = api.wait_for(f"/connectors/{stream}", f"the usage {expected}",
                       lambda row: (row["stream"].get("usage") or {}).items() >= expected.items())
    return row["stream"]["usage"]


def user_property(message: Message, name: str) -> Any:
    """Returns the last user property with this name, or None."""
    return dict(message.properties["UserProperty"]).get(name)


def open_reader(nodes: Nodes, stream: str, start: str) -> Client:
    """Returns a client that reads a stream over MQTT."""
    reader: Client = nodes.new("stream-reader", expiry=0, user=READER)
    expect(f"SUBACK for {start}", reader.subscribe(f"$SYS/stream/{stream}/{start}/{stream}/#", 1), 1)
    return reader


def put_streams(nodes: Nodes, api: Api, ctl: Callable[..., None], folder: Path) -> None:
    """Leaves a stream that has rolled over, a session with a replay of its end, and a stream that was purged."""
    for topic_filter in ("orders/#", "purged/#"):
        ctl("role", "allow", "historian", "all", topic_filter)
    ctl("user", "add", READER[0], "--role", "historian", password=READER[1])
    api.call("PUT", "/connectors/orders", STREAM)
    api.call("PUT", "/connectors/purged", PURGED_STREAM)
    publisher = nodes.new("order-publisher", expiry=0, user=READER)
    for number, payload in enumerate(ORDERS):
        publisher.publish(f"orders/{number % 3}", payload, 1 + number % 2, UserProperty=[("number", str(number))])
        if number == 0:
            first_id = list_messages(api, "orders")[0]["id"]
    for payload in ("first", "second"):
        publisher.publish("purged/x", payload)
    publisher.leave()
    purged_ids = [message["id"] for message in list_messages(api, "purged")]
    ctl("connector", "purge", "purged", "--yes")
    messages = list_messages(api, "orders")
    usage = wait_for_usage(api, "orders", messages=MAX_MESSAGES, oldest_ms=messages[0]["received_ms"])
    expect("the stream", [message["payload"]["text"] for message in messages], ORDERS[ROLLED_OVER:])
    billing = nodes.new("billing")
    expect("SUBACK", billing.subscribe("orders/#", 1), 1)
    billing.leave()
    ctl("connector", "replay", "orders", "--from", messages[-REPLAYED - 1]["id"], "--to-client", "billing", "--yes")
    listed = {"first_id": first_id, "messages": messages, "usage": usage, "purged_ids": purged_ids}
    (folder / STREAMS_FILE).write_text(json.dumps(listed))


def expect_fields(what: str, seen: dict[str, Any], released: dict[str, Any]) -> None:
    """Compares the fields that the release had, at any depth. A later version may add others."""
    for field, value in released.items():
        if isinstance(value, dict):
            expect_fields(f"{field} of {what}", seen[field], value)
        else:
            expect(f"{field} of {what}", seen[field], value)


def check_stream(apis: list[Api], released: dict[str, Any]) -> None:
    """Checks the settings and the size, which includes properties, and that every node lists the same as the release."""
    expect("the definition", apis[0].call("GET", "/connectors/orders")["definition"], {"name": "orders"} | STREAM)
    wait_for_usage(apis[0], "orders", **released["usage"])
    for api in apis:
        for message, original in zip(list_messages(api, "orders"), released["messages"], strict=True):
            expect_fields(f"message {original['id']}", message, original)


def take_listed(client: Client, listed: list[dict[str, Any]]) -> list[Message]:
    """Receives the messages that the release listed, and checks their IDs, times and payloads."""
    messages = [client.take() for _ in listed]
    for message, original in zip(messages, listed, strict=True):
        time_ms = round(datetime.fromisoformat(user_property(message, "zwerm-time")).timestamp() * 1_000)
        expect("a message", (user_property(message, "zwerm-id"), time_ms, message.payload.decode()),
               (original["id"], original["received_ms"], original["payload"]["text"]))
    return messages


def check_positions(nodes: Nodes, released: dict[str, Any]) -> None:
    """Checks that a reader resumes at an ID or a time of the release, and that only its role may read."""
    listed = released["messages"]
    reader = open_reader(nodes, "orders", released["first_id"])
    messages = take_listed(reader, listed)
    expect("the gap after a removed message", user_property(messages[0], "zwerm-skipped"), str(ROLLED_OVER - 1))
    reader.leave()
    middle = len(listed) // 2
    since = [message for message in listed if message["received_ms"] >= listed[middle]["received_ms"]]
    for start, rest in ((listed[middle]["id"], listed[middle + 1:]), (user_property(messages[middle], "zwerm-time"), since)):
        reader = open_reader(nodes, "orders", start)
        take_listed(reader, rest)
        reader.leave()
    stranger = nodes.new("stream-stranger", expiry=0)
    expect("SUBACK without the role", stranger.subscribe("$SYS/stream/orders/earliest/orders/#"), NOT_AUTHORIZED)
    stranger.leave()


def check_replay(nodes: Nodes, released: dict[str, Any]) -> None:
    """Checks the copies that wait in a session."""
    billing = nodes.back("billing")
    take_listed(billing, released["messages"][-REPLAYED:])
    billing.quiet()
    billing.leave()


def check_appending(nodes: Nodes, api: Api, released: dict[str, Any]) -> None:
    """Checks that a new message follows the release's last ID, also in an empty stream, and that a full one rolls over."""
    order_ids = [message["id"] for message in released["messages"]]
    for stream, old_ids, remaining in (("orders", order_ids, order_ids[1:]), ("purged", released["purged_ids"], [])):
        nodes.publish(f"{stream}/x", "new")
        reader = open_reader(nodes, stream, old_ids[-1])
        message = reader.take()
        reader.leave()
        new_id = user_property(message, "zwerm-id")
        expect(f"the next message of {stream}", message.payload, b"new")
        expect(f"the ID {new_id} was used before", new_id in old_ids, False)
        expect(f"the IDs in {stream}", [row["id"] for row in list_messages(api, stream)], [*remaining, new_id])
        api.call("DELETE", f"/connectors/{stream}")


def bridge(name: str, endpoint: Endpoint, filters: list[str]) -> dict[str, Any]:
    """Returns the definition of a bridge whose remote broker is the cluster's own listener."""
    out = [{"filter": topic_filter, "local": f"{name}/local/", "remote": f"{name}/remote/"} for topic_filter in filters]
    return {"type": "mqtt", "address": f"mqtt://{endpoint[0]}:{endpoint[1]}", "out": out}


def wait_for_conflict(api: Api, name: str) -> None:
    """Waits until a bridge reports its conflict, which it does after it has saved its checkpoint."""
    expected = [[f"{name}/local/old/conflict"]]
    api.wait_for(f"/connectors/{name}", "the conflict",
                 lambda row: [worker["retained_conflicts"] for worker in row["workers"]] == expected)


def put_bridge(nodes: Nodes, api: Api, endpoint: Endpoint, name: str) -> None:
    """Leaves a paused bridge that has exchanged the values of one filter, and has found a conflict."""
    for topic in ("local/old/conflict", "local/old/copied", "local/new/waiting"):
        nodes.publish(f"{name}/{topic}", topic, retain=True)
    api.call("PUT", f"/connectors/{name}", bridge(name, endpoint, ["old/#"]) | {"client_id": f"{name}-first"})
    for topic in ("conflict", "copied"):
        api.wait_for(f"/retained/message?topic={name}/remote/old/{topic}", "the copy", bool)
    api.wait_for(f"/connectors/{name}", "the end of the exchange",
                 lambda row: any(worker["events"].get("retained_compared") for worker in row["workers"]))
    # The comparison after a change of the client ID finds the value that somebody else has published.
    nodes.publish(f"{name}/remote/old/conflict", "changed", retain=True)
    api.call("PUT", f"/connectors/{name}", bridge(name, endpoint, ["old/#"]))
    wait_for_conflict(api, name)
    api.call("POST", f"/connectors/{name}/pause")
    api.wait_for(f"/connectors/{name}", "a paused worker",
                 lambda row: [worker["state"] for worker in row["workers"]] == ["paused"])
    # Without the remote values, only the checkpoint knows about the conflict and the exchange.
    for topic in ("conflict", "copied"):
        nodes.publish(f"{name}/remote/old/{topic}", "", retain=True)


def check_bridge(nodes: Nodes, api: Api, endpoint: Endpoint, name: str) -> None:
    """Checks that a bridge remembers its conflict, and sends only the existing values of a filter that is new to it."""
    reader = nodes.new("mirror-reader", expiry=0)
    expect("SUBACK", reader.subscribe(f"{name}/remote/#", 1), 1)
    # A comparison, which the new address would cause, would replace what the bridge remembers.
    api.call("PUT", f"/connectors/{name}", bridge(name, endpoint, ["old/#", "new/#"]) | {"sync_retained": False})
    api.call("POST", f"/connectors/{name}/resume")
    wait_for_conflict(api, name)
    sent = [reader.take(), *nodes.until_fence(reader, f"{name}/local/new/fence")]
    expect("the values that were sent", set(texts(sent)), {"local/new/waiting"})
    reader.leave()
    api.call("DELETE", f"/connectors/{name}")


def put_tenant_limit(ctl: Callable[..., None]) -> None:
    """Creates two users who share a mount point that allows one connection."""
    ctl("role", "set", "branch", "--mount-point", "branch/", "--max-tenant-connections", "1")
    for name, password in BRANCH_USERS:
        ctl("user", "add", name, "--role", "branch", password=password)


def check_tenant_limit(endpoint: Endpoint) -> None:
    """Checks that the second user is rejected while the first is connected."""
    first, second = (Client(endpoint, user[0], clean=True, expiry=0, user=user) for user in BRANCH_USERS)
    expect("CONNACKs", (first.code, second.code), (0, QUOTA_EXCEEDED))
    first.leave()


def put_removals(nodes: Nodes, ctl: Callable[..., None]) -> None:
    """Removes a subscription of an offline client, and cancels a delayed message."""
    reader = nodes.new("edited-reader")
    for topic_filter in ("edited/kept", "edited/removed"):
        expect("SUBACK", reader.subscribe(topic_filter, 1), 1)
    reader.leave()
    ctl("client", "unsubscribe", "edited-reader", "edited/removed")
    nodes.publish(f"$delayed/{CENTURY}/edited/kept", "cancelled")
    ctl("delayed", "cancel", "edited/kept", "--yes")


def check_removals(nodes: Nodes, api: Api) -> None:
    """Checks that neither the subscription nor the delayed message has returned."""
    expect("delayed messages", api.call("GET", "/delayed?filter=edited/kept")["items"], [])
    nodes.publish("edited/removed", "unwanted")
    reader = nodes.back("edited-reader")
    expect("messages", texts(nodes.until_fence(reader, "edited/kept")), [])
    reader.leave()


def put(nodes: Nodes, api: Api, ctl: Callable[..., None], folder: Path) -> None:
    """Stores everything but the bridges."""
    put_streams(nodes, api, ctl, folder)
    put_tenant_limit(ctl)
    put_removals(nodes, ctl)


def main() -> None:
    """Runs all checks."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--endpoints", required=True, type=parse_endpoints)
    parser.add_argument("--http", required=True, type=lambda text: text.split(","))
    parser.add_argument("--folder", required=True, type=Path)
    parser.add_argument("--restored", action="store_true", help="has no effect, because a backup must keep all of this")
    arguments = parser.parse_args()
    nodes = Nodes(arguments.endpoints)
    endpoint = arguments.endpoints[0]
    apis = [Api(url) for url in arguments.http]
    api = apis[0]
    released = json.loads((arguments.folder / STREAMS_FILE).read_text())
    checks: dict[str, Callable[[], None]] = {
        "the messages of a stream": lambda: check_stream(apis, released),
        "positions in a stream": lambda: check_positions(nodes, released),
        "replayed messages": lambda: check_replay(nodes, released),
        "new messages in streams": lambda: check_appending(nodes, api, released),
        "a bridge's checkpoint in a snapshot": lambda: check_bridge(nodes, api, endpoint, SNAPSHOT_BRIDGE),
        "a bridge's checkpoint in the log": lambda: check_bridge(nodes, api, endpoint, LOG_BRIDGE),
        "the connection limit of a tenant": lambda: check_tenant_limit(endpoint),
        "removals by an administrator": lambda: check_removals(nodes, api),
    }
    report = Report()
    for name, check in checks.items():
        report.check(name, check)
    report.exit()


if __name__ == "__main__":
    main()
