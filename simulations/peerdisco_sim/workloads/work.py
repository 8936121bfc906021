"""The base class of workloads, with clients, pacing and the reporting of violations."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Mapping

from peerdisco_sim.run.arena import Arena, Phase
from peerdisco_sim.run.client import Client, ClientError
from peerdisco_sim.run.schedule import Value, check_params
from peerdisco_sim.streams import Stream

API = "/api/v1"
RECOVERY_TIMEOUT_S = 120.0
"""The time limit for a request after the cluster is repaired. Exceeding it is a violation."""


class Work:
    """The base class of workloads.

    The constructor raises BadSchedule for a parameter that is not among `defaults`.

    Args:
        name: The key in `WORKLOADS`.

    Attributes:
        defaults: The parameters that the workload accepts, with their default values.
        arena: The shared state of the simulated run. It exists once `run` has started.
        operations: How many client operations were completed.
        marks: How often each rare branch was reached; see `checkers/marks.py`.
        params: All parameters, including defaults.
    """

    defaults: Mapping[str, Value] = {}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        check_params(name, params, self.defaults)
        self.name = name
        self.operations = 0
        self.done = False
        self.params: Mapping[str, Value] = {**self.defaults, **params}
        self.marks: Counter[str] = Counter()

    def number(self, key: str) -> int:
        return int(self.params[key])

    def seconds(self, key: str) -> float:
        return float(self.params[key])

    async def run(self, arena: Arena) -> None:
        self.arena = arena
        await self.work()
        self.done = True

    async def work(self) -> None:
        raise NotImplementedError

    def verify(self) -> None:
        """Run final checks.

        The default does nothing, as most workloads check results on arrival.
        """

    # -- helpers -----------------------------------------------------------------------------

    def client(self) -> Client:
        """Create another REST client on this workload's machine."""
        machine = self.arena.world.current
        assert machine is not None
        return Client(self.arena, machine)

    def draws(self, *names: object) -> Stream:
        """Return a new random number generator, seeded by the run, the workload and `names`."""
        return self.arena.world.stream("workload", self.name, *names)

    @property
    def now(self) -> float:
        return self.arena.world.now

    @property
    def stopping(self) -> bool:
        return self.arena.stopping

    async def pause(self, draws: Stream, mean_s: float) -> None:
        """Sleep for a random time with the mean `mean_s`, or until the workload must stop."""
        end = self.now + min(draws.expovariate(1.0 / mean_s), 10.0 * mean_s)
        while not self.stopping and (left := end - self.now) > 0.001:  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(min(left, 0.25))

    async def in_parallel(
        self, key: str, work: Callable[[int], Coroutine[None, None, None]]
    ) -> None:
        """Run `work(0)`, `work(1)` and so on concurrently. The parameter `key` says how many."""
        async with asyncio.TaskGroup() as group:
            for number in range(self.number(key)):
                group.create_task(work(number))

    async def in_turn(self, draws: Stream, run_job: Callable[[int], Awaitable[object]]) -> None:
        """Run up to `jobs_max` numbered jobs with pauses, until the workload must stop."""
        for number in range(self.number("jobs_max")):
            await run_job(number)
            await self.pause(draws, self.seconds("pause_s"))
            if self.stopping:
                return

    async def recovered(self) -> None:
        """Wait for the recovery phase, in which all requests must eventually succeed."""
        while self.arena.phase in (Phase.BOOT, Phase.FAULTS):  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(0.1)

    def wrong(self, rule: str, detail: str, node: str = "") -> None:
        """Report a wrong response as a violation."""
        self.arena.fail(rule, f"{self.name}: {detail}", node)

    def timed_out(self, what: str, error: ClientError) -> None:
        """Report a violation because the repaired cluster did not respond in time.

        See rule L1.
        """
        self.wrong("L1 no response from a healed core", f"{what}: {error}")
