"""Clients on links of 50 kB/s, over TCP, TLS, WebSocket and long-polling.

The program moves into namespaces of its own and starts its nodes there. Each scenario runs in a thread that has its own network
namespace, connected by a veth pair with a rate limit. Every transfer takes longer than a silent client is tolerated. The clients
are written here because libraries give up by themselves when a reply waits behind a backlog.
"""

import argparse
import contextlib
import ctypes
import functools
import http.client
import json
import os
import pathlib
import socket
import ssl
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable

from paho_client import Client
from report import Report

RATE = 50_000  # bytes per second
KEEP_ALIVE = 4
TOLERATED = 1.5 * KEEP_ALIVE  # seconds of silence; also the sum of Socket.IO's ping interval and timeout
LARGE = int(1.6 * TOLERATED * RATE)
DEADLINE = 60
CLONE_NEWNET = 0x40000000
PORTS = {"tcp": 1883, "tls": 8883, "ws": 8083, "wss": 8084}
PINGREQ = b"\xc0\x00"


def require(holds: object, problem: str) -> None:
    if not holds:
        raise AssertionError(problem)


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def start_nodes(arguments: argparse.Namespace, count: int) -> None:
    """Starts nodes whose ports are 100 apart, and waits until they are ready. They end with the namespace."""
    for node in range(count):
        shift = 100 * node
        config = f"""
            node = {{ name = "node-{node}", data_dir = "{arguments.dir}/{node}" }}
            http.bind = "127.0.0.1:{9000 + shift}"
            mqtt = {{ allow_anonymous = true, max_queued_messages = 10 }}
            socketio = {{ allow_client_commands = true, ping_interval = 1, ping_timeout = {TOLERATED - 1:.0f}, max_payload = "8MiB" }}
            [cluster]
            listen = "127.0.0.1:{7100 + shift}"
            peers = {[f"127.0.0.1:{7100 + 100 * peer}" for peer in range(count)]}
            bootstrap_expect = {count}
            shards = 1
        """
        for transport, kind in {"tcp": "mqtt", "tls": "mqtts", "ws": "ws", "wss": "wss"}.items():
            config += f'\n[[listener]]\nkind = "{kind}"\nbind = "0.0.0.0:{PORTS[transport] + shift}"\n'
            if transport in ("tls", "wss"):
                config += f'cert = "{arguments.cert}"\nkey = "{arguments.key}"\n'
        path = pathlib.Path(arguments.dir, f"{node}.toml")
        path.write_text(config)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ZWERM_")}
        subprocess.Popen([arguments.zwerm, "serve", "--config", path], stdout=sys.stderr, env=environment)
    until = time.monotonic() + DEADLINE
    while not all(is_ready(9000 + 100 * node) for node in range(count)):
        require(time.monotonic() < until, "the nodes did not become ready")
        time.sleep(0.1)


def is_ready(port: int) -> bool:
    with contextlib.suppress(OSError), contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    return False


class Scene:
    """One scenario: its transport, its link, and two clients that have a fast link."""

    def __init__(self, number: int, transport: str) -> None:
        self.number, self.transport, self.topic = number, transport, f"scene-{number}"
        self.host = "127.0.0.1"
        self.publisher = Client((self.host, PORTS["tcp"]), f"publisher-{number}", True, keepalive=0)
        self.watcher = Client((self.host, PORTS["tcp"]), f"watcher-{number}", True, keepalive=0)
        self.watcher.subscribe(f"{self.topic}/up", 1)

    def slow_down(self) -> None:
        """Moves the calling thread behind a link with a rate limit in both directions."""
        require(ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0, "failed to create a network namespace")
        self.host, far = f"10.0.{self.number}.1", f"far{self.number}"
        shell(f"ip link add name near type veth peer name {far} netns 1")
        for prefix, device, host in (("", "near", 2), ("nsenter --net --target 1", far, 1)):
            shell(f"""
                {prefix} ip address add 10.0.{self.number}.{host}/24 dev {device}
                {prefix} ip link set {device} up
                {prefix} tc qdisc add dev {device} root tbf rate {RATE}bps burst 4k latency 400ms
            """)

    def backlog(self, count: int, size: int) -> None:
        for _ in range(count):
            self.publisher.publish(self.topic, b"x" * size, 1, wait=False)

    def dial(self, node: int = 0) -> socket.socket:
        link = socket.socket()
        link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16_384)
        link.settimeout(DEADLINE)
        link.connect((self.host, PORTS[self.transport] + 100 * node))
        if self.transport not in ("tls", "wss"):
            return link
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context.wrap_socket(link)


class Stream:
    """A connection of the slow client. With a path it is a WebSocket, and each write is one frame."""

    def __init__(self, scene: Scene, path: str | None) -> None:
        self.link, self.is_websocket = scene.dial(), path is not None
        self.file = self.link.makefile("rb")
        if path:
            self.link.sendall(
                f"GET {path} HTTP/1.1\r\nHost: zwerm\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
                "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
                "Sec-WebSocket-Protocol: mqtt\r\n\r\n".encode()
            )
            while self.file.readline().strip():
                pass

    def write(self, data: bytes, opcode: int = 2) -> None:
        if self.is_websocket:
            length = bytes([0x80 | len(data)]) if len(data) < 126 else struct.pack(">BQ", 0xFF, len(data))
            data = bytes([0x80 | opcode]) + length + bytes(4) + data
        self.link.sendall(data)

    def read(self, count: int) -> bytes:
        data = self.file.read(count)
        require(len(data) == count, "the node closed the connection")
        return data

    def frame(self) -> bytes:
        length = self.read(2)[1]
        return self.read(length if length < 126 else int.from_bytes(self.read(2 if length == 126 else 8)))


def packet(kind: int, *parts: bytes | str) -> bytes:
    body = b"".join(struct.pack(">H", len(part)) + part.encode() if isinstance(part, str) else part for part in parts)
    head, left = bytes([kind]), len(body)
    while left >= 128:
        head, left = head + bytes([left & 127 | 128]), left >> 7
    return head + bytes([left]) + body


def mqtt_client(scene: Scene) -> Stream:
    """Connects with a will and subscribes."""
    stream = Stream(scene, "/mqtt" if scene.transport.startswith("ws") else None)
    flags = struct.pack(">BBH", 4, 0b110, KEEP_ALIVE)
    for request, answer_bytes in (
        (packet(0x10, "MQTT", flags, scene.topic, f"{scene.topic}/up", "will"), 4),
        (packet(0x82, b"\0\1", scene.topic, b"\1"), 5),
    ):
        stream.write(request)
        stream.read(answer_bytes + (2 if stream.is_websocket else 0))
    return stream


def require_heard(scene: Scene, stream: Stream, payload: bytes) -> None:
    stream.write(packet(0x30, f"{scene.topic}/up", payload))
    heard = scene.watcher.next(DEADLINE).payload
    require(heard == payload, f"expected the client's message, got {heard[:20]!r}")


def require_detected(scene: Scene, since: float) -> str:
    """The margin is for a busy machine. It is less than the delay that a second period of waiting would cause."""
    scene.watcher.next(DEADLINE)
    took = time.monotonic() - since
    require(took < TOLERATED + 3, f"the dead client was detected after {took:.1f} s")
    return f"detected after {took:.1f} s"


def download(scene: Scene) -> None:
    """The client pings during a download, and what it publishes is not held up until the end of the download."""
    scene.slow_down()
    stream = mqtt_client(scene)
    scene.backlog(1, 8_000_000)
    for _ in range(LARGE // RATE):
        stream.read(RATE)
        stream.write(PINGREQ)
    require_heard(scene, stream, b"alive")


def slow_reader(scene: Scene) -> None:
    """The link is fast, so megabytes wait in the kernel. The client only reads, for longer than a full queue is tolerated."""
    stream = mqtt_client(scene)
    scene.backlog(100, 100_000)
    for _ in range(140):
        stream.read(RATE // 10)
        time.sleep(0.1)
    require_heard(scene, stream, b"alive")


def upload(scene: Scene) -> None:
    """One packet, in one frame, takes longer than the keep alive."""
    scene.slow_down()
    require_heard(scene, mqtt_client(scene), b"x" * LARGE)


def cut_during_download(scene: Scene) -> str:
    scene.slow_down()
    stream = mqtt_client(scene)
    scene.backlog(1, 8_000_000)
    stream.read(RATE)
    stream.write(PINGREQ)
    stream.read(RATE)
    shell("ip address flush dev near")
    return require_detected(scene, time.monotonic())


def cut_before_download(scene: Scene) -> str:
    """Bytes that only reach the kernel's buffer are no sign of life."""
    scene.slow_down()
    with contextlib.closing(mqtt_client(scene).link):
        shell("ip address flush dev near")
        since = time.monotonic()
        time.sleep(TOLERATED - 1.5)
        scene.backlog(1, 1_000_000)
        return require_detected(scene, since)


def only_websocket_pings(scene: Scene) -> str:
    stream, since = mqtt_client(scene), time.monotonic()
    for _ in range(int(TOLERATED) - 1):
        time.sleep(1)
        stream.write(b"", opcode=9)
    return require_detected(scene, since)


class Page:
    """A Socket.IO client in the namespace /mqtt. With `polled_node` it polls, and sends all but its handshake to that node."""

    def __init__(self, scene: Scene, polled_node: int | None) -> None:
        self.scene, self.node = scene, 0
        self.path = f"/socket.io/?EIO=4&transport={'websocket' if polled_node is None else 'polling'}"
        self.stream = Stream(scene, self.path) if polled_node is None else None
        opened = self.receive()[0]
        if polled_node is not None:
            self.path, self.node = f"{self.path}&sid={json.loads(opened[1:])['sid']}", polled_node
        self.send("40/mqtt,")
        self.id = json.loads(self.wait_for("40/mqtt,"))["sid"]
        self.subscribe()

    def request(self, body: str | None) -> str:
        with contextlib.closing(http.client.HTTPConnection("zwerm")) as connection:
            connection.sock = self.scene.dial(self.node)
            connection.request("POST" if body else "GET", self.path, body)
            response = connection.getresponse()
            require(response.status == 200, f"the node answered {response.status}")
            return response.read().decode()

    def send(self, text: str) -> None:
        if self.stream:
            self.stream.write(text.encode(), opcode=1)
        else:
            self.request(text)

    def receive(self) -> list[str]:
        return [self.stream.frame().decode(errors="replace")] if self.stream else self.request(None).split("\x1e")

    def wait_for(self, prefix: str) -> str:
        """Answers pings until a packet has this prefix, and returns the rest of that packet."""
        while True:
            packets = self.receive()
            if "2" in packets:
                self.send("3")
            for text in packets:
                if text.startswith(prefix):
                    return text.removeprefix(prefix)

    def subscribe(self) -> None:
        self.send(f'42/mqtt,1["subscribe","{self.scene.topic}",{{"qos":1}}]')
        self.wait_for("43/mqtt,1")


def page_upload(polled_node: int | None, scene: Scene) -> None:
    scene.slow_down()
    page = Page(scene, polled_node)
    page.send(f'42/mqtt,["publish","{scene.topic}/up","{"x" * LARGE}"]')
    page.subscribe()


def page_download(polled_node: int | None, scene: Scene) -> None:
    scene.slow_down()
    page = Page(scene, polled_node)
    scene.backlog(1, LARGE)
    page.wait_for('42/mqtt,["message"')
    page.subscribe()


def page_slow_reader(scene: Scene) -> None:
    """The link is fast, so the ping could wait behind megabytes in the kernel."""
    page = Page(scene, None)
    scene.backlog(LARGE // 10_000, 10_000)
    for _ in range(LARGE // 10_000):
        page.wait_for('42/mqtt,["message"')
        time.sleep(10_000 / RATE)
    page.subscribe()


def page_cut_during_download(scene: Scene) -> str:
    scene.slow_down()
    page = Page(scene, None)
    scene.watcher.subscribe(f"$io/+/from/{page.id}/disconnect/#", 1)
    scene.backlog(1, 4 * LARGE)
    require(page.stream and page.stream.read(2 * RATE), "the download did not begin")
    shell("ip address flush dev near")
    return require_detected(scene, time.monotonic())


Scenario = tuple[str, str, Callable[[Scene], str | None]]


def scenarios(protocol: str) -> list[Scenario]:
    if protocol == "mqtt":
        bodies = (download, slow_reader, upload, cut_during_download, cut_before_download)
        found: list[Scenario] = [(body.__name__, transport, body) for body in bodies for transport in PORTS]
        return found + [("only_websocket_pings", transport, only_websocket_pings) for transport in ("ws", "wss")]
    found = [("slow_reader", "ws", page_slow_reader), ("cut_during_download", "ws", page_cut_during_download)]
    for transfer in (page_upload, page_download):
        for way, node in (("WebSocket", None), ("polling", 0), ("polling at another node", 1)):
            for transport in ("ws", "wss"):
                found.append((f"{transfer.__name__}, {way}", transport, functools.partial(transfer, node)))
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("--endpoints", "--protocol", "--unshare", "--zwerm", "--dir", "--cert", "--key"):
        parser.add_argument(name, required=True)
    arguments = parser.parse_args()
    if os.getpid() != 1:
        flags = [*arguments.unshare.split(), "--pid", "--fork", "--kill-child", "--mount-proc"]
        os.execvp("unshare", ["unshare", *flags, sys.executable, *sys.argv])
    shell("ip link set lo up")
    start_nodes(arguments, 1 if arguments.protocol == "mqtt" else 2)
    report = Report()
    threads = []
    for number, (name, transport, body) in enumerate(scenarios(arguments.protocol)):
        check = functools.partial(body, Scene(number, transport))
        threads.append(threading.Thread(target=report.check, args=(f"{name}, {transport}", check)))
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    report.exit()


if __name__ == "__main__":
    main()
