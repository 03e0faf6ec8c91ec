"""Checks the commands that version 0.5.0 added to those of surface_0_4.py, which has the same usage and the same file.

Their lines have the kind `result 0.5.0`. The new connector settings are in connectors-0.5.0.toml, which a command validates.
"""

import functools
import json
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).parent / "../../external/clients"))

from admin_api import Api
from kept import CENTURY
from kept_0_5 import wait_for_usage
from packets import Client
from report import Report
from surface import fields
from surface_0_3 import HERE, Endpoint, Fact, check, parse_arguments, read_facts, results

KIND = "result 0.5.0"
CHECK_CONNECTORS = "ctl connector check connectors-0.5.0.toml"
# These commands run in order. The stream `history` has two retained messages, to which the offline client `replayed` and the
# connector `strict` subscribe. That connector has them as dead letters, and one message is delayed.
COMMANDS = """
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
ctl connector messages nothing
ctl connector replay history --from earliest --to-client replayed --dry-run
ctl connector replay history --from earliest --to-client replayed --yes
ctl connector replay history --from earliest --to-connector strict --yes
ctl connector replay history --from earliest --to-client nobody --yes
ctl connector add-stream history history/#
ctl connector add-stream history history/# --max-age 1d --max-messages 10 --max-bytes 1MiB --replace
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


def all_facts(program: str, endpoint: Endpoint, http: str) -> Iterator[Fact]:
    """Yields the results of all commands. It writes files to the current directory."""
    shutil.copy(HERE / "connectors-0.5.0.toml", ".")
    yield from ((KIND, what) for _, what in results(program, [CHECK_CONNECTORS]))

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
    yield from ((KIND, what) for _, what in results(program, COMMANDS, "--http", http))
    for line in Path("exported.jsonl").read_text().splitlines():
        yield from ((KIND, f"exported.jsonl: {field} {kind}") for field, kind in fields(json.loads(line)))


def write(program: str, endpoint: Endpoint, http: str, file: Path) -> None:
    """Appends the facts about a release to the file that surface.py wrote."""
    facts = set(all_facts(program, endpoint, http))
    if (KIND, f"{CHECK_CONNECTORS}: exit code 0") not in facts:
        sys.exit("the release rejects connectors-0.5.0.toml")
    with file.open("a") as output:
        output.writelines(f"{kind}\t{what}\n" for kind, what in sorted(facts))


def main() -> None:
    """Runs the check."""
    arguments = parse_arguments(__doc__)
    released = read_facts(arguments.surface)
    os.chdir(arguments.folder)
    current = set(all_facts(arguments.program, arguments.endpoints[0], arguments.http[0]))
    report = Report()
    report.check(KIND, functools.partial(check, KIND, released, current))
    report.exit()


if __name__ == "__main__":
    main()
