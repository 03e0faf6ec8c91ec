"""The data that version 0.2.0 stored in addition to that of kept.py, and the checks that it is intact.

Usage: kept_0_2.py --endpoints HOST:PORT,... --web HOST:PORT --folder DIR
DIR is the unpacked kept-0.2.0.tar.gz, and --web is a listener of kind `ws`. Prints one JSON line for each check.
write.py called each `put_` function once with the release. The tests call each `check_` function with the current program.
"""

import argparse
import functools
import json
import subprocess
import sys
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parent / "../../external/clients"))

from kept import Nodes, expect, texts
from packets import DEADLINE
from report import Report, parse_endpoints

# The sizes select the place where a payload is stored: the database, the queue journal, and one or many values of the log.
SIZES = [100, 2_000, 20_000, 300_000]
READERS = ["large-reader-1", "large-reader-2"]
# The shards take a snapshot between the two rounds, so the second round is only in their logs.
ROUNDS = 2
FILLER_MESSAGES = 120

USER = ("berta", "battery staple")
DISABLED_USER = ("carl", "a stone")
BANNED_USER = ("dora", "a feather")
BANNED_CLIENT = "banned-client"
BAD_CREDENTIALS, NOT_AUTHORIZED, BANNED = 0x86, 0x87, 0x8A

SOCKET_FILE = "socket.json"
EVENTS = ["first", "second", "third"]


def payload(round_number: int, size: int) -> str:
    """Returns a payload that compresses well but differs in every kilobyte, so that misplaced chunks are noticed."""
    blocks = (f"{round_number}/{size}/{block}".ljust(1_000, ".") for block in range(size // 1_000 + 1))
    return "".join(blocks)[:size]


def put_large_messages(nodes: Nodes) -> None:
    """Queues payloads of every size for two sessions, and retains them."""
    for name in READERS:
        reader = nodes.new(name)
        expect("SUBACK", reader.subscribe("large/#"), 2)
        reader.leave()
    publisher = nodes.new("large-publisher", expiry=0)
    for round_number in range(ROUNDS):
        for size in SIZES:
            publisher.publish(f"large/{round_number}/{size}", payload(round_number, size), retain=True)
        if round_number == 0:
            for number in range(FILLER_MESSAGES):
                publisher.publish("large/filler", str(number))
    publisher.leave()


def check_large_messages(nodes: Nodes) -> None:
    """Checks that both queues are complete and in order, and that every payload is retained."""
    rounds = [[payload(round_number, size) for size in SIZES] for round_number in range(ROUNDS)]
    queued = [*rounds[0], *map(str, range(FILLER_MESSAGES)), *rounds[1]]
    for name in READERS:
        reader = nodes.back(name)
        expect(f"the queue of {name} is intact", texts(reader.take() for _ in queued) == queued, True)
        reader.quiet()
        reader.leave()
    check_large_retained(nodes)


def check_large_retained(nodes: Nodes) -> None:
    """Checks that the payloads of every size are retained."""
    reader = nodes.new("large-retained-reader", expiry=0)
    expect("SUBACK", reader.subscribe("large/#"), 2)
    retained = sorted(payload(round_number, size) for round_number in range(ROUNDS) for size in SIZES)
    expect("the retained messages are intact", sorted(texts(reader.take() for _ in retained)) == retained, True)
    reader.quiet()
    reader.leave()


def run_ctl(program: str, http: str, *arguments: str, password: str = "") -> None:
    """Runs a `zwerm ctl` command that must succeed."""
    command = [program, "ctl", *arguments, "--http", http]
    subprocess.run(command, input=password, text=True, check=True, stdout=subprocess.DEVNULL)


def put_access(ctl: Callable[..., None]) -> None:
    """Creates a role, three users and two bans."""
    ctl("role", "allow", "plant", "all", "plant/public/#")
    ctl("role", "deny", "plant", "all", "plant/#")
    for name, password in (USER, DISABLED_USER, BANNED_USER):
        ctl("user", "add", name, "--role", "plant", password=password)
    ctl("user", "disable", DISABLED_USER[0])
    ctl("ban", "add", "--user", BANNED_USER[0])
    ctl("ban", "add", "--client-id", BANNED_CLIENT, "--reason", "floods")


def check_users_and_roles(nodes: Nodes) -> None:
    """Checks the passwords, and the order of the rules of the role."""
    for user in ((USER[0], "wrong"), DISABLED_USER):
        code = nodes.new("refused-user", expiry=0, user=user).code
        expect(f"{user} is refused", code in (BAD_CREDENTIALS, NOT_AUTHORIZED), True)
    client = nodes.new("plant-user", expiry=0, user=USER)
    expect("CONNACK", client.code, 0)
    expect("SUBACK of an allowed filter", client.subscribe("plant/public/a"), 2)
    expect("SUBACK of a denied filter", client.subscribe("plant/private"), NOT_AUTHORIZED)
    client.leave()


def check_bans(nodes: Nodes) -> None:
    """Checks the bans of a client ID and of a user."""
    expect("CONNACK of a banned client", nodes.new(BANNED_CLIENT, expiry=0).code, BANNED)
    expect("CONNACK of a banned user", nodes.new("banned-user", expiry=0, user=BANNED_USER).code, BANNED)


class Socket:
    """A Socket.IO client that uses HTTP long-polling and asks for connection state recovery."""

    def __init__(self, address: str, auth: dict[str, str]) -> None:
        self._url = f"http://{address}/socket.io/?EIO=4&transport=polling&recovery=1"
        self._packets: list[str] = []
        self._url += "&sid=" + self.receive("0")["sid"]
        self.send("40", auth)
        self.identity: dict[str, str] = self.receive("40")

    def send(self, prefix: str, body: object = None) -> None:
        """Sends a packet that consists of a prefix and an optional JSON body."""
        packet = prefix + ("" if body is None else json.dumps(body))
        with urllib.request.urlopen(self._url, packet.encode(), DEADLINE) as response:
            response.read()

    def receive(self, prefix: str) -> Any:
        """Returns the JSON body of the next packet with this prefix. Answers pings and skips all other packets."""
        while True:
            if not self._packets:
                with urllib.request.urlopen(self._url, timeout=DEADLINE) as response:
                    self._packets = response.read().decode().split("\x1e")
            packet = self._packets.pop(0)
            if packet.startswith(prefix):
                return json.loads(packet.removeprefix(prefix))
            if packet == "2":
                self.send("3")


def put_socket(nodes: Nodes, web: str, folder: Path) -> None:
    """Leaves a socket in a room with events that it has not fetched. The nodes must be killed before its ping times out."""
    socket = Socket(web, {})
    socket.send("421", ["$join", "kitchen"])
    expect("the answer to $join", socket.receive("431"), [{"ok": True}])
    for event in EVENTS:
        nodes.publish("$io/main/to/kitchen/news", event)
    (folder / SOCKET_FILE).write_text(json.dumps(socket.identity))


def check_socket(nodes: Nodes, web: str, folder: Path) -> None:
    """Checks that the socket gets its ID, its room and its missed events back."""
    identity = json.loads((folder / SOCKET_FILE).read_text())
    socket = Socket(web, {"pid": identity["pid"], "offset": "0"})
    expect("the identity of the socket", socket.identity, identity)
    nodes.publish("$io/main/to/kitchen/news", "new")
    expected = [["news", event] for event in [*EVENTS, "new"]]
    expect("events", [socket.receive("42")[:2] for _ in expected], expected)


def main() -> None:
    """Runs all checks."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--endpoints", required=True, type=parse_endpoints)
    parser.add_argument("--web", required=True)
    parser.add_argument("--folder", required=True, type=Path)
    arguments = parser.parse_args()
    # The socket comes first because its session expires two minutes after the nodes start.
    checks: dict[str, Callable[[Nodes], None]] = {
        "a Socket.IO session": functools.partial(check_socket, web=arguments.web, folder=arguments.folder),
        "large messages": check_large_messages,
        "users and roles": check_users_and_roles,
        "bans": check_bans,
    }
    nodes, report = Nodes(arguments.endpoints), Report()
    for name, check in checks.items():
        report.check(name, functools.partial(check, nodes))
    report.exit()


if __name__ == "__main__":
    main()
