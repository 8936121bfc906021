"""`QuietNodes`: lets periodic job listings skip the nodes that have no jobs to report.

In a large cluster, nearly all nodes are quiet. Each quiet node receives one long-polling call,
which it answers when it has something to report or after `WAIT_S`. Listings do not ask the node
while that call is pending.
"""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Iterable

from peerdisco.node.coordination import calls
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.state.status_messages import JobSummaries
from peerdisco_common.background import Spawn, background, loop_time
from peerdisco_common.codec import BadMessage
from peerdisco_dht.calls import NOTHING

QUIET = JobSummaries(changes=())
"""The report of a quiet node."""
NODES_MIN = 16
"""In a cluster with fewer nodes than this, every node is asked each time."""
WAIT_S = 30.0
LOOK_S = 0.25
"""How often a node checks its jobs while a long-polling call is pending."""
UNWATCHED_S = 5.0
"""Long-polling calls are not renewed once there has been no listing for this long."""


class QuietNodes:
    """Tracks the nodes that have no jobs to report, with one long-polling call to each."""

    def __init__(self, ports: Ports, timeout_s: float) -> None:
        self._ports = ports
        self._timeout_s = WAIT_S + timeout_s
        self._quiet: dict[str, None] = {}
        self._asked_at = -math.inf
        self._spawn: Spawn | None = None

    async def run(self) -> None:
        """Run the long-polling calls until cancelled."""
        try:
            async with background() as self._spawn:
                await asyncio.Event().wait()
        finally:
            self._spawn = None

    def reports(self) -> dict[str, JobSummaries]:
        """Return an empty report for each node that is known to have no jobs.

        Calling this also keeps the long-polling calls to those nodes going.
        """
        self._asked_at = loop_time()
        return dict.fromkeys(self._quiet, QUIET)

    def watch(self, nodes: Iterable[str]) -> None:
        """Start a long-polling call to each of these nodes, which have just reported no jobs."""
        for node in nodes:
            if node not in self._quiet and self._spawn is not None:
                self._quiet[node] = None
                self._spawn(self._wait(node))

    async def _wait(self, node: str) -> None:
        rpc = self._ports.rpc
        with contextlib.suppress(OSError, BadMessage):
            while loop_time() < self._asked_at + UNWATCHED_S:
                if await calls.call(rpc, node, calls.AWAIT_LIST, NOTHING, self._timeout_s) != QUIET:
                    break
        del self._quiet[node]


async def next_report(report: Callable[[], Awaitable[JobSummaries]]) -> JobSummaries:
    """Wait until this node has jobs to report, and return its report.

    After `WAIT_S` seconds, the report is returned even if it is empty.
    """
    for _ in range(round(WAIT_S / LOOK_S)):
        found = await report()
        if found != QUIET:
            return found
        await asyncio.sleep(LOOK_S)
    return await report()
