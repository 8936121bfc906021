"""Spares periodic lists of jobs the calls to nodes that have nothing to report.

In a large cluster those are nearly all. Such a node gets one call that it responds to only when it
has something, and is not asked while that call waits.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Iterable

from peerdisco.node.coordination import calls
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.state.messages import JobSummaries
from peerdisco_common.background import Spawn, background
from peerdisco_common.codec import BadMessage
from peerdisco_dht.calls import NOTHING

QUIET = JobSummaries(changes=())
"""The report of a quiet node. Nodes of earlier releases never send it."""
NODES_MIN = 16
"""Fewer nodes are all asked each time."""
WAIT_S = 30.0
LOOK_S = 0.25
"""How often a node looks at its jobs while a call waits."""
UNWATCHED_S = 5.0
"""Calls are not renewed when no list was made for this long."""


class QuietNodes:
    """The nodes without jobs to report, each watched by one waiting call."""

    def __init__(self, ports: Ports, timeout_s: float) -> None:
        self._ports = ports
        self._timeout_s = WAIT_S + timeout_s
        self._quiet: dict[str, None] = {}
        self._asked_at = -math.inf
        self._spawn: Spawn | None = None

    async def run(self) -> None:
        """Hold the calls until cancelled."""
        try:
            async with background() as self._spawn:
                await asyncio.Event().wait()
        finally:
            self._spawn = None

    def reports(self) -> dict[str, JobSummaries]:
        self._asked_at = asyncio.get_running_loop().time()
        return dict.fromkeys(self._quiet, QUIET)

    def watch(self, nodes: Iterable[str]) -> None:
        """Start a waiting call to each of these nodes, which have just reported nothing."""
        for node in nodes:
            if node not in self._quiet and self._spawn is not None:
                self._quiet[node] = None
                self._spawn(self._wait(node))

    async def _wait(self, node: str) -> None:
        rpc, now = self._ports.rpc, asyncio.get_running_loop().time
        with contextlib.suppress(OSError, BadMessage):
            while now() < self._asked_at + UNWATCHED_S:
                if await calls.call(rpc, node, calls.AWAIT_LIST, NOTHING, self._timeout_s) != QUIET:
                    break
        del self._quiet[node]


async def next_report(report: Callable[[], Awaitable[JobSummaries]]) -> JobSummaries:
    """Return this node's report as soon as it is not quiet, or after WAIT_S."""
    for _ in range(round(WAIT_S / LOOK_S)):
        if (found := await report()) != QUIET:
            return found
        await asyncio.sleep(LOOK_S)
    return await report()
