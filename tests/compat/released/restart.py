"""Writes new data into a cluster that has opened the data of a release, and checks both after a restart of all nodes.

Usage: restart.py --endpoints HOST:PORT,... --http URL,... --folder DIR --release VERSION before|after
It runs after kept.py and the kept_0_N.py of the release, which consume the stored queues. The checks of theirs that consume
nothing are repeated after the restart. Prints one JSON line for each check.
"""

import argparse
import json
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).parent / "../../external/clients"))

import kept_0_2
import kept_0_3
import kept_0_4
import kept_0_5
from admin_api import Api
from kept import Nodes, Retained, expect, texts
from report import Report, parse_endpoints

# The release created the first of these sessions, with its subscription to this filter. The second is new.
OLD_SESSION, NEW_SESSION = "queue-5", "new-reader"
FILTER = "queue-5/#"
# There are enough topics to reach most shards, and payloads for each place where a node stores them.
VALUES = {f"queue-5/new/{number}": kept_0_2.payload(number, size) for number, size in enumerate(kept_0_2.SIZES * 6)}


def write(nodes: Nodes) -> None:
    """Retains new messages, and queues them for an old and a new persistent session."""
    reader = nodes.new(NEW_SESSION)
    # The option 0x20 leaves out the retained messages that exist already.
    expect("SUBACK", reader.subscribe(FILTER, 2 | 0x20), 2)
    reader.leave()
    publisher = nodes.new("new-publisher", expiry=0)
    for number, (topic, value) in enumerate(VALUES.items()):
        publisher.publish(topic, value, 1 + number % 2, retain=True)
    publisher.leave()


def check_queues(nodes: Nodes) -> None:
    """Checks that both sessions have exactly the new messages, in order. None that was consumed may have returned."""
    nodes.publish("queue-5/fence", "fence")
    expected = [*VALUES.values(), "fence"]
    for name in (OLD_SESSION, NEW_SESSION):
        reader = nodes.back(name)
        expect(f"the queue of {name} is intact", texts(reader.take() for _ in expected) == expected, True)
        reader.leave()


def check_retained(nodes: Nodes) -> None:
    """Checks the new retained messages."""
    reader = nodes.new("new-retained-reader", expiry=0)
    expect("SUBACK", reader.subscribe("queue-5/new/#"), 2)
    seen = {message.topic: message.payload.decode() for message in (reader.take() for _ in VALUES)}
    expect("the retained messages are intact", seen == VALUES, True)
    reader.leave()


def main() -> None:
    """Runs one of the two phases."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("phase", choices=["before", "after"])
    parser.add_argument("--endpoints", required=True, type=parse_endpoints)
    parser.add_argument("--http", required=True, type=lambda text: text.split(","))
    parser.add_argument("--folder", required=True, type=Path)
    parser.add_argument("--release", required=True, type=lambda text: tuple(map(int, text.split("."))))
    arguments = parser.parse_args()
    nodes, apis, report = Nodes(arguments.endpoints), [Api(url) for url in arguments.http], Report()
    if arguments.phase == "before":
        report.check("new writes", partial(write, nodes))
        report.exit()
    checks: dict[str, Callable[[], None]] = {
        "new queued messages": partial(check_queues, nodes),
        "new retained messages": partial(check_retained, nodes),
        "old retained messages": partial(Retained().check, nodes),
    }
    if arguments.release >= (0, 2):
        checks["large retained messages"] = partial(kept_0_2.check_large_retained, nodes)
        checks["users and roles"] = partial(kept_0_2.check_users_and_roles, nodes)
        checks["bans"] = partial(kept_0_2.check_bans, nodes)
    if arguments.release >= (0, 3):
        generated = json.loads((arguments.folder / kept_0_3.GENERATED_FILE).read_text())
        checks["API tokens"] = partial(kept_0_3.check_tokens, apis, generated)
        checks["the owners of client IDs"] = partial(kept_0_3.check_client_ids, nodes, apis[0])
        checks["compact routes"] = partial(kept_0_3.check_routes, nodes)
        checks["the age of a message"] = partial(kept_0_3.check_message_age, apis[0])
    if arguments.release >= (0, 4):
        checks["abbreviated bans"] = partial(kept_0_4.check_abbreviated_bans, nodes)
    if arguments.release >= (0, 5):
        checks["the connection limit of a tenant"] = partial(kept_0_5.check_tenant_limit, arguments.endpoints[0])
        checks["removals by an administrator"] = partial(kept_0_5.check_removals, nodes, apis[0])
    for name, check in checks.items():
        report.check(name, check)
    report.exit()


if __name__ == "__main__":
    main()
