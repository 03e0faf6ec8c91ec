"""A Socket.IO client over WebSocket, which can join rooms."""

from connection import Connection, Refused
from network import LOOPBACK
from node import Node

CLOSE_OPCODE = 8


def frame_header(length: int) -> bytes:
    """Starts a text frame. Its mask is zero, so that the payload needs no masking."""
    if length < 126:
        size = bytes([0x80 | length])
    elif length < 65_536:
        size = b"\xfe" + length.to_bytes(2)
    else:
        size = b"\xff" + length.to_bytes(8)
    return b"\x81" + size + bytes(4)


class Socket(Connection):
    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self.answers_pings = True
        self._upgraded = False
        self._replies: list[bytes] = []

    async def connect(self, recovery: bool) -> None:
        await self.dial(self.node.websocket_port)
        self.write(
            f"GET /socket.io/?EIO=4&transport=websocket&recovery={recovery:d} HTTP/1.1\r\nHost: {LOOPBACK}\r\n"
            "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
            "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n".encode()
        )
        await self._take(1)
        self._send("40")
        if not (await self._take(1))[0].startswith(b"40"):
            self.abort()
            raise Refused(self.node, "a Socket.IO connection", "connect_error")

    async def join(self, rooms: list[str]) -> int:
        """Returns how many of the rooms were joined."""
        for callback, room in enumerate(rooms):
            self._send(f'42{callback}["$join","{room}"]')
        return sum(reply.startswith(b"43") and b"error" not in reply for reply in await self._take(len(rooms)))

    def parse(self) -> None:
        if not self._upgraded and b"\r\n\r\n" in self.input:
            head, _, self.input = self.input.partition(b"\r\n\r\n")
            status = int(head.split()[1])
            self._upgraded = status == 101
            if not self._upgraded:
                self.close_cause = f"HTTP {status}"
                self.abort()
        while self._upgraded and len(self.input) >= 2:
            start = {126: 4, 127: 10}.get(self.input[1], 2)
            end = start + (self.input[1] if start == 2 else int.from_bytes(self.input[2:start]))
            if end > len(self.input):
                return
            if self.input[0] & 15 == CLOSE_OPCODE:
                self.abort()
            elif self.input[start:end] != b"2":
                self._replies.append(bytes(self.input[start:end]))
            elif self.answers_pings:
                self._send("3")
            del self.input[:end]

    def _send(self, text: str) -> None:
        self.write(frame_header(len(text)) + text.encode())

    async def _take(self, count: int) -> list[bytes]:
        await self.until(lambda: len(self._replies) >= count)
        taken, self._replies = self._replies[:count], self._replies[count:]
        return taken
