"""Checks the kinds of interface that surface.py does not cover. It has the same usage, and reads the same file.

result    the exit code of a command, or a field and its type in what the command prints with --json
event     a field and its type in a presence event
state     the $SYS topic with the state of a connector
series    a metric with its type, one of its labels, or a value of that label; this includes those that an idle node omits
chart     a value of the Helm chart with one of its types or choices
adapter   an export of the Socket.IO adapter, a member of an exported interface, or an error code

The last three are read from the source tree: the generated metrics reference, the schema of the values, and the TypeScript
declarations. The connector definitions are in connectors.toml, which the commands validate.
"""

import argparse
import functools
import json
import os
import re
import shutil
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parent / "../../external/clients"))

from admin_api import Api
from kept import CENTURY
from kept_0_5 import wait_for_usage
from packets import Client, Unexpected
from report import Report, parse_endpoints
from surface import fields, missing_answers, run

Endpoint = tuple[str, int]
# A line of the file: its kind, and what it states.
Fact = tuple[str, str]

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[2]

CONNECTOR = '[[connector]]\nname = "copy"\ntype = "republish"\nfrom = ["unused/#"]\ntopic = "copy/{topic}"\n'
# These commands need no cluster.
LOCAL_COMMANDS = ["ctl connector check connectors.toml", "ctl connector check invalid.toml",
                  "ctl connector check missing.toml"]
# These commands run in order. The client `online` is connected, and a message waits for the client `offline`.
CLIENT_COMMANDS = """
ctl client list --prefix o --detail
ctl client show online
ctl client show offline
ctl client show nobody
ctl client queue offline --payload
ctl client events online
ctl subscriptions --filter surface/#
ctl retained list surface/#
ctl retained get surface/a
ctl retained get surface/none
ctl why online surface/a
ctl why online elsewhere
ctl top slow --once
ctl retained delete surface/a
ctl client kick online
ctl client delete offline
ctl token add ci --role operate --for 1h
ctl token list
ctl token remove ci
ctl token remove nobody
ctl login
ctl audit --all
ctl node verify
ctl connector list
ctl connector show copy
ctl connector show nothing
ctl connector test copy
ctl connector test nothing
ctl connector pause copy
ctl connector resume copy
ctl connector delete copy
ctl connector apply copy.toml --dry-run
ctl connector apply copy.toml
ctl connector apply invalid.toml
""".strip().splitlines()
# These commands run in order. The client `bulk-online` is connected, and messages wait for the client `bulk-offline`. The
# connector `rejecting` has two dead letters, and the connector `paused` has a queued message.
BULK_COMMANDS = """
ctl role set tenant --mount-point tenants/%u/ --max-connections 1 --max-subscriptions 1 --max-publish-rate 1
ctl role set tenant --max-publish-bytes-rate 1KiB --max-packet-size 1KiB --max-session-expiry 1h
ctl role set tenant --max-queued-messages 1 --max-queued-bytes 1MiB
ctl role set tenant --mount-point #
ctl role show tenant
ctl role remove tenant
ctl acl clear-cache
ctl client list --contains ULK-
ctl client purge bulk-offline --dry-run
ctl client purge bulk-offline --yes
ctl client purge nobody --yes
ctl client kick --prefix bulk- --dry-run
ctl client kick --prefix bulk- --connected --yes
ctl client delete --prefix bulk- --offline --dry-run
ctl client delete --prefix bulk- --offline --yes
ctl retained delete bulk/# --dry-run
ctl retained delete bulk/# --yes
ctl connector show rejecting
ctl connector dead-letters list rejecting --payload
ctl connector dead-letters list nothing
ctl connector dead-letters drop rejecting 1
ctl connector dead-letters retry rejecting --all
ctl connector skip paused
ctl connector delete rejecting
ctl connector delete paused
""".strip().splitlines()
# These commands run in order. The stream `history` has two retained messages, to which the offline client `replayed` and the
# connector `strict` subscribe. That connector has them as dead letters, and one message is delayed.
STREAM_COMMANDS = """
ctl role set branch --mount-point branch/ --max-tenant-connections 1
ctl role show branch
ctl role remove branch
ctl log-level
ctl log-level info --node node-1
ctl log-level info --node nobody
ctl retained list --contains ISTORY/
ctl retained export exported.jsonl --filter history/#
ctl retained export exported.jsonl
ctl delayed list later/#
ctl delayed cancel later/# --dry-run
ctl delayed cancel later/# --yes
ctl connector dead-letters list strict --reason missing_value --topic history/a
ctl connector dead-letters show strict 1
ctl connector dead-letters drop strict --topic history/a
ctl connector dead-letters retry strict --reason missing_value
ctl connector show history
ctl connector messages history --from -1h --topic history/#
ctl connector messages history --newest-first
ctl connector messages nothing
ctl connector replay history --from earliest --to-client replayed --dry-run
ctl connector replay history --from earliest --to-client replayed --yes
ctl connector replay history --from earliest --to-connector strict --yes
ctl connector replay history --from earliest --to-client nobody --yes
ctl connector add-stream history history/#
ctl connector add-stream history history/# --max-age 1d --max-messages 10 --max-bytes 1MiB --replace
ctl connector add-stream history --max-age 30d --update
ctl connector add-stream nothing --max-age 30d --update
ctl connector purge history --dry-run
ctl connector purge history --yes
ctl connector delete history
ctl connector delete strict
ctl client list --offline-for 30d
ctl client unsubscribe replayed history/#
ctl client unsubscribe nobody history/#
ctl retained import exported.jsonl --dry-run
ctl retained import exported.jsonl --yes
""".strip().splitlines()


def results(program: str, commands: list[str], *flags: str) -> Iterator[Fact]:
    """Runs each command, and yields its exit code and the fields of its output."""
    for command in commands:
        code, output, _ = run(program, [*command.split(), "--json", *flags])
        yield "result", f"{command}: exit code {code}"
        if output:
            yield from (("result", f"{command}: {field} {kind}") for field, kind in fields(json.loads(output)))


def client_facts(program: str, endpoint: Endpoint, http: str) -> Iterator[Fact]:
    """Yields the results of the local commands and of those for single clients, and a connector's state topic."""
    shutil.copy(HERE / "connectors.toml", ".")
    Path("copy.toml").write_text(CONNECTOR)
    Path("invalid.toml").write_text(CONNECTOR + "nonsense = 1\n")
    yield from results(program, LOCAL_COMMANDS)

    api = Api(http)
    watcher = Client(endpoint, "watcher", clean=True, expiry=0)
    watcher.subscribe("$SYS/brokers/+/connectors/#", 0)
    api.call("PUT", "/connectors/copy", {"type": "republish", "from": ["unused/#"], "topic": "copy/{topic}"})
    while (state := watcher.next()).payload != b"running":
        pass
    yield "state", state.topic.split("/", 3)[3]
    watcher.leave()

    offline = Client(endpoint, "offline", clean=True)
    offline.subscribe("surface/#")
    offline.leave()
    online = Client(endpoint, "online", clean=True, expiry=0)
    online.subscribe("surface/#", 0)
    online.publish("surface/a", "text", retain=True, ContentType="text/plain", UserProperty=[("a", "b")])
    yield from results(program, CLIENT_COMMANDS, "--http", http)


def bulk_facts(program: str, endpoint: Endpoint, http: str) -> Iterator[Fact]:
    """Yields the results of the commands for roles, for many clients at once, and for dead letters."""
    api = Api(http)
    api.call("PUT", "/connectors/rejecting", {"type": "republish", "from": ["bulk/#"], "topic": "{payload/missing}"})
    api.call("PUT", "/connectors/paused", {"type": "republish", "from": ["bulk/a"], "topic": "unused"})
    api.call("POST", "/connectors/paused/pause")
    api.wait_for("/connectors/paused", "a paused worker",
                 lambda row: [worker["state"] for worker in row["workers"]] == ["paused"])
    offline = Client(endpoint, "bulk-offline", clean=True)
    offline.subscribe("bulk/#")
    offline.leave()
    online = Client(endpoint, "bulk-online", clean=True, expiry=0)
    for topic in ("bulk/a", "bulk/b"):
        online.publish(topic, "{}", retain=True)
    api.wait_for("/connectors/rejecting", "dead letters", lambda row: row["dead_letters"] == 2)
    api.wait_for("/connectors/paused", "a queued message", lambda row: row["lag_messages"] == 1)
    yield from results(program, BULK_COMMANDS, "--http", http)


def stream_facts(program: str, endpoint: Endpoint, http: str) -> Iterator[Fact]:
    """Yields the results of the commands for streams, delayed messages and exports."""
    api = Api(http)
    api.call("PUT", "/connectors/history", {"type": "stream", "from": ["history/#"]})
    api.call("PUT", "/connectors/strict", {"type": "republish", "from": ["history/#"], "topic": "{payload/missing}"})
    client = Client(endpoint, "replayed", clean=True)
    client.publish("$delayed/3600/later/a", "{}")
    for topic in ("history/a", "history/b"):
        client.publish(topic, "{}", retain=True, ContentType="application/json", UserProperty=[("a", "b")],
                       ResponseTopic="responses", CorrelationData=b"\x00\xff", MessageExpiryInterval=CENTURY)
    client.subscribe("history/#", 1)
    client.leave()
    api.wait_for("/connectors/strict", "dead letters", lambda row: row["dead_letters"] == 2)
    wait_for_usage(api, "history", messages=2)
    yield from results(program, STREAM_COMMANDS, "--http", http)
    for line in Path("exported.jsonl").read_text().splitlines():
        yield from (("result", f"exported.jsonl: {field} {kind}") for field, kind in fields(json.loads(line)))


def event_facts(endpoint: Endpoint) -> Iterator[Fact]:
    """Yields the fields of each kind of presence event."""
    watcher = Client(endpoint, "watcher", clean=True, expiry=0)
    watcher.subscribe("$events/+/device", 1)
    device = Client(endpoint, "device", clean=True, expiry=0)
    device.subscribe("a")
    device.unsubscribe("a")
    device.leave()
    topics: set[str] = set()
    while len(topics) < 4:
        event = watcher.take()
        topics.add(event.topic)
        yield from (("event", f"{event.topic}: {field} {kind}") for field, kind in fields(json.loads(event.payload)))
    watcher.leave()


def series_facts(repository: Path) -> Iterator[Fact]:
    """Yields the metrics in the reference, which another test keeps equal to what a node exports."""
    reference = (repository / "docs/reference/metrics.md").read_text()
    for name, kind, labels in re.findall(r"^\| `(\w+)` \| (\w+) \|(.*?)\|", reference, re.MULTILINE):
        yield "series", f"{name} {kind}"
        # The cell lists the labels, and after a colon the values of the last one.
        names, _, values = (re.findall(r"`([^`]+)`", text) for text in labels.partition(":"))
        yield from (("series", f"{name} {label}") for label in names)
        yield from (("series", f"{name} {names[-1]}={value}") for value in values)


def chart_facts(repository: Path) -> Iterator[Fact]:
    """Yields every value that the schema of the chart allows."""
    root = json.loads((repository / "deploy/helm/zwerm/values.schema.json").read_text())

    def walk(schema: dict[str, Any], path: str) -> Iterator[str]:
        if "$ref" in schema:
            yield from walk(root["$defs"][schema["$ref"].rpartition("/")[2]], path)
        types = schema.get("type", [])
        yield from (f"{path} {kind}" for kind in ([types] if isinstance(types, str) else types))
        yield from (f"{path} = {json.dumps(choice)}" for choice in schema.get("enum", []))
        for alternative in schema.get("anyOf", []) + schema.get("oneOf", []):
            yield from walk(alternative, path)
        for name, inner in schema.get("properties", {}).items():
            yield from walk(inner, f"{path}.{name}")
        if "items" in schema:
            yield from walk(schema["items"], f"{path}[]")

    return (("chart", fact) for fact in walk(root, ".Values"))


def adapter_facts(repository: Path) -> Iterator[Fact]:
    """Yields the names in the public interface of the adapter."""
    sources = repository / "deploy/npm/socket.io-adapter/src"
    index = (sources / "index.ts").read_text()
    exports = re.findall(r"^export (?:function|interface|class|type) (\w+)", index, re.MULTILINE)
    for names in re.findall(r"^export (?:type )?\{([^}]*)\}", index, re.MULTILINE):
        exports += [name.split()[-1] for name in names.split(",") if name.strip()]
    code = "".join(file.read_text() for file in sorted(sources.glob("*.ts")))
    flags = re.MULTILINE | re.DOTALL

    def members(name: str) -> Iterator[str]:
        if interface := re.search(rf"^export interface {name}(?: extends (\w+))? \{{(.*?)^\}}", code, flags):
            yield from re.findall(r"^  (?:readonly )?(\w+\??)[:(]", interface[2], re.MULTILINE)
            if interface[1]:
                yield from members(interface[1])
        elif alias := re.search(rf"^export type {name} =(.*?);", code, flags):
            yield from re.findall(r'"(\w+)"', alias[1])

    for name in exports:
        yield "adapter", name
        yield from (("adapter", f"{name}.{member}") for member in members(name))


def all_facts(program: str, endpoint: Endpoint, http: str, repository: Path) -> set[Fact]:
    """Returns the facts about a program and its source tree. It writes files to the current directory."""
    return {*client_facts(program, endpoint, http), *event_facts(endpoint), *bulk_facts(program, endpoint, http),
            *stream_facts(program, endpoint, http), *series_facts(repository),
            *chart_facts(repository), *adapter_facts(repository)}


def write(program: str, endpoint: Endpoint, http: str, repository: Path, file: Path) -> None:
    """Appends the facts about a release to the file that surface.py wrote."""
    facts = all_facts(program, endpoint, http, repository)
    if ("result", f"{LOCAL_COMMANDS[0]}: exit code 0") not in facts:
        sys.exit("the release rejects connectors.toml")
    with file.open("a") as output:
        output.writelines(f"{kind}\t{what}\n" for kind, what in sorted(facts))


def check(kind: str, released: Iterable[Fact], current: Iterable[Fact]) -> None:
    """Fails unless every released fact of this kind still holds."""
    # In JSON, surface.py accepts null for a field of any type.
    compared_as = "json" if kind in ("result", "event") else kind
    wanted = [(compared_as, what) for its_kind, what in released if its_kind == kind]
    found = {(compared_as, what) for its_kind, what in current if its_kind == kind}
    if not wanted:
        raise Unexpected(f"the file has no line of the kind {kind}")
    if missing := missing_answers(wanted, found):
        raise Unexpected("not as in the release:\n" + "\n".join(missing))


def parse_arguments() -> argparse.Namespace:
    """Parses the command line that surface.py describes."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("--endpoints", required=True, type=parse_endpoints)
    parser.add_argument("--http", required=True, type=lambda text: text.split(","))
    parser.add_argument("--folder", required=True)
    parser.add_argument("--surface", required=True, type=Path)
    return parser.parse_args()


def read_facts(file: Path) -> list[Fact]:
    """Returns the lines of a surface file."""
    lines = (line.partition("\t") for line in file.read_text().splitlines())
    return [(kind, what) for kind, _, what in lines]


def main() -> None:
    """Runs one check for each kind."""
    arguments = parse_arguments()
    released = read_facts(arguments.surface)
    os.chdir(arguments.folder)
    current = all_facts(arguments.program, arguments.endpoints[0], arguments.http[0], REPOSITORY)
    report = Report()
    for kind in ("result", "event", "state", "series", "chart", "adapter"):
        report.check(kind, functools.partial(check, kind, released, current))
    report.exit()


if __name__ == "__main__":
    main()
