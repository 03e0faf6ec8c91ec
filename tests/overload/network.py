"""The network of the nodes: loopback, or a namespace for each node with a limited link to a bridge."""

import ctypes
import os
import random
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from checks import require

LOOPBACK = "127.0.0.1"
PEER_INTERFACE = "peers"
CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None)


class Network:
    """The namespaces have no names, so they disappear with the test. Clients use the loopback of a node's namespace."""

    def __init__(self, nodes: int, mbit: int, cleanup: ExitStack) -> None:
        self._cleanup = cleanup
        self._home = self._open_current()
        self._namespaces: list[int] = []
        self.ports = _free_ports()
        if mbit:
            self._link_nodes(nodes, mbit)

    def peer_host(self, node: int) -> str:
        return f"192.0.2.{node + 1}" if self._namespaces else LOOPBACK

    @contextmanager
    def inside(self, node: int) -> Iterator[None]:
        """Creates sockets and processes in a node's namespace. The block must not await."""
        with ExitStack() as stack:
            if self._namespaces:
                _enter(self._namespaces[node])
                stack.callback(_enter, self._home)
            yield

    def _link_nodes(self, nodes: int, mbit: int) -> None:
        with self._new_namespace():
            _run("ip link add name switch up type bridge")
            switch = self._open_current()
        for node in range(nodes):
            with self._new_namespace():
                self._namespaces.append(self._open_current())
                other_end = f"name port{node} netns /proc/{os.getpid()}/fd/{switch}"
                _run("ip link set dev lo up")
                _run(f"ip link add name {PEER_INTERFACE} up type veth peer {other_end}")
                _run(f"ip address add {self.peer_host(node)}/24 dev {PEER_INTERFACE}")
                _run(f"tc qdisc add dev {PEER_INTERFACE} root tbf rate {mbit}mbit burst 128k latency 50ms")
                _enter(switch)
                _run(f"ip link set dev port{node} master switch up")

    @contextmanager
    def _new_namespace(self) -> Iterator[None]:
        require(LIBC.unshare(CLONE_NEWNET) == 0, "limited links need network namespaces; run as root or use --mbit 0")
        try:
            yield
        finally:
            _enter(self._home)

    def _open_current(self) -> int:
        descriptor = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self._cleanup.callback(os.close, descriptor)
        return descriptor


def _enter(namespace: int) -> None:
    require(LIBC.setns(namespace, CLONE_NEWNET) == 0, "a network namespace cannot be entered")


def _run(command: str) -> None:
    subprocess.run(command.split(), check=True)


def _free_ports() -> Iterator[int]:
    """Yields ports below the ephemeral range, so that no client takes one while its node restarts."""
    for port in random.sample(range(30_000, 32_000), 2000):
        try:
            with socket.socket() as probe:
                probe.bind((LOOPBACK, port))
        except OSError:
            continue
        yield port
