"""Checks the commands that version 0.4.0 added to those of surface_0_3.py, which has the same usage and the same file.

Their lines have the kind `result 0.4.0`. The new connector settings are in connectors-0.4.0.toml, which a command validates.
"""

import functools
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).parent / "../../external/clients"))

from admin_api import Api
from packets import Client
from report import Report
from surface_0_3 import HERE, Endpoint, Fact, check, parse_arguments, read_facts, results

KIND = "result 0.4.0"
CHECK_CONNECTORS = "ctl connector check connectors-0.4.0.toml"
# These commands run in order. The client `bulk-online` is connected, and messages wait for the client `bulk-offline`. The
# connector `rejecting` has two dead letters, and the connector `paused` has a queued message.
COMMANDS = """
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


def all_facts(program: str, endpoint: Endpoint, http: str) -> Iterator[Fact]:
    """Yields the results of all commands. It writes files to the current directory."""
    shutil.copy(HERE / "connectors-0.4.0.toml", ".")
    yield from ((KIND, what) for _, what in results(program, [CHECK_CONNECTORS]))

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
    yield from ((KIND, what) for _, what in results(program, COMMANDS, "--http", http))


def write(program: str, endpoint: Endpoint, http: str, file: Path) -> None:
    """Appends the facts about a release to the file that surface.py wrote."""
    facts = set(all_facts(program, endpoint, http))
    if (KIND, f"{CHECK_CONNECTORS}: exit code 0") not in facts:
        sys.exit("the release rejects connectors-0.4.0.toml")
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
