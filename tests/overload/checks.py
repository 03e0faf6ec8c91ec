"""Failed checks, and ways to wait for an outcome."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable

PATIENCE_SECONDS = 30


class Failure(Exception):
    """The cluster broke a promise."""


class Unavailable(Failure):
    """A request was refused or not answered, which is allowed during an overload."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def require_all(acknowledged: set[int], found: set[int], what: str) -> None:
    missing = sorted(acknowledged - found)
    require(not missing, f"{len(missing)} of {len(acknowledged)} {what} are missing, such as {missing[:3]}")


async def retry[T](attempt: Callable[[], Awaitable[T]], seconds: float = PATIENCE_SECONDS) -> T:
    """Repeats an attempt while it is unavailable. No attempt starts after the given time."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return await attempt()
        except Unavailable as error:
            await asyncio.sleep(0.25)
            require(time.monotonic() < deadline, f"{error} (tried for {seconds:.0f} s)")


async def await_all(acknowledged: set[int], found: set[int], what: str) -> None:
    """Waits until `found` has everything, for as long as it keeps growing."""
    size, progress = len(found), time.monotonic()
    while not acknowledged <= found and time.monotonic() < progress + PATIENCE_SECONDS:
        await asyncio.sleep(0.1)
        if len(found) > size:
            size, progress = len(found), time.monotonic()
    require_all(acknowledged, found, what)


async def together[T](jobs: Iterable[Coroutine[object, object, T]]) -> list[T]:
    """Runs jobs concurrently. The first error cancels the others."""
    tasks = [asyncio.create_task(job) for job in jobs]
    try:
        return await asyncio.gather(*tasks)
    finally:
        await _cancel(tasks)


async def race[T](*jobs: Coroutine[object, object, T]) -> T:
    """Returns the outcome of the job that ends first, and cancels the others."""
    tasks = [asyncio.create_task(job) for job in jobs]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()
    finally:
        await _cancel(tasks)


async def for_each[T](items: Iterable[T], action: Callable[[T], Awaitable[object]], at_once: int = 100) -> None:
    remaining = iter(items)

    async def work() -> None:
        for item in remaining:
            await action(item)

    await together(work() for _ in range(at_once))


async def _cancel[T](tasks: list[asyncio.Task[T]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
