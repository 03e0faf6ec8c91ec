"""Paho clients that reach the cluster through the proxy, and reconnect like an application would."""

import threading
from collections.abc import Callable
from typing import Any, Self

import paho.mqtt.client as mqtt  # type: ignore[import-not-found, import-untyped, unused-ignore]
from paho.mqtt.enums import CallbackAPIVersion  # type: ignore[import-not-found, import-untyped, unused-ignore]
from paho.mqtt.packettypes import PacketTypes  # type: ignore[import-not-found, import-untyped, unused-ignore]
from paho.mqtt.properties import Properties  # type: ignore[import-not-found, import-untyped, unused-ignore]
from processes import Workspace
from proxied_cluster import PROXY_HOST
from waiting import wait_for

PORTS = {"mqtt": 1883, "mqtts": 8883, "wss": 443}
USER = "anna"
PASSWORD = "a password for the tests"


class Client:
    """An MQTT 5 client with a persistent session, as a context manager. `scheme` is a key of PORTS."""

    def __init__(
        self, workspace: Workspace, client_id: str, scheme: str = "mqtt", headers: dict[str, str] | None = None
    ) -> None:
        self.client_id = client_id
        self.payloads: list[str] = []
        self.disconnections: list[tuple[int, str | None]] = []
        """The reason code and the Server Reference of each lost connection."""
        self._granted: list[bool] = []
        self.paho = mqtt.Client(
            CallbackAPIVersion.VERSION2,
            client_id,
            protocol=mqtt.MQTTv5,
            transport="websockets" if scheme == "wss" else "tcp",
        )
        self.paho.username_pw_set(USER, PASSWORD)
        self.paho.ws_set_options(headers=headers)
        if scheme != "mqtt":
            self.paho.tls_set(str(workspace.directory / "ca.pem"))
        self.paho.reconnect_delay_set(1, 1)
        self.paho.on_message = lambda _client, _data, message: self.payloads.append(message.payload.decode())
        self.paho.on_subscribe = lambda _client, _data, _id, codes, _properties: self._granted.append(codes[0] == 1)
        self.paho.on_disconnect = self._record_disconnection
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3600
        # The keep alive is longer than the default timeouts of both proxies.
        self.paho.connect_async(PROXY_HOST, PORTS[scheme], keepalive=300, properties=properties)

    def _record_disconnection(self, _client: object, _data: object, _flags: object, code: Any, properties: Any) -> None:
        self.disconnections.append((code.value, getattr(properties, "ServerReference", None)))

    def __enter__(self) -> Self:
        self.paho.loop_start()
        wait_for(f"{self.client_id} to connect", self.paho.is_connected)
        return self

    def __exit__(self, *_: object) -> None:
        self.paho.disconnect()
        self.paho.loop_stop()

    def subscribe(self, topic: str) -> None:
        """Subscribes with QoS 1. It does not subscribe again after a reconnect, so only the session can do that."""
        self._granted.clear()
        self.paho.subscribe(topic, 1)
        assert wait_for(f"the SUBACK for {self.client_id}", lambda: self._granted) == [True]


class Stream:
    """Publishes the numbers from 0 with QoS 1, about 20 per second, while it is entered as a context manager."""

    def __init__(self, publisher: Client, topic: str) -> None:
        self._publisher = publisher
        self._topic = topic
        self._count = 0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._publish, daemon=True)

    def _publish(self) -> None:
        # Paho queues a message while it is disconnected, and repeats one that was not acknowledged.
        while not self._stop.wait(0.05):
            self._publisher.paho.publish(self._topic, str(self._count), 1)
            self._count += 1

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def expect_all(self, receiver: str, received: Callable[[], list[str]]) -> None:
        """Waits until a receiver has every number so far, and 20 that are yet to be published."""
        expected = {str(number) for number in range(self._count + 20)}
        try:
            wait_for(f"{len(expected)} messages at {receiver}", lambda: expected <= set(received()))
        except AssertionError as error:
            raise AssertionError(f"{receiver} lacks {sorted(expected - set(received()), key=int)}") from error
