"""The check that a cluster serves clients again (P15) after the excess is removed."""

import asyncio
import itertools
from collections.abc import Awaitable

from checks import Unavailable, retry
from mqtt_client import Client
from node import Node
from packets import Connect, Message

RECOVERY_SECONDS = 30
ANSWER_SECONDS = 5


async def await_service(node: Node) -> None:
    # Each attempt uses new names, because a full cluster still lets clients resume sessions and replace values.
    names = (f"probe/{node.name}/{attempt}" for attempt in itertools.count())

    async def attempt() -> None:
        await _probe(Client(node, Connect(next(names))))
        await _probe(Client(node, Connect(next(names), expiry=5)))

    await retry(attempt, RECOVERY_SECONDS)


async def _probe(client: Client) -> None:
    async def step(what: str, request: Awaitable[None]) -> None:
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                await request
        except TimeoutError as error:
            raise Unavailable(f"{what} took more than {ANSWER_SECONDS} s on {client.node.name}") from error

    topic = client.login.client_id
    try:
        await step("CONNECT", client.connect())
        await step("SUBSCRIBE", client.subscribe(topic))
        await step("PUBLISH", client.publish(Message(topic, b"probe")))
        if client.login.expiry:
            await step("a retained PUBLISH", client.publish(Message(topic, bytes(100_000), retain=True)))
    finally:
        client.abort()
