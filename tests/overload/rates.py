"""Starts events at a fixed rate, and measures the rate at which they happen."""

import asyncio
import time
from collections.abc import Awaitable, Callable

from checks import for_each


async def open_loop(action: Callable[[], Awaitable[object]], rate: float, seconds: float, at_once: int) -> float:
    """Starts `rate` actions per second without waiting for earlier ones, as long as fewer than `at_once` run.

    Returns the longest time by which a start was late.
    """
    began, longest_delay = time.monotonic(), 0.0

    async def start_when_due(index: int) -> None:
        nonlocal longest_delay
        due = began + index / rate
        await asyncio.sleep(due - time.monotonic())
        longest_delay = max(longest_delay, time.monotonic() - due)
        await action()

    await for_each(range(round(rate * seconds)), start_when_due, at_once)
    return longest_delay


class RateMeter:
    """Records when events happen, in seconds since the meter was created."""

    def __init__(self) -> None:
        self._began = time.monotonic()
        self._times: list[float] = []

    def elapsed(self) -> float:
        return time.monotonic() - self._began

    def record(self) -> None:
        self._times.append(self.elapsed())

    def rate(self, start: float, end: float) -> float:
        return sum(start <= moment < end for moment in self._times) / (end - start)
