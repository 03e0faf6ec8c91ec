"""The data that version 0.6.0 stored in addition to that of the earlier releases, and the checks that it is intact.

Usage: kept_0_6.py --endpoints HOST:PORT,... --http URL,... --folder DIR [--restored]
DIR is the unpacked kept-0.6.0.tar.gz. Prints one JSON line for each check. write.py called `put_moves` and `put` once with the
release. The tests call each `check_` function with the current program. The checks delete their connectors, so they must run
before kept_0_3.py, which expects only its own.
"""

import argparse
import json
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parent / "../../external/clients"))

from admin_api import Api
from kept import Nodes, expect, texts
from kept_0_5 import STREAM, list_messages, open_reader, take_listed, user_property
from packets import Client
from report import Report, parse_endpoints

# The file with the messages of the streams as the release listed them, before and after their purge.
TIMES_FILE = "stream-times.json"

# Each session or stream with the number of messages that follow its change. The first of each pair has enough of them for a
# snapshot of its shard.
LOWERED = {"lowered-1": 120, "lowered-2": 2}
STREAMS = {"trimmed-1": 120, "trimmed-2": 2}
# This session has removed a filter with QoS 1 that overlapped one with QoS 0.
UNCOVERED = "uncovered"
# The messages with QoS 1 that each of these sessions had queued before its change.
BACKLOG = ["first", "second", "third"]


def has_voters(status: dict[str, Any], count: int) -> bool:
    """Returns whether each shard that a node leads has this number of voters."""
    shards = (group for group in status["groups"] if group["group"] != "control" and group["state"] == "leader")
    return all(len(shard["voters"]) == count for shard in shards)


def put_moves(apis: list[Api]) -> None:
    """Moves every shard, so that its placement records where its voters entered its log."""
    for count in (1, 3):
        apis[0].call("POST", "/cluster/replicas", {"replicas": count})
        # The leader of a shard can change during its move, so a single round could miss that shard.
        for api in apis * 2:
            api.wait_for("/status", f"{count} voters", partial(has_voters, count=count))


def block_queue(nodes: Nodes, name: str, topic_filter: str) -> Client:
    """Returns a client whose queue has a backlog, because the client never acknowledges the one message in flight."""
    reader: Client = nodes.new(name, ReceiveMaximum=1)
    expect("SUBACK", reader.subscribe(topic_filter, 1), 1)
    for payload in BACKLOG:
        nodes.publish(f"{name}/x", payload)
    return reader


def publish_numbers(nodes: Nodes, topic: str, count: int) -> None:
    """Publishes numbered messages with QoS 1."""
    publisher = nodes.new("number-publisher", expiry=0)
    for number in range(count):
        publisher.publish(topic, str(number))
    publisher.leave()


def wait_for_queue(api: Api, name: str, length: int) -> None:
    """Waits until the queue of a session has this length."""
    api.wait_for(f"/clients/{name}/queue?limit=1000", f"{length} messages", lambda page: len(page["items"]) == length)


def put_kept_filters(nodes: Nodes, api: Api) -> list[Client]:
    """Leaves subscriptions with QoS 0 whose messages are still queued. Returns their clients, which must stay connected."""
    readers = []
    for name, count in LOWERED.items():
        readers.append(block_queue(nodes, name, f"{name}/x"))
        expect("SUBACK", readers[-1].subscribe(f"{name}/x", 0), 0)
        publish_numbers(nodes, f"{name}/x", count)
        wait_for_queue(api, name, len(BACKLOG) + count)
    readers.append(block_queue(nodes, UNCOVERED, f"{UNCOVERED}/#"))
    expect("SUBACK", readers[-1].subscribe(f"{UNCOVERED}/x", 0), 0)
    readers[-1].unsubscribe(f"{UNCOVERED}/#")
    publish_numbers(nodes, f"{UNCOVERED}/x", 2)
    wait_for_queue(api, UNCOVERED, len(BACKLOG) + 2)
    return readers


def check_kept_filter(nodes: Nodes, name: str) -> None:
    """Checks the backlog with QoS 1, and that the subscription has QoS 0. Its queued messages end with their connection."""
    reader = nodes.back(name)
    messages = [reader.take() for _ in BACKLOG]
    nodes.publish(f"{name}/x", "new")
    messages.append(reader.take())
    expect("messages", [(message.payload.decode(), message.qos) for message in messages],
           [*((payload, 1) for payload in BACKLOG), ("new", 0)])
    reader.quiet()
    reader.leave()


def put_path_change(nodes: Nodes) -> None:
    """Queues a retained message with QoS 1 that is marked as following a value with QoS 0."""
    nodes.publish("valve/state", "online", 0, retain=True)
    reader = nodes.new("valve-reader")
    expect("SUBACK", reader.subscribe("valve/state", 1), 1)
    expect("the retained value", texts([reader.take()]), ["online"])
    reader.leave()
    nodes.publish("valve/state", "offline", retain=True)


def check_path_change(nodes: Nodes) -> None:
    """Checks that the marked message does not wait for a value that no node has any more."""
    reader = nodes.back("valve-reader")
    expect("the last value", texts(nodes.until_fence(reader, "valve/state"))[-1:], ["offline"])
    reader.leave()


def put_stream_times(nodes: Nodes, api: Api, ctl: Callable[..., None], folder: Path) -> None:
    """Leaves streams that have recorded the time of a purge, and have received messages since."""
    listed = {}
    for name, count in STREAMS.items():
        ctl("role", "allow", "historian", "all", f"{name}/#")
        api.call("PUT", f"/connectors/{name}", STREAM | {"from": [f"{name}/#"]})
        nodes.publish(f"{name}/x", "purged")
        [purged] = list_messages(api, name)
        ctl("connector", "purge", name, "--yes")
        publish_numbers(nodes, f"{name}/x", count)
        listed[name] = {"purged": purged, "messages": list_messages(api, name)}
    (folder / TIMES_FILE).write_text(json.dumps(listed))


def check_stream_times(nodes: Nodes, api: Api, name: str, released: dict[str, Any]) -> None:
    """Checks that a reader is warned of a gap only if it starts before the purge, which needs the stored time."""
    listed = released["messages"]
    for first, truncated in ((released["purged"], "true"), (listed[0], None)):
        start = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=first["received_ms"])
        reader = open_reader(nodes, name, start.isoformat(timespec="milliseconds").replace("+00:00", "Z"))
        messages = take_listed(reader, listed)
        expect(f"zwerm-truncated from {start}", user_property(messages[0], "zwerm-truncated"), truncated)
        reader.leave()
    api.call("DELETE", f"/connectors/{name}")


def put(nodes: Nodes, api: Api, ctl: Callable[..., None], folder: Path) -> list[Client]:
    """Stores everything but the moves, after the data of kept_0_5.py. Returns clients that must stay connected."""
    put_stream_times(nodes, api, ctl, folder)
    put_path_change(nodes)
    return put_kept_filters(nodes, api)


def main() -> None:
    """Runs all checks."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--endpoints", required=True, type=parse_endpoints)
    parser.add_argument("--http", required=True, type=lambda text: text.split(","))
    parser.add_argument("--folder", required=True, type=Path)
    parser.add_argument("--restored", action="store_true", help="has no effect, because a backup must keep all of this")
    arguments = parser.parse_args()
    nodes, api, report = Nodes(arguments.endpoints), Api(arguments.http[0]), Report()
    for name in [*LOWERED, UNCOVERED]:
        report.check(f"the kept filter of {name}", partial(check_kept_filter, nodes, name))
    report.check("a retained message that follows one with QoS 0", partial(check_path_change, nodes))
    for name, released in json.loads((arguments.folder / TIMES_FILE).read_text()).items():
        report.check(f"the times of the stream {name}", partial(check_stream_times, nodes, api, name, released))
    report.exit()


if __name__ == "__main__":
    main()
