"""A TCP connection to a node, which combines small writes and follows backpressure."""

import asyncio
from collections.abc import Callable
from typing import cast

from checks import Unavailable
from node import Node

CHUNK_BYTES = 64 * 1024


class Refused(Unavailable):
    """`cause` is a reason code, or says how the connection ended."""

    def __init__(self, node: Node, what: str, cause: str) -> None:
        super().__init__(f"{what} failed on {node.name}: {cause}")
        self.cause = cause


class Connection(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self, node: Node) -> None:
        self.node = node
        self.is_open = False
        self.close_cause = "closed"
        self.input = bytearray()
        self._output = bytearray()
        self._writable = True
        self._changed = asyncio.Event()

    async def dial(self, port: int) -> None:
        try:
            await asyncio.get_running_loop().create_connection(lambda: self, sock=await self.node.dial(port))
        except ConnectionError as error:
            raise Refused(self.node, "a connection", "closed") from error

    def parse(self) -> None:
        """Consumes the complete packets in `input`."""
        raise NotImplementedError

    def write(self, data: bytes) -> None:
        if not self._output:
            asyncio.get_running_loop().call_soon(self._flush)
        self._output += data

    async def stream(self, data: bytes) -> None:
        """Writes data of any size without buffering much of it."""
        for offset in range(0, len(data), CHUNK_BYTES):
            self.write(data[offset : offset + CHUNK_BYTES])
            if len(self._output) >= CHUNK_BYTES:
                await asyncio.sleep(0)
            await self.until(lambda: self._writable and self.is_open)

    async def until(self, condition: Callable[[], object]) -> None:
        while not condition():
            if not self.is_open:
                raise Refused(self.node, "a connection", self.close_cause)
            self._changed.clear()
            await self._changed.wait()

    async def closed(self) -> None:
        await self.until(lambda: not self.is_open)

    def abort(self) -> None:
        if self.is_open:
            self.transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.is_open = True

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_open = False
        self._changed.set()

    def data_received(self, data: bytes) -> None:
        self.input += data
        self.parse()
        self._changed.set()

    def pause_writing(self) -> None:
        self._writable = False

    def resume_writing(self) -> None:
        self._writable = True
        self._changed.set()

    def _flush(self) -> None:
        output, self._output = self._output, bytearray()
        if not self.transport.is_closing():
            self.transport.write(output)
