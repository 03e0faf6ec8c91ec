"""Compares the rate at which a cluster admits clients during a storm with its peak rate.

On a shared host, the work that a CPU quota allows can halve within seconds. A separate node therefore serves patient
clients of the same kind throughout. It is the control: the peak rate is taken to rise and fall with its rate.
"""

import asyncio
import gc
import math
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial

from checks import PATIENCE_SECONDS, race, require, retry, together
from cluster import Cluster
from mqtt_client import Client, Inbox
from node import Node
from packets import Connect
from rates import RateMeter, open_loop
from recovery import ANSWER_SECONDS
from storm import WILL_PAYLOAD, Storm
from storm_client import StormClient

PEAK_CLIENTS_PER_NODE = 20
PEAK_WARM_UP_SECONDS, PEAK_END_SECONDS = 3, 15
CONTROL_MILLICORES = 100
CONTROL_CLIENTS = 4
GIVE_UP_SECONDS = 5
# A device that is admitted at the last moment can wait another 5 s for the end of its connection.
LONGEST_ATTEMPT_SECONDS = GIVE_UP_SECONDS + 5
WARM_UP_SECONDS = 10
INTERVAL_SECONDS = 5
MIN_COMPLETED_SHARE = 0.7
MIN_OFFERED_SHARE = 0.9
# At Python's default threshold, the generator spends half of its time collecting garbage while 10,000 devices wait.
GC_THRESHOLD = 200_000


@dataclass(frozen=True)
class Logins:
    """The completed logins of one phase."""

    cluster: RateMeter = field(default_factory=RateMeter)
    control: RateMeter = field(default_factory=RateMeter)


class AdmissionStorm(Storm):
    """Offers --factor times the peak rate. Each device tries once, and disconnects as soon as it is admitted."""

    default_millicores = 250
    default_seconds = 30.0

    def device(self, node: Node, number: int) -> Client:
        """Returns a client whose admission is expensive for the node."""
        return StormClient(node, self.device_login(number))

    def returning_login(self, number: int) -> Connect:
        """Returns the login of a client that must be able to reconnect throughout the storm."""
        return replace(self.device_login(number), will=None)

    async def prepare(self) -> None:
        shortest = WARM_UP_SECONDS + INTERVAL_SECONDS
        require(self.settings.seconds >= shortest, f"--seconds must be at least {shortest}")
        await super().prepare()
        self._wills = Inbox(WILL_PAYLOAD)
        watcher = await self.subscriber(0, Connect(f"{self.name}/watcher"), f"{self.name}/will/+", self._wills)
        self.bystanders.append(watcher)
        # Each node has its own cache of password checks, so a returning client stays with its node.
        self._returning = [self.returning_login(next(self.numbers)) for _ in self.cluster.nodes]
        for index, login in enumerate(self._returning):
            await (await retry(partial(self.connect, index, login))).disconnect()

    async def push(self) -> None:
        self._reconnect_seconds: list[float] = []
        self._failed_reconnects = 0
        async with self._start_control() as control:
            peak, control_peak = await self._measure_peak(control)
            self.notes.append(f"peak {peak:.0f}/s")
            require(peak > 0 and control_peak > 0, "no patient client was admitted")
            offered, completed = RateMeter(), Logins()
            await race(
                self._offer(peak, offered, completed.cluster),
                control._keep_visiting(CONTROL_CLIENTS, completed.control),
                *map(self._keep_returning, self.cluster.nodes, self._returning),
            )
        self._judge(peak, control_peak, offered, completed)
        self.notes.append(f"returning clients took up to {max(self._reconnect_seconds, default=0):.1f} s")
        self.expect(
            not self._failed_reconnects,
            f"returning clients failed {self._failed_reconnects} of {len(self._reconnect_seconds)} reconnects",
        )

    async def settle(self) -> None:
        self.notes.append(f"{len(self._wills.numbers - self.accepted)} wills from attempts without a CONNACK")

    @asynccontextmanager
    async def _start_control(self) -> AsyncIterator[AdmissionStorm]:
        root = self.cluster.root / f"{self.name}-control"
        root.mkdir()
        settings = replace(self.settings, nodes=1, millicores=CONTROL_MILLICORES, mbit=0, charge_sockets=False)
        with ExitStack() as cleanup:
            control = type(self)(Cluster(root, settings, cleanup))
            cleanup.callback(control.close_connections)
            control.configure()
            await control.cluster.start()
            yield control

    async def _measure_peak(self, control: AdmissionStorm) -> tuple[float, float]:
        """Returns the rates of the cluster and of the control."""
        completed = Logins()
        await together([
            self._keep_visiting(PEAK_CLIENTS_PER_NODE, completed.cluster, PEAK_END_SECONDS),
            control._keep_visiting(CONTROL_CLIENTS, completed.control, PEAK_END_SECONDS),
        ])
        period = PEAK_WARM_UP_SECONDS, PEAK_END_SECONDS
        return completed.cluster.rate(*period), completed.control.rate(*period)

    async def _keep_visiting(self, clients_per_node: int, completed: RateMeter, seconds: float = math.inf) -> None:
        async def keep_visiting(node: Node) -> None:
            while completed.elapsed() < seconds:
                if not await self._visit(node, PATIENCE_SECONDS, completed):
                    await asyncio.sleep(0.25)

        await together(map(keep_visiting, self.cluster.nodes * clients_per_node))

    async def _offer(self, peak: float, offered: RateMeter, completed: RateMeter) -> None:
        rate, seconds = self.settings.factor * peak, self.settings.seconds

        async def attempt() -> None:
            # A generator that has fallen behind must not prolong the storm.
            if offered.elapsed() < seconds:
                offered.record()
                await self._visit(self.random.choice(self.cluster.nodes), GIVE_UP_SECONDS, completed)

        thresholds = gc.get_threshold()
        gc.set_threshold(GC_THRESHOLD)
        try:
            at_once = min(math.ceil(rate * LONGEST_ATTEMPT_SECONDS), self.max_sockets)
            delay = await open_loop(attempt, rate, seconds, at_once)
            self.notes.append(f"the generator was up to {delay:.1f} s late")
        finally:
            gc.set_threshold(*thresholds)

    def _judge(self, peak: float, control_peak: float, offered: RateMeter, completed: Logins) -> None:
        target, seconds = self.settings.factor * peak, self.settings.seconds
        reached = offered.rate(WARM_UP_SECONDS, seconds)
        starts = range(0, int(seconds) - INTERVAL_SECONDS + 1, INTERVAL_SECONDS)
        rates = {start: completed.cluster.rate(start, start + INTERVAL_SECONDS) for start in starts}
        speeds = {start: completed.control.rate(start, start + INTERVAL_SECONDS) / control_peak for start in starts}
        require(all(speeds.values()), "the control stopped admitting clients")
        lowest = min(rates[start] / speeds[start] for start in starts if start >= WARM_UP_SECONDS)
        history = " ".join(f"{rate:.0f}" for rate in rates.values())
        self.notes.append(f"offered {reached:.0f}/s ({reached / peak:.1f} times the peak)")
        self.notes.append(f"completed [{history}]/s in intervals of {INTERVAL_SECONDS} s")
        self.notes.append(f"the control ran at [{' '.join(f'{speed:.0%}' for speed in speeds.values())}]")
        self.notes.append(f"at least {lowest / peak:.0%} of the peak after {WARM_UP_SECONDS} s")
        self.expect(
            reached >= MIN_OFFERED_SHARE * target,
            f"the generator was too slow: it offered {reached:.0f}/s instead of {target:.0f}/s, so lower --cpu",
        )
        self.expect(lowest > MIN_COMPLETED_SHARE * peak, f"completed logins fell to {lowest / peak:.0%} of the peak")

    async def _visit(self, node: Node, timeout_seconds: float, completed: RateMeter) -> bool:
        number = next(self.numbers)
        client = self.device(node, number)
        if is_admitted := await self.try_connect(client, timeout_seconds):
            completed.record()
            self.accepted.add(number)
            await client.disconnect()
        return is_admitted

    async def _keep_returning(self, node: Node, login: Connect) -> None:
        while True:
            await asyncio.sleep(1)
            client, began = Client(node, login), time.monotonic()
            is_admitted = await self.try_connect(client, ANSWER_SECONDS)
            self._reconnect_seconds.append(time.monotonic() - began)
            if is_admitted:
                await client.disconnect()
            else:
                self._failed_reconnects += 1
