"""Simulates a node's installed libraries and environments, which exist only as names.

The name determines the outcome: `not_on_n1` is missing on n1, and `other_on_n1` has a different
version there. `all` stands for every node. An environment whose lock file contains `not_on_n1`
fails to build on n1.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import override

from peerdisco.machine import Environments, NoEnvironment, OnProgress, Prepared, Processes, ReadBlob
from peerdisco.messages import Environment, Library
from peerdisco_sim.world.node import SimNode

MISSING = "not_on_"
OTHER = "other_on_"
ALL = "all"
OTHER_VERSION = "0.1"
LOOKUP_S = (0.0002, 0.0002, 0.05, 1.0)
BUILD_STEP_S = (0.1, 0.1, 1.0, 6.0)
BUILD_STEPS = ("Creating the environment", "Installing its packages")


class SimInstallation(Environments):
    """Simulates the libraries and Python environments that are installed on a node.

    It implements both `Installation` and `Environments`, and lasts for one boot.
    """

    def __init__(self, node: SimNode, processes: Processes) -> None:
        self._node = node
        self._processes = processes
        self._built: dict[str, None] = {}

    async def find(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        await self._take(LOOKUP_S, "lookup")
        return {
            library.module: OTHER_VERSION
            if self._is_named(OTHER, library.module)
            else library.version
            for library in libraries
            if not self._is_named(MISSING, library.module)
        }

    async def versions(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        return await self.find(libraries) if libraries else {}

    async def run(self) -> None:
        pass

    @asynccontextmanager
    @override
    async def prepare(
        self, environment: Environment, read_blob: ReadBlob, on_progress: OnProgress
    ) -> AsyncIterator[Prepared]:
        pins = [line.split()[0].partition("==") for line in environment.lock.splitlines()]
        if environment.lock not in self._built:
            for step in BUILD_STEPS:
                on_progress(step)
                await self._take(BUILD_STEP_S, "build")
            for name, _, _ in pins:
                if self._is_named(MISSING, name):
                    raise NoEnvironment(f"there is no wheel of {name}")
            self._built[environment.lock] = None
        yield Prepared(
            self._processes, environment.python, {name: version for name, _, version in pins}
        )

    def states(self) -> tuple[()]:
        return ()

    def _is_named(self, prefix: str, name: str) -> bool:
        return name in (prefix + self._node.name, prefix + ALL)

    async def _take(self, durations_s: Sequence[float], what: str) -> None:
        await asyncio.sleep(self._node.stream(what).choice(durations_s))
