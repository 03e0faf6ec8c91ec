"""Sockets of python-socketio that do what the steps say: what player.js is in JavaScript.

Reads a JSON object a line, {"number", "player", "method", "args"}, and answers with {"number", "result"} or
{"number", "error"}; binary is {"base64"}. With asyncio, because the client with threads hands over each event in a
thread of its own, in any order. Start at main.
"""

import asyncio
import base64
import json
import sys

import socketio

TRANSPORTS = {"polling": ["polling"], "websocket": ["websocket"], "upgrade": ["polling", "websocket"]}
CONNECT_TIMEOUT = 20  # seconds


class Player:
    """One socket in one namespace."""

    def __init__(self, namespace):
        self.namespace = namespace
        self.heard = asyncio.Queue()
        self.client = socketio.AsyncClient(reconnection=False)
        self.client.on("*", self.hear, namespace=namespace)
        self.client.on("disconnect", self.gone, namespace=namespace)

    async def connect(self, url, transport, auth=None):
        """Resolves to the socket's id."""
        refused = []
        self.client.on("connect_error", lambda *why: refused.append(why), namespace=self.namespace)
        try:
            await self.client.connect(
                url, auth=auth, transports=TRANSPORTS[transport], namespaces=[self.namespace], wait_timeout=CONNECT_TIMEOUT
            )
        except socketio.exceptions.ConnectionError as error:
            raise ConnectionError(f"{error} {refused}") from error
        wanted = "polling" if transport == "polling" else "websocket"
        if self.client.transport() != wanted:
            raise ConnectionError(f"it talks by {self.client.transport()}")
        return self.client.get_sid(self.namespace)

    async def hear(self, name, *args):
        """Keeps an event; what it returns is for who asked."""
        self.heard.put_nowait([name, *args])
        if name == "silence":
            await asyncio.Event().wait()
        return ("got", *args)

    async def gone(self, reason):
        """Tells the steps, too, that the connection has ended."""
        self.heard.put_nowait(["disconnect", reason])

    async def next(self):
        """The next event: its name and arguments."""
        return await self.heard.get()

    async def emit(self, name, *args):
        """Sends an event."""
        await self.client.emit(name, args, namespace=self.namespace)

    async def ask(self, name, *args):
        """What the callback is called with."""
        answer = asyncio.get_running_loop().create_future()
        await self.client.emit(
            name, args, namespace=self.namespace, callback=lambda *values: answer.set_result(list(values))
        )
        return await answer

    async def ask_within(self, timeout, name, *args):
        """The same with a deadline in milliseconds; None when it passes."""
        try:
            return await self.client.call(name, args, namespace=self.namespace, timeout=timeout / 1000)
        except socketio.exceptions.TimeoutError:
            return None

    async def close(self):
        """Says goodbye."""
        await self.client.disconnect()


def decode(value):
    """Binary from its JSON."""
    return base64.b64decode(value["base64"]) if set(value) == {"base64"} else value


def encode(value):
    """Binary as JSON."""
    return {"base64": base64.b64encode(value).decode()}


async def answer(players, command):
    """Has one player do one thing."""
    reply = {"number": command["number"]}
    method, args = command["method"], command["args"]
    try:
        if method == "connect":
            url, namespace, transport, options = args
            player = Player(namespace)
            players.append(player)
            place = len(players)
            reply["result"] = {"player": place, "id": await player.connect(url, transport, **options)}
        else:
            method = "ask_within" if method == "askWithin" else method
            reply["result"] = await getattr(players[command["player"] - 1], method)(*args)
    except Exception as error:  # a result for the steps
        reply["error"] = f"{type(error).__name__}: {error}"
    print(json.dumps(reply, default=encode), flush=True)


async def main():
    """Until standard input ends."""
    players, tasks = [], set()
    lines = asyncio.StreamReader(limit=1 << 24)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async for line in lines:
        task = asyncio.create_task(answer(players, json.loads(line, object_hook=decode)))
        tasks.add(task)
        task.add_done_callback(tasks.discard)


asyncio.run(main())
