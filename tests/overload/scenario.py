"""Takes one load through its phases on a new cluster, and reports the result. Start with `run`."""

import asyncio
import shutil
import tempfile
import time
import traceback
from collections.abc import Awaitable
from contextlib import ExitStack
from pathlib import Path

from checks import Failure, race, require, together
from cluster import Cluster
from load import Load
from recovery import await_service
from settings import Settings


class Scenario:
    def __init__(self, load: Load) -> None:
        self._load, self._cluster = load, load.cluster
        self._phase = "start"
        self._times: list[str] = []

    async def play(self) -> bool:
        problem = None
        try:
            await race(self._cluster.watch(), self._phases())
        except Failure as failure:
            problem = str(failure)
        except asyncio.CancelledError:
            print(f"INTERRUPTED {self._load.name} in {self._phase}: {self._details()}")
            raise
        except (OSError, LookupError, TypeError, ValueError) as error:
            traceback.print_exc()
            problem = f"the test itself failed with {error!r}"
        finally:
            self._load.close_connections()
        verdict = f"FAIL {self._load.name} in {self._phase}: {problem};" if problem else f"PASS {self._load.name}:"
        print(f"{verdict} {self._details()}")
        return not problem

    def _details(self) -> str:
        return f"{self._load.summary()}; {', '.join(self._times)}; {self._cluster.memory_summary()}"

    async def _phases(self) -> None:
        load, cluster = self._load, self._cluster
        load.configure()
        await self._timed("start", cluster.start())
        await self._timed("prepare", load.prepare())
        await self._timed("push", load.overload())
        require(load.had_effect(), "nothing was acknowledged")
        if load.fills_memory:
            require(load.was_refused(), "the cluster never became full; it may need more --seconds")
            await self._timed("largest packet", load.publish_largest())
        await self._timed("settle", load.settle())
        if load.stores_state:
            await self._timed("restart", cluster.restart())
        await self._timed("verify", load.verify())
        await self._timed("remove", load.remove())
        await self._timed("recover", together(map(await_service, cluster.nodes)))
        await cluster.finish()

    async def _timed(self, phase: str, job: Awaitable[object]) -> None:
        self._phase, began = phase, time.monotonic()
        try:
            await job
        finally:
            if (seconds := time.monotonic() - began) >= 0.05:
                self._times.append(f"{phase} {seconds:.1f} s")


async def run(kind: type[Load], settings: Settings) -> bool:
    """Returns whether the load passed."""
    root = Path(tempfile.mkdtemp(prefix=f"zwerm-overload-{kind.name}-"))
    passed = False
    try:
        with ExitStack() as cleanup:
            cluster = Cluster(root, settings, cleanup)
            if not all(node.cgroups.memory for node in cluster.nodes):
                print("No memory cgroup can be made, so the test sets limits.memory and compares RssAnon with it.")
            if not all(node.cgroups.cpu for node in cluster.nodes):
                print("No CPU cgroup can be made, so the nodes run without a quota.")
            passed = await Scenario(kind(cluster)).play()
    except Failure as failure:
        print(f"FAIL {kind.name} in setup: {failure}")
    finally:
        if settings.keep:
            print(f"     The logs and data are in {root}.")
        elif passed or not any(root.iterdir()):
            shutil.rmtree(root)
        else:
            for data in filter(Path.is_dir, root.iterdir()):
                shutil.rmtree(data)
            print(f"     The logs are in {root}.")
    return passed
