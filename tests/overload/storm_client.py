"""An MQTT client that costs the generator little unless it gets an answer."""

import asyncio
from contextlib import suppress

from connection import CHUNK_BYTES, Refused
from mqtt_client import Client
from network import LOOPBACK


class StormClient(Client):
    """Waits for its CONNACK on a bare socket, without a timeout of its own. Its session must be clean.

    Nine of ten clients in a storm give up. With a transport for each, the generator would fall behind, and its own
    delays would make clients give up that the node has served in time.
    """

    async def _log_in(self) -> bytes:
        loop, link = asyncio.get_running_loop(), self.node.client_socket()
        try:
            # Sending waits for the connection, and fails if that is refused.
            with suppress(BlockingIOError):
                link.connect((LOOPBACK, self.port))
            await loop.sock_sendall(link, self.login.encode())
            received = await loop.sock_recv(link, CHUNK_BYTES)
        except ConnectionError as error:
            link.close()
            raise Refused(self.node, "a connection", "closed") from error
        except BaseException:
            link.close()
            raise
        if not received:
            link.close()
            raise Refused(self.node, "a connection", "closed")
        answers: list[bytes] = []
        self._pending[0] = answers.append
        # This precedes the transport, which could deliver the rest of the packet at once.
        self.data_received(received)
        await loop.create_connection(lambda: self, sock=link)
        await self.until(lambda: answers)
        return answers[0]
