"""Waits for conditions, so that no test depends on the speed of the machine."""

import socket
import time
from collections.abc import Callable


def wait_for[T](description: str, condition: Callable[[], T | None], timeout_seconds: float = 180) -> T:
    """Polls `condition` until it returns a true value, and returns that. An `OSError` counts as "not yet"."""
    deadline = time.monotonic() + timeout_seconds
    while True:
        error = None
        try:
            if value := condition():
                return value
        except OSError as caught:
            error = caught
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out after {timeout_seconds:.0f} s waiting for {description}") from error
        time.sleep(0.2)


def wait_for_port(host: str, port: int, timeout_seconds: float = 180) -> None:
    """Waits until a TCP port accepts a connection."""

    def accepts() -> bool:
        with socket.create_connection((host, port), timeout=5):
            return True

    wait_for(f"a listener on {host}:{port}", accepts, timeout_seconds)
