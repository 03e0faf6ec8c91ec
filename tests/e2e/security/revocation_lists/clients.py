"""Connects Paho and python-socketio with the certificates `kept` and `lost`, and checks that revocation ends only `lost`.

The arguments are --endpoints TLS,WSS,WS and the directory of the certificates. Start at main.
"""

import asyncio
import json
import os
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable
from typing import Literal

import aiohttp  # type: ignore[import-not-found]
import paho.mqtt.client as paho  # type: ignore[import-not-found, import-untyped]
import socketio  # type: ignore[import-not-found]

HOST = "127.0.0.1"
TLS, WSS, WS = (int(endpoint.split(":")[1]) for endpoint in sys.argv[2].split(","))
CONNECT = b"\x10\x0c\x00\x04MQTT\x04\x02\x00\x00\x00\x00"
CONNACK = b"\x20\x02\x00\x00"

# Continues a connection after the revocation. The argument is whether it should still work.
Verify = Callable[[bool], Awaitable[None]]


def tls(name: str, version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations("ca.pem")
    context.load_cert_chain(f"{name}.pem", f"{name}.key")
    context.maximum_version = version
    return context


def dial(context: ssl.SSLContext, session: ssl.SSLSession | None = None) -> ssl.SSLSocket:
    return context.wrap_socket(socket.create_connection((HOST, TLS), 30), server_hostname=HOST, session=session)


def responds(link: Callable[[], ssl.SSLSocket], request: bytes = CONNECT, response: bytes = CONNACK) -> bool:
    try:
        stream = link()
        stream.sendall(request)
        return stream.recv(16) == response
    except (ssl.SSLError, ConnectionError):
        return False


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.02)


async def mqtt(name: str, transport: Literal["tcp", "websockets"]) -> Verify:
    client = paho.Client(
        paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5, transport=transport, reconnect_on_failure=False
    )
    disconnects: list[object] = []
    client.on_disconnect = lambda *arguments: disconnects.append(arguments)
    client.tls_set_context(tls(name))
    client.connect(HOST, TLS if transport == "tcp" else WSS)
    client.loop_start()
    await until(client.is_connected)

    async def verify(works: bool) -> None:
        await until(client.publish("t", qos=1).is_published if works else lambda: disconnects)

    return verify


async def resumed(name: str, version: ssl.TLSVersion) -> Verify:
    context = tls(name, version)
    first = dial(context)
    assert responds(lambda: first)
    second = dial(context, first.session)
    assert responds(lambda: second) and second.session_reused

    async def verify(works: bool) -> None:
        assert responds(lambda: dial(context, first.session)) == works
        assert responds(lambda: second, b"\xc0\x00", b"\xd0\x00") == works

    return verify


async def socket_io(name: str, transports: list[str]) -> Verify:
    session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls(name)))
    client = socketio.AsyncClient(http_session=session, reconnection=False)
    await client.connect(f"https://{HOST}:{WSS}", transports=transports, wait_timeout=30)
    assert client.transport() == transports[-1]

    async def verify(works: bool) -> None:
        await (client.call("$join", "lobby") if works else until(lambda: not client.connected))

    return verify


async def polling_on_another_listener(name: str) -> Verify:
    """Opens a session with the certificate, closes that link, and continues where no certificate is needed."""
    path = "/socket.io/?EIO=4&transport=polling"
    session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls(name), force_close=True))
    opened = await session.get(f"https://{HOST}:{WSS}{path}")
    url = f"http://{HOST}:{WS}{path}&sid={json.loads((await opened.text())[1:])['sid']}"
    assert (await session.post(url, data="40")).ok

    async def verify(works: bool) -> None:
        assert (await session.post(url, data='42["$join","lobby"]')).ok == works

    return verify


async def main() -> None:
    os.chdir(sys.argv[3])
    cases = {
        name: {
            "MQTT over TLS": await mqtt(name, "tcp"),
            "MQTT over WSS": await mqtt(name, "websockets"),
            "resumed TLS 1.2": await resumed(name, ssl.TLSVersion.TLSv1_2),
            "resumed TLS 1.3": await resumed(name, ssl.TLSVersion.TLSv1_3),
            "Socket.IO over WebSocket": await socket_io(name, ["websocket"]),
            "Socket.IO with polling": await socket_io(name, ["polling"]),
            "Socket.IO after an upgrade": await socket_io(name, ["polling", "websocket"]),
            "Socket.IO on another listener": await polling_on_another_listener(name),
        }
        for name in ("lost", "kept")
    }
    print(json.dumps({"event": "connected"}), flush=True)
    await asyncio.to_thread(input)
    for name, connections in cases.items():
        for case, verify in connections.items():
            (error,) = await asyncio.gather(verify(name == "kept"), return_exceptions=True)
            print(json.dumps({"name": f"{name}: {case}", "ok": error is None, "detail": repr(error)}), flush=True)
    # An orderly exit would wait for the pending polls.
    os._exit(0)


asyncio.run(main())
